//! A certificate that an authority has issued, and when it is renewed.

use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use crate::given::parse;
use crate::leaf::covers;

pub(super) struct Issued {
    /// The URL of the authority's directory.
    pub(super) directory: String,
    /// The chain and the key.
    pub(super) pem: String,
    pub(super) key: Arc<CertifiedKey>,
    begins_ms: u64,
    pub(super) ends_ms: u64,
}

impl Issued {
    /// `None` unless `pem` has a certificate for `name`, and its key.
    pub(super) fn read(name: &str, directory: &str, pem: &str) -> Option<Self> {
        let chain = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>().ok()?;
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok()?;
        let key = CertifiedKey::new(chain, aws_lc_rs::sign::any_supported_type(&key).ok()?);
        key.keys_match().ok()?;
        let leaf = parse(key.cert.first()?).filter(|leaf| covers(leaf, &[name.to_owned()]))?;
        let [begins_ms, ends_ms] = [leaf.validity().not_before, leaf.validity().not_after]
            .map(|time| u64::try_from(time.timestamp()).unwrap_or(0).saturating_mul(1000));
        Some(Self {
            directory: directory.to_owned(),
            pem: pem.to_owned(),
            key: Arc::new(key),
            begins_ms,
            ends_ms,
        })
    }

    pub(super) fn lifetime(&self) -> Duration {
        Duration::from_millis(self.ends_ms.saturating_sub(self.begins_ms))
    }

    /// When a third of its lifetime is left.
    pub(super) fn renewal_ms(&self) -> u64 {
        self.ends_ms - self.ends_ms.saturating_sub(self.begins_ms) / 3
    }

    pub(super) fn is_due(&self, now_ms: u64) -> bool {
        now_ms >= self.renewal_ms()
    }
}
