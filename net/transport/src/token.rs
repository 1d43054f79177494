//! The tokens with which a node joins a swarm or a cluster.
//!
//! A token has the form `PREFIX-HEX@ADDRESSES`. `HEX` encodes the secret and a checksum, and `ADDRESSES` lists members,
//! separated by commas. Only a swarm token may omit the addresses or the default port.

use std::fmt;
use std::str::FromStr;

use dockless_oci::Digest;

use crate::secret::{SECRET_BYTES, Secret};

/// The prefix of a token for guests, which use a swarm or cluster without being members.
pub(crate) const GUEST_PREFIX: &str = "dlg1-";

/// The length of the checksum, which detects mistyped tokens.
const CHECK_BYTES: usize = 4;

/// The default port for connections between nodes.
const PORT: u16 = 5001;

/// An invitation to a swarm or a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinToken<const IS_CLUSTER: bool> {
    /// The secret that all members share.
    pub secret: Secret,
    /// Names or addresses of members, with ports.
    pub addresses: Vec<String>,
}

/// An invitation to a swarm.
pub type SwarmToken = JoinToken<false>;

/// An invitation to a cluster.
pub type ClusterToken = JoinToken<true>;

/// What a token joins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenKind {
    Swarm,
    Cluster,
}

/// Why a text is not a token. The messages do not contain the text, which may be secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The text does not begin like a token of the expected kind.
    #[error("this is not a {0} token, which begins with `{prefix}` and is printed by `dockless {0} create`", prefix = .0.prefix())]
    Unknown(TokenKind),
    /// The text is a swarm token, but a cluster token was expected.
    #[error("this is the token of a swarm: use it with `dockless join`")]
    OfSwarm,
    /// The text is a guest token, but a token for members was expected.
    #[error("this is a guest token: use it with `dockless join`")]
    OfGuest,
    /// A part is missing, or a character is wrong.
    #[error("the {0} token was cut off or mistyped: copy it again completely")]
    Damaged(TokenKind),
    /// The text after `@` is not a list of addresses.
    #[error("the `@` in a swarm token must be followed by host names or addresses, separated by commas")]
    Addresses,
}

impl TokenKind {
    fn prefix(self) -> &'static str {
        if self == Self::Cluster { "dlc1-" } else { "dls1-" }
    }
}

impl fmt::Display for TokenKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Cluster { "cluster" } else { "swarm" })
    }
}

impl<const IS_CLUSTER: bool> JoinToken<IS_CLUSTER> {
    const KIND: TokenKind = if IS_CLUSTER { TokenKind::Cluster } else { TokenKind::Swarm };

    /// The token with this secret and these addresses.
    #[must_use]
    pub fn new(secret: Secret, addresses: Vec<String>) -> Self {
        Self { secret, addresses }
    }
}

/// The token in a text that a user has pasted, which may be the whole command.
pub fn last_word(text: &str) -> &str {
    text.trim_start_matches('\u{feff}').split_whitespace().last().unwrap_or_default()
}

pub(crate) fn checksum(secret: &[u8]) -> Vec<u8> {
    hex::decode(&Digest::sha256(secret).hex()[..CHECK_BYTES * 2]).unwrap_or_default()
}

fn has_port(address: &str) -> bool {
    address.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}

/// Adds the default port to an address that has none. Returns `None` if the address is invalid. IPv6 addresses with a
/// port need brackets.
#[must_use]
pub fn with_port(address: &str) -> Option<String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]%".contains(&byte);
    if address.is_empty() || !address.bytes().all(is_allowed) {
        return None;
    }
    if let Ok(ip) = address.trim_start_matches('[').trim_end_matches(']').parse::<std::net::Ipv6Addr>() {
        return Some(format!("[{ip}]:{PORT}"));
    }
    if address.contains(':') {
        has_port(address).then(|| address.to_owned())
    } else {
        Some(format!("{address}:{PORT}"))
    }
}

impl<const IS_CLUSTER: bool> fmt::Display for JoinToken<IS_CLUSTER> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let checked = [&self.secret.0[..], &checksum(&self.secret.0)].concat();
        write!(f, "{}{}", Self::KIND.prefix(), hex::encode(&checked))?;
        let omitted = if IS_CLUSTER { String::new() } else { format!(":{PORT}") };
        let shown = self.addresses.iter().map(|address| address.strip_suffix(&omitted).unwrap_or(address));
        let addresses = shown.collect::<Vec<_>>().join(",");
        if addresses.is_empty() && !IS_CLUSTER {
            return Ok(());
        }
        write!(f, "@{addresses}")
    }
}

impl<const IS_CLUSTER: bool> FromStr for JoinToken<IS_CLUSTER> {
    type Err = TokenError;

    /// Parses a token as users paste it: with surrounding white space, or with the whole command.
    fn from_str(text: &str) -> Result<Self, TokenError> {
        let text = last_word(text);
        if last_word(text).starts_with(GUEST_PREFIX) {
            return Err(TokenError::OfGuest);
        }
        if IS_CLUSTER && text.starts_with(TokenKind::Swarm.prefix()) {
            return Err(TokenError::OfSwarm);
        }
        let rest = text.strip_prefix(Self::KIND.prefix()).ok_or(TokenError::Unknown(Self::KIND))?;
        let (digits, addresses) = rest.split_once('@').unwrap_or((rest, ""));
        let damaged = TokenError::Damaged(Self::KIND);
        let bytes = hex::decode(digits).map_err(|_| damaged)?;
        let (secret, check) = bytes.split_first_chunk::<SECRET_BYTES>().ok_or(damaged)?;
        if *check != checksum(secret) {
            return Err(damaged);
        }
        let secret = Secret(*secret);
        let addresses = addresses.split(',');
        let addresses: Result<_, _> = if IS_CLUSTER {
            addresses.map(|address| has_port(address).then(|| address.to_owned()).ok_or(damaged)).collect()
        } else {
            let addresses = addresses.filter(|address| !address.is_empty());
            addresses.map(|address| with_port(address).ok_or(TokenError::Addresses)).collect()
        };
        Ok(Self { secret, addresses: addresses? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(addresses: &[&str]) -> SwarmToken {
        SwarmToken::new(Secret([0xab; 32]), addresses.iter().map(|address| (*address).to_owned()).collect())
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
            (String::new(), TokenError::Unknown(TokenKind::Swarm)),
            ("hello".to_owned(), TokenError::Unknown(TokenKind::Swarm)),
            (text[..40].to_owned(), TokenError::Damaged(TokenKind::Swarm)),
            (text.replacen("ab", "ac", 1), TokenError::Damaged(TokenKind::Swarm)),
            (format!("{text}00"), TokenError::Damaged(TokenKind::Swarm)),
            (format!("{text}@a:b"), TokenError::Addresses),
            (format!("{text}@http://a"), TokenError::Addresses),
        ];
        for (bad, expected) in table {
            assert_eq!(bad.parse::<SwarmToken>(), Err(expected), "{bad}");
        }
    }

    #[test]
    fn the_text_of_tokens_is_stable() {
        let digits = "ab".repeat(32) + "9a2db2e2";
        let addresses = vec!["a:5001".to_owned(), "b:1".to_owned()];
        assert_eq!(token(&[]).to_string(), format!("dls1-{digits}"));
        assert_eq!(token(&["a:5001", "b:1"]).to_string(), format!("dls1-{digits}@a,b:1"));
        assert_eq!(
            ClusterToken::new(Secret([0xab; 32]), addresses).to_string(),
            format!("dlc1-{digits}@a:5001,b:1")
        );
    }

    #[test]
    fn a_cluster_token_is_parsed_as_written_and_as_pasted() {
        let addresses = ["192.0.2.7:5001", "[2001:db8::1]:5001", "a.lan:6000"].map(str::to_owned);
        let token = ClusterToken { secret: Secret([0xab; 32]), addresses: addresses.to_vec() };
        let text = token.to_string();
        for pasted in [text.clone(), format!(" dockless cluster join {text}\r\n")] {
            assert_eq!(pasted.parse(), Ok(token.clone()), "{pasted:?}");
        }
    }

    #[test]
    fn invalid_cluster_tokens_are_rejected_with_the_cause() {
        let text = ClusterToken { secret: Secret([7; 32]), addresses: vec!["a:1".to_owned()] }.to_string();
        let table = [
            (String::new(), TokenError::Unknown(TokenKind::Cluster)),
            ("hello".to_owned(), TokenError::Unknown(TokenKind::Cluster)),
            (text.replace("dlc1", "dls1"), TokenError::OfSwarm),
            (text[..40].to_owned(), TokenError::Damaged(TokenKind::Cluster)),
            (text.replacen("07", "17", 1), TokenError::Damaged(TokenKind::Cluster)),
            (text.replace("a:1", "a"), TokenError::Damaged(TokenKind::Cluster)),
            (text.replace("a:1", ""), TokenError::Damaged(TokenKind::Cluster)),
        ];
        for (bad, expected) in table {
            assert_eq!(bad.parse::<ClusterToken>(), Err(expected), "{bad}");
        }
    }
}
