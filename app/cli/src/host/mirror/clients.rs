//! The clients that can pull through a node, and the addresses that they are given.

use std::io;
use std::net::ToSocketAddrs as _;
use std::str::FromStr;

use dockless_config::failure::InvalidArgument;

use crate::host::check::engine::Kind;

/// Where a node of this machine listens unless it is told otherwise.
pub(crate) const DEFAULT_NODE: &str = "http://127.0.0.1:5000";

/// A client that can pull through a mirror.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(super) enum Client {
    /// Docker Engine
    Docker,
    /// containerd, also that of a Kubernetes node
    Containerd,
    /// Podman, skopeo, buildah and CRI-O
    Podman,
    /// BuildKit's own daemon; the one in Docker Engine uses the engine's mirrors
    Buildkit,
}

impl Client {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Docker => "docker",
            Self::Containerd => "containerd",
            Self::Podman => "podman",
            Self::Buildkit => "buildkit",
        }
    }

    /// The engine that can be tried. BuildKit pulls only during a build.
    pub(super) fn engine(self) -> Option<Kind> {
        match self {
            Self::Docker => Some(Kind::Docker),
            Self::Containerd => Some(Kind::Containerd),
            Self::Podman => Some(Kind::Podman),
            Self::Buildkit => None,
        }
    }

    /// How the client starts to use the new configuration.
    pub(super) fn next_step(self) -> &'static str {
        match self {
            Self::Docker => "Docker reads it after `systemctl reload docker`.",
            Self::Containerd => "containerd reads hosts.toml at once, and config.toml after a restart.",
            Self::Podman => "The next pull reads it.",
            Self::Buildkit => "BuildKit reads it after a restart; `dockless pulls` then shows its pulls.",
        }
    }
}

/// The address of a node, such as `http://127.0.0.1:5000`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Node {
    pub(crate) https: bool,
    pub(crate) host: String,
}

impl FromStr for Node {
    type Err = InvalidArgument;

    fn from_str(text: &str) -> Result<Self, InvalidArgument> {
        let invalid = || InvalidArgument::new(text, "an address such as `http://127.0.0.1:5000`");
        let (scheme, host) = text.trim_end_matches('/').split_once("://").ok_or_else(invalid)?;
        let https = match scheme {
            "http" => false,
            "https" => true,
            _ => return Err(invalid()),
        };
        if host.is_empty()
            || !host.chars().all(|char| char.is_ascii_alphanumeric() || "-._:[]".contains(char))
        {
            return Err(invalid());
        }
        Ok(Self { https, host: host.to_owned() })
    }
}

impl Node {
    pub(crate) fn url(&self) -> String {
        format!("{}://{}", if self.https { "https" } else { "http" }, self.host)
    }

    /// The same with an IP address instead of a name. Blocks.
    pub(crate) fn resolved(&self) -> io::Result<Self> {
        let address = self.host.to_socket_addrs()?.min().ok_or(io::ErrorKind::NotFound)?;
        Ok(Self { https: self.https, host: address.to_string() })
    }
}

/// A registry, as at the beginning of image names, or `*` for all.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Registry(pub(crate) String);

impl FromStr for Registry {
    type Err = InvalidArgument;

    fn from_str(text: &str) -> Result<Self, InvalidArgument> {
        let plain = |char: char| char.is_ascii_lowercase() || char.is_ascii_digit() || "-.:".contains(char);
        // The text is used as the name of a directory.
        if text.starts_with(['.', '-', ':'])
            || text.contains("..")
            || !(text.chars().all(plain) || text == "*")
            || text.is_empty()
        {
            return Err(InvalidArgument::new(text, "a registry such as `docker.io` or `registry.lan:5000`"));
        }
        Ok(Self(text.to_owned()))
    }
}

impl Registry {
    pub(crate) fn is_any(&self) -> bool {
        self.0 == "*"
    }

    /// The registry itself, or for `*` one that has no configuration of its own.
    pub(crate) fn example(&self) -> Self {
        if self.is_any() { Self("dockless.invalid".to_owned()) } else { self.clone() }
    }

    /// The URL of the registry.
    pub(super) fn server(&self) -> String {
        match self.0.as_str() {
            "docker.io" => "https://registry-1.docker.io".to_owned(),
            host => format!("https://{host}"),
        }
    }

    /// The prefix of its repositories on the node.
    pub(crate) fn there(&self) -> String {
        self.0.replace(':', "_")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_hosts_are_accepted() {
        for bad in ["", "../x", "a/b", "Docker.io", ".."] {
            assert!(bad.parse::<Registry>().is_err(), "{bad}");
        }
        for bad in ["127.0.0.1:5000", "ftp://a", "http://", "http://a/b", "http://a\"b"] {
            assert!(bad.parse::<Node>().is_err(), "{bad}");
        }
    }
}
