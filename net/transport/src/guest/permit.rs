//! A member's signed statement that one guest may receive one blob until an expiry time.
//!
//! A guest is a node that uses a swarm without being a member. All members sign with the same key, that of the issuer.

use std::fmt;
use std::time::Duration;

use dockless_meta::{NodeId, SIGNATURE_BYTES};
use dockless_oci::Digest;

use super::Issuer;
use crate::identity::verify;

/// Separates these signatures from those that the same key makes in TLS handshakes.
const CONTEXT: &str = "dockless permit v1\0";

/// Lets other guests send a blob to the guest `holder`. A permit names neither user nor repository, so any guest may
/// see it.
///
/// Its text is holder, digest, expiry and signature, separated by spaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permit {
    /// The guest that may receive the blob.
    pub holder: NodeId,
    /// The blob.
    pub digest: Digest,
    /// The end of its validity, in milliseconds since 1970.
    pub expires_ms: u64,
    signature: [u8; SIGNATURE_BYTES],
}

impl Issuer {
    /// Signs a permit.
    #[must_use]
    pub fn permit(&self, holder: NodeId, digest: Digest, expires_ms: u64) -> Permit {
        let unsigned = Permit { holder, digest, expires_ms, signature: [0; SIGNATURE_BYTES] };
        Permit { signature: self.key.sign(unsigned.signed_text().as_bytes()), ..unsigned }
    }
}

impl Permit {
    /// The lifetime that members give a permit. It covers the start of a transfer, and the usual error of a laptop's
    /// clock.
    pub const LIFETIME: Duration = Duration::from_secs(5 * 60);

    /// Reads what `Display` writes. Does not verify the signature.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut words = text.splitn(4, ' ');
        Some(Self {
            holder: words.next()?.parse().ok()?,
            digest: Digest::parse(words.next()?).ok()?,
            expires_ms: words.next()?.parse().ok()?,
            signature: hex::decode(words.next()?).ok()?.try_into().ok()?,
        })
    }

    /// Whether `issuer` has signed the permit for `holder`, and the permit has not expired.
    #[must_use]
    pub fn is_valid(&self, issuer: &NodeId, holder: &NodeId, now_ms: u64) -> bool {
        self.holder == *holder
            && now_ms < self.expires_ms
            && verify(issuer, self.signed_text().as_bytes(), &self.signature)
    }

    fn signed_text(&self) -> String {
        format!("{CONTEXT}{} {} {}", self.holder, self.digest, self.expires_ms)
    }
}

impl fmt::Display for Permit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {} {}", self.holder, self.digest, self.expires_ms, hex::encode(self.signature))
    }
}
