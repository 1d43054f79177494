//! The keys of a user: public keys for encrypting images, and private keys for decrypting them.
//!
//! Each layer has its own key. The layer's annotations carry encrypted copies of that key, called *key packets*. A *key
//! provider* is an external program or service that makes and opens such packets.

use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::layer::Packet;
use super::{EncryptedLayer, EncryptionError, LayerKey, Provider, RECIPIENTS_MAX, jwe, jwk, openpgp, pkcs7};
use crate::keys::{Certificate, KeyError, KeyKind, PrivateKey};

/// The public keys and key providers for which an image is encrypted. The methods take `now` in seconds since 1970.
#[derive(Default)]
pub struct Recipients {
    jwe: Vec<jwe::Recipient>,
    pkcs7: Vec<Certificate>,
    pgp: Vec<openpgp::Recipient>,
    providers: Vec<Provider>,
}

impl Recipients {
    /// Adds an RSA or EC key from a file with a public key, a certificate or a JWK.
    pub fn add_jwe(&mut self, file: &[u8], now: u64) -> Result<(), KeyError> {
        let recipient = jwe::Recipient::parse(file)?;
        if let Ok(certificates) = Certificate::parse_all(file) {
            check_expiry(&certificates[0], now)?;
        }
        self.jwe.push(recipient);
        Ok(())
    }

    /// Adds the first certificate of a file, which must have an RSA key.
    pub fn add_pkcs7(&mut self, file: &[u8], now: u64) -> Result<(), KeyError> {
        let certificate = Certificate::parse_all(file)?.swap_remove(0);
        check_expiry(&certificate, now)?;
        match certificate.public_key().kind() {
            KeyKind::Rsa { .. } => self.pkcs7.push(certificate),
            kind => {
                return Err(KeyError::Invalid(format!("holds an {kind} key, but pkcs7 needs RSA; use jwe")));
            }
        }
        Ok(())
    }

    /// Adds all keys of a file that `gpg --export` wrote.
    pub fn add_pgp(&mut self, file: &[u8], now: u64) -> Result<(), KeyError> {
        self.pgp.extend(openpgp::Recipient::parse_all(file, now)?);
        Ok(())
    }

    /// Adds a key provider.
    pub fn add_provider(&mut self, provider: Provider) {
        self.providers.push(provider);
    }

    /// Encrypts `key` for all recipients, and adds the key packets to a layer. This call blocks.
    pub fn wrap(&self, key: &LayerKey, layer: &mut EncryptedLayer) -> Result<(), EncryptionError> {
        let options = key.options();
        let jwe = self.jwe.chunks(RECIPIENTS_MAX).map(|batch| ("jwe", jwe::seal(batch, &options)));
        let pkcs7 = self.pkcs7.chunks(RECIPIENTS_MAX).map(|batch| ("pkcs7", pkcs7::seal(batch, &options)));
        let pgp = self.pgp.chunks(RECIPIENTS_MAX).map(|batch| ("pgp", openpgp::seal(batch, &options)));
        for (scheme, bytes) in jwe.chain(pkcs7).chain(pgp) {
            let unusable =
                || EncryptionError::Invalid(format!("the key of a {scheme} recipient cannot encrypt"));
            layer.add(Packet { scheme: scheme.to_owned(), bytes: bytes.ok_or_else(unusable)? })?;
        }
        for provider in &self.providers {
            layer.add(Packet { scheme: provider.scheme(), bytes: provider.wrap(&options)? })?;
        }
        Ok(())
    }
}

fn check_expiry(certificate: &Certificate, now: u64) -> Result<(), KeyError> {
    let end =
        X509Certificate::from_der(certificate.der()).ok().map(|(_, parsed)| parsed.validity().not_after);
    match end {
        Some(end) if end.timestamp() < now.cast_signed() => {
            Err(KeyError::Invalid(format!("holds a certificate that expired on {end}")))
        }
        _ => Ok(()),
    }
}

/// Private keys and key providers.
#[derive(Default)]
pub struct DecryptionKeys {
    private: Vec<PrivateKey>,
    pgp: Vec<openpgp::SecretKey>,
    providers: Vec<Provider>,
}

impl DecryptionKeys {
    /// Adds a private key in PEM, DER or JWK, or the keys that `gpg --export-secret-keys` wrote.
    pub fn add_file(&mut self, file: &[u8], password: Option<&[u8]>) -> Result<(), KeyError> {
        if openpgp::is_key_file(file) {
            self.pgp.extend(openpgp::SecretKey::parse_all(file, password)?);
            return Ok(());
        }
        let key = match jwk::parse(file)? {
            Some(jwk) => jwk::private_key(&jwk)?,
            None => PrivateKey::parse(file, password)?,
        };
        if key.kind() == KeyKind::Ed25519 {
            return Err(KeyError::Invalid("holds an Ed25519 key, which can only sign".to_owned()));
        }
        self.private.push(key);
        Ok(())
    }

    /// Adds a key provider.
    pub fn add_provider(&mut self, provider: Provider) {
        self.providers.push(provider);
    }

    /// Whether there is neither a key nor a provider.
    pub fn is_empty(&self) -> bool {
        self.private.is_empty() && self.pgp.is_empty() && self.providers.is_empty()
    }

    /// Recovers the key of a layer from its key packets. Providers are asked only if no private key fits. This call
    /// blocks.
    pub fn unwrap(&self, layer: &EncryptedLayer) -> Result<LayerKey, EncryptionError> {
        let parse = |options: Vec<u8>| LayerKey::parse(&options, layer.public_nonce);
        let open = |Packet { scheme, bytes }: &Packet| match scheme.as_str() {
            "jwe" => jwe::open(bytes, &self.private),
            "pkcs7" => pkcs7::open(bytes, &self.private),
            "pgp" => openpgp::open(bytes, &self.pgp),
            _ => None,
        };
        if let Some(key) = layer.packets.iter().find_map(|packet| open(packet).and_then(parse)) {
            return Ok(key);
        }
        let mut failure = None;
        for provider in &self.providers {
            for packet in layer.packets.iter().filter(|packet| packet.scheme == provider.scheme()) {
                match provider.unwrap(&packet.bytes).map(parse) {
                    Ok(Some(key)) => return Ok(key),
                    Ok(None) => failure = Some(provider.failed("its response is not the key of a layer")),
                    Err(error) => failure = Some(error),
                }
            }
        }
        Err(failure.unwrap_or_else(|| EncryptionError::NoKey {
            layer: layer.descriptor().digest.clone(),
            recipients: layer.recipient_names(),
            tried: self.to_string(),
        }))
    }
}

/// Lists the kinds of the keys, without any secret.
impl std::fmt::Display for DecryptionKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let private = self.private.iter().map(|key| key.kind().to_string());
        let pgp = self.pgp.iter().map(|key| format!("OpenPGP key {}", key.id()));
        let providers = self.providers.iter().map(|provider| format!("provider {}", provider.name));
        let names: Vec<_> = private.chain(pgp).chain(providers).collect();
        if names.is_empty() { f.write_str("no key") } else { f.write_str(&names.join(", ")) }
    }
}

impl std::fmt::Debug for DecryptionKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "DecryptionKeys({self})")
    }
}
