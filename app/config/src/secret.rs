//! Secrets in the settings and in files. No log, error message or reference page ever shows them.

use std::borrow::Cow;
use std::fmt;
use std::path::Path;

use dockless_registry::access::{SecretSource, read_secret_file};
use dockless_runtime::Disk;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::ConfigError;

/// Printed instead of a secret.
pub(super) const REDACTED: &str = "(secret)";

/// A secret given in the settings; `Debug` and `Serialize` write `(secret)`.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

/// An address whose login, path and query may be a secret; `Debug` and `Serialize` leave these out.
#[derive(Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(inline, description = "")]
pub struct SecretUrl(#[schemars(with = "String")] Secret);

impl SecretUrl {
    /// The whole address, to send to it or to compare it.
    #[must_use]
    pub fn reveal(&self) -> &str {
        self.0.reveal()
    }
}

impl fmt::Debug for SecretUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&dockless_webhooks::without_secret(self.reveal()))
    }
}

impl Serialize for SecretUrl {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{self:?}"))
    }
}

/// Hides the secret parts of the addresses in the text of stored settings, which is meant to be applied again.
#[must_use]
pub fn without_secret_urls(text: &str) -> String {
    let table = text.parse::<toml::Table>().unwrap_or_default();
    let webhooks = table.get("webhook").and_then(toml::Value::as_array).into_iter().flatten();
    webhooks.filter_map(|webhook| webhook.get("url")).fold(text.to_owned(), |text, url| {
        let shown = dockless_webhooks::without_secret(url.as_str().unwrap_or_default());
        text.replace(&url.to_string(), &toml::Value::from(shown).to_string())
    })
}

impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // The usual error quotes the value, such as a password of digits.
        String::deserialize(deserializer)
            .map(Self)
            .map_err(|_| D::Error::custom("invalid type: write it in quotes"))
    }
}

impl Secret {
    /// The secret itself, for the one place that uses it.
    pub(crate) fn reveal(&self) -> &str {
        &self.0
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl JsonSchema for Secret {
    fn schema_name() -> Cow<'static, str> {
        "Secret".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "writeOnly": true })
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(REDACTED)
    }
}

impl Serialize for Secret {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(REDACTED)
    }
}

/// Whether an address has a user, and perhaps a password.
pub(super) fn has_login(url: &str) -> bool {
    url.split('/').nth(2).is_some_and(|authority| authority.contains('@'))
}

/// Writes an address without its user and password.
pub(super) fn without_login<S: Serializer>(url: &Option<String>, serializer: S) -> Result<S::Ok, S::Error> {
    let shown = url
        .as_ref()
        .map(|url| if has_login(url) { dockless_webhooks::without_secret(url) } else { url.clone() });
    shown.serialize(serializer)
}

/// A secret of 64 hexadecimal digits, as `openssl rand -hex 32` prints them.
pub(super) fn from_digits(text: &str) -> Option<dockless_transport::Secret> {
    dockless_oci::hex::decode(&text.trim().to_ascii_lowercase())?
        .try_into()
        .ok()
        .map(dockless_transport::Secret)
}

/// The whole text of a file with a secret or with certificates.
pub(super) fn read_text(disk: &dyn Disk, path: &Path) -> Result<String, ConfigError> {
    read_secret_file(disk, path)
        .map_err(|source| ConfigError::UnreadableSecret { path: path.to_owned(), source })
}

/// The secret of a setting or of its `_file` variant, which follows renewals of the file.
pub(super) fn renewable(
    disk: &dyn Disk,
    value: Option<&Secret>,
    path: Option<&Path>,
) -> Result<Option<SecretSource>, ConfigError> {
    let Some(path) = path else { return Ok(value.map(|secret| secret.reveal().into())) };
    let unreadable = |source| ConfigError::UnreadableSecret { path: path.to_owned(), source };
    SecretSource::open(disk, path).map(Some).map_err(unreadable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_never_printed() {
        let secret: Secret = serde_json::from_str("\"hunter2\"").unwrap();
        assert_eq!(secret.reveal(), "hunter2");
        assert_eq!(format!("{secret:?}"), REDACTED);
        assert_eq!(serde_json::to_string(&secret).unwrap(), "\"(secret)\"");
    }
}
