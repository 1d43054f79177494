//! The token with which a node joins a swarm: `dls1-`, the secret and a checksum in hexadecimal, and addresses of
//! members.

use std::fmt;
use std::str::FromStr;

use dockless_oci::{Digest, hex};
use dockless_transport::{SECRET_BYTES, Secret};

/// The prefix of all tokens.
const PREFIX: &str = "dls1-";

/// The length of the checksum, which detects mistyped tokens.
const CHECK_BYTES: usize = 4;

/// The default port for connections between nodes.
pub(crate) const PORT: u16 = 5001;

/// An invitation to a swarm.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// The secret that all members share.
    pub secret: Secret,
    /// Names or addresses of members, with ports.
    pub addresses: Vec<String>,
}

/// Why a text is not a token. The messages do not contain the text, which may be secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The text does not begin like a token.
    #[error("this is not a swarm token, which begins with `dls1-` and is printed by `dockless swarm create`")]
    Unknown,
    /// A part is missing, or a character is wrong.
    #[error("the swarm token was cut off or mistyped: copy it again completely")]
    Damaged,
    /// The text after `@` is not a list of addresses.
    #[error("the `@` in a swarm token must be followed by host names or addresses, separated by commas")]
    Addresses,
}

impl Token {
    /// The token of a new swarm.
    #[must_use]
    pub fn new(secret: Secret, addresses: Vec<String>) -> Self {
        Self { secret, addresses }
    }
}

fn checksum(secret: &[u8]) -> Vec<u8> {
    let digest = Digest::sha256(secret);
    hex::decode(&digest.hex()[..CHECK_BYTES * 2]).unwrap_or_default()
}

/// The address of a member, with a port; `None` if it is invalid. IPv6 addresses with a port need brackets.
#[must_use]
pub fn with_port(address: &str) -> Option<String> {
    let sane = |text: &str| {
        !text.is_empty()
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]%".contains(&byte))
    };
    if !sane(address) {
        return None;
    }
    if let Ok(ip) = address.trim_start_matches('[').trim_end_matches(']').parse::<std::net::Ipv6Addr>() {
        return Some(format!("[{ip}]:{PORT}"));
    }
    match address.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => Some(address.to_owned()),
        Some(_) => None,
        None => Some(format!("{address}:{PORT}")),
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let checked = [&self.secret.0[..], &checksum(&self.secret.0)].concat();
        write!(f, "{PREFIX}{}", hex::encode(&checked))?;
        let standard = format!(":{PORT}");
        let shown = self.addresses.iter().map(|address| address.strip_suffix(&standard).unwrap_or(address));
        match shown.collect::<Vec<_>>().join(",") {
            addresses if addresses.is_empty() => Ok(()),
            addresses => write!(f, "@{addresses}"),
        }
    }
}

impl FromStr for Token {
    type Err = TokenError;

    /// Parses a token as users paste it: with surrounding white space, or with the whole command.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim_start_matches('\u{feff}').split_whitespace().last().unwrap_or_default();
        let rest = text.strip_prefix(PREFIX).ok_or(TokenError::Unknown)?;
        let (digits, addresses) = rest.split_once('@').map_or((rest, ""), |(digits, rest)| (digits, rest));
        let bytes = hex::decode(&digits.to_ascii_lowercase()).ok_or(TokenError::Damaged)?;
        let (secret, check) = bytes.split_at_checked(SECRET_BYTES).ok_or(TokenError::Damaged)?;
        if check != checksum(secret) {
            return Err(TokenError::Damaged);
        }
        let secret = Secret(secret.try_into().map_err(|_| TokenError::Damaged)?);
        let addresses =
            addresses.split(',').map(str::trim).filter(|address| !address.is_empty()).map(with_port);
        let addresses = addresses.collect::<Option<Vec<_>>>().ok_or(TokenError::Addresses)?;
        Ok(Self { secret, addresses })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(addresses: &[&str]) -> Token {
        Token::new(Secret([0xab; 32]), addresses.iter().map(|address| (*address).to_owned()).collect())
    }

    #[test]
    fn a_token_is_parsed_as_it_was_written() {
        for token in [token(&[]), token(&["192.0.2.7:5001", "[2001:db8::1]:5001", "a.lan:6000"])] {
            assert_eq!(token.to_string().parse(), Ok(token));
        }
        assert!(token(&["192.0.2.7:5001"]).to_string().ends_with("@192.0.2.7"));
    }

    #[test]
    fn a_pasted_command_is_accepted_as_a_token() {
        let token = token(&["192.0.2.7:5001"]);
        let text = token.to_string();
        for pasted in [
            format!(" {text}\r\n"),
            format!("\u{feff}{text}"),
            format!("dockless swarm join {text}"),
            text.replace("dls1-ab", "dls1-AB"),
            format!("{text},"),
        ] {
            assert_eq!(pasted.parse(), Ok(token.clone()), "{pasted:?}");
        }
    }

    #[test]
    fn invalid_tokens_are_rejected_with_the_cause() {
        let text = token(&[]).to_string();
        let table = [
            (String::new(), TokenError::Unknown),
            ("hello".to_owned(), TokenError::Unknown),
            (text[..40].to_owned(), TokenError::Damaged),
            (text.replacen("ab", "ac", 1), TokenError::Damaged),
            (format!("{text}00"), TokenError::Damaged),
            (format!("{text}@a:b"), TokenError::Addresses),
            (format!("{text}@http://a"), TokenError::Addresses),
        ];
        for (bad, expected) in table {
            assert_eq!(bad.parse::<Token>(), Err(expected), "{bad}");
        }
    }
}
