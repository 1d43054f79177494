//! The settings of a container engine.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use dockless_access::{Pattern, Principal};

/// The settings of one engine.
#[derive(Clone, Debug)]
pub struct EngineSettings {
    /// Its socket.
    pub address: EngineAddress,
    /// Which of its repositories are shared.
    pub share: Share,
    /// A directory for exported layers of this engine, created when it is needed. It is a cache and may be removed
    /// while the node is stopped.
    pub spool: PathBuf,
    /// The maximum size of that directory in bytes. Images that do not fit are not served.
    pub spool_bytes_max: u64,
}

/// The socket of an engine: `unix:///run/docker.sock`, or `unix:/run/docker.sock`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct EngineAddress {
    path: PathBuf,
}

/// Why a text is not a valid [`EngineAddress`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EngineAddressError {
    /// Another scheme, or none.
    #[error("an engine address is a unix socket such as unix:///var/run/docker.sock, not {0:?}")]
    Scheme(String),
    /// A relative path would depend on the working directory.
    #[error("an engine address has an absolute path, such as unix:///var/run/docker.sock, not {0:?}")]
    Relative(String),
}

impl EngineAddress {
    /// The absolute path of the socket.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl FromStr for EngineAddress {
    type Err = EngineAddressError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let path = text.strip_prefix("unix:").ok_or_else(|| EngineAddressError::Scheme(text.to_owned()))?;
        let path = path.strip_prefix("//").unwrap_or(path);
        if !path.starts_with('/') || path.ends_with('/') {
            return Err(EngineAddressError::Relative(text.to_owned()));
        }
        Ok(Self { path: path.into() })
    }
}

impl fmt::Display for EngineAddress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "unix://{}", self.path.display())
    }
}

/// Which repositories of an engine are shared. All others do not exist for clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Share {
    /// All.
    All,
    /// All, but only with clients on this machine.
    WithinMachine,
    /// None; only the engine's status is available.
    None,
    /// Those whose name in `_catalog` matches a pattern.
    Patterns(Vec<Pattern>),
}

impl Share {
    /// Whether `principal` gets no repository at all.
    pub(crate) fn excludes(&self, principal: &Principal) -> bool {
        match self {
            Self::None => true,
            Self::WithinMachine => matches!(principal, Principal::Remote(_)),
            Self::All | Self::Patterns(_) => false,
        }
    }

    /// Whether the repository with this name in `_catalog` is shared with some clients.
    #[must_use]
    pub fn allows(&self, repository: &str) -> bool {
        match self {
            Self::All | Self::WithinMachine => true,
            Self::None => false,
            Self::Patterns(patterns) => patterns.iter().any(|pattern| pattern.matches(repository)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_need_an_absolute_socket_path() {
        for text in ["unix:///run/docker.sock", "unix:/run/docker.sock"] {
            let address: EngineAddress = text.parse().unwrap();
            assert_eq!(address.path(), Path::new("/run/docker.sock"));
            assert_eq!(address.to_string(), "unix:///run/docker.sock");
        }
        for text in ["tcp://127.0.0.1:2375", "/run/docker.sock", "docker", ""] {
            assert!(matches!(text.parse::<EngineAddress>(), Err(EngineAddressError::Scheme(_))), "{text}");
        }
        for text in ["unix:", "unix://", "unix://run/docker.sock", "unix:docker.sock", "unix:///run/"] {
            assert!(matches!(text.parse::<EngineAddress>(), Err(EngineAddressError::Relative(_))), "{text}");
        }
    }

    #[test]
    fn patterns_match_the_listed_name() {
        let patterns = ["team/**", "app"].map(|text| Pattern::parse(text).unwrap());
        let share = Share::Patterns(patterns.into());
        for (repository, allowed) in
            [("app", true), ("team/a/b", true), ("other", false), ("library/app", false)]
        {
            assert_eq!(share.allows(repository), allowed, "{repository}");
        }
        assert!(Share::All.allows("x") && !Share::None.allows("x"));
    }
}
