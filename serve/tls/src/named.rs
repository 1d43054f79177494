//! Certificates for single names. Clients send the name in their first message (SNI, RFC 6066, section 3) and get a
//! certificate for it alone, which also meets the name constraints of `constrained.rs`.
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
    pub(super) clock: Arc<dyn Clock>,
    pub(super) entropy: Arc<dyn Entropy>,
    /// The cached certificates by name.
    pub(super) issued: Lru<String, Arc<CertifiedKey>>,
}

impl std::fmt::Debug for NamedLeaves {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NamedLeaves").finish_non_exhaustive()
    }
}

impl NamedLeaves {
    /// The certificate for a client that asks for `name`.
    pub(super) fn for_name(&self, name: &str) -> Arc<CertifiedKey> {
        let name = name.to_ascii_lowercase();
        if !is_dns_name(&name) {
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
