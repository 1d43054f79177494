//! Certificates for public names, which a certificate authority issues by ACME (RFC 8555).
//!
//! Each name has one row in the ledger, with its certificate and its running order. Members that share the row serve one
//! certificate, and each of them answers the challenge.

mod account;
mod binding;
mod dns;
mod domain;
mod issued;
mod order;
mod row;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;

use dockless_registry::access::AccountStore;

pub use binding::ExternalAccount;
pub(super) use domain::Domain;

/// The application protocol in which the authority asks for the challenge (RFC 8737).
pub const ACME_PROTOCOL: &[u8] = b"acme-tls/1";

/// The directory of Let's Encrypt.
pub const LETS_ENCRYPT: &str = instant_acme::LetsEncrypt::Production.url();

/// Which certificates are ordered, and where.
pub struct Acme {
    /// The names. Each gets its own certificate, so that one wrong name does not affect the others.
    pub domains: Vec<String>,
    /// The URL of the authority's directory.
    pub directory: String,
    /// Certificates in PEM that are trusted for that URL, beside the public authorities.
    pub ca: Option<Vec<u8>>,
    /// The email address that the authority may write to.
    pub contact: Option<String>,
    /// The program that sets the records of the DNS challenge. Without one, the names are verified on port 443.
    pub dns_program: Option<PathBuf>,
    /// For an authority that requires a binding.
    pub external_account: Option<ExternalAccount>,
    /// The rows of the ledger.
    pub rows: Arc<dyn AccountStore>,
}
