//! The secret of a swarm, and the messages with which members tell each other that it was replaced.
//!
//! A machine is *excluded* by replacing the secret without telling that machine. The other members get the new secret
//! in a join token.

use std::fmt;

use aws_lc_rs::hkdf::{HKDF_SHA256, KeyType, Salt};
use dockless_meta::NodeId;

/// The length of a secret in bytes.
pub const SECRET_BYTES: usize = 32;

/// The HKDF salt. It separates the keys derived here from keys that other uses of the same secret might derive.
const SALT: &[u8] = b"dockless swarm v1";

/// What an excluded machine gets in place of the new token.
const EXCLUDED: &str = "excluded";

/// The secret that all members of a swarm share. Everybody who has it can join.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub [u8; SECRET_BYTES]);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

struct Length;

impl KeyType for Length {
    fn len(&self) -> usize {
        SECRET_BYTES
    }
}

impl Secret {
    /// Derives a key for one purpose with HKDF (RFC 5869).
    #[must_use]
    pub fn derive(&self, purpose: &str) -> [u8; SECRET_BYTES] {
        let mut key = [0; SECRET_BYTES];
        let pseudorandom = Salt::new(HKDF_SHA256, SALT).extract(&self.0);
        let info = [purpose.as_bytes()];
        let expanded = pseudorandom.expand(&info, Length).and_then(|output| output.fill(&mut key));
        expanded.expect("32 bytes are far below the limit of HKDF");
        key
    }
}

/// A replaced secret, and the members that may still get the new one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Former {
    /// The old secret.
    pub secret: Secret,
    /// The members at the time of the replacement, except those that were excluded.
    pub members: Vec<NodeId>,
    /// The machines that are told that they are excluded.
    pub excluded: Vec<NodeId>,
    /// The current token, which the nodes in `members` may get.
    pub successor: String,
}

/// Produces the line of text that a node includes when it answers a question about its current or a former secret.
#[derive(Clone)]
pub struct SecretNote(pub std::sync::Arc<dyn Fn() -> String + Send + Sync>);

impl fmt::Debug for SecretNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretNote(..)")
    }
}

impl Default for SecretNote {
    fn default() -> Self {
        Self(std::sync::Arc::new(String::new))
    }
}

impl SecretNote {
    /// The response to a node that asks about the current or a `former` secret: the note, and on a second line the
    /// token that has replaced the secret. `None` if the node is told nothing.
    #[must_use]
    pub fn response(&self, node: &NodeId, former: Option<&Former>) -> Option<String> {
        match former {
            None => Some(format!("{}\n", self.0())),
            Some(former) if former.members.contains(node) => {
                Some(format!("{}\n{}", self.0(), former.successor))
            }
            Some(former) => former.excluded.contains(node).then(|| format!("\n{EXCLUDED}")),
        }
    }
}

/// What a member has answered about a secret of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecretReport {
    /// The member, as proved by the handshake.
    pub node: NodeId,
    /// Whether the question was about the current secret of this node, and not about a former one.
    pub is_about_current: bool,
    /// Its [`SecretNote`]; empty for an excluded machine.
    pub note: String,
    /// The member's current token; empty if the member still uses the secret in question.
    pub successor: String,
}

impl SecretReport {
    /// Whether the member says that this node is excluded.
    #[must_use]
    pub fn is_exclusion(&self) -> bool {
        self.successor == EXCLUDED
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derived_keys_are_stable_and_depend_on_purpose_and_secret() {
        let secret = Secret([7; SECRET_BYTES]);
        assert_eq!(secret.derive("ca"), secret.derive("ca"));
        assert_ne!(secret.derive("ca"), secret.derive("x"));
        assert_ne!(secret.derive("ca"), Secret([8; SECRET_BYTES]).derive("ca"));
        assert_eq!(format!("{secret:?}"), "Secret(..)");
    }
}
