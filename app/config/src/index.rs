//! The section `index`: reading parts of layers.

use std::time::Duration;

use dockless_registry::IndexSettings;
use dockless_registry::access::Pattern;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ConfigError;
use super::units::{Period, Size};

/// Indexes of layers, with which images are mounted and their files are read before the layers have arrived.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Index {
    /// Whether layers are indexed after a push, a replication or a mirrored pull. Otherwise the first mount waits for it.
    /// If not set: on once the registry has had a mount or a snapshotter, also behind an agent, a guest or a mirror.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub background: Option<bool>,
    /// The size of the cache for spans of layers. Mounted images do not count, and are never evicted.
    pub(crate) cache_size: Size,
    /// How long a read of a mounted image waits for unreachable data before it fails with an I/O error.
    pub(crate) read_timeout: Period,
    /// Patterns of repositories whose images get a SOCI index as a referrer, for soci-snapshotter.
    #[schemars(with = "Vec<String>")]
    #[serde(deserialize_with = "super::patterns::repositories")]
    pub(crate) soci: Vec<Pattern>,
}

impl Default for Index {
    fn default() -> Self {
        let IndexSettings { background, cache_bytes_max, read_timeout, soci } = IndexSettings::default();
        Self { background, cache_size: Size(cache_bytes_max), read_timeout: Period(read_timeout), soci }
    }
}

impl Index {
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        if (Duration::from_secs(1)..=Duration::from_secs(3600)).contains(&self.read_timeout.0) {
            return Ok(());
        }
        Err(ConfigError::Contradiction("`index.read_timeout` must be between `1s` and `1h`".to_owned()))
    }

    pub(super) fn parts(&self) -> IndexSettings {
        let Self { background, cache_size, read_timeout, soci } = self.clone();
        IndexSettings { background, cache_bytes_max: cache_size.0, read_timeout: read_timeout.0, soci }
    }
}
