//! The text that makes a node a member: `dlc1-`, the secret with a checksum in hexadecimal, and where members are.

use std::fmt;
use std::str::FromStr;

use dockless_oci::{Digest, hex};
use dockless_transport::{SECRET_BYTES, Secret};

/// What every token begins with.
const PREFIX: &str = "dlc1-";

/// Bytes of the checksum, which tells a mistyped token from a wrong one.
const CHECK_BYTES: usize = 4;

/// An invitation into a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// What makes a node a member.
    pub secret: Secret,
    /// Addresses or host names of members, with ports.
    pub addresses: Vec<String>,
}

/// Why a text is no token. The text itself is not repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// It is something else.
    #[error("this is no cluster token: one begins with `dlc1-` and is printed by `dockless cluster create`")]
    Unknown,
    /// It belongs to a swarm.
    #[error("this is the token of a swarm: use it with `dockless swarm join`")]
    Swarm,
    /// A part is missing, or a letter is wrong.
    #[error("the cluster token was cut off or mistyped: copy it again, whole")]
    Damaged,
}

fn checksum(secret: &[u8]) -> Vec<u8> {
    hex::decode(&Digest::sha256(secret).hex()[..CHECK_BYTES * 2]).unwrap_or_default()
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let checked = [&self.secret.0[..], &checksum(&self.secret.0)].concat();
        write!(f, "{PREFIX}{}@{}", hex::encode(&checked), self.addresses.join(","))
    }
}

impl FromStr for Token {
    type Err = TokenError;

    /// Reads a token as people paste it: with blanks around it, or with the whole command before it.
    fn from_str(text: &str) -> Result<Self, TokenError> {
        let text = text.split_whitespace().last().unwrap_or_default();
        if text.starts_with("dls1-") {
            return Err(TokenError::Swarm);
        }
        let rest = text.strip_prefix(PREFIX).ok_or(TokenError::Unknown)?;
        let (digits, addresses) = rest.split_once('@').ok_or(TokenError::Damaged)?;
        let bytes = hex::decode(&digits.to_ascii_lowercase()).ok_or(TokenError::Damaged)?;
        let (secret, check) = bytes.split_at_checked(SECRET_BYTES).ok_or(TokenError::Damaged)?;
        if check != checksum(secret) {
            return Err(TokenError::Damaged);
        }
        let secret = Secret(secret.try_into().map_err(|_| TokenError::Damaged)?);
        let addresses: Vec<String> = addresses.split(',').map(str::to_owned).collect();
        let is_address = |address: &String| {
            let port = address.rsplit_once(':').filter(|(host, _)| !host.is_empty());
            port.is_some_and(|(_, port)| port.parse::<u16>().is_ok())
        };
        if !addresses.iter().all(is_address) {
            return Err(TokenError::Damaged);
        }
        Ok(Self { secret, addresses })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_as_it_was_written_and_as_people_paste_it() {
        let addresses = ["192.0.2.7:5001", "[2001:db8::1]:5001", "a.lan:6000"].map(str::to_owned);
        let token = Token { secret: Secret([0xab; 32]), addresses: addresses.to_vec() };
        let text = token.to_string();
        for pasted in [text.clone(), format!(" dockless cluster join {text}\r\n")] {
            assert_eq!(pasted.parse(), Ok(token.clone()), "{pasted:?}");
        }
    }

    #[test]
    fn what_is_no_token_is_refused_with_the_cause() {
        let text = Token { secret: Secret([7; 32]), addresses: vec!["a:1".to_owned()] }.to_string();
        let table = [
            (String::new(), TokenError::Unknown),
            ("hello".to_owned(), TokenError::Unknown),
            (text.replace("dlc1", "dls1"), TokenError::Swarm),
            (text[..40].to_owned(), TokenError::Damaged),
            (text.replacen("07", "17", 1), TokenError::Damaged),
            (text.replace("a:1", "a"), TokenError::Damaged),
            (text.replace("a:1", ""), TokenError::Damaged),
        ];
        for (bad, expected) in table {
            assert_eq!(bad.parse::<Token>(), Err(expected), "{bad}");
        }
    }
}
