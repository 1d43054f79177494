//! A bucket of Google Cloud Storage.

use std::path::{Path, PathBuf};

use dockless_runtime::disk::Disk;
use dockless_store::{BucketSettings, Service};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ConfigError, PREFIX, authorities, check_endpoint, contradiction, text};

/// A bucket of Google Cloud Storage.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Google {
    /// The address of the service.
    endpoint: String,
    /// The bucket, which must exist.
    bucket: String,
    /// The prefix of all object names. Nodes that share a bucket need different ones.
    prefix: String,
    /// A prefix that all members of a cluster use together, so that each blob is stored once. `prefix` is then only read, and
    /// emptied by `dockless storage move`.
    shared_prefix: Option<String>,
    /// A file with certificates in PEM format that are trusted in addition to the public authorities.
    ca: Option<PathBuf>,
    /// The key file of a service account, in JSON.
    key_file: Option<PathBuf>,
}

impl Default for Google {
    fn default() -> Self {
        Self {
            endpoint: "https://storage.googleapis.com".to_owned(),
            bucket: String::new(),
            prefix: PREFIX.to_owned(),
            shared_prefix: None,
            ca: None,
            key_file: None,
        }
    }
}

/// The fields of a key file that are needed.
#[derive(Deserialize)]
struct Key {
    #[serde(default)]
    r#type: String,
    #[serde(default)]
    client_email: String,
    #[serde(default)]
    private_key_id: String,
    #[serde(default)]
    private_key: String,
}

impl Google {
    pub(super) fn is_set(&self) -> bool {
        !self.bucket.is_empty()
    }

    pub(super) fn check(&self) -> Result<(), ConfigError> {
        if !self.is_set() {
            return Ok(());
        }
        super::check_prefixes("storage.google", &self.prefix, self.shared_prefix.as_deref())?;
        check_endpoint("storage.google.endpoint", &self.endpoint, "https://storage.googleapis.com")?;
        if self.key_file.is_none() {
            return contradiction(
                "`storage.google.key_file` is not set; name the key file of a service account",
            );
        }
        Ok(())
    }

    pub(super) fn read(&self, disk: &dyn Disk) -> Result<Option<BucketSettings>, ConfigError> {
        let Some(path) = self.key_file.as_ref().filter(|_| self.is_set()) else { return Ok(None) };
        let key = text(disk, path)?;
        check_key(path, &key)?;
        Ok(Some(BucketSettings {
            service: Service::Google { key },
            endpoint: self.endpoint.clone(),
            bucket: self.bucket.clone(),
            prefix: self.prefix.clone(),
            shared_prefix: self.shared_prefix.clone(),
            redirects: false,
            leaving: false,
            ca: authorities(disk, self.ca.as_deref())?,
        }))
    }
}

fn check_key(path: &Path, text: &str) -> Result<(), ConfigError> {
    let refused = |problem: &str| {
        contradiction(&format!(
            "{} {problem}; `gcloud iam service-accounts keys create` writes such a file",
            path.display()
        ))
    };
    let key: Key = match serde_json::from_str(text) {
        Ok(key) => key,
        Err(error) => return refused(&format!("is not the key file of a service account: {error}")),
    };
    if key.r#type != "service_account" {
        return refused("has another `type` than `service_account`");
    }
    let fields = [
        ("client_email", key.client_email),
        ("private_key_id", key.private_key_id),
        ("private_key", key.private_key),
    ];
    match fields.iter().find(|(_, value)| value.is_empty()) {
        Some((name, _)) => refused(&format!("has no `{name}`")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_no_service_account_is_refused() {
        let whole = r#"{"type": "service_account", "client_email": "a@b", "private_key_id": "1", "private_key": "k"}"#;
        let check = |text: &str| check_key(Path::new("/key.json"), text).map_err(|error| error.to_string());
        assert_eq!(check(whole), Ok(()));
        assert_eq!(check(&whole.replace(", ", ",\r\n")), Ok(()));
        for (text, problem) in [
            (String::new(), "not the key file"),
            ("-----BEGIN PRIVATE KEY-----".to_owned(), "not the key file"),
            (whole.replace("service_account", "authorized_user"), "`type`"),
            (whole.replace("client_email", "email"), "`client_email`"),
            (whole.replace("\"k\"", "\"\""), "`private_key`"),
        ] {
            let error = check(&text).unwrap_err();
            assert!(error.contains(problem) && error.contains("/key.json"), "{error}");
        }
    }
}
