//! An image as its manifest and configuration describe it, and the choice of a platform in an index.

use bytes::Bytes;
use dockless_oci::{Descriptor, Digest, ImageManifest, Index, media_type};
use serde::Deserialize;
use serde_json::{Map, Value};

/// An image: its layers from the lowest, and its configuration.
#[derive(Clone, Debug, PartialEq)]
pub struct Image {
    /// The layers, the lowest first, each with the digest of its uncompressed content.
    pub layers: Vec<(Descriptor, Digest)>,
    /// The configuration as JSON (image-spec, config.md).
    pub configuration: Map<String, Value>,
}

/// The manifest or its configuration does not describe a container image.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a container image: {0}")]
pub struct NotAnImage(pub String);

/// The digest and size of the configuration that a manifest names.
pub fn configuration_of(manifest: &[u8]) -> Result<Descriptor, NotAnImage> {
    let manifest: ImageManifest =
        serde_json::from_slice(manifest).map_err(|error| NotAnImage(error.to_string()))?;
    Ok(manifest.config)
}

/// The manifest of an index for a platform; `None` if the index has none for it.
#[must_use]
pub fn choose(index: &[u8], os: &str, architecture: &str) -> Option<Digest> {
    serde_json::from_slice::<Index>(index).ok()?.find(os, architecture).cloned()
}

impl Image {
    /// Reads an image from its manifest and configuration.
    pub fn read(manifest: &[u8], configuration: &Bytes) -> Result<Self, NotAnImage> {
        let unreadable = |error: serde_json::Error| NotAnImage(error.to_string());
        let manifest: ImageManifest = serde_json::from_slice(manifest).map_err(unreadable)?;
        let configuration: Map<String, Value> = serde_json::from_slice(configuration).map_err(unreadable)?;
        let contents = configuration.get("rootfs").and_then(|rootfs| rootfs.get("diff_ids"));
        let contents = contents.ok_or_else(|| NotAnImage("its configuration lists no layers".to_owned()))?;
        let contents: Vec<Digest> = Deserialize::deserialize(contents).map_err(unreadable)?;
        if contents.len() != manifest.layers.len() {
            let counts =
                format!("{} layers, but {} in its configuration", manifest.layers.len(), contents.len());
            return Err(NotAnImage(counts));
        }
        Ok(Self { layers: manifest.layers.into_iter().zip(contents).collect(), configuration })
    }

    /// A member of the configuration that is a text.
    #[must_use]
    pub fn text(&self, name: &str) -> Option<&str> {
        self.configuration.get(name)?.as_str()
    }
}

/// The media type of a layer in a Docker manifest, for gzip or an uncompressed tar archive.
pub(crate) fn layer_type(gzip: bool) -> &'static str {
    if gzip { media_type::DOCKER_LAYER } else { "application/vnd.docker.image.rootfs.diff.tar" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_is_searched_for_a_platform() {
        let (arm, amd) = (Digest::sha256(b"arm"), Digest::sha256(b"amd"));
        let index = format!(
            r#"{{"manifests":[{{"digest":"{arm}","platform":{{"os":"linux","architecture":"arm64"}}}},
                {{"digest":"{amd}","platform":{{"os":"linux","architecture":"amd64"}}}}]}}"#
        );
        assert_eq!(choose(index.as_bytes(), "linux", "amd64"), Some(amd));
        assert_eq!(choose(index.as_bytes(), "freebsd", "amd64"), None);
        assert_eq!(choose(b"{}", "linux", "amd64"), None);
    }

    #[test]
    fn artifacts_are_no_images() {
        let digest = Digest::sha256(b"{}");
        let manifest = format!(
            r#"{{"config":{{"mediaType":"x/y","digest":"{digest}","size":2}},"layers":[{{"mediaType":"x/y","digest":"{digest}","size":2}}]}}"#
        );
        for configuration in ["{}", "[]", r#"{"rootfs":{"diff_ids":[]}}"#, r#"{"rootfs":{"diff_ids":["x"]}}"#]
        {
            let read = Image::read(manifest.as_bytes(), &Bytes::from_static(configuration.as_bytes()));
            assert!(read.is_err(), "{configuration}");
        }
    }
}
