//! Loads the keys for encrypted images that a command line or the configuration names.

mod provider;

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use dockless_runtime::{Runtime, decode_text, disk};
use dockless_trust::encryption::{DecryptionKeys, Provider, Recipients, provider_address};
use dockless_trust::keys::{Certificate, KeyError, MAX_FILE_BYTES};

use crate::failure::Failure;

/// The variable with which other tools find key providers.
const PROVIDERS_VARIABLE: &str = "OCICRYPT_KEYPROVIDER_CONFIG";

/// A recipient as skopeo and podman write it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecipientName {
    /// The file of a public key.
    Jwe(PathBuf),
    /// The file of a certificate.
    Pkcs7(PathBuf),
    /// The file of an OpenPGP key.
    Pgp(PathBuf),
    /// `NAME` or `NAME:PARAMETERS`.
    Provider(String),
}

/// Why a text is not a [`RecipientName`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecipientError {
    /// It names a hardware token.
    #[error("pkcs11 is not supported; a key provider can use the token")]
    Pkcs11,
    /// It has none of the known forms.
    #[error("write jwe:FILE, pkcs7:FILE, pgp:FILE or provider:NAME[:PARAMETERS]")]
    Invalid,
}

impl FromStr for RecipientName {
    type Err = RecipientError;

    fn from_str(text: &str) -> Result<Self, RecipientError> {
        match text.split_once(':').filter(|(_, rest)| !rest.is_empty()) {
            Some(("jwe", file)) => Ok(Self::Jwe(file.into())),
            Some(("pkcs7", file)) => Ok(Self::Pkcs7(file.into())),
            Some(("pgp", file)) => Ok(Self::Pgp(file.into())),
            Some(("provider", name)) => Ok(Self::Provider(name.to_owned())),
            Some(("pkcs11", _)) => Err(RecipientError::Pkcs11),
            _ => Err(RecipientError::Invalid),
        }
    }
}

/// Reads key files. Blocks.
pub struct KeyLoader<'a> {
    /// The runtime whose disk has the files.
    pub runtime: &'a Runtime,
    /// The file with the password of private keys.
    pub password_file: Option<&'a Path>,
    /// The file that says where key providers are.
    pub providers: Option<&'a Path>,
}

impl KeyLoader<'_> {
    /// The public keys of recipients.
    pub fn recipients(&self, names: &[RecipientName]) -> Result<Recipients, Failure> {
        let (mut all, now) = (Recipients::default(), self.runtime.clock.unix_ms() / 1000);
        for name in names {
            match name {
                RecipientName::Jwe(path) => all.add_jwe(&self.read(path)?, now).map_err(about(path))?,
                RecipientName::Pkcs7(path) => all.add_pkcs7(&self.read(path)?, now).map_err(about(path))?,
                RecipientName::Pgp(path) => {
                    let hint = "pgp: takes a file, not a name; write one with `gpg --export NAME > FILE`";
                    let file = self.read(path).map_err(|failure| failure.hint(hint))?;
                    all.add_pgp(&file, now).map_err(about(path))?;
                }
                RecipientName::Provider(name) => all.add_provider(self.provider(name)?),
            }
        }
        Ok(all)
    }

    /// Private keys, each named as `FILE` or `provider:NAME[:PARAMETERS]`.
    pub fn keys(&self, names: &[String]) -> Result<DecryptionKeys, Failure> {
        let read_text = |path| decode_text(&self.read(path)?).map_err(|error| about(path)(error.into()));
        let password = self.password_file.map(read_text).transpose()?;
        let password = password.as_deref().map(|text| text.lines().next().unwrap_or_default().as_bytes());
        let (mut keys, mut certificate) = (DecryptionKeys::default(), None);
        for name in names {
            if let Some(name) = name.strip_prefix("provider:") {
                keys.add_provider(self.provider(name)?);
                continue;
            }
            if let Some((file, _)) = name.split_once(":pass=").or(name.split_once(":file=")) {
                let message = format!("the password of `{file}` must be in a file of its own");
                return Err(Failure::usage(message).hint(PASSWORD_HINT));
            }
            let path = Path::new(name);
            let file = self.read(path)?;
            match keys.add_file(&file, password) {
                // Other tools need the certificate beside the key for pkcs7.
                Err(error @ KeyError::Invalid(_)) if Certificate::parse_all(&file).is_ok() => {
                    certificate = Some(about(path)(error));
                }
                added => added.map_err(about(path))?,
            }
        }
        certificate.filter(|_| keys.is_empty()).map_or(Ok(keys), Err)
    }

    fn provider(&self, text: &str) -> Result<Provider, Failure> {
        let (name, parameters) = text.split_once(':').map_or((text, None), |(name, rest)| (name, Some(rest)));
        let environment = crate::environment()?;
        let variable =
            environment.iter().find(|(name, value)| name == PROVIDERS_VARIABLE && !value.is_empty());
        let path = self.providers.or(variable.map(|(_, path)| Path::new(path))).ok_or_else(|| {
            Failure::usage(format!("no file says where the key provider `{name}` is")).hint(format!(
                "name one with `--providers`, `providers` in [[decryption]], or {PROVIDERS_VARIABLE}"
            ))
        })?;
        let address = provider_address(&self.read(path)?, name).map_err(about(path))?;
        let transport = Arc::new(provider::Transport { runtime: self.runtime.clone(), address });
        Ok(Provider { name: name.to_owned(), parameters: parameters.map(str::to_owned), transport })
    }

    fn read(&self, path: &Path) -> Result<Vec<u8>, Failure> {
        disk::read_file_or_pipe(&*self.runtime.disk, path, MAX_FILE_BYTES)
            .map_err(|error| Failure::usage(format!("cannot read `{}`: {error}", path.display())))
    }
}

const PASSWORD_HINT: &str = "name that file with `--password-file`, or `password_file` in [[decryption]]";

fn about(path: &Path) -> impl Fn(KeyError) -> Failure {
    move |error| {
        let failure = Failure::usage(format!("`{}` {error}", path.display()));
        if error == KeyError::PasswordNeeded {
            failure.hint(format!("write it to a file; {PASSWORD_HINT}"))
        } else {
            failure
        }
    }
}
