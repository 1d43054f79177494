//! Guests: nodes that use a swarm or cluster without being members.
//!
//! Members derive two things from their secret. One is the secret of the guests, with which guests connect to members
//! and to each other. The other is the key pair of the [`Issuer`]. A [`GuestToken`] contains only the issuer's public
//! key. So a guest can recognise members, but cannot pose as a member. It can also verify a [`Permit`], with which a
//! member allows a guest to receive a blob from other guests.

mod certificates;
mod handshake;
mod permit;

use std::fmt;
use std::str::FromStr;

use dockless_meta::NodeId;

pub use self::certificates::has_signed_certificates;
pub(crate) use self::handshake::GuestAcceptor;
pub use self::handshake::GuestStream;
pub use self::permit::Permit;
use crate::identity::NodeKey;
use crate::secret::{SECRET_BYTES, Secret};
use crate::token::{GUEST_PREFIX, TokenError, TokenKind, checksum, last_word, with_port};

/// The identity that all members of a swarm or cluster present to guests. It issues the guests' tokens and permits.
#[derive(Clone, Debug)]
pub struct Issuer {
    guests: Secret,
    key: NodeKey,
    receipts: Secret,
}

impl Issuer {
    /// The issuer of the members with this secret.
    #[must_use]
    pub fn new(members: &Secret) -> Self {
        Self {
            guests: Secret(members.derive("guests")),
            key: NodeKey::from_seed(members.derive("guest issuer")),
            receipts: Secret(members.derive("guest receipts")),
        }
    }

    /// The issuer's public key.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.key.id()
    }

    /// The text that only those guests have that were allowed to pull from a repository.
    #[must_use]
    pub fn receipt(&self, repository: &str) -> String {
        hex::encode(self.receipts.derive(repository))
    }

    /// The token for guests, which find their first member at one of `addresses`.
    #[must_use]
    pub fn token(&self, addresses: Vec<String>) -> GuestToken {
        GuestToken { secret: self.guests.clone(), issuer: self.id(), addresses }
    }
}

/// An invitation for guests. Its text is `dlg1-HEX@ADDRESSES`, where `HEX` encodes the secret, the issuer and a
/// checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuestToken {
    /// The secret that all guests share.
    pub secret: Secret,
    /// The public key of the [`Issuer`].
    pub issuer: NodeId,
    /// Names or addresses of members, with ports.
    pub addresses: Vec<String>,
}

impl GuestToken {
    /// Whether a text is meant as a guest token, even if it is damaged.
    #[must_use]
    pub fn is_meant(text: &str) -> bool {
        last_word(text).starts_with(GUEST_PREFIX)
    }
}

impl fmt::Display for GuestToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = [self.secret.0, self.issuer.0].concat();
        let digits = hex::encode(&keys);
        let check = hex::encode(checksum(&keys));
        write!(f, "{GUEST_PREFIX}{digits}{check}@{}", self.addresses.join(","))
    }
}

impl FromStr for GuestToken {
    type Err = TokenError;

    /// Parses a token as users paste it: with surrounding white space, or with the whole command.
    fn from_str(text: &str) -> Result<Self, TokenError> {
        let damaged = TokenError::Damaged(TokenKind::Swarm);
        let rest = last_word(text).strip_prefix(GUEST_PREFIX).ok_or(TokenError::Unknown(TokenKind::Swarm))?;
        let (digits, addresses) = rest.split_once('@').unwrap_or((rest, ""));
        let bytes = hex::decode(digits).map_err(|_| damaged)?;
        let (secret, rest) = bytes.split_first_chunk::<SECRET_BYTES>().ok_or(damaged)?;
        let (issuer, check) = rest.split_first_chunk::<32>().ok_or(damaged)?;
        if *check != checksum(&[*secret, *issuer].concat()) {
            return Err(damaged);
        }
        let addresses = addresses.split(',').filter(|address| !address.is_empty());
        let addresses = addresses.map(|address| with_port(address).ok_or(TokenError::Addresses));
        Ok(Self {
            secret: Secret(*secret),
            issuer: NodeId(*issuer),
            addresses: addresses.collect::<Result<_, _>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SwarmToken;

    #[test]
    fn a_guest_token_is_parsed_as_pasted_and_is_no_swarm_token() {
        let token =
            Issuer::new(&Secret([1; 32])).token(vec!["a.lan:5001".to_owned(), "[::1]:6000".to_owned()]);
        let text = token.to_string();
        assert_eq!(format!("dockless serve --swarm-token {text}\n").parse(), Ok(token));
        assert_eq!(text.parse::<SwarmToken>(), Err(TokenError::OfGuest));
        for damaged in [&text[..100], &text.replacen("dlg1-", "dlg1-00", 1)] {
            assert_eq!(damaged.parse::<GuestToken>(), Err(TokenError::Damaged(TokenKind::Swarm)));
        }
    }
}
