//! The `[[sync]]` tables: images that are prefetched periodically.

use std::time::Duration;

use dockless_registry::{ImagePattern, ImagePatternError};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ConfigError;
use super::settings::Settings;
use super::units::Period;

/// Images of mirrored registries that the node fetches by itself, so that they are cached before the first pull.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Sync {
    /// What you call the rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    /// The images, by their full names on the node, such as `docker.io/library/alpine:3.*`: `*` matches any text in
    /// a tag or within one component of a repository. `dockless prefetch --dry-run IMAGE` shows what matches.
    #[serde(deserialize_with = "super::patterns::texts")]
    pub images: Vec<String>,
    /// The interval between prefetches. The images are also fetched when the node starts.
    #[serde(default = "every")]
    pub every: Period,
    /// Platforms such as `linux/amd64`; without any, all of them.
    #[serde(default)]
    pub platforms: Vec<String>,
    /// Also fetch the referrers of the images, such as signatures and SBOMs.
    #[serde(default)]
    pub referrers: bool,
}

/// Picks up daily rebuilds of base images, with few requests.
fn every() -> Period {
    Period(Duration::from_secs(6 * 3600))
}

impl Sync {
    /// Validates the `[[sync]]` tables.
    pub(super) fn check(settings: &Settings) -> Result<(), ConfigError> {
        let contradiction = |text: String| Err(ConfigError::Contradiction(text));
        if !settings.sync.is_empty()
            && settings.upstream.is_empty()
            && settings.agent.servers.is_empty()
            && !settings.agent.is_guest()
        {
            return contradiction(
                "`sync` is set but `upstream` is not, so there is nothing to fetch".to_owned(),
            );
        }
        settings.sync.iter().try_for_each(Self::check_one)
    }

    pub(super) fn check_one(&self) -> Result<(), ConfigError> {
        if self.every.0 < Duration::from_secs(60) {
            return Err(ConfigError::Contradiction("`every` of `sync` must be at least `1m`".to_owned()));
        }
        self.patterns().map(drop).map_err(|error| ConfigError::Contradiction(format!("`sync`: {error}")))
    }

    /// Parses `images`.
    pub fn patterns(&self) -> Result<Vec<ImagePattern>, ImagePatternError> {
        self.images.iter().map(|image| image.parse()).collect()
    }
}
