//! The signed list of a repository's files.

use std::str::FromStr;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::keys::is_signed;

/// The expiry time of every file. A file is good while the list has it, but the format requires a time.
pub const NEVER_EXPIRES: &str = "9999-01-01T00:00:00Z";

/// Whether a file is encrypted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Method {
    /// It is stored as it was sent.
    #[default]
    None,
    /// It is encrypted with the key of the namespace.
    Rsa,
}

impl FromStr for Method {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        match text {
            "" | "none" => Ok(Self::None),
            "rsa" => Ok(Self::Rsa),
            _ => Err(()),
        }
    }
}

/// A file in the list. Hashes are of the stored bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Item {
    /// `os/arch/file`, or `os/arch/file:tag`.
    pub name: String,
    /// The SHA-1 hash, for older clients.
    pub hash: String,
    /// The SHA-256 hash, which decides.
    pub sha256: String,
    /// The size in bytes.
    pub size: u64,
    /// Whether it is encrypted.
    pub method: Method,
    /// When it was pushed (RFC 3339).
    pub created: String,
    /// When older clients begin to refuse it (RFC 3339).
    pub expired: String,
}

/// The list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Meta {
    /// The files, by name.
    pub items: Vec<Item>,
    /// When the list changed (RFC 3339). It only grows.
    pub updated: String,
}

/// A list that a client must not trust.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetaError {
    /// The signature does not fit.
    #[error("the signature of the list is wrong: it was changed, or signed with another key")]
    Signature,
    /// It cannot be read.
    #[error("the list is malformed: {0}")]
    Malformed(String),
    /// The registry sent an older list than before.
    #[error("the list is from {found}, but a newer one of {known} is known: the registry may send old files")]
    Rollback {
        /// The time of this list.
        found: String,
        /// The time of the latest one.
        known: String,
    },
    /// The list has no such file.
    #[error("the list has no file {0}")]
    Unknown(String),
}

impl Meta {
    /// Adds or replaces a file.
    pub fn put(&mut self, item: Item, now: Timestamp) {
        self.items.retain(|other| other.name != item.name);
        self.items.push(item);
        self.items.sort_by(|one, other| one.name.cmp(&other.name));
        self.touch(now);
    }

    /// Removes a file; returns whether there was one.
    pub fn remove(&mut self, name: &str, now: Timestamp) -> bool {
        let before = self.items.len();
        self.items.retain(|item| item.name != name);
        self.touch(now);
        before != self.items.len()
    }

    /// Sets the time of the change, and lifts the expiry that earlier releases gave to files.
    fn touch(&mut self, now: Timestamp) {
        for item in &mut self.items {
            NEVER_EXPIRES.clone_into(&mut item.expired);
        }
        // Clocks can go back, but the time of the list must not.
        let before = self.updated.parse::<Timestamp>().ok();
        let later = before.and_then(|before| before.checked_add(SignedDuration::from_millis(1)).ok());
        self.updated = later.map_or(now, |later| later.max(now)).to_string();
    }

    /// The list as it is signed.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings and numbers always serialise")
    }

    /// Reads a list without checking its signature.
    pub fn read(bytes: &[u8]) -> Result<Self, MetaError> {
        serde_json::from_slice(bytes).map_err(|error| MetaError::Malformed(error.to_string()))
    }

    /// A published file, however old it is.
    pub fn item(&self, name: &str) -> Result<&Item, MetaError> {
        self.items.iter().find(|item| item.name == name).ok_or_else(|| MetaError::Unknown(name.to_owned()))
    }
}

/// Checks a list as a client must: the signature, and that it is not older than `known`, the time of the latest one.
pub fn verify(bytes: &[u8], signature: &[u8], key: &str, known: Option<&str>) -> Result<Meta, MetaError> {
    if !is_signed(key, bytes, signature).map_err(|error| MetaError::Malformed(error.to_string()))? {
        return Err(MetaError::Signature);
    }
    let meta = Meta::read(bytes)?;
    let time =
        |text: &str| text.parse::<Timestamp>().map_err(|error| MetaError::Malformed(error.to_string()));
    if let Some(known) = known
        && time(&meta.updated)? < time(known)?
    {
        return Err(MetaError::Rollback { found: meta.updated, known: known.to_owned() });
    }
    Ok(meta)
}
