//! The list `access.issuers` of the configuration: platforms whose tokens robots can accept.

use std::path::PathBuf;

use dockless_registry::access::{IssuerKeys, IssuerSettings};
use dockless_runtime::Disk;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::secret::renewable;
use super::settings::Settings;
use super::{ConfigError, FileOrText};

/// A platform that gives OpenID Connect tokens to its jobs or pods.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Issuer {
    /// The name of the issuer in `dockless token add --issuer`.
    pub name: String,
    /// The claim `iss` of its tokens, such as `https://token.actions.githubusercontent.com`.
    url: String,
    /// What the claim `aud` must contain, such as the name of this registry. No other service should accept it.
    audience: String,
    /// The address of its JSON Web Key Set. If not set: the one that `/.well-known/openid-configuration` below `url` names.
    keys_url: Option<String>,
    /// A file with its JSON Web Key Set, for an issuer that the node cannot reach. Changes take effect within five
    /// minutes.
    keys_file: Option<FileOrText>,
    /// A file with a bearer token for requests for the keys, as Kubernetes requires.
    bearer_file: Option<PathBuf>,
    /// A PEM file with the certificate of the issuer or of its authority, in addition to the system's root
    /// certificates.
    ca: Option<FileOrText>,
}

impl Issuer {
    /// Validates the issuers.
    pub(super) fn check(settings: &Settings) -> Result<(), ConfigError> {
        let issuers = &settings.access.issuers;
        for (position, Self { name, url, audience, keys_url, keys_file, .. }) in issuers.iter().enumerate() {
            let mistake = if !settings.access.accounts {
                "needs `access.accounts`, because its tokens log in as robots"
            } else if [name, url, audience].iter().any(|text| text.trim().is_empty()) {
                "needs a `name`, a `url` and an `audience`"
            } else if issuers[..position].iter().any(|other| other.name == *name) {
                "is defined twice; give each its own name"
            } else if keys_url.is_some() && keys_file.is_some() {
                "has both `keys_url` and `keys_file`; one is enough"
            } else {
                continue;
            };
            return Err(ConfigError::Contradiction(format!("`{name}` of `access.issuers` {mistake}")));
        }
        Ok(())
    }

    /// Reads its files.
    pub fn settings(&self, disk: &dyn Disk) -> Result<IssuerSettings, ConfigError> {
        let keys = match (&self.keys_file, &self.keys_url) {
            (Some(FileOrText::File(path)), _) => IssuerKeys::File(path.clone()),
            (Some(FileOrText::Content(keys)), _) => {
                IssuerKeys::Text(String::from_utf8_lossy(keys).into_owned())
            }
            (None, Some(url)) => IssuerKeys::Url(url.clone()),
            (None, None) => IssuerKeys::Discovered,
        };
        Ok(IssuerSettings {
            name: self.name.clone(),
            url: self.url.clone(),
            audience: self.audience.clone(),
            keys,
            ca: self.ca.as_ref().map(|ca| ca.read(disk)).transpose()?,
            bearer: renewable(disk, None, self.bearer_file.as_deref())?,
        })
    }
}
