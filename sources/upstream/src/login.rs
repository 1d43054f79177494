//! Logins for a registry: passwords, and the tokens that the node gets for them.
//!
//! A password is sent only to its registry and to the token server of that registry, a token only to the registry.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dockless_runtime::Lru;
use dockless_runtime::disk::Disk;
use http::HeaderValue;
use reqwest::Url;
use serde::Deserialize;

use crate::address::UpstreamAddress;
use crate::credential_program::CredentialProgram;
use dockless_fetch::public_name::is_docker;

/// The host of docker.io's token server.
const DOCKER_TOKENS: &str = "auth.docker.io";

/// The lifetime of a token in seconds, if the server does not return it (Docker's token specification).
const LIFETIME: u64 = 60;

/// A token is no longer used in its last seconds, because the request also takes some time.
const SPARED: Duration = Duration::from_secs(5);

/// The maximum number of cached tokens: one for each repository, each about a kilobyte.
const TOKENS_MAX: usize = 1_000;

/// A login for a registry, or for some of its repositories.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Account {
    /// The prefix of the repositories in the registry for which it is used; empty for all of them.
    pub path: String,
    /// The credentials for the registry.
    pub credentials: Credentials,
}

/// Logins in files, which other programs may renew while the node runs.
pub trait AccountFiles: fmt::Debug + Send + Sync {
    /// Reads the current logins. Blocks.
    ///
    /// # Errors
    /// Why a file cannot be used.
    fn read(&self, disk: &dyn Disk) -> Result<Vec<Account>, Box<dyn std::error::Error + Send + Sync>>;
}

/// Credentials of this node.
#[derive(Clone, PartialEq, Eq)]
pub enum Credentials {
    /// A user and a password, or an access token that is used as one.
    Password {
        /// The user.
        username: String,
        password: String,
    },
    /// A token that the token server exchanges for short-lived ones (docker's `identitytoken`).
    IdentityToken(String),
    /// A credential helper returns them at each login.
    Program(CredentialProgram),
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.owner())
    }
}

impl Account {
    /// A login with a password.
    #[must_use]
    pub fn with_password(path: &str, username: &str, password: &str) -> Self {
        let (username, password) = (username.to_owned(), password.to_owned());
        Self { path: path.to_owned(), credentials: Credentials::Password { username, password } }
    }

    /// Whether it is used for a repository.
    pub(crate) fn is_for(&self, repository: &str) -> bool {
        let rest = repository.strip_prefix(&self.path);
        self.path.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

impl Credentials {
    /// The user, for messages.
    pub(crate) fn owner(&self) -> String {
        match self {
            Self::Password { username, .. } => format!("the user {username}"),
            Self::IdentityToken(_) => "the owner of the identity token".to_owned(),
            Self::Program(program) => format!("the user that {} names", program.name()),
        }
    }

    /// What tells them from other credentials of the same user.
    pub(crate) fn secret(&self) -> Option<Vec<u8>> {
        match self {
            Self::IdentityToken(token) => Some(token.clone().into_bytes()),
            _ => self.basic().map(|basic| basic.as_bytes().to_vec()),
        }
    }

    /// The value of `Authorization` for a password.
    pub(crate) fn basic(&self) -> Option<HeaderValue> {
        let Self::Password { username, password } = self else { return None };
        secret(&format!("Basic {}", STANDARD.encode(format!("{username}:{password}"))))
    }
}

/// The cached values of `Authorization`, by origin and repository.
pub(crate) struct Logins {
    cached: Lru<(String, String), Login>,
    /// Held while a login is made, so that concurrent requests share it.
    locks: Lru<(String, String), Arc<tokio::sync::Mutex<()>>>,
}

#[derive(Clone)]
struct Login {
    authorization: HeaderValue,
    until: Duration,
}

/// The response of a token server.
#[derive(Deserialize)]
pub(crate) struct Issued {
    token: Option<String>,
    access_token: Option<String>,
    expires_in: Option<u64>,
}

impl Logins {
    pub(crate) fn new() -> Self {
        Self { cached: Lru::new(TOKENS_MAX), locks: Lru::new(TOKENS_MAX) }
    }

    /// The value of `Authorization` for a request to `url` about a repository.
    pub(crate) fn find(&self, url: &Url, repository: &str, now: Duration) -> Option<HeaderValue> {
        self.cached
            .get(&key(url, repository))
            .filter(|login| now < login.until)
            .map(|login| login.authorization)
    }

    /// Caches `authorization` for requests to the origin of `url` about a repository.
    pub(crate) fn keep(&self, url: &Url, repository: &str, authorization: HeaderValue, until: Duration) {
        self.cached.insert(key(url, repository), Login { authorization, until });
    }

    /// Takes the value of `other`, unless there is one.
    pub(crate) fn fill_from(&self, other: &Self, url: &Url, repository: &str, now: Duration) {
        if self.find(url, repository, now).is_none()
            && let Some(login) = other.cached.get(&key(url, repository))
        {
            self.cached.insert(key(url, repository), login);
        }
    }

    /// Forgets a value that was rejected, unless another request has replaced it.
    pub(crate) fn forget(&self, url: &Url, repository: &str, rejected: &HeaderValue) {
        let key = key(url, repository);
        if self.cached.get(&key).is_some_and(|login| login.authorization == *rejected) {
            self.cached.remove(&key);
        }
    }

    /// Waits until no other request logs in for the same origin and repository.
    pub(crate) async fn lock(&self, url: &Url, repository: &str) -> tokio::sync::OwnedMutexGuard<()> {
        self.locks.get_or_insert_with(&key(url, repository), 0, Arc::default).lock_owned().await
    }
}

fn key(url: &Url, repository: &str) -> (String, String) {
    (url.origin().ascii_serialization(), repository.to_owned())
}

impl Issued {
    /// The value of `Authorization` with this token, and the time until which it is used.
    pub(crate) fn authorization(self, now: Duration) -> Option<(HeaderValue, Duration)> {
        let token = self.token.or(self.access_token).filter(|token| !token.is_empty())?;
        let lifetime = Duration::from_secs(self.expires_in.unwrap_or(LIFETIME));
        Some((secret(&format!("Bearer {token}"))?, now.saturating_add(lifetime.saturating_sub(SPARED))))
    }
}

/// Whether the password for a registry may be sent to the token server at `realm`: it must be on the host of the
/// registry, or configured. Otherwise, a fake registry could make the node send the password to any server.
pub(crate) fn is_trusted(address: &UpstreamAddress, realm: &Url, token_server: Option<&str>) -> bool {
    if address.url.scheme() == "https" && realm.scheme() != "https" {
        return false;
    }
    let Some(host) = realm.host_str() else { return false };
    let of_docker = address.url.host_str().is_some_and(is_docker) && host == DOCKER_TOKENS;
    let same = realm.origin() == address.url.origin();
    let is_named = |named: &str| match named.to_ascii_lowercase().strip_prefix("*.") {
        Some(domain) => host == domain || host.ends_with(&format!(".{domain}")),
        None => named.eq_ignore_ascii_case(host),
    };
    same || token_server.map_or(of_docker, is_named)
}

/// A header value that is not shown in logs.
pub(crate) fn secret(text: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_str(text).ok()?;
    value.set_sensitive(true);
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_goes_only_to_the_registry_and_its_token_server() {
        for (registry, realm, named, expected) in [
            ("docker.io", "https://auth.docker.io/token", None, true),
            ("docker.io", "http://auth.docker.io/token", None, false),
            ("docker.io", "https://auth.example/token", None, false),
            ("quay.io", "https://quay.io/v2/auth", None, true),
            ("quay.io", "https://auth.docker.io/token", None, false),
            ("quay.io", "https://quay.io:8443/v2/auth", None, false),
            ("registry.gitlab.com", "https://gitlab.com/jwt/auth", None, false),
            ("registry.gitlab.com", "https://gitlab.com/jwt/auth", Some("gitlab.com"), true),
            ("registry.corp.test", "https://gitlab.corp.test/jwt/auth", Some("*.corp.test"), true),
            ("registry.corp.test", "https://corp.test/jwt/auth", Some("*.corp.test"), true),
            ("registry.corp.test", "https://megacorp.test/jwt/auth", Some("*.corp.test"), false),
            ("http://127.0.0.1:5000", "http://127.0.0.1:5001/token", None, false),
            ("http://127.0.0.1:5000", "http://127.0.0.1:5000/token", None, true),
        ] {
            let (address, url) = (registry.parse().unwrap(), Url::parse(realm).unwrap());
            assert_eq!(is_trusted(&address, &url, named), expected, "{registry} {realm} {named:?}");
        }
    }

    #[test]
    fn a_token_is_not_used_until_the_end_of_its_lifetime() {
        let read = |text: &str| serde_json::from_str::<Issued>(text).unwrap();
        let now = Duration::from_secs(100);
        let until = |text| read(text).authorization(now).map(|(_, until)| until.as_secs());
        assert_eq!(until(r#"{"token":"a","expires_in":300}"#), Some(395));
        assert_eq!(until(r#"{"access_token":"a"}"#), Some(155));
        assert_eq!(until(r#"{"token":"a","expires_in":3}"#), Some(100));
        assert_eq!(until(r#"{"token":""}"#), None);
    }

    #[test]
    fn debug_output_contains_no_password() {
        let account = Account::with_password("", "you", "hunter2");
        let token = Credentials::IdentityToken("hunter2".to_owned());
        let basic = account.credentials.basic().unwrap();
        let shown = format!("{account:?} {token:?} {basic:?}");
        assert!(!shown.contains("hunter2") && !shown.contains("eW91"), "{shown}");
    }
}
