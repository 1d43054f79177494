//! The address of the registry beside a node.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::str::FromStr;

/// The address of a registry on this machine or LAN, for instance `http://127.0.0.1:8000`. Host names are not allowed,
/// so that DNS cannot determine the address to which the node connects.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BesideAddress {
    /// Whether it uses HTTPS.
    tls: bool,
    socket: SocketAddr,
}

/// Why an address is rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BesideAddressError {
    /// The format is invalid.
    #[error("write it with an IP address or `localhost` and without a path, such as `http://127.0.0.1:8000`")]
    Unreadable,
    /// The address is public, link-local or unspecified.
    #[error(
        "the registry must be on this machine or in a private network, such as 10.0.0.0/8 or 192.168.0.0/16"
    )]
    Elsewhere,
}

impl BesideAddress {
    /// Whether it uses HTTPS.
    #[must_use]
    pub fn is_https(&self) -> bool {
        self.tls
    }
}

impl FromStr for BesideAddress {
    type Err = BesideAddressError;

    fn from_str(text: &str) -> Result<Self, BesideAddressError> {
        let (scheme, rest) = text.trim().split_once("://").ok_or(BesideAddressError::Unreadable)?;
        let (tls, port) = match scheme.to_ascii_lowercase().as_str() {
            "http" => (false, 80),
            "https" => (true, 443),
            _ => return Err(BesideAddressError::Unreadable),
        };
        let host = rest.strip_suffix('/').unwrap_or(rest);
        let socket = socket(host, port).ok_or(BesideAddressError::Unreadable)?;
        if socket.port() == 0 {
            return Err(BesideAddressError::Unreadable);
        }
        if is_near(socket.ip()) { Ok(Self { tls, socket }) } else { Err(BesideAddressError::Elsewhere) }
    }
}

fn socket(host: &str, port: u16) -> Option<SocketAddr> {
    if let Some(rest) = host.strip_prefix("localhost") {
        let port = if rest.is_empty() { port } else { rest.strip_prefix(':')?.parse().ok()? };
        return Some(SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    }
    if let Ok(socket) = host.parse() {
        return Some(socket);
    }
    let inner = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    Some(SocketAddr::new(inner.parse().ok()?, port))
}

/// Whether an address belongs to this machine or a private network. Link-local addresses do not count, because clouds
/// provide credentials there.
fn is_near(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => address.is_loopback() || address.is_private(),
        IpAddr::V6(address) => address.is_loopback() || address.is_unique_local(),
    }
}

impl fmt::Display for BesideAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.tls { "https" } else { "http" }, self.socket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_and_private_addresses_are_accepted() {
        for (text, expected) in [
            ("http://127.0.0.1:8000", "http://127.0.0.1:8000"),
            ("HTTP://localhost:8000/", "http://127.0.0.1:8000"),
            ("http://localhost", "http://127.0.0.1:80"),
            ("https://192.168.1.7", "https://192.168.1.7:443"),
            ("http://[::1]:5000", "http://[::1]:5000"),
            ("http://[fd00::7]", "http://[fd00::7]:80"),
        ] {
            assert_eq!(text.parse::<BesideAddress>().unwrap().to_string(), expected, "{text}");
        }
    }

    #[test]
    fn an_accepted_mutation_of_an_address_can_be_printed_and_read_again() {
        let target: fn(&[u8]) = |bytes| {
            if let Ok(address) = String::from_utf8_lossy(bytes).parse::<BesideAddress>() {
                assert_eq!(address.to_string().parse(), Ok(address));
            }
        };
        dockless_corpus::replay(
            env!("CARGO_MANIFEST_DIR"),
            &[("beside_address", target)],
            dockless_corpus::TEXT,
        );
    }

    #[test]
    fn other_addresses_are_rejected() {
        use BesideAddressError::{Elsewhere, Unreadable};
        for (text, expected) in [
            ("", Unreadable),
            ("127.0.0.1:8000", Unreadable),
            ("ftp://127.0.0.1", Unreadable),
            ("unix:///run/registry.sock", Unreadable),
            ("http://registry.lan:5000", Unreadable),
            ("http://localhost.example:5000", Unreadable),
            ("http://you:secret@127.0.0.1:5000", Unreadable),
            ("http://127.0.0.1:5000/v2/", Unreadable),
            ("http://127.0.0.1:5000?a=b", Unreadable),
            ("http://127.0.0.1:0", Unreadable),
            ("http://127.0.0.1:70000", Unreadable),
            ("http://192.0.2.1:5000", Elsewhere),
            ("http://[::ffff:192.0.2.1]:5000", Elsewhere),
            ("http://[2001:db8::1]", Elsewhere),
            ("http://0.0.0.0:5000", Elsewhere),
        ] {
            assert_eq!(text.parse::<BesideAddress>(), Err(expected), "{text}");
        }
        assert!(!is_near(IpAddr::from([169, 254, 0, 1])), "link-local");
    }
}
