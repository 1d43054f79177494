//! Indexes the layers of new images, so that their files can be read without downloading whole layers.
//!
//! A layer's index locates its files and its *spans*: ranges that can be decompressed separately. The *span cache*
//! stores the spans that were read. SOCI is the index format of soci-snapshotter.

mod background;
mod soci;

use std::path::PathBuf;
use std::sync::Arc;

use dockless_contents::Reader;
use dockless_fetch::Fetcher;
use dockless_local::{LocalStorage, Uploads};
use dockless_oci::{Descriptor, media_type};
use dockless_spans::Layers;

use crate::layer_source::LayerSources;
use crate::push::Pusher;

/// Indexes the layers of the images that this node stores, and publishes their SOCI indexes.
#[derive(Clone)]
pub struct Indexer {
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) layers: Arc<Layers>,
    pub(crate) layer_sources: Arc<LayerSources>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) uploads: Arc<Uploads>,
    pub(crate) pusher: Arc<Pusher>,
}

impl Indexer {
    /// Notes that this node mounts images, or runs a containerd snapshotter. By default, layers are indexed in advance
    /// only after this call.
    pub fn expect_mounts(&self) {
        self.local.index_demand.note();
    }

    /// Protects directories of the span cache from eviction until the returned guard is dropped. A mount needs this
    /// while its image is not open yet.
    pub fn keep_span_directories(&self, directories: &[PathBuf]) -> impl Send + use<> {
        self.layers.keep_directories(directories)
    }
}

pub(crate) fn is_image_config(config: &Descriptor) -> bool {
    matches!(config.media_type.as_str(), media_type::OCI_CONFIG | media_type::DOCKER_CONFIG)
}
