//! The manifest of an image or artifact (image-spec, manifest.md).

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};

use crate::descriptor::Descriptor;
use crate::digest::Digest;
use crate::index::if_valid;
use crate::media_type::OCI_MANIFEST;

/// A config and its layers. Unknown members are ignored, so a manifest that was read must not be written again.
///
/// It reads every image manifest that [`ParsedManifest`](crate::manifest::ParsedManifest) accepts. Digests of generated
/// manifests depend on the order of the fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImageManifest {
    #[serde(default)]
    schema_version: u32,
    #[serde(default, deserialize_with = "if_valid", skip_serializing_if = "Option::is_none")]
    media_type: Option<String>,
    /// The type of the artifact, unless the media type of the config tells it.
    #[serde(default, deserialize_with = "if_valid", skip_serializing_if = "Option::is_none")]
    pub artifact_type: Option<String>,
    #[serde(deserialize_with = "config")]
    pub config: Descriptor,
    /// The layers, lowest first.
    #[serde(default, deserialize_with = "layers")]
    pub layers: Vec<Descriptor>,
    /// The annotations, if they are valid.
    #[serde(default, deserialize_with = "if_valid", skip_serializing_if = "Option::is_none")]
    pub annotations: Option<BTreeMap<String, String>>,
}

impl ImageManifest {
    /// A new OCI manifest of an artifact.
    #[must_use]
    pub fn artifact(artifact_type: &str, config: Descriptor, layers: Vec<Descriptor>) -> Self {
        Self {
            schema_version: 2,
            media_type: Some(OCI_MANIFEST.to_owned()),
            artifact_type: Some(artifact_type.to_owned()),
            config,
            layers,
            annotations: None,
        }
    }

    /// The value of an annotation.
    #[must_use]
    pub fn annotation(&self, name: &str) -> Option<&str> {
        Some(self.annotations.as_ref()?.get(name)?)
    }
}

/// A descriptor as a push may have it: only digest and size are required.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Pushed {
    media_type: Option<String>,
    digest: Digest,
    size: u64,
    #[serde(default, deserialize_with = "if_valid")]
    artifact_type: Option<String>,
    #[serde(default, deserialize_with = "if_valid")]
    annotations: Option<BTreeMap<String, String>>,
}

impl From<Pushed> for Descriptor {
    fn from(Pushed { media_type, digest, size, artifact_type, annotations }: Pushed) -> Self {
        Self { media_type: media_type.unwrap_or_default(), digest, size, artifact_type, annotations }
    }
}

fn config<'de, D: Deserializer<'de>>(member: D) -> Result<Descriptor, D::Error> {
    Pushed::deserialize(member).map(Descriptor::from)
}

/// Go writes `null` for an empty list.
fn layers<'de, D: Deserializer<'de>>(member: D) -> Result<Vec<Descriptor>, D::Error> {
    Ok(Option::<Vec<Pushed>>::deserialize(member)?.into_iter().flatten().map(Descriptor::from).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_a_new_manifest_are_stable() {
        let digest = Digest::sha256(b"{}");
        let mut manifest =
            ImageManifest::artifact("a/b", Descriptor::new("c/d", digest.clone(), 2), Vec::new());
        manifest.annotations = Some([("k".to_owned(), "v".to_owned())].into());
        let expected = format!(
            r#"{{"schemaVersion":2,"mediaType":"{OCI_MANIFEST}","artifactType":"a/b","config":{{"mediaType":"c/d","digest":"{digest}","size":2}},"layers":[],"annotations":{{"k":"v"}}}}"#
        );
        assert_eq!(serde_json::to_string(&manifest).unwrap(), expected);
        assert_eq!(serde_json::from_str::<ImageManifest>(&expected).unwrap(), manifest);
    }

    #[test]
    fn only_the_config_is_required() {
        let digest = Digest::sha256(b"{}");
        let text =
            format!(r#"{{"config":{{"digest":"{digest}","size":2}},"layers":null,"annotations":{{"k":1}}}}"#);
        let manifest: ImageManifest = serde_json::from_str(&text).unwrap();
        assert_eq!(
            (manifest.config.digest, manifest.layers, manifest.annotations),
            (digest, Vec::new(), None)
        );
        assert!(serde_json::from_str::<ImageManifest>(r#"{"schemaVersion":2,"manifests":[]}"#).is_err());
    }
}
