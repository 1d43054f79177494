//! Objects as manifests: what is stored of an object beside its data.

use std::collections::BTreeMap;

use bytes::Bytes;
use dockless_meta::{OBJECT_KEY, OBJECT_SUMMARY};
use dockless_oci::{Descriptor, Digest, ImageManifest};
use s3s::dto::{ChecksumType, ETag, Timestamp};
use s3s::{S3Error, S3ErrorCode};
use serde::{Deserialize, Serialize};
use std::time::{Duration, SystemTime};

use crate::cors::CorsRule;
use crate::lifecycle::Rule;

/// The media type of the manifests.
pub(crate) const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

/// The artifact type of the manifests.
const ARTIFACT: &str = "application/vnd.dockless.object.v1";

/// The annotation with [`Head`].
const HEAD: &str = "dev.dockless.object.head";

/// The configuration of artifacts (image-spec, "Guidance for an Empty Descriptor").
const EMPTY: &str = "application/vnd.oci.empty.v1+json";

/// Its content, which each bucket has.
pub(crate) const EMPTY_BYTES: &[u8] = b"{}";

/// The media type of the data.
const DATA: &str = "application/octet-stream";

/// An object, an unfinished upload, a part of one, or a bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ObjectRecord {
    /// The name of the object or bucket, or the id of the upload of which it is a part.
    pub(crate) name: String,
    pub(crate) summary: Summary,
    pub(crate) head: Head,
    /// The data in order.
    pub(crate) pieces: Vec<Piece>,
}

/// What lists show. Only optional fields may be added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) size: u64,
    /// Without quotes.
    pub(crate) etag: String,
    /// When it was written, in milliseconds since 1970.
    pub(crate) time_ms: u64,
    /// The id of the version; empty for what was written without versions.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) version: String,
    /// Whether it only says that the object was deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) marker: bool,
    /// Of a bucket: whether it keeps versions, in the words of the protocol.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) versioning: String,
    /// Of a bucket: whether its head has lifecycle rules.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_rules: bool,
    /// Of a fragment (`older.rs`): its first byte in the file, and whether the file ends with it.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) first: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_last: bool,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it with a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The rest. Only optional fields may be added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Head {
    /// Random, so that no two writes give the same manifest.
    pub(crate) id: String,
    /// Headers such as `content-type` that are returned with the object.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) headers: BTreeMap<String, String>,
    /// The user's own metadata (`x-amz-meta-*`).
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) metadata: BTreeMap<String, String>,
    /// Checksums that the client sent or asked for, by algorithm.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) checksums: BTreeMap<String, String>,
    /// Of an upload in parts: the algorithm for the checksum of the finished object, and its type.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) checksum_algorithm: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) checksum_type: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) tags: BTreeMap<String, String>,
    /// The upload of several parts that wrote it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) upload: String,
    /// The checksums of its parts, by `checksum_algorithm`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) part_checksums: Vec<String>,
    /// The region that the creator of a bucket named. It says nothing about where the data is.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) region: String,
    /// The lifecycle rules of a bucket.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) lifecycle: Vec<Rule>,
    /// The CORS rules of a bucket.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) cors: Vec<CorsRule>,
}

/// A blob with data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Piece {
    pub(crate) digest: Digest,
    pub(crate) size: u64,
}

impl ObjectRecord {
    pub(crate) fn to_manifest(&self) -> Bytes {
        let json = |value: Result<String, serde_json::Error>| value.expect("maps with text as keys");
        let annotations = BTreeMap::from([
            (OBJECT_KEY.to_owned(), self.name.clone()),
            (OBJECT_SUMMARY.to_owned(), json(serde_json::to_string(&self.summary))),
            (HEAD.to_owned(), json(serde_json::to_string(&self.head))),
        ]);
        let config = Descriptor::new(EMPTY, Digest::sha256(EMPTY_BYTES), EMPTY_BYTES.len() as u64);
        let layers = self.pieces.iter().map(|piece| Descriptor::new(DATA, piece.digest.clone(), piece.size));
        let mut manifest = ImageManifest::artifact(ARTIFACT, config, layers.collect());
        manifest.annotations = Some(annotations);
        json(serde_json::to_string(&manifest)).into()
    }

    /// Reads a manifest that [`ObjectRecord::to_manifest`] wrote.
    pub(crate) fn parse(manifest: &[u8]) -> Result<Self, S3Error> {
        let unreadable = |what: String| {
            tracing::error!(what, "the manifest of an object cannot be read");
            S3Error::with_message(S3ErrorCode::InternalError, "the manifest of this object cannot be read")
        };
        let manifest: ImageManifest =
            serde_json::from_slice(manifest).map_err(|error| unreadable(error.to_string()))?;
        let annotation = |name: &str| manifest.annotation(name).unwrap_or_default();
        let piece = |layer: &Descriptor| Piece { digest: layer.digest.clone(), size: layer.size };
        Ok(Self {
            name: annotation(OBJECT_KEY).to_owned(),
            summary: Summary::parse(annotation(OBJECT_SUMMARY))?,
            head: serde_json::from_str(annotation(HEAD)).map_err(|error| unreadable(error.to_string()))?,
            pieces: manifest.layers.iter().map(piece).collect(),
        })
    }

    /// The metadata as the protocol has it; `None` if there is none.
    pub(crate) fn metadata(&self) -> Option<s3s::dto::Metadata> {
        let metadata = &self.head.metadata;
        (!metadata.is_empty()).then(|| metadata.clone().into_iter().collect())
    }

    /// How the checksums were computed; `None` if there are none.
    pub(crate) fn checksum_type(&self) -> Option<ChecksumType> {
        if self.head.checksums.is_empty() {
            return None;
        }
        Some(match self.head.checksum_type.as_str() {
            ChecksumType::COMPOSITE => ChecksumType::from_static(ChecksumType::COMPOSITE),
            _ => ChecksumType::from_static(ChecksumType::FULL_OBJECT),
        })
    }

    /// The number of its parts. An empty last one has no piece.
    pub(crate) fn parts(&self) -> usize {
        self.pieces.len().max(self.head.part_checksums.len()).max(1)
    }

    /// The checksums of the part at this index, if they are known.
    pub(crate) fn checksums_of_part(&self, index: usize) -> BTreeMap<String, String> {
        if self.parts() == 1 && self.head.checksum_type != ChecksumType::COMPOSITE {
            return self.head.checksums.clone();
        }
        let checksum = self.head.part_checksums.get(index).cloned();
        checksum.map(|checksum| (self.head.checksum_algorithm.clone(), checksum)).into_iter().collect()
    }

    /// One of the stored headers.
    pub(crate) fn header(&self, name: &str) -> Option<String> {
        self.head.headers.get(name).cloned()
    }
}

impl Summary {
    /// Reads what a list has.
    pub(crate) fn parse(text: &str) -> Result<Self, S3Error> {
        serde_json::from_str(text).map_err(|error| {
            tracing::error!(%error, "the summary of an object cannot be read");
            S3Error::with_message(S3ErrorCode::InternalError, "the summary of an object cannot be read")
        })
    }

    pub(crate) fn etag(&self) -> ETag {
        ETag::Strong(self.etag.clone())
    }

    pub(crate) fn modified(&self) -> Timestamp {
        timestamp(self.time_ms)
    }
}

/// A time in milliseconds since 1970 as the protocol has it.
pub(crate) fn timestamp(time_ms: u64) -> Timestamp {
    (SystemTime::UNIX_EPOCH + Duration::from_millis(time_ms)).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dockless_oci::manifest::ParsedManifest;

    #[test]
    fn a_record_survives_its_manifest() {
        let pieces = ["a", "b"].map(|text| Piece { digest: Digest::sha256(text.as_bytes()), size: 1 });
        let head = Head {
            id: "0".to_owned(),
            metadata: [("colour".to_owned(), "grün \"x\"".to_owned())].into(),
            ..Head::default()
        };
        let summary = Summary { size: 2, etag: "e".to_owned(), time_ms: 5, ..Summary::default() };
        let record = ObjectRecord { name: "a/ü b\n".to_owned(), summary, head, pieces: pieces.into() };
        let manifest = record.to_manifest();
        assert_eq!(ObjectRecord::parse(&manifest).unwrap(), record);
        let parsed = ParsedManifest::parse(&manifest, Some(MANIFEST)).unwrap();
        assert_eq!(parsed.facts.references.len(), 3, "the data and the empty configuration are kept");
        let empty = ObjectRecord { pieces: Vec::new(), ..record };
        assert!(ParsedManifest::parse(&empty.to_manifest(), Some(MANIFEST)).is_ok());
    }
}
