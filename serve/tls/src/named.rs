//! Certificates for single names. Clients send the name in their first message (SNI, RFC 6066, section 3) and get a
//! certificate for it alone, which also meets the name constraints of `constrained.rs`. Clients do not send an address,
//! so that of the connection stands in for it.
//!
//! This gives nobody access to anything: the key stays here, and clients trust a node's CA only for the hosts that they
//! were told of.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use dockless_runtime::{Clock, Entropy, Lru};
use rcgen::KeyPair;
use rustls::sign::CertifiedKey;

use super::addresses::is_dns_name;
use super::authority::Authority;
use super::{TlsError, leaf};

/// The most certificates kept. A node has a handful of names; beyond the limit, one is signed again.
pub(super) const ISSUED_MAX: usize = 100;

/// In each certificate for an address, because a container's published port leads from these to that address.
pub(super) const LOOPBACK: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

/// Issues and caches certificates for the names that clients ask for.
pub(super) struct NamedLeaves {
    pub(super) authority: Authority,
    /// The key of the default leaf, shared by all certificates.
    pub(super) key: KeyPair,
    pub(super) default_leaf: Arc<CertifiedKey>,
    /// The addresses in `tls.names`.
    pub(super) given_addresses: Vec<IpAddr>,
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
        self.cached(name, &[])
    }

    /// The certificate for a client that asks for no name, and has connected to `address`.
    pub(super) fn for_address(&self, address: IpAddr) -> Arc<CertifiedKey> {
        // Behind NAT or a proxy on this machine, the client has dialled another address.
        if address.is_loopback() || self.given_addresses.iter().any(|given| *given != address) {
            return self.default_leaf.clone();
        }
        self.cached(address.to_string(), &LOOPBACK)
    }

    fn cached(&self, name: String, further: &[IpAddr]) -> Arc<CertifiedKey> {
        if let Some(certificate) = self.issued.get(&name) {
            return certificate;
        }
        match self.issue(&name, further) {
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

    fn issue(&self, name: &str, further: &[IpAddr]) -> Result<Arc<CertifiedKey>, TlsError> {
        let mut names = vec![name.to_owned()];
        names.extend(further.iter().map(IpAddr::to_string));
        let signed = leaf::sign(&self.authority, &self.key, &names, &*self.clock, &*self.entropy)?;
        let mut chain = self.default_leaf.cert.clone();
        chain[0] = signed.into();
        Ok(Arc::new(CertifiedKey::new(chain, self.default_leaf.key.clone())))
    }
}
