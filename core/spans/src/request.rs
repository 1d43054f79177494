//! The parts of layers that nodes ask each other for.
//!
//! The index of a layer divides it into spans, which can be fetched one by one.

use std::ops::Range;

use dockless_oci::{Digest, RepositoryName};
use serde::{Deserialize, Serialize};

/// The media type of a response that contains an index or a read order.
pub const PART_MEDIA_TYPE: &str = "application/vnd.dockless.layer-part.v1";

/// A request for a part of a layer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartRequest {
    /// A repository that has the layer.
    pub repository: RepositoryName,
    /// The layer.
    pub digest: Digest,
    pub part: LayerPart,
}

/// A part of a layer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LayerPart {
    /// The order in which containers have read the layer's spans; may be empty. Any answer, even an empty one, proves
    /// that the repository has the layer.
    Order,
    /// The layer's index. It must come from a node that has verified the whole layer, and that is allowed to change the
    /// repository's tags.
    Index {
        /// The id of the key, for an encrypted layer.
        key_id: Option<String>,
    },
    /// The layer's index, but only if the asked node already has it or is [responsible for
    /// it](crate::Repository::is_indexer). Encrypted layers have no prepared index.
    PreparedIndex {
        /// Whether a reader waits for the index.
        is_urgent: bool,
    },
    /// A range of the layer's bytes.
    Range {
        /// The offsets of a span in the blob.
        range: Range<u64>,
        /// Whether a reader waits for these bytes.
        is_urgent: bool,
    },
}

impl LayerPart {
    /// Whether the part is an index, which the node may have to build first.
    #[must_use]
    pub const fn is_index(&self) -> bool {
        matches!(self, Self::Index { .. } | Self::PreparedIndex { .. })
    }

    /// The suffix that is appended to the URL path of a blob to request this part from a registry.
    #[must_use]
    pub fn path_suffix(&self) -> String {
        match self {
            Self::Order => ".order".to_owned(),
            Self::Index { key_id: None } | Self::PreparedIndex { .. } => ".index".to_owned(),
            Self::Index { key_id: Some(id) } => format!(".index-{id}"),
            Self::Range { .. } => String::new(),
        }
    }

    /// Splits the last component of a request path, such as `DIGEST.index`, into the digest and the part.
    #[must_use]
    pub fn from_path(text: &str) -> Option<(Digest, Self)> {
        let (digest, suffix) = text.rsplit_once('.')?;
        let part = match suffix {
            "order" => Self::Order,
            "index" => Self::Index { key_id: None },
            _ => Self::Index { key_id: Some(suffix.strip_prefix("index-")?.to_owned()) },
        };
        Some((Digest::parse(digest).ok()?, part))
    }
}
