//! The `[[replication]]` tables: rules that copy images to and from other registries.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dockless_oci::RepositoryName;
use dockless_registry::access::Pattern;
use dockless_registry::{MOVE_IN_VIA, REPLICATION_AGENT, RemoteEndpoint};
use dockless_runtime::Disk;
use dockless_sync::{Direction, ImageSet, Rule};
use dockless_upstream::UpstreamAddress;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::file_or_text::as_secret;
use super::secret::Secret;
use super::settings::Settings;
use super::units::{Period, Size};
use super::upstream::{Address, Upstream};
use super::{ConfigError, FileOrText};

/// The time between comparisons of all tags: of a rule that pulls, and of one that also copies each push.
const PULL_EVERY: Duration = Duration::from_secs(10 * 60);
const COMPARE_EVERY: Duration = Duration::from_secs(3600);

/// A comparison sends a request for each tag.
const EVERY_MIN: Duration = Duration::from_secs(10);

/// Below this many bytes per second, registries close a transfer as idle.
const BANDWIDTH_MIN: u64 = 16 << 10;

/// The longest name of a rule.
const NAME_BYTES_MAX: usize = 128;

/// A rule that copies images to or from another registry, with their platforms, referrers and signatures.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Replication {
    /// The name of the rule in `dockless status` and in the metrics.
    pub name: String,
    /// The registry to push to: `backup.lan`, or `http://127.0.0.1:5001` for one without TLS. A path, as in
    /// `ghcr.io/acme`, is put before the names of the repositories there.
    pub to: Option<String>,
    /// The registry to pull from, instead of `to`. With a path, the repositories below it are copied without it.
    pub from: Option<String>,
    /// The path before the names of the repositories in this registry.
    pub prefix: Option<String>,
    /// Names or patterns of repositories, without the paths. Pulling by a pattern needs the catalog of the registry.
    #[serde(default = "all_repositories", deserialize_with = "super::patterns::texts")]
    pub repositories: Vec<String>,
    /// Names or patterns of tags.
    #[serde(default = "all_tags", deserialize_with = "super::patterns::texts")]
    pub tags: Vec<String>,
    /// Platforms such as `linux/amd64`; without any, all of them. An image that loses platforms gets another digest.
    #[serde(default)]
    pub platforms: Vec<String>,
    /// The time between runs. Without it, `to` copies each push at once, and `from` runs every ten minutes.
    pub every: Option<Period>,
    /// The most bytes per second that the rule transfers.
    pub(crate) bandwidth: Option<Size>,
    /// Delete a copied tag at the target when it is deleted at the source.
    #[serde(default)]
    pub delete: bool,
    /// With `from`: never change a tag that was pushed or deleted here, and serve images that have not arrived yet
    /// from the other registry. `dockless move-in` adds such a rule.
    #[serde(default)]
    pub move_in: bool,
    /// The user name for the login at the other registry.
    pub username: Option<String>,
    /// The password or access token of `username`.
    pub password: Option<Secret>,
    /// A file that holds the password. Like `auth_file`, it is read again at each login.
    pub password_file: Option<PathBuf>,
    /// A `config.json` of docker or an `auth.json` of podman with logins, as for an `upstream`.
    pub(crate) auth_file: Option<PathBuf>,
    /// The host of the registry's token server, which receives the password, if it differs from the registry's host.
    pub token_server: Option<String>,
    /// A PEM file with the registry's certificate, or with that of the authority that signed it.
    pub ca: Option<FileOrText>,
    /// A PEM file with the client certificate that the node presents to the registry. Needs `key`.
    pub certificate: Option<FileOrText>,
    /// A PEM file with the private key of `certificate`.
    #[serde(serialize_with = "as_secret")]
    pub key: Option<FileOrText>,
    /// The HTTP proxy through which the registry is reached, as for an `upstream`.
    pub proxy: Option<Secret>,
}

fn all_repositories() -> Vec<String> {
    vec!["**".to_owned()]
}

fn all_tags() -> Vec<String> {
    vec!["*".to_owned()]
}

/// Whether a text is `OS/ARCHITECTURE` or `OS/ARCHITECTURE/VARIANT`.
pub fn is_platform(text: &str) -> bool {
    let is_word = |part: &str| {
        !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'.')
    };
    (2..=3).contains(&text.split('/').count()) && text.split('/').all(is_word)
}

impl Replication {
    /// Validates the `[[replication]]` tables.
    pub(super) fn check(settings: &Settings) -> Result<(), ConfigError> {
        let mut names = BTreeSet::new();
        for rule in &settings.replication {
            if !names.insert(&rule.name) {
                return Err(rule.invalid("there are two rules with this name"));
            }
            if settings.agent.is_on() {
                return Err(rule.invalid("an agent stores no images of its own; set the rule in its cluster"));
            }
            rule.check_one()?;
        }
        Ok(())
    }

    fn invalid(&self, why: impl std::fmt::Display) -> ConfigError {
        ConfigError::Contradiction(format!("the rule `{}` of `replication`: {why}", self.name))
    }

    fn check_one(&self) -> Result<(), ConfigError> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let has_password = self.password.is_some() || self.password_file.is_some();
        let mistakes = [
            (
                !(1..=NAME_BYTES_MAX).contains(&self.name.len()) || !self.name.bytes().all(is_plain),
                "a name has 1 to 128 letters, digits, `.`, `_` and `-`",
            ),
            (self.move_in && self.from.is_none(), "`move_in` needs `from`"),
            (
                self.move_in && (self.delete || !self.platforms.is_empty()),
                "`move_in` excludes `delete` and `platforms`",
            ),
            (self.every.is_some_and(|every| every.0 < EVERY_MIN), "`every` must be at least `10s`"),
            (
                self.bandwidth.is_some_and(|size| size.0 < BANDWIDTH_MIN),
                "`bandwidth` must be at least `16KiB`",
            ),
            (
                self.repositories.is_empty() || self.tags.is_empty(),
                "an empty list matches nothing; remove it",
            ),
            (!self.platforms.iter().all(|one| is_platform(one)), "write each platform as `linux/amd64`"),
            (
                self.username.is_some() != has_password,
                "`username` needs `password` or `password_file`, and they need it",
            ),
            (
                self.password.is_some() && self.password_file.is_some(),
                "`password` and `password_file` are both set",
            ),
            (self.certificate.is_some() != self.key.is_some(), "`certificate` and `key` need each other"),
        ];
        match mistakes.into_iter().find(|(is_made, _)| *is_made) {
            Some((_, why)) => Err(self.invalid(why)),
            None => self.images().map(drop),
        }
    }

    /// The other registry, and the path in it.
    fn remote(&self) -> Result<(UpstreamAddress, &str), ConfigError> {
        match (&self.to, &self.from) {
            (Some(text), None) | (None, Some(text)) => {
                UpstreamAddress::split(text).map_err(|error| self.invalid(error))
            }
            _ => Err(self.invalid("set either `to` or `from`; for both directions, write two rules")),
        }
    }

    fn images(&self) -> Result<ImageSet, ConfigError> {
        let (other, own) = (self.remote()?.1, self.prefix.as_deref().unwrap_or_default());
        for path in
            [other, own].map(|path| path.trim_end_matches('/')).into_iter().filter(|path| !path.is_empty())
        {
            RepositoryName::parse(path)
                .map_err(|error| self.invalid(format!("the path `{path}`: {error}")))?;
        }
        let repositories: Result<_, _> = self.repositories.iter().map(|text| Pattern::parse(text)).collect();
        let tags: Result<_, _> = self.tags.iter().map(|text| Pattern::parse_tags(text)).collect();
        let (from, to) = if self.to.is_some() { (own, other) } else { (other, own) };
        let invalid = |error| self.invalid(error);
        Ok(ImageSet::new(repositories.map_err(invalid)?, tags.map_err(invalid)?, from, to))
    }

    /// Whether both rules reach the same registry in the same way, so that one client can serve them.
    #[must_use]
    pub fn has_same_client(&self, other: &Self) -> bool {
        self.move_in == other.move_in
            && matches!((self.upstream(), other.upstream()), (Ok(own), Ok(other)) if own == other)
    }

    fn upstream(&self) -> Result<Upstream, ConfigError> {
        let own = self.clone();
        Ok(Upstream {
            address: Address(self.remote()?.0),
            // The old registry is asked for every name that is unknown here, so its 404s are remembered.
            fresh_for: Period(Duration::from_secs(10)),
            share_private: false,
            is_default: false,
            username: own.username,
            password: own.password,
            password_file: own.password_file,
            auth_file: own.auth_file,
            token_server: own.token_server,
            ca: own.ca,
            certificate: own.certificate,
            key: own.key,
            proxy: own.proxy,
        })
    }

    /// Reads its files, and returns the settings of the client. `via` is sent in the header of that name.
    pub fn client(&self, disk: &dyn Disk, via: &str) -> Result<dockless_upstream::Settings, ConfigError> {
        let via = if self.move_in { MOVE_IN_VIA } else { via };
        // During a move, the old registry serves real pulls and must keep its images.
        let headers: &[_] = if self.move_in { &[] } else { &[("user-agent", REPLICATION_AGENT)] };
        Ok(dockless_upstream::Settings {
            via: Some(via.to_owned()),
            headers,
            ..self.upstream()?.settings(disk)?
        })
    }

    /// The rule, with the client for the other registry.
    pub fn rule(&self, remote: Arc<dyn RemoteEndpoint>) -> Result<Rule, ConfigError> {
        let (direction, every) = match (&self.to, self.move_in) {
            (Some(_), _) => (Direction::Push, COMPARE_EVERY),
            (None, false) => (Direction::Pull, PULL_EVERY),
            (None, true) => (Direction::MoveIn, PULL_EVERY),
        };
        Ok(Rule {
            name: self.name.clone(),
            direction,
            remote,
            images: self.images()?,
            platforms: self.platforms.clone(),
            every: self.every.map_or(every, |every| every.0),
            is_on_push: direction == Direction::Push && self.every.is_none(),
            bandwidth: self.bandwidth.map(|size| size.0),
            deletes: self.delete,
        })
    }
}
