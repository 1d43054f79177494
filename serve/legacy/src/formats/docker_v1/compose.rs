//! Makes a Docker image manifest (schema 2) of a chain of V1 images.

use dockless_oci::{Descriptor, Digest, media_type};
use serde_json::{Map, Value, json};

use super::LayerImage;
use super::describe::{ORIGINALS, Original};

/// An image that can be stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Composed {
    pub manifest: Vec<u8>,
    pub media_type: &'static str,
    /// The configuration, which the manifest references.
    pub configuration: Vec<u8>,
}

/// Makes an image of a chain, the lowest layer first. The same chain always gives the same bytes. The descriptions are
/// kept in the configuration, so that V1 clients get them back unchanged.
#[must_use]
pub fn compose(chain: &[LayerImage]) -> Composed {
    let descriptions: Vec<Map<String, Value>> =
        chain.iter().map(|image| serde_json::from_str(&image.json).unwrap_or_default()).collect();
    let mut configuration = descriptions.last().cloned().unwrap_or_default();
    for name in ["id", "parent", "layer_id", "Size", "throwaway", "checksum"] {
        configuration.remove(name);
    }
    let default = |members: &mut Map<String, Value>, name: &str, value: &str| {
        if members.get(name).and_then(Value::as_str).is_none_or(str::is_empty) {
            members.insert(name.to_owned(), json!(value));
        }
    };
    // Docker wrote neither before version 0.7, when there was only one platform.
    default(&mut configuration, "architecture", "amd64");
    default(&mut configuration, "os", "linux");
    let contents: Vec<&Digest> = chain.iter().map(|image| &image.content).collect();
    let history: Vec<Value> = descriptions.iter().map(step).collect();
    let originals =
        chain.iter().map(|image| Original { json: image.json.clone(), checksum: image.checksum.clone() });
    configuration.insert("rootfs".to_owned(), json!({ "type": "layers", "diff_ids": contents }));
    configuration.insert("history".to_owned(), json!(history));
    configuration.insert(ORIGINALS.to_owned(), json!(originals.collect::<Vec<_>>()));
    let configuration = serde_json::to_vec(&configuration).expect("JSON values always serialise");
    let described = Descriptor::new(
        media_type::DOCKER_CONFIG,
        Digest::sha256(&configuration),
        configuration.len() as u64,
    );
    let layers: Vec<&Descriptor> = chain.iter().map(|image| &image.layer).collect();
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": media_type::DOCKER_MANIFEST,
        "config": described,
        "layers": layers,
    });
    let manifest = serde_json::to_vec(&manifest).expect("JSON values always serialise");
    Composed { manifest, media_type: media_type::DOCKER_MANIFEST, configuration }
}

/// The step of the build that made a layer.
fn step(description: &Map<String, Value>) -> Value {
    let mut step = Map::new();
    for name in ["created", "author", "comment"] {
        if let Some(text) = description.get(name).and_then(Value::as_str).filter(|text| !text.is_empty()) {
            step.insert(name.to_owned(), json!(text));
        }
    }
    let command = description.get("container_config").and_then(|config| config.get("Cmd"));
    if let Some(words) = command.and_then(Value::as_array) {
        let words: Vec<&str> = words.iter().filter_map(Value::as_str).collect();
        step.insert("created_by".to_owned(), json!(words.join(" ")));
    }
    Value::Object(step)
}
