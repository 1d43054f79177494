//! Images that are being pushed: V1 sends each in three requests.

use serde::{Deserialize, Serialize};

use super::layer::LayerFacts;
use super::{Description, DescriptionError, ImageId, LayerImage};

/// The largest description. Those of images with long environments have some KiB.
pub const DESCRIPTION_BYTES_MAX: usize = 256 << 10;

/// What has arrived of an image. Stored: only optional fields may be added.
#[derive(Debug, Serialize, Deserialize)]
pub struct PushedImage {
    id: ImageId,
    json: String,
    parent: Option<ImageId>,
    layer: Option<LayerFacts>,
    verified: bool,
}

/// How much of an image has arrived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PushStage {
    /// Nothing.
    Unknown,
    /// Some of it. The description is needed for the checksum.
    Partial(String),
    /// Everything, and the checksum was right.
    Complete(Box<LayerImage>),
}

/// Why a push cannot go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PushError {
    /// The description is malformed.
    #[error(transparent)]
    Description(#[from] DescriptionError),
    /// The description is of another image.
    #[error("the description has the id {found}, but the path {expected}")]
    OtherId {
        /// The id in the path.
        expected: ImageId,
        /// The id in the description.
        found: ImageId,
    },
    /// The image below was not pushed before.
    #[error("the image depends on {0}, which was not pushed before: push parents first")]
    NoParent(ImageId),
    /// The image was not begun.
    #[error("image not found: send its description first")]
    NotBegun,
    /// The layer is missing.
    #[error("the image has no layer yet: send it before the checksum")]
    NoLayer,
    /// The checksum differs.
    #[error("the checksum is wrong: {0} arrived. Push the image again")]
    Checksum(String),
    /// The image is complete. Docker compares this text.
    #[error("Image already exists")]
    Exists,
}

impl PushedImage {
    /// Begins an image, or begins it again. `exists` tells whether the repository or the push has an image.
    pub fn begin(id: ImageId, json: String, exists: impl Fn(ImageId) -> bool) -> Result<Self, PushError> {
        let description = Description::read(&json)?;
        if description.id != id {
            return Err(PushError::OtherId { expected: id, found: description.id });
        }
        if exists(id) {
            return Err(PushError::Exists);
        }
        if let Some(parent) = description.parent.filter(|parent| !exists(*parent)) {
            return Err(PushError::NoParent(parent));
        }
        Ok(Self { id, json, parent: description.parent, layer: None, verified: false })
    }

    /// How much of it has arrived.
    #[must_use]
    pub fn progress(self) -> PushStage {
        let Self { id, json, parent, layer, verified } = self;
        match layer.filter(|_| verified) {
            Some(LayerFacts { layer, content, checksum }) => PushStage::Complete(Box::new(LayerImage {
                id,
                parent,
                json,
                layer,
                content,
                checksum: Some(checksum),
            })),
            None => PushStage::Partial(json),
        }
    }

    /// Records the layer. `json` is the description for which it was read.
    pub fn add_layer(&mut self, json: &str, facts: LayerFacts) -> Result<(), PushError> {
        if self.verified {
            return Err(PushError::Exists);
        }
        if self.json != json {
            return Err(PushError::NotBegun);
        }
        self.layer = Some(facts);
        Ok(())
    }

    /// Compares the checksum (`sha256:` and digits). The image is complete if it is right, and its layer must be sent
    /// again otherwise.
    pub fn verify(&mut self, checksum: &str) -> Result<(), PushError> {
        if self.verified {
            return Err(PushError::Exists);
        }
        let facts = self.layer.as_ref().ok_or(PushError::NoLayer)?;
        if facts.checksum.as_str() != checksum.to_ascii_lowercase() {
            let arrived = facts.checksum.to_string();
            self.layer = None;
            return Err(PushError::Checksum(arrived));
        }
        self.verified = true;
        Ok(())
    }
}
