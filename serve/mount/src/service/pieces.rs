//! The layers of pins and mounts as they are stored, and how they become a file system again.

use std::path::{Path, PathBuf};
use std::time::Duration;

use dockless_registry::index::{OverlayLayers, Tree};
use dockless_registry::{ImageRecord, LazyImage, Registry};
use dockless_runtime::Runtime;
use serde::{Deserialize, Serialize};

use crate::Error;

/// Some layers of an image.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Piece {
    pub(super) record: ImageRecord,
    /// Their directories in the span cache.
    pub(super) directories: Vec<PathBuf>,
    /// Set if it is one layer, which overlayfs stacks. Otherwise it is merged with the other pieces of its mount.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) stacked: Option<Stacked>,
}

/// The place of a layer in its image.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Stacked {
    pub(super) is_lowest: bool,
    /// The layers below, if it inherits the metadata of directories from them. Only their indexes are read.
    pub(super) lower: Option<Box<Piece>>,
}

/// The directories of the span cache that the pieces need.
pub(super) fn needed_directories(pieces: &[Piece]) -> Vec<PathBuf> {
    let lower = pieces.iter().filter_map(|piece| piece.stacked.as_ref()?.lower.as_deref());
    pieces.iter().chain(lower).flat_map(|piece| piece.directories.clone()).collect()
}

/// Who opens pieces.
#[derive(Clone, Copy)]
pub(super) enum Opener<'a> {
    Node(&'a Registry),
    /// A process that has only the span cache in this data directory. A missing span fails after the duration.
    Offline(&'a Runtime, &'a Path, Duration),
}

impl Opener<'_> {
    /// The layers of the pieces, the lowest first.
    pub(super) async fn image(self, pieces: &[Piece]) -> Result<LazyImage, Error> {
        match self {
            Self::Node(registry) => {
                let mut whole = None::<LazyImage>;
                for Piece { record, directories, .. } in pieces {
                    let image = registry.owner_gate().reopen_image(record, directories).await?;
                    whole = Some(whole.map_or_else(|| image.clone(), |lower| lower.with(&image)));
                }
                whole.ok_or_else(|| Error::Failed("no layer was named".to_owned()))
            }
            Self::Offline(runtime, data, read_timeout) => {
                let directories: Vec<_> = pieces.iter().flat_map(|piece| piece.directories.clone()).collect();
                let image = LazyImage::offline(runtime, data, &directories, read_timeout).await;
                image.ok_or_else(|| Error::Failed("a layer is encrypted, or its cache is damaged".to_owned()))
            }
        }
    }

    /// The files of the pieces, whose layers are `image`. Stacked layers are in the directories `0`, `1`, and so on.
    pub(super) async fn tree(self, pieces: &[Piece], image: &LazyImage) -> Result<Tree, Error> {
        let stacked: Option<Vec<_>> = pieces.iter().map(|piece| piece.stacked.as_ref()).collect();
        let Some(stacked) = stacked else { return Ok(image.tree().await?) };
        let mut layers = OverlayLayers::default();
        for (position, Stacked { is_lowest, lower }) in stacked.into_iter().enumerate() {
            let mut layer = image.part(position..position + 1);
            if let Some(lower) = lower {
                layer = self.image(std::slice::from_ref(lower)).await?.with(&layer);
            }
            let pushed = layers.push(layer.overlay_layer(*is_lowest).await?);
            pushed.map_err(|error| Error::Failed(format!("a layer {error}")))?;
        }
        Ok(layers.finish())
    }
}
