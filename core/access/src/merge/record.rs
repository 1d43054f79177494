//! `VersionedRow` is the mergeable record of one stored row, such as an account or a setting.
//!
//! The record is a CRDT: a map of multi-value registers with one version vector. Each field keeps all versions that
//! were written concurrently, and the version vector says which writes the record has seen. The merge is commutative,
//! associative and idempotent.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// Maximum number of writers in a version vector. Writers that have a current version are never dropped.
///
/// If an old version from a dropped writer arrives again, it counts as concurrent, so it still loses against a
/// revocation.
const WRITERS_MAX: usize = 64;

/// The identity of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub struct Stamp {
    /// The time in milliseconds since 1970. It is later than every write that the writer has seen in the record.
    pub time_ms: u64,
    /// A random number for each start of a node, so that a restored or cloned node never repeats a stamp.
    pub writer: u64,
}

impl From<(u64, u64)> for Stamp {
    fn from((time_ms, writer): (u64, u64)) -> Self {
        Self { time_ms, writer }
    }
}

impl From<Stamp> for (u64, u64) {
    fn from(stamp: Stamp) -> Self {
        (stamp.time_ms, stamp.writer)
    }
}

/// Ties a value to the accounts that it names.
///
/// Each map gives, for an account name, the id of the account that had the name when the value was written. An empty id
/// means that no account had the name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Bindings {
    /// The value counts only while these accounts have their names.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) owners: BTreeMap<String, String>,
    /// The value still counts after these accounts are removed, but not if they lose their names to other accounts.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) mentions: BTreeMap<String, String>,
}

impl Bindings {
    pub(super) fn all(&self) -> impl Iterator<Item = (&String, &String)> {
        self.owners.iter().chain(&self.mentions)
    }

    fn is_empty(&self) -> bool {
        self.all().next().is_none()
    }
}

/// One value of a field; null for its removal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Version {
    pub(super) stamp: Stamp,
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub(super) value: Value,
    #[serde(default, skip_serializing_if = "Bindings::is_empty")]
    pub(super) bindings: Bindings,
}

/// The versions of the fields of a row. A field has several if they were written concurrently.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionedRow {
    /// The version vector: for each writer, the time of its last write that is included or superseded here.
    seen: BTreeMap<u64, u64>,
    /// The versions of each field, ordered by stamp.
    pub(super) fields: BTreeMap<String, Vec<Version>>,
    /// When the tombstone of the row may be forgotten, in milliseconds since 1970; never if `None`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) forget_ms: Option<u64>,
}

impl VersionedRow {
    /// When the oldest version in the record was written, in milliseconds since 1970.
    pub fn written_ms(&self) -> Option<u64> {
        self.fields.values().flatten().map(|version| version.stamp.time_ms).min()
    }

    /// Combines two records. A version stays unless the other record has seen it and no longer has it.
    #[must_use]
    pub fn merge(&self, other: &Self) -> Self {
        let mut merged = Self { forget_ms: self.forget_ms.max(other.forget_ms), ..Self::default() };
        for (side, opposite) in [(self, other), (other, self)] {
            for (writer, time_ms) in &side.seen {
                let seen_ms = merged.seen.entry(*writer).or_default();
                *seen_ms = (*seen_ms).max(*time_ms);
            }
            for (field, version) in side.versions() {
                if !opposite.has_seen(version.stamp) || opposite.has(field, version.stamp) {
                    merged.fields.entry(field.clone()).or_default().push(version.clone());
                }
            }
        }
        for versions in merged.fields.values_mut() {
            versions.sort_by_key(|version| version.stamp);
            versions.dedup_by_key(|version| version.stamp);
        }
        merged
    }

    /// The stamp of the next write.
    pub(super) fn next_stamp(&self, now: Stamp) -> Stamp {
        Stamp { time_ms: now.time_ms.max(self.newest_ms().saturating_add(1)), ..now }
    }

    pub(super) fn newest_ms(&self) -> u64 {
        self.seen.values().copied().max().unwrap_or(0)
    }

    /// Supersedes all versions of some fields.
    pub(super) fn write(&mut self, now: Stamp, values: Vec<(String, Value, Bindings)>) {
        let stamp = self.next_stamp(now);
        self.seen.insert(stamp.writer, stamp.time_ms);
        for (field, value, bindings) in values {
            self.fields.insert(field, vec![Version { stamp, value, bindings }]);
        }
    }

    /// Adds a version as if it were concurrent with the existing versions of its field.
    pub(super) fn add(&mut self, field: &str, version: Version) {
        let seen_ms = self.seen.entry(version.stamp.writer).or_default();
        *seen_ms = (*seen_ms).max(version.stamp.time_ms);
        let versions = self.fields.entry(field.to_owned()).or_default();
        versions.push(version);
        versions.sort_by_key(|version| version.stamp);
    }

    /// The versions of one field.
    pub(super) fn field(&self, field: &str) -> &[Version] {
        self.fields.get(field).map_or(&[], Vec::as_slice)
    }

    pub(super) fn versions(&self) -> impl Iterator<Item = (&String, &Version)> {
        self.fields.iter().flat_map(|(field, versions)| versions.iter().map(move |version| (field, version)))
    }

    /// The fields whose names begin with `prefix`. The prefix is stripped from the returned names.
    pub(super) fn below<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a [Version])> {
        let fields = self.fields.range(prefix.to_owned()..);
        fields.map_while(move |(field, versions)| Some((field.strip_prefix(prefix)?, versions.as_slice())))
    }

    /// Whether the version vector covers all versions, as in every record that was written or merged here.
    pub(super) fn is_consistent(&self) -> bool {
        self.versions().all(|(_, version)| self.has_seen(version.stamp))
    }

    /// When the record may be forgotten, if it is a tombstone.
    pub(super) fn expiry_ms(&self) -> Option<u64> {
        if self.versions().all(|(_, version)| version.value.is_null()) { self.forget_ms } else { None }
    }

    /// Bounds the version vector.
    pub(super) fn forget_old_writers(&mut self) {
        let surplus = self.seen.len().saturating_sub(WRITERS_MAX);
        if surplus == 0 {
            return;
        }
        let current: BTreeSet<u64> = self.versions().map(|(_, version)| version.stamp.writer).collect();
        let mut old: Vec<(u64, u64)> =
            self.seen.iter().map(|(writer, time_ms)| (*time_ms, *writer)).collect();
        old.retain(|(_, writer)| !current.contains(writer));
        old.sort_unstable();
        // Keep the most recent superseded writers, because their versions may still be in transit.
        let forgettable = old.len().saturating_sub(WRITERS_MAX / 2);
        old.truncate(forgettable.min(surplus));
        for (_, writer) in old {
            self.seen.remove(&writer);
        }
    }

    /// A checksum that is equal for records with the same versions.
    pub(super) fn checksum(&self, key: &str) -> u64 {
        let mut hash = Sha256::new().chain_update(key);
        for (field, version) in self.versions() {
            hash.update((field.len() as u64).to_le_bytes());
            hash.update(field);
            hash.update(version.stamp.time_ms.to_le_bytes());
            hash.update(version.stamp.writer.to_le_bytes());
        }
        hash.finalize().iter().take(8).fold(0, |sum, byte| (sum << 8) | u64::from(*byte))
    }

    pub(super) fn has_seen(&self, stamp: Stamp) -> bool {
        self.seen.get(&stamp.writer).is_some_and(|time_ms| stamp.time_ms <= *time_ms)
    }

    fn has(&self, field: &str, stamp: Stamp) -> bool {
        self.fields.get(field).is_some_and(|versions| versions.iter().any(|version| version.stamp == stamp))
    }
}
