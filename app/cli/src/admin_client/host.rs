//! The host to trust, as clients name it: `HOST` or `HOST:PORT`.

use std::fmt;
use std::str::FromStr;

use dockless_config::failure::InvalidArgument;

/// The port of a name without one, as for docker and in the names of images.
const PORT_DEFAULT: u16 = 443;

/// For a failed connection to that port.
pub(crate) const USUAL_PORT_HINT: &str = "a node usually has another port: write HOST:5000";

/// A host and port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Host {
    name: String,
    port: u16,
}

impl Host {
    /// The name or address without port, and without the brackets of an IPv6 address.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Whether the host is this machine.
    pub(crate) fn is_loopback(&self) -> bool {
        self.name == "localhost"
            || self.name.parse().is_ok_and(|address: std::net::IpAddr| address.is_loopback())
    }

    pub(crate) fn has_default_port(&self) -> bool {
        self.port == PORT_DEFAULT
    }

    /// The name, in brackets if it is an IPv6 address.
    fn bracketed(&self) -> String {
        if self.name.contains(':') { format!("[{}]", self.name) } else { self.name.clone() }
    }

    /// The possible beginnings of image names for this host, which are also the names of the clients' directories. The
    /// port 443 may be omitted there.
    pub(crate) fn names(&self) -> impl Iterator<Item = String> {
        std::iter::once(self.to_string()).chain(self.has_default_port().then(|| self.bracketed()))
    }
}

impl FromStr for Host {
    type Err = InvalidArgument;

    fn from_str(text: &str) -> Result<Self, InvalidArgument> {
        let invalid = || InvalidArgument::new(text, "HOST or HOST:PORT");
        Self::parse(text.strip_prefix("https://").unwrap_or(text), PORT_DEFAULT).ok_or_else(invalid)
    }
}

impl Host {
    /// Parses `HOST` or `HOST:PORT`.
    pub(crate) fn parse(text: &str, default_port: u16) -> Option<Self> {
        let bare = text.trim_end_matches('/');
        let (name, port) = match bare.strip_prefix('[') {
            Some(rest) => {
                let (name, rest) = rest.split_once(']')?;
                name.parse::<std::net::Ipv6Addr>().ok()?;
                (name, rest.strip_prefix(':').or(rest.is_empty().then_some(""))?)
            }
            None => bare.split_once(':').unwrap_or((bare, "")),
        };
        // The name is used as the name of a directory, so it must not contain anything that leads to another one.
        let plain = |c: char| c.is_ascii_alphanumeric() || "-._:".contains(c);
        if name.is_empty() || name.starts_with(['.', '-']) || name.contains("..") || !name.chars().all(plain)
        {
            return None;
        }
        let port = if port.is_empty() { default_port } else { port.parse().ok()? };
        Some(Self { name: name.to_owned(), port })
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.bracketed(), self.port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_parsed_in_the_notation_of_clients() {
        let table = [
            ("reg.example.org", &["reg.example.org:443", "reg.example.org"][..]),
            ("reg.example.org:5443", &["reg.example.org:5443"]),
            ("https://10.0.0.5:443/", &["10.0.0.5:443", "10.0.0.5"]),
            ("https://reg.example.org", &["reg.example.org:443", "reg.example.org"]),
            ("[::1]:5000", &["[::1]:5000"]),
            ("[fd00::1]:443", &["[fd00::1]:443", "[fd00::1]"]),
        ];
        for (text, names) in table {
            let host: Host = text.parse().unwrap();
            assert_eq!(
                (host.to_string().as_str(), host.names().collect::<Vec<_>>()),
                (names[0], names.iter().map(|name| (*name).to_owned()).collect()),
                "{text}"
            );
        }
        for text in ["", ":5000", "..", "../../x", "a/b", "a:b", "a:70000", "[::1", "[x]:1", "[::1]x", "-a"] {
            assert!(text.parse::<Host>().is_err(), "{text}");
        }
    }
}
