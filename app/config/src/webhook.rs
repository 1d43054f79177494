//! The tables of webhooks.

use std::path::PathBuf;

use dockless_registry::access::Pattern;
use dockless_runtime::disk::Disk;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::secret::{Secret, SecretUrl, renewable};
use super::{ConfigError, FileOrText};

/// A receiver of notifications about pushes and deletions, in the format of CNCF distribution. Events are sent in
/// order, and retried until they are accepted.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Webhook {
    /// The address to which changes are sent (`POST`).
    pub url: SecretUrl,
    /// The value of the header `Authorization`, such as `Bearer ...`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authorization: Option<Secret>,
    /// A file with the value of `authorization`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) authorization_file: Option<PathBuf>,
    /// Patterns of repositories; without any, all of them.
    #[schemars(with = "Vec<String>")]
    #[serde(default, deserialize_with = "super::patterns::repositories")]
    pub repositories: Vec<Pattern>,
    /// Patterns of tags, such as `v*`; without any, all changes, also those of manifests without a tag.
    #[schemars(with = "Vec<String>")]
    #[serde(default, deserialize_with = "super::patterns::tags")]
    pub tags: Vec<Pattern>,
    /// A PEM file with the certificate of the receiver or of its authority, in addition to the system's root
    /// certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<FileOrText>,
}

impl Webhook {
    /// Reads its files. `address` is that of this registry.
    pub fn settings(
        &self,
        disk: &dyn Disk,
        address: Option<String>,
    ) -> Result<dockless_webhooks::Settings, ConfigError> {
        let authorization = match (&self.authorization, &self.authorization_file) {
            (Some(_), Some(_)) => {
                return Err(ConfigError::Contradiction(
                    "`authorization` and `authorization_file` of a webhook are both set; one is enough"
                        .to_owned(),
                ));
            }
            (value, path) => renewable(disk, value.as_ref(), path.as_deref())?,
        };
        Ok(dockless_webhooks::Settings {
            url: self.url.reveal().to_owned(),
            authorization,
            repositories: self.repositories.clone(),
            tags: self.tags.clone(),
            ca: self.ca.as_ref().map(|ca| ca.read(disk)).transpose()?,
            address,
        })
    }
}
