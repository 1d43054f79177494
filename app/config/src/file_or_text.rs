//! Keys and certificates in the settings: the path of a file, or its content.

use std::borrow::Cow;
use std::fmt;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dockless_oci::Digest;
use dockless_runtime::Disk;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::ConfigError;
use super::secret::{REDACTED, read_text};

/// Precedes content that is not text.
const BINARY: &str = "base64:";

/// A file, or what it would contain.
#[derive(Clone, PartialEq, Eq)]
pub enum FileOrText {
    /// The path of the file.
    File(PathBuf),
    /// The content itself.
    Content(Vec<u8>),
}

impl FileOrText {
    /// Whether a value is content: PEM, JSON, several lines, or base64.
    pub(super) fn is_content(value: &str) -> bool {
        value.contains('\n') || ["-----BEGIN ", "{", BINARY].iter().any(|start| value.starts_with(start))
    }

    /// The value that stands for this content.
    pub fn value_of(content: &[u8]) -> String {
        match std::str::from_utf8(content) {
            Ok(text) if Self::is_content(text) && !text.starts_with(BINARY) => text.to_owned(),
            _ => format!("{BINARY}{}", STANDARD.encode(content)),
        }
    }

    /// The content, which must be text if it is in a file.
    pub(super) fn read(&self, disk: &dyn Disk) -> Result<Vec<u8>, ConfigError> {
        match self {
            Self::File(path) => read_text(disk, path).map(String::into_bytes),
            Self::Content(content) => Ok(content.clone()),
        }
    }

    /// The file name, or a name for the content.
    pub(super) fn name(&self) -> String {
        match self {
            Self::File(path) => path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
            Self::Content(content) => format!("key-{:.8}", Digest::sha256(content).hex()),
        }
    }
}

/// Serialises a private key without its content.
pub(super) fn as_secret<S: Serializer>(key: &Option<FileOrText>, serializer: S) -> Result<S::Ok, S::Error> {
    match key {
        Some(FileOrText::Content(_)) => serializer.serialize_some(REDACTED),
        other => other.serialize(serializer),
    }
}

impl fmt::Display for FileOrText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Content(_) => f.write_str(&self.name()),
        }
    }
}

impl fmt::Debug for FileOrText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl<'de> Deserialize<'de> for FileOrText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = String::deserialize(deserializer)?;
        Ok(match value.strip_prefix(BINARY) {
            Some(encoded) => Self::Content(STANDARD.decode(encoded.trim()).map_err(D::Error::custom)?),
            None if Self::is_content(&value) => Self::Content(value.into_bytes()),
            None => Self::File(value.into()),
        })
    }
}

impl Serialize for FileOrText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::File(path) => path.serialize(serializer),
            Self::Content(content) => serializer.serialize_str(&Self::value_of(content)),
        }
    }
}

impl JsonSchema for FileOrText {
    fn schema_name() -> Cow<'static, str> {
        "FileOrText".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        String::json_schema(generator)
    }
}
