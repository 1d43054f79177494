//! The section `decryption` of the configuration.

use std::path::PathBuf;
use std::sync::Arc;

use dockless_registry::DecryptionRule;
use dockless_runtime::Runtime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::patterns::Patterns;
use crate::encryption::KeyLoader;
use crate::failure::Failure;

/// Keys with which the node decrypts the images of some repositories.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Decryption {
    /// Patterns of the encrypted repositories. Anyone with push and pull permission on one of them can decrypt any
    /// image that is encrypted for these keys, so give each team a key and a pattern of its own.
    #[schemars(with = "Vec<String>")]
    pub repositories: Patterns,
    /// Files with private keys (PEM, DER, JWK or OpenPGP), or `provider:NAME[:PARAMETERS]`. They are read at the start.
    pub keys: Vec<String>,
    /// A file with the password of the private keys.
    pub password_file: Option<PathBuf>,
    /// The configuration file of the key providers. By default, the one that `OCICRYPT_KEYPROVIDER_CONFIG` names.
    pub providers: Option<PathBuf>,
}

impl Decryption {
    /// Reads the keys, and returns a rule for each pattern. Blocks.
    pub fn load(&self, runtime: &Runtime) -> Result<Vec<DecryptionRule>, Failure> {
        let about = |cause: &str| format!("[[decryption]] for `{}`: {cause}", self.repositories);
        if self.keys.is_empty() {
            return Err(Failure::usage(about("`keys` is empty")));
        }
        let (password_file, providers) = (self.password_file.as_deref(), self.providers.as_deref());
        let keys = KeyLoader { runtime, password_file, providers }.keys(&self.keys);
        let keys = keys.map_err(|failure| Failure { message: about(&failure.message), ..failure })?;
        let keys = Arc::new(keys);
        let rules = self.repositories.iter().cloned();
        Ok(rules.map(|repositories| DecryptionRule { repositories, keys: keys.clone() }).collect())
    }
}
