//! The list `access.issuers` of the configuration: platforms whose tokens robots can accept.

use std::path::PathBuf;

use dockless_registry::access::{IssuerKeys, IssuerSettings, WorkloadIssuer};
use dockless_runtime::Runtime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ConfigError;
use super::secret::{read_text, renewable};
use super::settings::Settings;

/// A platform that gives OpenID Connect tokens to its jobs or pods.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Issuer {
    /// The name of the issuer in `dockless token add --issuer`.
    name: String,
    /// The claim `iss` of its tokens, such as `https://token.actions.githubusercontent.com`.
    url: String,
    /// What the claim `aud` must contain, such as the name of this registry. No other service should accept it.
    audience: String,
    /// The address of its JSON Web Key Set. If not set: the one that `/.well-known/openid-configuration` below `url` names.
    keys_url: Option<String>,
    /// A file with its JSON Web Key Set, for an issuer that the node cannot reach. Changes take effect within five
    /// minutes.
    keys_file: Option<PathBuf>,
    /// A file with a bearer token for requests for the keys, as Kubernetes requires.
    bearer_file: Option<PathBuf>,
    /// A PEM file with the certificate of the issuer or of its authority, in addition to the system's root
    /// certificates.
    ca: Option<PathBuf>,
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
    pub(crate) fn load(&self, runtime: &Runtime) -> Result<WorkloadIssuer, ConfigError> {
        let keys = self
            .keys_file
            .clone()
            .map(IssuerKeys::File)
            .or_else(|| self.keys_url.clone().map(IssuerKeys::Url));
        let ca = self.ca.as_deref().map(|path| read_text(&*runtime.disk, path)).transpose()?;
        let settings = IssuerSettings {
            name: self.name.clone(),
            url: self.url.clone(),
            audience: self.audience.clone(),
            keys: keys.unwrap_or(IssuerKeys::Discovered),
            ca: ca.map(String::into_bytes),
            bearer: renewable(&*runtime.disk, None, self.bearer_file.as_deref())?,
        };
        WorkloadIssuer::new(runtime, settings).map_err(|error| {
            ConfigError::Contradiction(format!("`{}` of `access.issuers`: {error}", self.name))
        })
    }
}
