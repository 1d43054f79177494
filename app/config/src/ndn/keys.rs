//! Reads the files of NDN keys and certificates.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use dockless_ndn::protocol::name::kind;
use dockless_ndn::protocol::signature::SigningKey;
use dockless_ndn::protocol::{Data, Identity, Name};
use dockless_oci::Digest;
use dockless_runtime::disk::{self, RealDisk};
use dockless_trust::keys::PrivateKey;

use crate::failure::Failure;

/// The largest file with a key or certificate.
const KEY_BYTES_MAX: usize = 64 << 10;

/// Reads a file in PEM, in base64 as `ndnsec` writes it, or in binary. Base64 is decoded.
pub fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    let unreadable = |error| Failure::usage(format!("cannot read `{}`: {error}", path.display()));
    let bytes = disk::read_file_or_pipe(&RealDisk, path, KEY_BYTES_MAX).map_err(unreadable)?;
    let Ok(text) = dockless_runtime::decode_text(&bytes) else { return Ok(bytes) };
    let letters: String = text.split_whitespace().collect();
    Ok(BASE64_STANDARD.decode(letters).unwrap_or_else(|_| text.into_bytes()))
}

/// The private key in a file, under a name below `prefix`.
pub fn signing_key(path: &Path, prefix: &Name) -> Result<SigningKey, Failure> {
    let key = PrivateKey::parse(&read(path)?, None).map_err(|error| refused(path, format!("it {error}")))?;
    let id: Vec<u8> = Digest::sha256(key.public_key().spki_der()).bytes().take(8).collect();
    let name = prefix.with(kind::GENERIC, b"KEY").with(kind::GENERIC, &id);
    SigningKey::from_pkcs8(key.pkcs8_der(), name).map_err(|error| refused(path, error))
}

/// Who registers `prefix`: the private key in a file, under the name of its certificate if there are any.
pub fn identity(key: &Path, certificates: &[PathBuf], prefix: &Name) -> Result<Identity, Failure> {
    let signing = signing_key(key, prefix)?;
    if certificates.is_empty() {
        return Ok(Identity::new(signing, Vec::new()));
    }
    let certificate = |path: &PathBuf| {
        Data::decode(&read(path)?.into()).map_err(|error| {
            Failure::usage(format!("`{}` is not an NDN certificate: {error}", path.display()))
                .hint("`ndnsec cert-dump -i IDENTITY` prints one")
        })
    };
    let certificates = certificates.iter().map(certificate).collect::<Result<_, _>>()?;
    Identity::certified(signing, certificates)
        .map_err(|error| Failure::usage(format!("cannot use the key in `{}`: {error}", key.display())))
}

fn refused(path: &Path, cause: impl std::fmt::Display) -> Failure {
    Failure::usage(format!("cannot use the key in `{}`: {cause}", path.display()))
        .hint("make one with: openssl genpkey -algorithm ec -pkeyopt ec_paramgen_curve:P-256 -out FILE")
}
