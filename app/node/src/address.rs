//! An address to listen on.

use std::fmt;
use std::net::{AddrParseError, IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;

const PORT_DEFAULT: u16 = 5000;

/// The port on which clients and ACME authorities reach a public name.
pub(super) const HTTPS_PORT: u16 = 443;

/// An address to listen on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Address {
    /// `ADDR:PORT`.
    Tcp(SocketAddr),
    /// `unix:PATH`.
    Unix(PathBuf),
}

impl Address {
    /// The default addresses: loopback for IPv4 and IPv6.
    pub(crate) fn defaults() -> [Self; 2] {
        let tcp = |ip: IpAddr| Self::Tcp(SocketAddr::new(ip, PORT_DEFAULT));
        [tcp(Ipv4Addr::LOCALHOST.into()), tcp(Ipv6Addr::LOCALHOST.into())]
    }

    /// The further default addresses of a node with a public name.
    pub(super) fn public() -> [Self; 2] {
        let tcp = |ip: IpAddr| Self::Tcp(SocketAddr::new(ip, HTTPS_PORT));
        [tcp(Ipv4Addr::UNSPECIFIED.into()), tcp(Ipv6Addr::UNSPECIFIED.into())]
    }

    /// Whether only this machine can reach it.
    pub(crate) fn is_local(&self) -> bool {
        match self {
            Self::Tcp(address) => address.ip().to_canonical().is_loopback(),
            Self::Unix(_) => true,
        }
    }
}

/// Why a text is not an [`Address`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AddressError {
    #[error("`unix:` names no socket")]
    NoPath,
    #[error(
        "`{0}` is not an address to listen on; write `127.0.0.1:5000`, `[::]:5000` or `unix:/run/dockless.sock`"
    )]
    Invalid(String, #[source] AddrParseError),
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        if let Some(path) = text.strip_prefix("unix:") {
            return if path.is_empty() { Err(AddressError::NoPath) } else { Ok(Self::Unix(path.into())) };
        }
        text.parse().map(Self::Tcp).map_err(|error| AddressError::Invalid(text.to_owned(), error))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => write!(f, "{address}"),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_and_know_who_reaches_them() {
        let table = [
            ("127.0.0.1:5000", true),
            ("127.1.2.3:1", true),
            ("[::1]:5000", true),
            ("[::ffff:127.0.0.1]:5000", true),
            ("unix:/run/x.sock", true),
            ("0.0.0.0:5000", false),
            ("[::]:5000", false),
            ("10.1.2.3:443", false),
        ];
        for (text, local) in table {
            let address: Address = text.parse().unwrap();
            assert_eq!(address.is_local(), local, "{text}");
            assert_eq!(address.to_string(), text);
        }
        for text in ["", "5000", ":5000", "localhost:5000", "127.0.0.1", "unix:", "::1:5000x"] {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }
}
