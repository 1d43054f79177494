//! The `[[upstream]]` tables: the registries that a node mirrors.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use dockless_http::Identity;
use dockless_runtime::disk::Disk;
use dockless_upstream::{Account, AccountFiles, FRESH_FOR, UpstreamAddress, accounts};
use schemars::JsonSchema;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::file_or_text::as_secret;
use super::secret::{Secret, read_text};
use super::settings::Settings;
use super::units::Period;
use super::{ConfigError, FileOrText};

/// A registry that is mirrored: the node caches the images that are pulled through it.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Upstream {
    /// The address of the registry: `docker.io`, `registry.lan:5000`, or `http://127.0.0.1:5001` for one without
    /// TLS. Its images are pulled from this node with that host as a prefix, and `_` instead of a colon:
    /// `docker.io/library/alpine`. To use another prefix, write it before the address:
    /// `docker.io=https://proxy.lan/hub`. A path is the prefix of the repositories there; if it has `/v2`, the API is at
    /// that place, as in `https://nexus.lan/repository/images/v2`. On an agent, `*` stands for all other registries.
    #[schemars(with = "String")]
    pub address: Address,
    /// How long a cached tag is served without revalidating it at the registry. By default each pull revalidates it.
    #[serde(default = "fresh_for")]
    pub(crate) fresh_for: Period,
    /// The user name for the login at the registry.
    pub username: Option<String>,
    /// The password or access token of `username`.
    pub password: Option<Secret>,
    /// A file that holds the password. Like `auth_file`, it is read again at each login.
    pub password_file: Option<PathBuf>,
    /// A `config.json` of docker or an `auth.json` of podman with logins. The login with the longest path prefix of
    /// a repository applies; `username` is the fallback. Credential helpers (`credHelpers`, `credsStore`) are run
    /// as docker runs them.
    pub(crate) auth_file: Option<PathBuf>,
    /// Whether cached repositories that the registry denies to anonymous clients count as public ones: wildcards then
    /// publish them, and all members of a swarm may read them (see `swarm.private`). An agent then serves them to all its clients, without
    /// checking each client's permission at the registry.
    #[serde(default)]
    pub share_private: bool,
    /// The host of the registry's token server, which receives the password, if it differs from the registry's
    /// host; `*.example.org` stands for a domain and its hosts. Not needed for docker.io.
    pub token_server: Option<String>,
    /// A PEM file with the registry's certificate, or with that of the authority that signed it. The system's root
    /// certificates are trusted as well.
    pub ca: Option<FileOrText>,
    /// A PEM file with the client certificate that the node presents to the registry. Needs `key`.
    pub certificate: Option<FileOrText>,
    /// A PEM file with the private key of `certificate`.
    #[serde(serialize_with = "as_secret")]
    pub key: Option<FileOrText>,
    /// The HTTP proxy through which the registry is reached, such as `http://proxy.lan:3128`; the URL may contain a
    /// user and password. Without it, `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY` apply.
    pub proxy: Option<Secret>,
    /// Whether it is the `proxy` of distribution's configuration, which answers for names without a registry.
    #[serde(skip)]
    pub(crate) is_default: bool,
}

/// The address of a registry as it was written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Address(pub UpstreamAddress);

fn fresh_for() -> Period {
    Period(FRESH_FOR)
}

impl Upstream {
    /// The local prefix of its repositories, if the node needs no login to read them.
    pub fn public_name(&self) -> Option<&str> {
        let has_login = self.username.is_some() || self.auth_file.is_some() || self.certificate.is_some();
        (!has_login).then(|| self.address.0.name())
    }

    /// Validates the `[[upstream]]` tables.
    pub(super) fn check(all: &[Self], is_agent: bool) -> Result<(), ConfigError> {
        let contradiction = |text: String| Err(ConfigError::Contradiction(text));
        let mut seen = BTreeSet::new();
        for upstream in all {
            let name = upstream.address.0.name();
            if !seen.insert(name) {
                return contradiction(format!("two registries in `upstream` are called `{name}` here"));
            }
            if upstream.address.0.is_any() && !is_agent {
                return contradiction(
                    "only an agent can have the upstream `*`: name each registry".to_owned(),
                );
            }
            let is_for_one =
                upstream.public_name().is_none() || upstream.token_server.is_some() || upstream.share_private;
            if upstream.address.0.is_any() && is_for_one {
                return contradiction(
                    "the upstream `*` can have no login, `token_server` or `share_private`: set these for one registry"
                        .to_owned(),
                );
            }
            if upstream.password.is_some() && upstream.password_file.is_some() {
                return contradiction(format!(
                    "`password` and `password_file` are both set for the upstream `{name}`; one is enough"
                ));
            }
            if upstream.certificate.is_some() != upstream.key.is_some() {
                return contradiction(format!(
                    "the upstream `{name}` needs `certificate` and `key` together"
                ));
            }
            let has_password = upstream.password.is_some() || upstream.password_file.is_some();
            if has_password != upstream.username.is_some() {
                return contradiction(format!(
                    "the upstream `{name}` needs `username` together with `password` or `password_file`"
                ));
            }
        }
        Ok(())
    }

    fn accounts(&self, disk: &dyn Disk) -> Result<Vec<Account>, ConfigError> {
        let mut accounts = match &self.auth_file {
            None => Vec::new(),
            Some(path) => accounts(read_text(disk, path)?.as_bytes(), &self.address.0)
                .map_err(|error| ConfigError::Contradiction(format!("`{}`: {error}", path.display())))?,
        };
        let password = match (&self.password, &self.password_file) {
            (Some(secret), _) => Some(secret.reveal().to_owned()),
            (None, Some(path)) => Some(read_text(disk, path)?.trim_end_matches(['\r', '\n']).to_owned()),
            (None, None) => None,
        };
        if let (Some(username), Some(password)) = (self.username.clone(), password) {
            accounts.insert(0, Account::with_password("", &username, &password));
        }
        Ok(accounts)
    }

    /// Reads its files.
    pub fn settings(&self, disk: &dyn Disk) -> Result<dockless_upstream::Settings, ConfigError> {
        let read = |file: &Option<FileOrText>| file.as_ref().map(|file| file.read(disk)).transpose();
        let identity = match (read(&self.certificate)?, read(&self.key)?) {
            (Some(certificate), Some(key)) => Some(Identity { certificate, key }),
            _ => None,
        };
        Ok(dockless_upstream::Settings {
            address: self.address.0.clone(),
            hosts: Vec::new(),
            fresh_for: self.fresh_for.0,
            accounts: self.accounts(disk)?,
            account_files: (self.password_file.is_some() || self.auth_file.is_some())
                .then(|| Arc::new(self.clone()) as _),
            share_private: self.share_private,
            is_default: self.is_default,
            token_server: self.token_server.clone(),
            ca: read(&self.ca)?,
            identity,
            proxy: self.proxy.as_ref().map(|proxy| proxy.reveal().to_owned()),
            via: None,
            headers: &[],
        })
    }
}

impl Settings {
    /// The settings of each mirrored registry.
    ///
    /// # Errors
    /// A file that they name cannot be read, or has nothing for the registry.
    pub fn upstreams(&self, disk: &dyn Disk) -> Result<Vec<dockless_upstream::Settings>, ConfigError> {
        self.upstream.iter().map(|upstream| upstream.settings(disk)).collect()
    }
}

impl AccountFiles for Upstream {
    fn read(&self, disk: &dyn Disk) -> Result<Vec<Account>, Box<dyn std::error::Error + Send + Sync>> {
        Ok(self.accounts(disk)?)
    }
}

impl<'de> Deserialize<'de> for Address {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map(Self).map_err(D::Error::custom)
    }
}

impl Serialize for Address {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}
