//! Addresses of NDN programs.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// The port of NDN over UDP and TCP.
const PORT: u16 = 6363;
/// The port of NDN over WebSocket.
const WEBSOCKET_PORT: u16 = 9696;

/// Where an NDN program is reached.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FaceAddress {
    /// `unix:///run/nfd/nfd.sock`
    Unix(PathBuf),
    /// `tcp://host:port`
    Tcp(String),
    /// `udp://host:port`
    Udp(String),
    /// `ws://host:port`
    WebSocket(String),
}

/// The text is no address.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "`{0}` is not the address of an NDN program; write `unix:///run/nfd/nfd.sock`, `tcp://HOST:6363`, `udp://HOST:6363` or \
     `ws://HOST:9696`"
)]
pub struct NotAnAddress(String);

impl FaceAddress {
    /// Whether only this machine can reach it.
    #[must_use]
    pub fn is_local(&self) -> bool {
        let (Self::Tcp(host) | Self::Udp(host) | Self::WebSocket(host)) = self else { return true };
        let host = host.rsplit_once(':').map_or(&**host, |(host, _)| host).trim_matches(['[', ']']);
        host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.to_canonical().is_loopback())
    }
}

impl FromStr for FaceAddress {
    type Err = NotAnAddress;

    /// A path is a unix socket, and a host without a scheme is reached over UDP.
    fn from_str(text: &str) -> Result<Self, NotAnAddress> {
        let invalid = || NotAnAddress(text.to_owned());
        if text.starts_with('/') {
            return Ok(Self::Unix(text.into()));
        }
        let (scheme, rest) = text.split_once("://").unwrap_or(("udp", text));
        let host = |port: u16| {
            let rest = rest.trim_end_matches('/');
            let (name, given) = match rest.rsplit_once(':') {
                // The colons of an IPv6 address without a port are in brackets.
                Some((name, given)) if !given.ends_with(']') => (name, Some(given)),
                _ => (rest, None),
            };
            let port = given.map_or(Ok(port), str::parse).map_err(|_| invalid())?;
            let allowed = |letter: char| letter.is_ascii_alphanumeric() || "-._[]:".contains(letter);
            let bare_ipv6 = name.contains(':') && !name.starts_with('[');
            if name.is_empty() || bare_ipv6 || !name.chars().all(allowed) {
                return Err(invalid());
            }
            Ok(format!("{name}:{port}"))
        };
        match scheme {
            "unix" if rest.starts_with('/') => Ok(Self::Unix(rest.into())),
            "tcp" | "tcp4" | "tcp6" => Ok(Self::Tcp(host(PORT)?)),
            "udp" | "udp4" | "udp6" => Ok(Self::Udp(host(PORT)?)),
            "ws" => Ok(Self::WebSocket(host(WEBSOCKET_PORT)?)),
            _ => Err(invalid()),
        }
    }
}

impl fmt::Display for FaceAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) => write!(f, "unix://{}", path.display()),
            Self::Tcp(host) => write!(f, "tcp://{host}"),
            Self::Udp(host) => write!(f, "udp://{host}"),
            Self::WebSocket(host) => write!(f, "ws://{host}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_with_and_without_scheme_and_port() {
        for (text, expected, local) in [
            ("/run/nfd.sock", "unix:///run/nfd.sock", true),
            ("unix:///run/nfd.sock", "unix:///run/nfd.sock", true),
            ("router.lan", "udp://router.lan:6363", false),
            ("127.0.0.1:7", "udp://127.0.0.1:7", true),
            ("tcp://[::1]", "tcp://[::1]:6363", true),
            ("ws://localhost/", "ws://localhost:9696", true),
        ] {
            let address: FaceAddress = text.parse().unwrap();
            assert_eq!((address.to_string().as_str(), address.is_local()), (expected, local), "{text}");
        }
        for text in ["", "http://a", "unix://a", "tcp://", "udp://a:b", "a b", "::1", "udp://a:99999"] {
            assert!(text.parse::<FaceAddress>().is_err(), "{text}");
        }
    }
}
