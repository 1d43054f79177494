//! The key that signs registrations, and the certificates with which a forwarder verifies them.

use bytes::Bytes;

use super::name::{Name, kind};
use super::signature::{KeyError, SigningKey};
use super::{Data, Interest, Signer};

/// Who registers a prefix.
#[derive(Debug)]
pub struct Identity {
    /// Signs the registration.
    pub signer: Signer,
    certificates: Vec<Data>,
}

/// Nobody: registrations have only a digest.
impl Default for Identity {
    fn default() -> Self {
        Self { signer: Signer::Digest, certificates: Vec::new() }
    }
}

impl Identity {
    /// Signs under the name that `key` has. `certificates` are its own and those of its issuers.
    #[must_use]
    pub fn new(key: SigningKey, certificates: Vec<Data>) -> Self {
        Self { signer: Signer::Key(key), certificates }
    }

    /// Like [`Identity::new`], under the name of the first certificate that has the key.
    ///
    /// # Errors
    /// If none has it.
    pub fn certified(key: SigningKey, certificates: Vec<Data>) -> Result<Self, KeyError> {
        let public = key.public_key()?;
        let own = certificates.iter().find(|one| one.content == public).ok_or(KeyError::Uncertified)?;
        Ok(Self::new(key.named(own.name.clone()), certificates))
    }

    /// The certificate that an Interest asks for. NFD asks the face from which a registration came.
    #[must_use]
    pub fn certificate(&self, interest: &Interest) -> Option<Bytes> {
        let is_wanted = |one: &&Data| {
            one.name == interest.name
                || interest.can_be_prefix
                    && one.name.starts_with(&interest.name)
                    && key_name(&one.name).is_some_and(|key| interest.name.starts_with(&key))
        };
        self.certificates.iter().find(is_wanted).map(|one| one.wire.clone())
    }
}

/// `/SUBJECT/KEY/ID` of a certificate `/SUBJECT/KEY/ID/ISSUER/VERSION`; `None` for other names.
#[must_use]
pub fn key_name(certificate: &Name) -> Option<Name> {
    let key = certificate.split_last()?.0.split_last()?.0;
    let marker = key.components().nth(key.len().checked_sub(2)?)?;
    (marker.kind == kind::GENERIC && marker.value == b"KEY").then_some(key.clone())
}
