//! The manifest of an image that has none. The same image gets the same bytes, and so the same digest, everywhere.

use crate::digest::Digest;
use crate::media_type;

/// A blob: digest and size in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    pub digest: Digest,
    pub size: u64,
}

/// The manifest of an image with uncompressed layers: its config, and each layer under its diffID, lowest first.
///
/// These bytes must never change, or existing images would get new digests.
#[must_use]
pub fn image_manifest(config: &Part, layers: &[Part]) -> String {
    let descriptor = |media_type: &str, part: &Part| {
        format!(r#"{{"mediaType":"{media_type}","digest":"{}","size":{}}}"#, part.digest, part.size)
    };
    let layers: Vec<_> = layers.iter().map(|layer| descriptor(media_type::OCI_LAYER, layer)).collect();
    format!(
        r#"{{"schemaVersion":2,"mediaType":"{}","config":{},"layers":[{}]}}"#,
        media_type::OCI_MANIFEST,
        descriptor(media_type::OCI_CONFIG, config),
        layers.join(",")
    )
}
