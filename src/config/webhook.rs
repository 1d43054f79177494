//! The tables of webhooks.

use std::path::PathBuf;

use dockless_registry::access::Pattern;
use dockless_runtime::disk::Disk;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ConfigError;
use super::secret::{Secret, read_text, renewable};
use super::settings::{Settings, tag_patterns};

/// A receiver of notifications about pushes and deletions, in the format of CNCF distribution. Events are sent in
/// order, and retried until they are accepted.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Webhook {
    /// The address to which changes are sent (`POST`).
    pub(crate) url: String,
    /// The value of the header `Authorization`, such as `Bearer ...`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) authorization: Option<Secret>,
    /// A file with the value of `authorization`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) authorization_file: Option<PathBuf>,
    /// Patterns of repositories; without any, all of them.
    #[schemars(with = "Vec<String>")]
    #[serde(default)]
    pub(crate) repositories: Vec<Pattern>,
    /// Patterns of tags, such as `v*`; without any, all changes, also those of manifests without a tag.
    #[schemars(with = "Vec<String>")]
    #[serde(default, deserialize_with = "tag_patterns")]
    pub(crate) tags: Vec<Pattern>,
    /// A PEM file with the certificate of the receiver or of its authority, in addition to the system's root
    /// certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ca: Option<PathBuf>,
}

impl Settings {
    /// The settings of each webhook.
    ///
    /// # Errors
    /// A file that they name cannot be read.
    pub(crate) fn webhooks(&self, disk: &dyn Disk) -> Result<Vec<dockless_webhooks::Settings>, ConfigError> {
        let read = |path: &PathBuf| read_text(disk, path).map(String::into_bytes);
        let of = |webhook: &Webhook| {
            let authorization = match (&webhook.authorization, &webhook.authorization_file) {
                (Some(_), Some(_)) => {
                    return Err(ConfigError::Contradiction(
                        "`authorization` and `authorization_file` of a webhook are both set; one is enough"
                            .to_owned(),
                    ));
                }
                (value, path) => renewable(disk, value.as_ref(), path.as_deref())?,
            };
            Ok(dockless_webhooks::Settings {
                url: webhook.url.clone(),
                authorization,
                repositories: webhook.repositories.clone(),
                tags: webhook.tags.clone(),
                ca: webhook.ca.as_ref().map(read).transpose()?,
                address: self.http.public_url.clone(),
            })
        };
        self.webhook.iter().map(of).collect()
    }
}
