//! The address of a mirrored registry, and its name on this node.

use std::fmt;
use std::str::FromStr;

use dockless_oci::RepositoryName;
use reqwest::Url;

use dockless_fetch::public_name::{DOCKER, is_docker};

/// The address of docker.io.
const DOCKER_ADDRESS: &str = "https://registry-1.docker.io";

/// Where the API of a registry usually is.
const API: &str = "/v2";

/// Stands for all registries that no other upstream names.
const ANY: &str = "*";

/// A registry to mirror, written as `docker.io`, `registry.lan:5000` or `http://127.0.0.1:5000`, optionally with
/// another name in front: `docker.io=https://proxy.lan/hub`.
///
/// A path is the prefix of the repositories. If it has a component `v2`, the API is there, and the prefix follows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UpstreamAddress {
    /// The prefix of its repositories on this node: `docker.io`, `registry.lan_5000`.
    pub(crate) name: String,
    /// Scheme, host and port. The path is the prefix of the repositories in the registry.
    pub(crate) url: Url,
    /// The path of the API, which ends in `/v2`.
    pub(crate) api: String,
}

/// Why an address is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UpstreamAddressError {
    /// The format is invalid.
    #[error(
        "write a registry as `docker.io`, `registry.lan:5000` or `http://127.0.0.1:5000`, without user and password"
    )]
    Unreadable,
    /// The name is not valid as the beginning of a repository name.
    #[error(
        "`{0}` cannot begin the name of a repository: put a name in front, such as `hub=https://registry.lan`"
    )]
    Name(String),
}

impl UpstreamAddress {
    /// The prefix of its repositories on this node.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether it is `*`, with which an agent mirrors every registry.
    #[must_use]
    pub fn is_any(&self) -> bool {
        self.name == ANY
    }

    /// The host with its port, unless that is the default, as in the names of images.
    #[must_use]
    pub fn host(&self) -> String {
        match self.url.host_str() {
            Some(host) if is_docker(host) => DOCKER.to_owned(),
            _ => self.url.authority().to_owned(),
        }
    }

    /// Whether it is the registry that its name says, and no proxy for it.
    #[must_use]
    pub fn is_registry_itself(&self) -> bool {
        self.host().replace(':', "_") == self.name && self.url.path() == "/" && self.api == API
    }

    /// Scheme, host and port.
    #[must_use]
    pub fn origin(&self) -> String {
        self.url.origin().ascii_serialization()
    }

    /// Parses a host as docker does, or a URL as curl does. Returns the registry, and the text after it.
    ///
    /// # Errors
    /// If the text does not begin with an address.
    pub fn split(text: &str) -> Result<(Self, &str), UpstreamAddressError> {
        let after_scheme = text.find("://").map_or(0, |at| at + 3);
        let end = text[after_scheme..].find('/').map_or(text.len(), |at| after_scheme + at);
        let (origin, rest) = (&text[..end], text.get(end + 1..).unwrap_or_default());
        if origin.contains(['=', '*']) {
            return Err(UpstreamAddressError::Unreadable);
        }
        let origin = origin.strip_prefix("https://").filter(|host| is_docker(host)).unwrap_or(origin);
        // Its name on this node is not used, so an IPv6 address needs none.
        let address = origin.parse().or_else(|_| format!("registry={origin}").parse())?;
        Ok((address, rest))
    }
}

impl FromStr for UpstreamAddress {
    type Err = UpstreamAddressError;

    fn from_str(text: &str) -> Result<Self, UpstreamAddressError> {
        let (name, address) = match text.trim().split_once('=') {
            Some((name, address)) if !name.contains("://") => (Some(name), address),
            _ => (None, text.trim()),
        };
        let has_scheme = address.contains("://");
        let url = match address {
            host if !has_scheme && is_docker(host) => DOCKER_ADDRESS.to_owned(),
            _ if has_scheme => address.to_owned(),
            host => format!("https://{host}"),
        };
        let mut url = Url::parse(&url).map_err(|_| UpstreamAddressError::Unreadable)?;
        let is_plain = url.username().is_empty() && url.password().is_none() && url.query().is_none();
        let host = url.host_str().filter(|_| is_plain && url.fragment().is_none());
        let host = host.ok_or(UpstreamAddressError::Unreadable)?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(UpstreamAddressError::Unreadable);
        }
        let name = match (name, url.port()) {
            (Some(name), _) => name.to_owned(),
            (None, _) if is_docker(host) => DOCKER.to_owned(),
            (None, Some(port)) => format!("{host}_{port}"),
            (None, None) => host.to_owned(),
        };
        if text.trim() != ANY && (name.contains('/') || RepositoryName::parse(&name).is_err()) {
            return Err(UpstreamAddressError::Name(name));
        }
        let path = format!("{}/", url.path());
        let Some((root, prefix)) = path.split_once("/v2/") else {
            return Ok(Self { name, url, api: API.to_owned() });
        };
        url.set_path(prefix.trim_end_matches('/'));
        Ok(Self { name, url, api: format!("{root}{API}") })
    }
}

impl fmt::Display for UpstreamAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_any() {
            return f.write_str(ANY);
        }
        let prefix = self.url.path().trim_end_matches('/');
        let is_plain = self.api == API && !prefix.split('/').any(|component| component == "v2");
        write!(f, "{}={}{}{prefix}", self.name, self.origin(), if is_plain { "" } else { &self.api })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_parsed_with_and_without_scheme_and_name() {
        for (text, expected) in [
            ("docker.io", "docker.io=https://registry-1.docker.io"),
            ("index.docker.io", "docker.io=https://registry-1.docker.io"),
            ("https://registry-1.docker.io/", "docker.io=https://registry-1.docker.io"),
            ("quay.io", "quay.io=https://quay.io"),
            ("*", "*"),
            ("registry.lan:5000", "registry.lan_5000=https://registry.lan:5000"),
            ("http://127.0.0.1:5000", "127.0.0.1_5000=http://127.0.0.1:5000"),
            ("docker.io=http://127.0.0.1:5001", "docker.io=http://127.0.0.1:5001"),
            ("docker.io=https://proxy.lan/hub", "docker.io=https://proxy.lan/hub"),
            ("corp=https://proxy.lan/v2/", "corp=https://proxy.lan"),
            ("corp=https://proxy.lan/v2/hub", "corp=https://proxy.lan/hub"),
            ("corp=https://proxy.lan/v2/v2", "corp=https://proxy.lan/v2/v2"),
            ("corp=https://proxy.lan/repository/images/v2/", "corp=https://proxy.lan/repository/images/v2"),
            ("HTTPS://Registry.LAN", "registry.lan=https://registry.lan"),
        ] {
            assert_eq!(text.parse::<UpstreamAddress>().unwrap().to_string(), expected, "{text}");
        }
    }

    #[test]
    fn other_addresses_are_rejected() {
        use UpstreamAddressError::{Name, Unreadable};
        for (text, expected) in [
            ("", Unreadable),
            ("*.lan", Name("*.lan".to_owned())),
            ("ftp://registry.lan", Unreadable),
            ("https://you:secret@registry.lan", Unreadable),
            ("https://registry.lan?a=b", Unreadable),
            ("http://[::1]:5000", Name("[::1]_5000".to_owned())),
            ("a/b=https://registry.lan", Name("a/b".to_owned())),
            ("Hub=https://registry.lan", Name("Hub".to_owned())),
        ] {
            assert_eq!(text.parse::<UpstreamAddress>(), Err(expected), "{text}");
        }
    }
}
