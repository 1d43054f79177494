//! The sections of `storage` that keep blobs in buckets.

mod azure;
mod google;
mod s3;

use std::path::{Path, PathBuf};
use std::time::Duration;

use dockless_runtime::disk::Disk;
use dockless_store::{BucketSettings, MetadataKey};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(super) use self::azure::Azure;
pub(super) use self::google::Google;
pub(super) use self::s3::S3;

use super::ConfigError;
use super::secret::Secret;
use super::secret::has_login;
use super::settings::{Settings, Storage};

/// Where blobs are kept. Repositories, tags and manifests are always on the local disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Driver {
    /// In files of the data directory.
    #[default]
    Filesystem,
    /// In the bucket of `storage.s3`.
    S3,
    /// In the container of `storage.azure`.
    Azure,
    /// In the bucket of `storage.google`.
    #[serde(alias = "gcs")]
    Google,
}

/// The prefix of all object names.
const PREFIX: &str = "dockless";

/// The default of `storage.save_metadata_every`. A restore applies the changes of so much time one by one.
pub(super) const SAVED_EVERY: Duration = Duration::from_secs(5 * 60);

const SAVED_EVERY_MIN: Duration = Duration::from_secs(1);

/// Refuses sections that are not complete, and a driver without its section.
pub(super) fn check(storage: &Storage) -> Result<(), ConfigError> {
    let sections = [
        (Driver::S3, "`storage.driver` is `s3` but `storage.s3.bucket` is not set", storage.s3.is_set()),
        (
            Driver::Azure,
            "`storage.driver` is `azure` but `storage.azure.container` is not set",
            storage.azure.is_set(),
        ),
        (
            Driver::Google,
            "`storage.driver` is `google` but `storage.google.bucket` is not set",
            storage.google.is_set(),
        ),
    ];
    if let Some((_, text, _)) = sections.iter().find(|(driver, _, set)| *driver == storage.driver && !set) {
        return contradiction(text);
    }
    if storage.redirect && storage.driver == Driver::Filesystem {
        return contradiction("`storage.redirect` needs a bucket; set `storage.driver`");
    }
    if storage.metadata_key_file.is_some() && sections.iter().all(|(_, _, is_set)| !is_set) {
        return contradiction(
            "`storage.metadata_key_file` encrypts only the snapshots in a bucket; set `storage.driver`",
        );
    }
    if storage.save_metadata_every.0.is_some_and(|every| every < SAVED_EVERY_MIN) {
        return contradiction("`storage.save_metadata_every` must be at least `1s`, or `never`");
    }
    storage.s3.check()?;
    storage.azure.check()?;
    storage.google.check()
}

impl Storage {
    /// The bucket in the section of a driver, if that is set.
    pub(crate) fn bucket_of(
        &self,
        driver: Driver,
        disk: &dyn Disk,
    ) -> Result<Option<BucketSettings>, ConfigError> {
        match driver {
            Driver::Filesystem => Ok(None),
            Driver::S3 => self.s3.read(disk),
            Driver::Azure => self.azure.read(disk),
            Driver::Google => self.google.read(disk),
        }
    }
}

impl Settings {
    /// The buckets that have a section. That of `storage.driver` is the last one; the others are only emptied.
    ///
    /// # Errors
    /// The file of a secret cannot be read, or has something else.
    pub fn buckets(&self, disk: &dyn Disk) -> Result<Vec<BucketSettings>, ConfigError> {
        let (driver, mut buckets) = (&self.storage.driver, Vec::new());
        for of in [Driver::S3, Driver::Azure, Driver::Google] {
            let bucket = self.storage.bucket_of(of, disk)?;
            let (leaving, redirects) = (of != *driver, of == *driver && self.storage.redirect);
            buckets.extend(bucket.map(|bucket| BucketSettings { leaving, redirects, ..bucket }));
        }
        buckets.sort_by_key(|bucket| !bucket.leaving);
        Ok(buckets)
    }

    /// Whether what the node saves into a bucket is encrypted.
    #[must_use]
    pub fn has_metadata_key(&self) -> bool {
        self.storage.metadata_key_file.is_some()
    }

    /// The key for the snapshots in the bucket.
    ///
    /// # Errors
    /// Its file cannot be read, or is too short.
    pub fn metadata_key(&self, disk: &dyn Disk) -> Result<Option<MetadataKey>, ConfigError> {
        let Some(path) = &self.storage.metadata_key_file else { return Ok(None) };
        match MetadataKey::new(text(disk, path)?) {
            Some(key) => Ok(Some(key)),
            None => contradiction(&format!(
                "`storage.metadata_key_file` needs a random secret of at least {} characters; create one with: openssl \
                 rand -hex 32 > {}",
                MetadataKey::CHARS_MIN,
                path.display()
            )),
        }
    }
}

fn contradiction<T>(text: &str) -> Result<T, ConfigError> {
    Err(ConfigError::Contradiction(text.to_owned()))
}

/// Refuses a shared prefix that is the node's own.
fn check_prefixes(section: &str, own: &str, shared: Option<&str>) -> Result<(), ConfigError> {
    if shared.is_some_and(|shared| shared.trim_matches('/') == own.trim_matches('/')) {
        return contradiction(&format!(
            "`{section}.shared_prefix` must differ from `{section}.prefix`, which is `{own}`; write for example `cluster`"
        ));
    }
    Ok(())
}

/// Refuses an endpoint that is not a URL, or that would show a password.
fn check_endpoint(key: &str, endpoint: &str, example: &str) -> Result<(), ConfigError> {
    if has_login(endpoint) {
        return contradiction(&format!("`{key}` has a user and password, which are not used; remove them"));
    }
    if endpoint.starts_with("http://") || endpoint.starts_with("https://") {
        return Ok(());
    }
    contradiction(&format!("`{key}` must be the URL of the service, such as `{example}`"))
}

/// The content of the file `ca`, if one is set.
fn authorities(disk: &dyn Disk, path: Option<&Path>) -> Result<Option<Vec<u8>>, ConfigError> {
    path.map(|path| text(disk, path).map(String::into_bytes)).transpose()
}

/// A secret from the configuration or from its file, if one of them is set.
fn secret(
    disk: &dyn Disk,
    value: Option<&Secret>,
    path: Option<&PathBuf>,
) -> Result<Option<String>, ConfigError> {
    match (value, path) {
        (Some(secret), _) => Ok(Some(secret.reveal().trim().to_owned())),
        (None, Some(path)) => {
            let text = text(disk, path)?;
            if text.is_empty() {
                return contradiction(&format!("{} is empty; write the secret into it", path.display()));
            }
            Ok(Some(text))
        }
        (None, None) => Ok(None),
    }
}

/// The text of a file, without what editors put around it: a byte-order mark and line ends.
fn text(disk: &dyn Disk, path: &Path) -> Result<String, ConfigError> {
    Ok(super::secret::read_text(disk, path)?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use dockless_runtime::disk::{self, RealDisk};
    use dockless_store::{AzureLogin, Service};

    use super::*;

    fn parse(text: &str) -> Storage {
        toml::from_str::<Settings>(text).unwrap().storage
    }

    fn refusal(text: &str) -> String {
        check(&parse(text)).unwrap_err().to_string()
    }

    #[test]
    fn a_driver_needs_a_complete_section() {
        check(&parse("")).unwrap();
        for (driver, key) in [
            ("s3", "storage.s3.bucket"),
            ("azure", "storage.azure.container"),
            ("google", "storage.google.bucket"),
            ("gcs", "storage.google.bucket"),
        ] {
            assert!(refusal(&format!("storage.driver = '{driver}'")).contains(key), "{driver}");
        }
        let s3 = "[storage.s3]\nbucket = 'b'\nendpoint = 'http://localhost:9000'\naccess_key_id = 'k'\n";
        assert!(refusal(s3).contains("secret_access_key"));
        check(&parse(&format!("{s3}secret_access_key = 's'"))).unwrap();
        assert!(refusal(&s3.replace("http://", "")).contains("endpoint"));
        let shared = |prefix: &str| format!("{s3}secret_access_key = 's'\nshared_prefix = '{prefix}'");
        check(&parse(&shared("cluster"))).unwrap();
        assert!(refusal(&shared("dockless/")).contains("must differ"));
        assert!(refusal("storage.redirect = true").contains("needs a bucket"));
        let role = s3.replace("access_key_id", "role_arn");
        assert!(refusal(&role).contains("web_identity_token_file"));
        let role = format!("{role}web_identity_token_file = '/t'\n");
        check(&parse(&role)).unwrap();
        assert!(refusal(&format!("{role}sts_endpoint = 'http://sts'")).contains("https://"));
        assert!(refusal(&format!("{role}session_token = 't'")).contains("not both"));
        let azure = "[storage.azure]\ncontainer = 'c'\n";
        assert!(refusal(azure).contains("account_name"));
        let azure = format!("{azure}account_name = 'a'\n");
        assert!(refusal(&azure).contains("account_key"));
        check(&parse(&format!("{azure}account_key = 's'"))).unwrap();
        assert!(refusal(&format!("{azure}account_key = 's'\nsas_token = 't'")).contains("one of"));
        assert!(refusal(&format!("{azure}account_key = ' '")).contains("empty"));
        assert!(refusal(&format!("{azure}account_key = 's'\nendpoint = 'a'")).contains("endpoint"));
        let google = "[storage.google]\nbucket = 'b'\n";
        assert!(refusal(google).contains("key_file"));
        check(&parse(&format!("{google}key_file = '/k'"))).unwrap();
        assert!(refusal(&format!("{google}key_file = '/k'\nendpoint = 'a'")).contains("endpoint"));
    }

    #[test]
    fn secrets_are_read_as_editors_of_any_system_write_them() {
        let directory = tempfile::tempdir().unwrap();
        let disk = RealDisk;
        let path = directory.path().join("secret");
        let write = |bytes: &[u8]| {
            disk::write_file_durable(&RealDisk, &path, bytes, false).unwrap();
            let text = format!(
                "storage.driver = 'azure'\n[storage.azure]\ncontainer = 'c'\naccount_name = 'a'\naccount_key_file = '{}'",
                path.display()
            );
            toml::from_str::<Settings>(&text).unwrap().buckets(&disk)
        };
        for bytes in ["c2VjcmV0", "c2VjcmV0\n", "\u{feff}c2VjcmV0\r\n"] {
            let buckets = write(bytes.as_bytes()).unwrap();
            let login = AzureLogin::Key("c2VjcmV0".into());
            assert_eq!(buckets[0].service, Service::Azure { account: "a".into(), login }, "{bytes:?}");
            assert_eq!(buckets[0].endpoint, "https://a.blob.core.windows.net");
        }
        assert_eq!(write(b"\xff\xfec\0").unwrap(), write(b"c").unwrap());
        assert!(write(b"\n").unwrap_err().to_string().contains("is empty"));
        assert!(write(b"c\0d\0").unwrap_err().to_string().contains("UTF-8"));
    }

    #[test]
    fn the_bucket_of_the_driver_is_the_last() {
        let sections = "[storage.s3]\nbucket = 'old'\nendpoint = 'http://localhost:9000'\naccess_key_id = 'k'\n\
                        secret_access_key = 's'\n[storage.azure]\ncontainer = 'new'\naccount_name = 'a'\n\
                        account_key = 's'\n";
        let disk = RealDisk;
        for (driver, expected) in [
            ("azure", [("old", true), ("new", false)]),
            ("s3", [("new", true), ("old", false)]),
            ("filesystem", [("old", true), ("new", true)]),
        ] {
            let settings: Settings =
                toml::from_str(&format!("storage.driver = '{driver}'\n{sections}")).unwrap();
            let buckets = settings.buckets(&disk).unwrap();
            let found: Vec<_> =
                buckets.iter().map(|bucket| (bucket.bucket.as_str(), bucket.leaving)).collect();
            assert_eq!(found, expected, "{driver}");
        }
    }
}
