//! The parts of layers that nodes ask each other for.

use std::ops::Range;

use dockless_oci::{Digest, RepositoryName};
use serde::{Deserialize, Serialize};

/// The type of a response with an index or an order.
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
    /// The order in which containers have read the layer's spans; may be empty. An answer shows that the repository has
    /// the layer.
    Order,
    /// The layer's index. It must come from a node that has verified the whole layer, and that may write the
    /// repository's names (such as tags).
    Index {
        /// The id of the key, for an encrypted layer.
        key_id: Option<String>,
    },
    /// The layer's index, only from a node that already has it or is
    /// [the layer's indexer](crate::Repository::is_indexer). Not for an encrypted layer.
    PreparedIndex {
        /// Whether a reader waits for it.
        is_urgent: bool,
    },
    /// A range of the layer's bytes.
    Range {
        /// The offsets of a span in the blob.
        range: Range<u64>,
        /// Whether a reader waits for them.
        is_urgent: bool,
    },
}

impl LayerPart {
    /// Whether the part is an index, which the node may have to build first.
    #[must_use]
    pub const fn is_index(&self) -> bool {
        matches!(self, Self::Index { .. } | Self::PreparedIndex { .. })
    }

    /// What follows the digest in the path of a blob, to ask a registry for this part.
    #[must_use]
    pub fn path_suffix(&self) -> String {
        match self {
            Self::Order => ".order".to_owned(),
            Self::Index { key_id: None } | Self::PreparedIndex { .. } => ".index".to_owned(),
            Self::Index { key_id: Some(id) } => format!(".index-{id}"),
            Self::Range { .. } => String::new(),
        }
    }

    /// Splits the last component of such a path into digest and part.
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
