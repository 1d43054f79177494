//! Translates the configuration of CNCF distribution (`registry:2`, `registry:3`) into keys of Dockless.

mod aws_credentials;
mod sections;
mod table;
#[cfg(test)]
mod tests;
mod values;
mod yaml;

use std::path::PathBuf;
use std::time::Duration;

use dockless_oci::distribution::ROOT;
use dockless_registry::access::Actions;
use dockless_registry::{Action, LayerUrls};
use dockless_runtime::Disk;
use dockless_store::BucketSettings;

pub(crate) use self::sections::Translation;
pub use self::table::page;
pub(crate) use self::values::Values;
use crate::bucket::Driver;
use crate::{ConfigError, Settings};

/// What distribution's configuration says and no key of Dockless does. The default replaces nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Distribution {
    /// Whether the node has its configuration or its storage, and so is as open to the network as it was.
    pub is_replaced: bool,
    /// One for each of its keys that has no effect.
    pub warnings: Vec<String>,
    /// The keys of Dockless whose values come from it.
    pub keys: Vec<String>,
    /// Its root directory, which may have images.
    pub directory: Option<PathBuf>,
    /// The service of its bucket, and the root directory in there.
    pub(crate) bucket: Option<(Driver, String)>,
    /// The name of the upstream whose cache it is.
    pub cache_of: Option<String>,
    /// How long that cache keeps an image that nobody pulls.
    pub cache_ttl: Option<Duration>,
    /// Its password file, which need not exist yet.
    pub password_file: Option<PathBuf>,
    /// The addresses of its debug port.
    pub debug_listen: Vec<String>,
    /// The path of the metrics there.
    pub(crate) debug_metrics_path: Option<String>,
    /// Why no node may start with the mounts of the container.
    pub unusable_mounts: Option<String>,
    /// The data directory on a read-only mount whose images the node serves.
    pub read_only_data: Option<PathBuf>,
    pub(crate) layer_urls: LayerUrls,
    pub(crate) refuses_deletes: bool,
    /// The path below which it answers, without a slash at the end.
    pub(crate) prefix: Option<String>,
    pub(crate) basic_realm: Option<String>,
}

impl Distribution {
    /// Whether it keeps its images in a bucket, and so needs no volume.
    pub fn has_bucket(&self) -> bool {
        self.bucket.is_some()
    }

    /// What no client may do.
    pub(crate) fn barred(&self) -> Actions {
        let is_cache = self.cache_of.is_some();
        let all = [(Action::Push, is_cache), (Action::Delete, is_cache || self.refuses_deletes)];
        all.into_iter().filter_map(|(action, is_barred)| is_barred.then_some(action)).collect()
    }
}

impl Settings {
    /// Whether the node may be in the place of distribution: it has that configuration, or runs in the image.
    pub fn replaces_distribution(&self) -> bool {
        self.is_in_image || self.distribution != Distribution::default()
    }

    /// The bucket of the registry that this node replaces, with the folder of its content as the prefix.
    ///
    /// # Errors
    /// As [`Settings::buckets`].
    pub fn old_bucket(&self, disk: &dyn Disk) -> Result<Option<BucketSettings>, ConfigError> {
        let Some((driver, root)) = &self.distribution.bucket else { return Ok(None) };
        let bucket = self.storage.bucket_of(*driver, disk)?;
        Ok(bucket.map(|bucket| BucketSettings { prefix: format!("{root}{ROOT}"), ..bucket }))
    }
}
