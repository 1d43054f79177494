//! The issuer's signature of a server's TLS certificates. An agent that knows the issuer can thus trust certificates that
//! are younger than its token.

use dockless_meta::NodeId;

use super::Issuer;
use crate::identity::verify;

/// Separates these signatures from the others of the same key.
const CONTEXT: &str = "dockless certificates v1\0";

impl Issuer {
    /// Signs certificates in PEM format. The asker's `nonce` keeps anybody from repeating an answer after a certificate
    /// was replaced, whatever the asker's clock says.
    #[must_use]
    pub fn sign_certificates(&self, pem: &str, nonce: &str) -> String {
        hex::encode(self.key.sign(signed_text(pem, nonce).as_bytes()))
    }
}

/// Whether `signature` is what [`Issuer::sign_certificates`] of `issuer` returns.
#[must_use]
pub fn has_signed_certificates(issuer: &NodeId, pem: &str, nonce: &str, signature: &str) -> bool {
    let signature = hex::decode(signature).ok().and_then(|bytes| bytes.try_into().ok());
    signature.is_some_and(|signature| verify(issuer, signed_text(pem, nonce).as_bytes(), &signature))
}

/// Anybody can choose the nonce, so its length marks where the certificates begin.
fn signed_text(pem: &str, nonce: &str) -> String {
    format!("{CONTEXT}{} {nonce}{pem}", nonce.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Secret;

    #[test]
    fn a_signature_holds_for_one_issuer_certificate_and_nonce() {
        let [issuer, other] = [1, 2].map(|byte| Issuer::new(&Secret([byte; 32])));
        let signature = issuer.sign_certificates("own", "1forged");
        assert!(has_signed_certificates(&issuer.id(), "own", "1forged", &signature));
        assert!(!has_signed_certificates(&other.id(), "own", "1forged", &signature));
        assert!(!has_signed_certificates(&issuer.id(), "own", "2forged", &signature));
        assert!(!has_signed_certificates(&issuer.id(), "forgedown", "1", &signature));
    }
}
