//! Parses manifests and indexes, and extracts only what the registry needs.
//!
//! The bytes themselves are stored and served unchanged. Only known members are read. A repeated member is an error,
//! because two parsers could see two different manifests. Unknown members are skipped without being built, so a
//! malicious body costs no more than its own length.

mod shape;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::digest::{Digest, DigestError};
use crate::media_type;

/// The largest manifest in bytes. The distribution-spec asks for at least 4 MB; clients read no more than 4 MiB.
pub const MANIFEST_BYTES_MAX: usize = 4 << 20;
/// The maximum number of references in a manifest. A descriptor takes at least 110 bytes, so 4 MiB hold about 38,000;
/// the largest real indexes (build caches) have some thousands. Each costs a row in the ledger.
pub const REFERENCES_MAX: usize = 16_384;

/// The kind of content that a reference points to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ReferenceKind {
    /// A blob: a config, a layer, or an index entry that is not a manifest (build caches list layers there).
    Blob,
    /// A manifest or index.
    Manifest,
}

impl ReferenceKind {
    /// The name in responses.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Blob => "blob",
            Self::Manifest => "manifest",
        }
    }
}

/// One reference of a manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReferenceFact {
    /// The digest of the referenced content.
    pub digest: Digest,
    /// The kind of the referenced content.
    pub kind: ReferenceKind,
    /// The size that the descriptor states, in bytes.
    pub size: u64,
    /// Whether others store it: its type is non-distributable or its descriptor has `urls`.
    pub foreign: bool,
}

/// What the registry needs to know about a manifest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestFacts {
    /// The references in their order, without repetitions. The subject is not included.
    pub references: Vec<ReferenceFact>,
    /// The digest in `subject`.
    pub subject: Option<Digest>,
    /// Its own `artifactType`, otherwise the media type of its config. An index has only its own.
    pub artifact_type: Option<String>,
    /// The annotations. Kept only if there is a subject, because only the referrers list returns them.
    pub annotations: BTreeMap<String, String>,
}

/// Why a manifest is rejected. The message is for the client that pushed it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ManifestError {
    /// More than `MANIFEST_BYTES_MAX` bytes.
    #[error("the manifest has {0} bytes, more than {MANIFEST_BYTES_MAX}")]
    TooLarge(usize),
    /// Not a JSON object, or a member repeated.
    #[error("the manifest is not a JSON object that can be read: {0}")]
    NotJson(String),
    /// There is no media type in the body or the `Content-Type`, and none can be derived from the members.
    #[error("the manifest has no media type, neither in its body nor as Content-Type")]
    MediaTypeMissing,
    /// Not of the form `type/subtype`.
    #[error("{0:?} is not a media type")]
    MediaTypeInvalid(String),
    /// Body and `Content-Type` differ.
    #[error("mediaType is {body} in the body, but the Content-Type is {header}")]
    MediaTypeDiffers {
        /// `mediaType` of the body.
        body: String,
        /// `Content-Type` without parameters.
        header: String,
    },
    /// Docker's schema 1.
    #[error("Docker schema 1 is not supported: push with Docker 1.10 or newer")]
    Schema1,
    /// `schemaVersion` is missing or not 2.
    #[error("schemaVersion must be 2")]
    SchemaVersion,
    /// It could be parsed both as an index and as an image.
    #[error("the manifest has members of an index and of an image: {0}")]
    Confused(&'static str),
    /// A member that its type requires is missing.
    #[error("member {0} is missing")]
    Missing(&'static str),
    /// A member has the wrong form.
    #[error("member {member} cannot be read: {reason}")]
    Member {
        /// Its name.
        member: &'static str,
        /// What is wrong.
        reason: String,
    },
    /// The digest of a descriptor is invalid or not supported.
    #[error("member {member} has the digest {digest:?}: {error}")]
    Digest {
        /// The member that holds the descriptor.
        member: &'static str,
        /// The digest, truncated to a readable length.
        digest: String,
        /// What is wrong.
        #[source]
        error: DigestError,
    },
    /// More than `REFERENCES_MAX` references.
    #[error("the manifest has more than {REFERENCES_MAX} references")]
    TooManyReferences,
}

/// The parsed parts of a manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParsedManifest {
    /// The media type to serve it with: from the body, otherwise from the `Content-Type`, otherwise derived from the
    /// members.
    pub media_type: String,
    /// What the registry must know.
    pub facts: ManifestFacts,
}

impl ParsedManifest {
    /// Parses a manifest. Parameters of `content_type` are ignored, and an empty one counts as missing.
    ///
    /// OCI and Docker manifests and indexes are parsed strictly. A JSON object of any other media type is accepted;
    /// its members count as references if they have the form of descriptors.
    ///
    /// # Errors
    /// As described at [`ManifestError`].
    pub fn parse(bytes: &[u8], content_type: Option<&str>) -> Result<Self, ManifestError> {
        if bytes.len() > MANIFEST_BYTES_MAX {
            return Err(ManifestError::TooLarge(bytes.len()));
        }
        let text = std::str::from_utf8(bytes).map_err(|error| ManifestError::NotJson(error.to_string()))?;
        let shape = shape::Shape::read(text)?;
        let header = content_type.map(media_type::essence).filter(|header| !header.is_empty());
        shape.refuse_schema1(header)?;
        let media_type = decide_media_type(&shape, header)?;
        shape.refuse_confusion(&media_type)?;
        let facts = match media_type.as_str() {
            known if media_type::is_index(known) => shape.index_facts()?,
            media_type::OCI_MANIFEST | media_type::DOCKER_MANIFEST => shape.image_facts()?,
            _ => shape.unknown_facts()?,
        };
        Ok(Self { media_type, facts })
    }
}

/// Content types that `curl` and generic HTTP libraries send by default, so they do not describe the body.
const DEFAULT_CONTENT_TYPES: [&str; 4] =
    ["application/json", "application/octet-stream", "application/x-www-form-urlencoded", "text/plain"];

fn decide_media_type(shape: &shape::Shape<'_>, header: Option<&str>) -> Result<String, ManifestError> {
    let decided = match (shape.media_type(), header) {
        (Some(body), Some(header)) if !body.eq_ignore_ascii_case(header) => {
            let (body, header) = (shape::cut(body), shape::cut(header));
            return Err(ManifestError::MediaTypeDiffers { body, header });
        }
        (Some(body), _) => body.to_owned(),
        (None, Some(header)) if !DEFAULT_CONTENT_TYPES.contains(&header.to_ascii_lowercase().as_str()) => {
            header.to_ascii_lowercase()
        }
        (None, _) => shape.type_by_shape().ok_or(ManifestError::MediaTypeMissing)?.to_owned(),
    };
    if !media_type::is_valid(&decided) {
        return Err(ManifestError::MediaTypeInvalid(shape::cut(&decided)));
    }
    Ok(decided)
}
