//! Reads the logins that docker or podman store in a file (`config.json`, containers-auth.json(5)).

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;

use crate::address::UpstreamAddress;
use crate::credential_program::CredentialProgram;
use crate::login::{Account, Credentials};
use dockless_fetch::public_name::{DOCKER, is_docker};

/// The name under which docker stores the login for docker.io.
const DOCKER_PLACE: &str = "https://index.docker.io/v1/";

/// Why a file with logins cannot be used. Each message follows the name of the file.
#[derive(Debug, thiserror::Error)]
pub enum AuthFileError {
    /// It does not have the format of docker or podman.
    #[error("it is not a login file of docker or podman: {0}")]
    Invalid(#[from] serde_json::Error),
    /// This name of a credential helper is empty or contains a path.
    #[error("it names the credential helper {0:?}, which is not a valid program name")]
    HelperName(String),
    /// It has no login for this registry.
    #[error("it has no login for {0}: use `docker login` or `podman login`")]
    NoLogin(String),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct File {
    #[serde(default)]
    auths: BTreeMap<String, AuthEntry>,
    /// The credential helpers for individual registries.
    #[serde(default)]
    cred_helpers: BTreeMap<String, String>,
    /// The credential helper for all other registries.
    creds_store: Option<String>,
}

#[derive(Deserialize)]
struct AuthEntry {
    auth: Option<String>,
    #[serde(rename = "identitytoken")]
    identity_token: Option<String>,
}

impl AuthEntry {
    fn credentials(&self) -> Option<Credentials> {
        if let Some(token) = self.identity_token.as_ref().filter(|token| !token.is_empty()) {
            return Some(Credentials::IdentityToken(token.clone()));
        }
        let text = STANDARD.decode(self.auth.as_ref()?.trim()).ok()?;
        let (username, password) = std::str::from_utf8(&text).ok()?.split_once(':')?;
        let password = password.trim_end_matches('\0').to_owned();
        Some(Credentials::Password { username: username.to_owned(), password })
    }
}

/// The logins for the registry at `address` in the file `json`, and the credential helpers that may have one.
///
/// # Errors
/// If the file is invalid or contains neither.
pub fn accounts(json: &[u8], address: &UpstreamAddress) -> Result<Vec<Account>, AuthFileError> {
    let file: File = serde_json::from_slice(json)?;
    let host = host_of(address);
    let registry = if is_docker(&host) { DOCKER_PLACE } else { &host };
    let program = |path: String, name: &str| {
        let program = CredentialProgram::new(name, registry)?;
        Ok(Account { path, credentials: Credentials::Program(program) })
    };
    let helpers = file.cred_helpers.iter();
    let helpers = helpers.filter_map(|(place, name)| Some(program(path_of(place, address)?, name)));
    let mut accounts = helpers.collect::<Result<Vec<_>, AuthFileError>>()?;
    accounts.extend(file.auths.iter().filter_map(|(place, entry)| {
        Some(Account { path: path_of(place, address)?, credentials: entry.credentials()? })
    }));
    let store = file.creds_store.filter(|name| !name.is_empty());
    if let Some(name) = store.filter(|_| accounts.iter().all(|account| !account.path.is_empty())) {
        accounts.push(program(String::new(), &name)?);
    }
    if accounts.is_empty() {
        return Err(AuthFileError::NoLogin(address.name().to_owned()));
    }
    Ok(accounts)
}

/// The host and port of a registry, as in the names of logins.
fn host_of(address: &UpstreamAddress) -> String {
    let host = address.url.host_str().unwrap_or_default();
    address.url.port().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"))
}

/// The path in the name of a login, if it is for this registry.
fn path_of(place: &str, address: &UpstreamAddress) -> Option<String> {
    let place = place.split_once("://").map_or(place, |(_, place)| place);
    let (host, path) = place.split_once('/').unwrap_or((place, ""));
    let own = host_of(address);
    let host = host.strip_suffix(":443").filter(|_| address.url.scheme() == "https").unwrap_or(host);
    let is_own =
        host.eq_ignore_ascii_case(&own) || (address.name() == DOCKER && is_docker(host) && is_docker(&own));
    // The names of old logins contain the version of the protocol after the host.
    let path = path.trim_end_matches('/');
    is_own.then(|| if matches!(path, "v1" | "v2") { String::new() } else { path.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"{"auths": {
        "https://index.docker.io/v1/": {"auth": "aHViOmE="},
        "registry.lan:5000": {"auth": "YWxsOmI6Yw=="},
        "registry.lan:5000/team": {"auth": "dGVhbTpk"},
        "registry.lan": {"auth": "b3RoZXI6ZQ=="},
        "token.lan": {"auth": "eW91Og==", "identitytoken": "abc"},
        "empty.lan": {}
    }}"#;

    fn read(file: &str, address: &str) -> Result<Vec<String>, AuthFileError> {
        let text = |one: &Account| match &one.credentials {
            Credentials::Password { username, password } => format!("{}|{username}|{password}", one.path),
            Credentials::IdentityToken(token) => format!("{}|{token}", one.path),
            Credentials::Program(program) => format!("{}|{program:?}", one.path),
        };
        Ok(accounts(file.as_bytes(), &address.parse().unwrap())?.iter().map(text).collect())
    }

    #[test]
    fn a_registry_gets_only_its_own_logins() {
        assert_eq!(read(FILE, "docker.io").unwrap(), ["|hub|a"]);
        assert_eq!(read(FILE, "registry.lan:5000").unwrap(), ["|all|b:c", "team|team|d"]);
        assert_eq!(read(FILE, "hub=https://registry.lan").unwrap(), ["|other|e"]);
        assert_eq!(read(FILE, "token.lan").unwrap(), ["|abc"]);
        // Another registry must not get the password of docker.io, even if it has that name on this node.
        for other in ["docker.io=http://127.0.0.1:5000", "empty.lan", "quay.io"] {
            assert!(read(FILE, other).unwrap_err().to_string().contains("docker login"), "{other}");
        }
        assert!(read("[]", "quay.io").is_err());
    }

    #[test]
    fn credential_helpers_are_used_for_logins_not_in_the_file() {
        let file = FILE.strip_suffix('}').unwrap().to_owned()
            + r#", "credsStore": "all", "credHelpers": {"registry.lan": "one", "docker.io": "hub"}}"#;
        let program =
            |name: &str, registry: &str| format!("|{:?}", CredentialProgram::new(name, registry).unwrap());
        assert_eq!(read(&file, "quay.io").unwrap(), [program("all", "quay.io")]);
        assert_eq!(read(&file, "registry.lan:5000").unwrap(), ["|all|b:c", "team|team|d"]);
        assert_eq!(
            read(&file, "registry.lan").unwrap(),
            [program("one", "registry.lan"), "|other|e".to_owned()]
        );
        assert_eq!(read(&file, "docker.io").unwrap()[0], program("hub", DOCKER_PLACE));
        assert!(
            read(r#"{"credsStore": "../sh"}"#, "quay.io")
                .unwrap_err()
                .to_string()
                .contains("credential helper")
        );
    }
}
