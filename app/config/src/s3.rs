//! The `[s3]` section.

use std::path::PathBuf;

use dockless_runtime::disk::Disk;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ConfigError;
use super::secret::{Secret, renewable};
use super::settings::Settings;

/// Object storage by the protocol of Amazon S3. The bucket `NAME` is the repository `s3/NAME`, whose access rules apply.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct S3 {
    /// The addresses to listen on, as in `listen`; the usual port is 5003. If empty, there is no object storage.
    pub listen: Vec<String>,
    /// The host names of the service, such as `s3.example.org`. `BUCKET.NAME` then addresses a bucket, as `BUCKET.localhost`
    /// always does.
    pub domains: Vec<String>,
    /// Access keys of users, beside those of `dockless token add`. A node without access control cannot have any:
    /// it accepts every access key whose secret equals its id.
    pub keys: Vec<S3Key>,
}

/// An access key.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct S3Key {
    /// The access key id.
    pub id: String,
    /// The secret access key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<Secret>,
    /// A file with the secret access key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) secret_file: Option<PathBuf>,
    /// The user whose permissions the key has.
    pub user: String,
}

impl S3 {
    /// Validates the `[s3]` section.
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        let contradiction = |text: String| Err(ConfigError::Contradiction(text));
        let is_label = |label: &str| {
            !label.is_empty()
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        let is_name = |name: &str| {
            name.trim_end_matches('.').split('.').all(is_label)
                && name.rsplit('.').next().is_none_or(|last| last.parse::<u8>().is_err())
        };
        if let Some(domain) = self.domains.iter().find(|domain| !is_name(domain)) {
            return contradiction(format!(
                "`s3.domains` has `{domain}`; write a host name without scheme, port and `*`, such as `s3.example.org`"
            ));
        }
        for (index, key) in self.keys.iter().enumerate() {
            if key.secret.is_some() == key.secret_file.is_some() {
                return contradiction(format!(
                    "the key `{}` of `s3.keys` needs either `secret` or `secret_file`",
                    key.id
                ));
            }
            if key.id.is_empty() || key.id.contains('/') {
                return contradiction(
                    "the `id` of a key of `s3.keys` must not be empty or contain `/`".to_owned(),
                );
            }
            if self.keys[..index].iter().any(|other| other.id == key.id) {
                return contradiction(format!("`s3.keys` has the key `{}` twice", key.id));
            }
        }
        Ok(())
    }
}

impl Settings {
    /// The access keys.
    ///
    /// # Errors
    /// The file of a secret cannot be read, or is empty.
    pub fn access_keys(&self, disk: &dyn Disk) -> Result<Vec<dockless_s3::AccessKey>, ConfigError> {
        let read = |key: &S3Key| {
            let secret = renewable(disk, key.secret.as_ref(), key.secret_file.as_deref())?;
            let empty = || ConfigError::Contradiction(format!("the secret of the key `{}` is empty", key.id));
            let secret = secret.filter(|secret| !secret.loaded().is_empty()).ok_or_else(empty)?;
            Ok(dockless_s3::AccessKey { id: key.id.clone(), secret, user: key.user.clone() })
        };
        self.s3.keys.iter().map(read).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_domain_is_a_bare_host_name() {
        let check = |domain: &str| S3 { domains: vec![domain.to_owned()], ..S3::default() }.check().is_ok();
        assert!(check("S3.example.org.") && check("storage"));
        for wrong in ["", "*.example.org", "https://example.org", "example.org:5003", "10.0.0.1", "a b"] {
            assert!(!check(wrong), "{wrong}");
        }
    }

    #[test]
    fn a_key_needs_one_secret_and_an_id_of_its_own() {
        let check =
            |text: &str| toml::from_str::<S3>(text).unwrap().check().map_err(|error| error.to_string());
        let key = "[[keys]]\nid = 'a'\nuser = 'u'\n";
        assert!(check(key).unwrap_err().contains("either `secret` or `secret_file`"));
        assert_eq!(check(&format!("{key}secret = 's'")), Ok(()));
        assert!(check(&format!("{key}secret = 's'\n{key}secret = 't'")).unwrap_err().contains("twice"));
        assert!(check(&format!("{key}secret = 's'\nsecret_file = '/f'")).is_err());
    }
}
