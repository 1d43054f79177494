//! Images of Docker Registry V1: each layer is an image with an id, a JSON description and a parent.

mod compose;
mod describe;
mod layer;
mod pushes;

use std::fmt;
use std::str::FromStr;

use dockless_oci::{Descriptor, Digest};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};

pub use compose::{Composed, compose};
pub use describe::{describe, ids};
pub use layer::{LayerError, LayerFacts, LayerReader};
pub use pushes::{DESCRIPTION_BYTES_MAX, PushError, PushStage, PushedImage};

/// The id of an image: 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ImageId([u8; 32]);

/// The text is not an [`ImageId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an image id is 64 lower-case hexadecimal digits")]
pub struct ImageIdError;

impl ImageId {
    /// The id with the hexadecimal part of a SHA-256 digest.
    fn from_digest(digest: &Digest) -> Self {
        let mut id = [0; 32];
        id.iter_mut().zip(digest.bytes()).for_each(|(to, from)| *to = from);
        Self(id)
    }
}

impl FromStr for ImageId {
    type Err = ImageIdError;

    fn from_str(text: &str) -> Result<Self, ImageIdError> {
        if text.contains(char::is_uppercase) {
            return Err(ImageIdError);
        }
        hex::FromHex::from_hex(text).map(Self).map_err(|_| ImageIdError)
    }
}

impl fmt::Display for ImageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for ImageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for ImageId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ImageId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// One image of V1: a layer with its description.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LayerImage {
    pub id: ImageId,
    /// The image below; `None` for the lowest.
    pub parent: Option<ImageId>,
    /// The JSON description, byte for byte as it was pushed.
    pub json: String,
    /// The stored layer.
    pub layer: Descriptor,
    /// The digest of the uncompressed layer.
    pub content: Digest,
    /// The SHA-256 digest of the description, a line feed and the layer. Known for images that were pushed over V1.
    pub checksum: Option<Digest>,
}

/// The parts of a description that decide where the image belongs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Description {
    pub id: ImageId,
    /// The image below it.
    pub parent: Option<ImageId>,
}

/// A description that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DescriptionError {
    /// Not a JSON object.
    #[error("the description of the image is not a JSON object: {0}")]
    NotJson(String),
    /// `id` or `parent` is missing or malformed.
    #[error("the description of the image has no valid `{0}`: 64 lower-case hexadecimal digits are needed")]
    Id(&'static str),
}

impl Description {
    /// Reads a description.
    pub fn read(json: &str) -> Result<Self, DescriptionError> {
        let object: Map<String, Value> =
            serde_json::from_str(json).map_err(|error| DescriptionError::NotJson(error.to_string()))?;
        let id = |name: &'static str| match object.get(name) {
            None | Some(Value::Null) => Ok(None),
            // Docker's Go structure writes an empty text for no parent.
            Some(Value::String(text)) if text.is_empty() => Ok(None),
            Some(Value::String(text)) => text.parse().map(Some).map_err(|_| DescriptionError::Id(name)),
            Some(_) => Err(DescriptionError::Id(name)),
        };
        Ok(Self { id: id("id")?.ok_or(DescriptionError::Id("id"))?, parent: id("parent")? })
    }
}

#[cfg(test)]
mod tests;
