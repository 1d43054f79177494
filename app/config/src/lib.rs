//! The configuration of a node: one TOML file, overridden by the environment, overridden by the flags.

mod acme;
pub mod agent;
mod bucket;
mod cluster;
pub mod container;
pub(crate) mod decryption;
pub mod distribution;
pub mod encryption;
pub(crate) mod engine;
mod environment;
pub mod failure;
mod file;
mod file_or_text;
pub mod fuzz;
mod host_name;
mod index;
pub mod issuer;
pub mod join;
mod keys;
mod layers;
pub mod ldap;
pub mod ndn;
pub mod openid;
pub mod organisation;
mod parts;
mod patterns;
pub mod reference;
pub mod replication;
pub mod retention;
mod s3;
pub(crate) mod scan;
mod secret;
pub mod settings;
pub mod shared;
mod stated;
mod swarm;
pub mod sync;
mod telemetry;
mod token;
mod trust;
pub mod units;
pub mod upstream;
mod volumes;
pub mod webhook;
pub mod yaml;

#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use dockless_oci::manifest::MANIFEST_BYTES_MAX;
use dockless_registry::access::TOKEN_LIFETIME_MIN;
use dockless_runtime::disk::{self, Disk};
use toml::{Table, Value};

pub use agent::AgentToken;
pub use environment::CONFIG_VARIABLE;
pub use file_or_text::FileOrText;
pub use host_name::host_name;
pub use secret::without_secret_urls;
pub use settings::Settings;
pub use trust::{Signers, read_key_file};
use units::{Period, Size};

/// Why a configuration is invalid. Each message names the place of the mistake and the fix.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file `{}`: {source}", path.display())]
    Unreadable { path: PathBuf, source: std::io::Error },
    /// The file of a secret cannot be read.
    #[error("cannot read the secret in `{}`: {source}", path.display())]
    UnreadableSecret { path: PathBuf, source: std::io::Error },
    /// The file is not TOML, or a value does not fit its key.
    #[error("invalid configuration in `{}`\n{message}", path.display())]
    File { path: PathBuf, message: String },
    /// The file has a key that does not exist.
    #[error("unknown key `{key}` in `{}` on line {line}", path.display())]
    UnknownKey { path: PathBuf, line: usize, key: String, nearest: Option<String> },
    /// The value of an environment variable does not fit its key.
    #[error("invalid value in the environment variable `{variable}`: {message}")]
    Variable { variable: String, message: String },
    /// An environment variable matches no key.
    #[error("unknown environment variable `{variable}`")]
    UnknownVariable { variable: String, nearest: Option<String> },
    /// A setting is invalid, or conflicts with another one or with the machine.
    #[error("{0}")]
    Contradiction(String),
}

impl ConfigError {
    /// The hint that follows the message.
    pub fn hint(&self) -> Option<String> {
        match self {
            Self::UnknownKey { nearest: Some(nearest), .. } => Some(format!("did you mean `{nearest}`?")),
            Self::UnknownKey { .. } => Some("`dockless reference configuration` lists every key".to_owned()),
            Self::UnknownVariable { nearest: Some(nearest), .. } => Some(format!("did you mean `{nearest}`?")),
            Self::UnknownVariable { .. } => Some(
                "variables that begin with `DOCKLESS_` set a key; `dockless reference configuration` lists them"
                    .to_owned(),
            ),
            Self::Unreadable { .. } => {
                Some("name a file that this user may read with `--config`, or leave it out".to_owned())
            }
            Self::UnreadableSecret { source, .. } if source.kind() == std::io::ErrorKind::InvalidData => None,
            Self::UnreadableSecret { .. } => Some("name a file that this user may read".to_owned()),
            Self::File { .. } | Self::Variable { .. } | Self::Contradiction(_) => None,
        }
    }
}

/// The sources of settings.
pub struct Sources<'a> {
    /// The configuration file, when one was named.
    pub file: Option<&'a Path>,
    /// The configuration file of CNCF distribution, when one was named.
    pub distribution: Option<&'a Path>,
    /// The environment, name and value.
    pub environment: &'a [(String, String)],
    /// Keys that flags set.
    pub flags: Table,
}

impl Settings {
    /// Reads the settings: distribution's < file < environment < flags. A list replaces a list; nothing is appended.
    ///
    /// # Errors
    /// The first mistake, with its place.
    pub fn load(disk: &dyn Disk, sources: Sources<'_>) -> Result<Self, ConfigError> {
        let file = match sources.file {
            None => Table::new(),
            Some(path) => {
                let unreadable = |source| ConfigError::Unreadable { path: path.to_owned(), source };
                let bytes = disk::read_file_or_pipe(disk, path, file::FILE_BYTES_MAX).map_err(unreadable)?;
                let text = dockless_runtime::decode_text(&bytes).map_err(|error| ConfigError::File {
                    path: path.to_owned(),
                    message: error.to_string(),
                })?;
                file::parse(path, &text)?
            }
        };
        let mut overrides = environment::parse(sources.environment)?;
        merge(&mut overrides, sources.flags);
        let layers = layers::Layers {
            file,
            overrides,
            distribution: sources.distribution,
            environment: sources.environment,
        };
        let own = layers.own();
        environment::check_empty(sources.environment, &own, sources.file.is_some())?;
        let mut settings = layers.into_settings(disk)?;
        settings.stated = stated::Stated::of(&own, sources.file.is_some());
        settings.adopt_guest_token(disk);
        settings.adopt_servers_of_token(disk);
        settings.check()?;
        Ok(settings)
    }

    /// Whether `other` differs only in what changes while a node runs: the logs and the settings of the registry.
    pub fn needs_no_restart_for(&self, other: &Self) -> bool {
        Self { log: other.log.clone(), ..self.with_rules_of(other) } == *other
    }

    /// Validates all sections.
    pub fn check(&self) -> Result<(), ConfigError> {
        self.check_limits()?;
        self.check_pairs()
    }

    fn check_limits(&self) -> Result<(), ConfigError> {
        let contradiction = |text: String| Err(ConfigError::Contradiction(text));
        let periods = [
            ("http.header_timeout", self.http.header_timeout),
            ("http.keep_alive_timeout", self.http.keep_alive_timeout),
            ("http.idle_timeout", self.http.idle_timeout),
            ("uploads.expire_after", self.uploads.expire_after),
            ("gc.grace", self.gc.grace),
        ];
        if let Some((key, _)) = periods.iter().find(|(_, period)| period.0.is_zero()) {
            return contradiction(format!("`{key}` is 0; write a length of time such as `30s`"));
        }
        let lifetimes = [
            ("access.token_lifetime", Some(self.access.token_lifetime)),
            ("access.refresh_lifetime", self.access.refresh_lifetime),
        ];
        let least = Period(TOKEN_LIFETIME_MIN);
        let too_short = lifetimes.iter().find(|(_, period)| period.is_some_and(|period| period < least));
        if let Some((key, _)) = too_short {
            return contradiction(format!(
                "`{key}` must be at least `{least}`: clients use tokens for that long"
            ));
        }
        if self.limits.connections_max == Some(0) {
            return contradiction("`limits.connections_max` is 0, so nobody could connect".to_owned());
        }
        self.gc.retention.iter().try_for_each(retention::Retention::check)?;
        let most = Size(MANIFEST_BYTES_MAX as u64);
        if self.manifests.bytes_max > most {
            return contradiction(format!("`manifests.bytes_max` must be at most `{most}`"));
        }
        Ok(())
    }

    fn check_pairs(&self) -> Result<(), ConfigError> {
        let contradiction = |text: &str| Err(ConfigError::Contradiction(text.to_owned()));
        match (&self.tls.certificate, &self.tls.key) {
            (Some(_), None) => return contradiction("`tls.certificate` is set but `tls.key` is not"),
            (None, Some(_)) => return contradiction("`tls.key` is set but `tls.certificate` is not"),
            _ => {}
        }
        let (swarm, cluster) = (&self.swarm, &self.cluster);
        if (swarm.token.is_some() || swarm.token_file.is_some())
            && (cluster.token.is_some() || cluster.token_file.is_some())
        {
            return contradiction(
                "a node is in a swarm or in a cluster, never in both: give only one of their tokens",
            );
        }
        if self.access.token_key.is_some() && self.access.token_key_file.is_some() {
            return contradiction(
                "`access.token_key` and `access.token_key_file` are both set; one is enough",
            );
        }
        let has_users = self.access.htpasswd.is_some() || self.access.accounts;
        if self.access.open && (has_users || self.access.token.realm.is_some() || self.agent.is_on()) {
            return contradiction(
                "`access.open` is set, but so are logins; remove `access.open` or `--open`",
            );
        }
        if !self.access.token.services.is_empty() && !has_users {
            return contradiction(
                "`access.token.services` is set but neither `access.htpasswd` nor `access.accounts` is, so nobody could log \
                 in for a token",
            );
        }
        if !self.access.rules.is_empty() && !has_users {
            return contradiction(
                "`access.rules` is set but `access.htpasswd` is not, so nobody could log in; set it, or `access.accounts`",
            );
        }
        self.check_acme()?;
        agent::Agent::check(self)?;
        self.engine.check()?;
        upstream::Upstream::check(&self.upstream, self.agent.is_on())?;
        self.s3.check()?;
        self.volumes.check()?;
        bucket::check(&self.storage)?;
        openid::OpenId::check(self)?;
        ldap::Ldap::check(self)?;
        issuer::Issuer::check(self)?;
        scan::Scan::check(&self.scan)?;
        self.trust.check_scans(!self.scan.is_empty())?;
        sync::Sync::check(self)?;
        replication::Replication::check(self)?;
        self.access.token.check()?;
        self.ndn.check()?;
        self.index.check()?;
        self.telemetry.check()?;
        self.cluster.check()?;
        self.swarm.check()
    }
}

/// The environment variables of this process.
///
/// # Errors
/// A variable of Dockless is not UTF-8. Other such variables are skipped.
#[expect(clippy::disallowed_methods, reason = "this is where the environment is read, once, and handed on")]
pub fn environment() -> Result<Vec<(String, String)>, ConfigError> {
    texts(std::env::vars_os())
}

/// The keys that these environment variables set.
pub fn keys_in_environment(variables: &[(String, String)]) -> Result<Table, ConfigError> {
    environment::parse(variables)
}

fn texts(
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Result<Vec<(String, String)>, ConfigError> {
    let mut texts = Vec::new();
    for (name, value) in variables {
        let Ok(variable) = name.into_string() else { continue };
        match value.into_string() {
            Ok(value) => texts.push((variable, value)),
            Err(_) if variable.starts_with(environment::PREFIX) => {
                return Err(ConfigError::Variable { variable, message: "not UTF-8 text".to_owned() });
            }
            Err(_) => {}
        }
    }
    Ok(texts)
}

/// The absolute path that a variable names; any other value counts as none, as the XDG base directory specification says.
pub fn directory<'a>(environment: &'a [(String, String)], name: &str) -> Option<&'a Path> {
    let (_, value) = environment.iter().find(|(variable, _)| variable == name)?;
    Some(Path::new(value)).filter(|path| path.is_absolute())
}

/// The directory of this program in the user's cache, if the user has one.
pub fn cache_directory(environment: &[(String, String)]) -> Option<PathBuf> {
    let home = || directory(environment, "HOME").map(|home| home.join(".cache"));
    Some(directory(environment, "XDG_CACHE_HOME").map(PathBuf::from).or_else(home)?.join("dockless"))
}

/// The directory that is used when none was named.
pub fn default_data(environment: &[(String, String)], root: bool) -> Result<PathBuf, ConfigError> {
    if root {
        return Ok(PathBuf::from("/var/lib/dockless"));
    }
    if let Some(base) = directory(environment, "XDG_DATA_HOME") {
        return Ok(base.join("dockless"));
    }
    match directory(environment, "HOME") {
        Some(home) => Ok(home.join(".local/share/dockless")),
        None => Err(ConfigError::Contradiction(
            "neither XDG_DATA_HOME nor HOME is set, so there is no default data directory; give one with `--data DIR`"
                .to_owned(),
        )),
    }
}

/// Sets the dotted `key` of `table`, creating missing tables.
pub fn insert(table: &mut Table, key: &str, value: Value) {
    match key.split_once('.') {
        None => {
            table.insert(key.to_owned(), value);
        }
        Some((section, rest)) => {
            let inner = table.entry(section).or_insert_with(|| Value::Table(Table::new()));
            if let Value::Table(inner) = inner {
                insert(inner, rest, value);
            }
        }
    }
}

/// Merges `over` into `table`: tables are merged, other values are replaced.
fn merge(table: &mut Table, over: Table) {
    for (key, value) in over {
        match (table.get_mut(&key), value) {
            (Some(Value::Table(under)), Value::Table(over)) => merge(under, over),
            (_, value) => {
                table.insert(key, value);
            }
        }
    }
}
