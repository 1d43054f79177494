//! Certificates for names that the node does not know. Clients send the name in their first message (SNI, RFC 6066,
//! section 3) and get a certificate for it.
//!
//! This gives nobody access to anything: the key stays here, and clients trust a node's CA only for the hosts that they
//! were told of.

use std::sync::Arc;

use dockless_runtime::{Clock, Entropy, Lru};
use rcgen::KeyPair;
use rustls::sign::CertifiedKey;

use super::addresses::is_dns_name;
use super::authority::Authority;
use super::{TlsError, leaf};

/// The most certificates kept. A node has a handful of names; beyond the limit, one is signed again.
pub(super) const ISSUED_MAX: usize = 100;

/// Issues and caches certificates for the names that clients ask for.
pub(super) struct NamedLeaves {
    pub(super) authority: Authority,
    /// The key of the default leaf, shared by all certificates.
    pub(super) key: KeyPair,
    /// The default leaf.
    pub(super) default_leaf: Arc<CertifiedKey>,
    pub(super) names: Vec<String>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) entropy: Arc<dyn Entropy>,
    /// The cached certificates by name.
    pub(super) issued: Lru<String, Arc<CertifiedKey>>,
}

impl std::fmt::Debug for NamedLeaves {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NamedLeaves").field("names", &self.names).finish_non_exhaustive()
    }
}

impl NamedLeaves {
    /// The certificate for a client that asks for `name`.
    pub(super) fn for_name(&self, name: &str) -> Arc<CertifiedKey> {
        let name = name.to_ascii_lowercase();
        if self.names.iter().any(|known| covers(known, &name)) || !is_dns_name(&name) {
            return self.default_leaf.clone();
        }
        if let Some(certificate) = self.issued.get(&name) {
            return certificate;
        }
        match self.issue(&name) {
            Ok(certificate) => {
                self.issued.insert(name, certificate.clone());
                certificate
            }
            Err(error) => {
                tracing::warn!(name, %error, "cannot issue a certificate for the name that a client asks for");
                self.default_leaf.clone()
            }
        }
    }

    fn issue(&self, name: &str) -> Result<Arc<CertifiedKey>, TlsError> {
        let names = [name.to_owned()];
        let signed = leaf::sign(&self.authority, &self.key, &names, &*self.clock, &*self.entropy)?;
        let mut chain = self.default_leaf.cert.clone();
        chain[0] = signed.into();
        Ok(Arc::new(CertifiedKey::new(chain, self.default_leaf.key.clone())))
    }
}

/// Whether a certificate for `known` is valid for `name` (RFC 6125, section 6.4.3).
fn covers(known: &str, name: &str) -> bool {
    known == name
        || known
            .strip_prefix("*.")
            .is_some_and(|domain| name.split_once('.').is_some_and(|(_, rest)| rest == domain))
}
