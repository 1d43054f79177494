//! Shows an OCI image as a chain of V1 images.

use std::collections::BTreeMap;

use dockless_oci::Digest;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Description, ImageId, LayerImage};
use crate::formats::image::Image;

/// The member of a configuration that keeps the descriptions of an image that was pushed over V1.
pub(super) const ORIGINALS: &str = "docker_v1";

/// The members of a configuration that the description of the top image has, too.
const SHARED: [&str; 9] = [
    "architecture",
    "author",
    "comment",
    "config",
    "container",
    "container_config",
    "created",
    "docker_version",
    "os",
];

/// When layers below the top count as created: V2 does not know the time of each.
const CREATED: &str = "1970-01-01T00:00:00Z";

/// A description as it was pushed.
#[derive(Serialize, Deserialize)]
pub(super) struct Original {
    pub(super) json: String,
    pub(super) checksum: Option<Digest>,
}

/// The chain of an image, the lowest layer first. The same image always gives the same ids.
#[must_use]
pub fn describe(image: &Image) -> Vec<LayerImage> {
    originals(image).unwrap_or_else(|| generated(image))
}

/// The ids of a chain.
#[must_use]
pub fn ids(chain: &[LayerImage]) -> Vec<ImageId> {
    chain.iter().map(|image| image.id).collect()
}

/// The descriptions that the configuration keeps, unless they are not a chain over exactly these layers.
fn originals(image: &Image) -> Option<Vec<LayerImage>> {
    let kept: Vec<Original> = Deserialize::deserialize(image.configuration.get(ORIGINALS)?).ok()?;
    if kept.len() != image.layers.len() {
        return None;
    }
    let mut chain: Vec<LayerImage> = Vec::with_capacity(kept.len());
    for (Original { json, checksum }, (layer, content)) in kept.into_iter().zip(&image.layers) {
        let Description { id, parent } = Description::read(&json).ok()?;
        if parent != chain.last().map(|below| below.id) {
            return None;
        }
        chain.push(LayerImage { id, parent, json, layer: layer.clone(), content: content.clone(), checksum });
    }
    Some(chain)
}

fn generated(image: &Image) -> Vec<LayerImage> {
    let mut chain: Vec<LayerImage> = Vec::with_capacity(image.layers.len());
    let mut stack: Option<Digest> = None;
    for (position, (layer, content)) in image.layers.iter().enumerate() {
        let contents = match &stack {
            None => content.clone(),
            Some(below) => Digest::sha256(format!("{below} {content}").as_bytes()),
        };
        let parent = chain.last().map(|below| below.id);
        let mut members: BTreeMap<&str, Value> = BTreeMap::new();
        if position + 1 == image.layers.len() {
            let shared =
                SHARED.iter().filter_map(|name| Some((*name, image.configuration.get(*name)?.clone())));
            members.extend(shared);
        }
        members.entry("created").or_insert_with(|| json!(CREATED));
        let id = id(&members, &contents, parent);
        members.insert("id", json!(id));
        if let Some(parent) = parent {
            members.insert("parent", json!(parent));
        }
        let json = serde_json::to_string(&members).expect("JSON values always serialise");
        chain.push(LayerImage {
            id,
            parent,
            json,
            layer: layer.clone(),
            content: content.clone(),
            checksum: None,
        });
        stack = Some(contents);
    }
    chain
}

/// The recipe of Docker for images that have no id of their own: the digest of the description with the contents of all
/// layers up to this one.
fn id(members: &BTreeMap<&str, Value>, contents: &Digest, parent: Option<ImageId>) -> ImageId {
    let mut members = members.clone();
    members.insert("layer_id", json!(contents));
    if let Some(parent) = parent {
        members.insert("parent", json!(format!("sha256:{parent}")));
    }
    let text = serde_json::to_vec(&members).expect("JSON values always serialise");
    ImageId::from_digest(&Digest::sha256(&text))
}
