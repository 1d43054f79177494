//! The recycle bin: what was deleted from a repository, for as long as the deletion can be undone.
//!
//! The bin is part of the ledger (the metadata database). The formats of the ledger's journal and snapshots are frozen,
//! so the bin has no table of its own. Its entries are rows of the table that holds the accounts. Earlier releases
//! preserve these rows but write none, and nothing else in the ledger depends on them.
//!
//! | row | value |
//! | --- | --- |
//! | `bin/REPOSITORY DIGEST :TAG`, `... manifest`, `... part`, `... blob`, `... stamp` | a [`BinEntry`] |
//! | `bin-manifests/REPOSITORY DIGEST` | the text of a manifest |
//! | `bin-blobs/DIGEST REPOSITORY` | empty; garbage collection keeps the file of that blob |
//!
//! A blob gets an entry only if the repository had it. So a manifest that merely mentions the blob of another
//! repository cannot bring that blob into its own repository by being deleted and restored.

use dockless_oci::manifest::{ManifestFacts, ReferenceKind};
use dockless_oci::{Digest, RepositoryName, Tag};
use serde::{Deserialize, Serialize};

use crate::command::Command;
use crate::field::RecordError;
use crate::row_kind::RowKind;
use crate::rows::object::is_object_tag;
use crate::rows::{self, ManifestRow, key};
use crate::tables::{RANGE_ROWS_MAX, Table, TableError, TableRead, TableWrite};
use crate::{history, scan_marks};

/// The name prefix of the repositories of object storage. Objects get no entries in the bin, because the object storage
/// has its own versioning.
pub(crate) const BUCKET_PREFIX: &str = "s3/";

/// A flag bit in `since_ms` of a `RemoveUnused` command. With the flag, the command removes entries of the bin.
///
/// Earlier releases read the value as a time. No content is listed as unused at that time, so they change nothing.
const BIN_FLAG: u64 = 1 << 62;

/// Something that was deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BinEntry {
    /// The repository from which it was deleted.
    pub repository: RepositoryName,
    /// The manifest or blob; for a tag, its manifest.
    pub digest: Digest,
    /// What it is.
    pub content: BinContent,
    /// When it was deleted.
    pub time: DeletionTime,
}

/// The kinds of entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BinContent {
    Tag {
        /// Its name.
        tag: Tag,
        /// When it was set to the manifest, in milliseconds since 1970, if that is known.
        pushed_ms: Option<u64>,
    },
    /// A manifest. The bin stores its text in a separate row.
    Manifest {
        /// The media type it was pushed with.
        media_type: String,
        /// Whether it is the result of a vulnerability scan.
        is_scan: bool,
        /// The manifest that it refers to.
        subject: Option<Digest>,
    },
    /// A platform or referrer of a deleted manifest. The repository may still have it.
    Part,
    /// A blob, which the repository may still have.
    Blob {
        /// Its size in bytes.
        size: u64,
    },
    /// The timestamp that this node sent to the other members of its swarm when it deleted a manifest.
    ///
    /// The entry exists only if that timestamp differs from the time of the deletion. They can differ because the
    /// timestamp must be later than that of the push, and the pushing node's clock may have been ahead.
    Stamp {
        /// The timestamp, which the other members record in their own bin entries.
        stamp_ms: u64,
    },
}

/// The times of a deletion, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletionTime {
    /// When this ledger applied the deletion. The entry stays for the grace period from then on.
    pub since_ms: u64,
    /// The timestamp of the deletion, if another member of a swarm made it.
    pub stamp_ms: Option<u64>,
}

impl DeletionTime {
    /// The time of a deletion made on this node or in its cluster.
    pub(crate) const fn own(since_ms: u64) -> Self {
        Self { since_ms, stamp_ms: None }
    }

    /// When the deletion was made. Everything that one request deletes has the same time.
    #[must_use]
    pub fn deleted_ms(self) -> u64 {
        self.stamp_ms.unwrap_or(self.since_ms)
    }
}

impl Command {
    /// Returns the command that removes the bin's entries for a digest, if they were made at or before `until_ms`.
    #[must_use]
    pub fn forget_deleted(repository: RepositoryName, digest: Digest, until_ms: u64) -> Self {
        let since_ms = BIN_FLAG | until_ms.min(BIN_FLAG - 1);
        Self::RemoveUnused { repository, digest, kind: ReferenceKind::Manifest, since_ms }
    }
}

/// Decodes the `until_ms` of [`Command::forget_deleted`] from the `since_ms` of a `RemoveUnused`; `None` if the flag is
/// not set.
pub(crate) fn forgotten_until(since_ms: u64) -> Option<u64> {
    (BIN_FLAG..2 * BIN_FLAG).contains(&since_ms).then(|| since_ms - BIN_FLAG)
}

pub(crate) fn entries_prefix(repository: &RepositoryName, digest: &Digest) -> String {
    format!("{}{repository} {digest} ", RowKind::BinEntry.prefix())
}

pub(crate) fn text_key(repository: &RepositoryName, digest: &Digest) -> String {
    format!("{}{repository} {digest}", RowKind::BinManifest.prefix())
}

pub(crate) fn blob_prefix(digest: &Digest) -> String {
    format!("{}{digest} ", RowKind::BinBlob.prefix())
}

impl BinEntry {
    /// The key of its row, by which entries are sorted.
    #[must_use]
    pub fn key(&self) -> String {
        let prefix = entries_prefix(&self.repository, &self.digest);
        match &self.content {
            BinContent::Tag { tag, .. } => format!("{prefix}:{tag}"),
            BinContent::Manifest { .. } => prefix + "manifest",
            BinContent::Part => prefix + "part",
            BinContent::Blob { .. } => prefix + "blob",
            BinContent::Stamp { .. } => prefix + "stamp",
        }
    }

    pub(crate) fn decode(value: &[u8]) -> Result<Self, RecordError> {
        serde_json::from_slice(value).map_err(|_| RecordError::Invalid("entry of the bin"))
    }
}

/// Adds the entries of one deletion in one repository.
pub(crate) struct Deletion<'a> {
    pub(crate) repository: &'a RepositoryName,
    pub(crate) time: DeletionTime,
}

impl Deletion<'_> {
    /// Notes a tag that is about to be deleted.
    pub(crate) fn note_tag(
        &self,
        tables: &mut dyn TableWrite,
        tag: &Tag,
        digest: &Digest,
    ) -> Result<(), TableError> {
        if self.is_in_bucket() || is_object_tag(tag) {
            return Ok(());
        }
        let pushed_ms = rows::tagged_since(tables, self.repository, digest, tag)?;
        self.add(tables, digest, BinContent::Tag { tag: tag.clone(), pushed_ms })
    }

    /// Notes a manifest that is about to be erased, with its blobs, platforms and referrers.
    pub(crate) fn note_manifest(
        &self,
        tables: &mut dyn TableWrite,
        digest: &Digest,
        row: &ManifestRow,
        facts: &ManifestFacts,
    ) -> Result<(), TableError> {
        if self.is_in_bucket() {
            return Ok(());
        }
        let text = tables.get(Table::Contents, &key::of_digest(digest))?;
        // Skip a manifest that is not UTF-8, which happens only if it is damaged.
        let Some(text) = text.filter(|text| std::str::from_utf8(text).is_ok()) else { return Ok(()) };
        tables.put(Table::Accounts, text_key(self.repository, digest).as_bytes(), &text)?;
        let content = BinContent::Manifest {
            media_type: row.media_type.clone(),
            is_scan: scan_marks::is_scan(facts),
            subject: facts.subject.clone(),
        };
        self.add(tables, digest, content)?;
        for reference in &facts.references {
            match reference.kind {
                ReferenceKind::Manifest => self.add(tables, &reference.digest, BinContent::Part)?,
                ReferenceKind::Blob => self.note_blob(tables, &reference.digest)?,
            }
        }
        let prefix = key::of_content(self.repository, digest);
        for referrer in rows::starting_with(tables, Table::Referrers, &prefix, RANGE_ROWS_MAX)? {
            self.add(tables, &rows::decode_digest(&referrer.key[prefix.len()..])?, BinContent::Part)?;
        }
        Ok(())
    }

    /// Notes a blob, if the repository has it.
    pub(crate) fn note_blob(&self, tables: &mut dyn TableWrite, digest: &Digest) -> Result<(), TableError> {
        if self.is_in_bucket() {
            return Ok(());
        }
        let Some(size) = tables.get(Table::Links, &key::of_content(self.repository, digest))? else {
            return Ok(());
        };
        tables.put(Table::Accounts, format!("{}{}", blob_prefix(digest), self.repository).as_bytes(), &[])?;
        self.add(tables, digest, BinContent::Blob { size: rows::decode_integer(&size)? })
    }

    /// Notes the timestamp of this node's own deletion of a manifest that other members store. Does nothing if the
    /// timestamp equals the time of the deletion.
    pub(crate) fn note_stamp(
        &self,
        tables: &mut dyn TableWrite,
        digest: &Digest,
        stamp_ms: u64,
    ) -> Result<(), TableError> {
        let is_own = self.time.stamp_ms.is_none();
        if !is_own || stamp_ms == self.time.since_ms || self.is_in_bucket() {
            return Ok(());
        }
        self.add(tables, digest, BinContent::Stamp { stamp_ms })
    }

    fn is_in_bucket(&self) -> bool {
        self.repository.as_str().starts_with(BUCKET_PREFIX)
    }

    /// Stores an entry, unless a later deletion has already stored one with the same key.
    fn add(
        &self,
        tables: &mut dyn TableWrite,
        digest: &Digest,
        content: BinContent,
    ) -> Result<(), TableError> {
        let entry = BinEntry {
            repository: self.repository.clone(),
            digest: digest.clone(),
            content,
            time: self.time,
        };
        let key = entry.key();
        if let Some(known) = tables.get(Table::Accounts, key.as_bytes())?
            && BinEntry::decode(&known)?.time.since_ms > self.time.since_ms
        {
            return Ok(());
        }
        let value = serde_json::to_vec(&entry).expect("an entry has string keys and no failing serializer");
        tables.put(Table::Accounts, key.as_bytes(), &value)
    }
}

/// The time of the latest deletion that concerns a manifest, such as the deletion of one of its tags, of its index or
/// of its subject.
pub(crate) fn latest_deletion(
    tables: &dyn TableRead,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<Option<DeletionTime>, TableError> {
    let prefix = entries_prefix(repository, digest);
    let mut times = Vec::new();
    for row in rows::starting_with(tables, Table::Accounts, prefix.as_bytes(), RANGE_ROWS_MAX)? {
        times.push(BinEntry::decode(&row.value)?.time);
    }
    Ok(times.into_iter().max_by_key(|time| time.since_ms))
}

/// Whether the bin has the text of a manifest.
pub(crate) fn has_manifest(
    tables: &dyn TableRead,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<bool, TableError> {
    let key = entries_prefix(repository, digest) + "manifest";
    Ok(tables.get(Table::Accounts, key.as_bytes())?.is_some())
}

/// Removes the entry of a tag that points to its manifest again.
pub(crate) fn on_tag_set(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    tag: &Tag,
    digest: &Digest,
) -> Result<(), TableError> {
    let key = format!("{}:{tag}", entries_prefix(repository, digest));
    tables.delete(Table::Accounts, key.as_bytes())?;
    Ok(())
}

/// Removes the entry of a manifest that the repository has again.
pub(crate) fn on_manifest_put(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<(), TableError> {
    if has_manifest(tables, repository, digest)? {
        tables.delete(Table::Accounts, (entries_prefix(repository, digest) + "manifest").as_bytes())?;
        tables.delete(Table::Accounts, text_key(repository, digest).as_bytes())?;
    }
    Ok(())
}

/// Applies [`Command::forget_deleted`]: removes the entries of a digest that were made at or before `until_ms`.
pub(crate) fn forget(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    digest: &Digest,
    until_ms: u64,
) -> Result<(), TableError> {
    let prefix = entries_prefix(repository, digest);
    let mut from = prefix.clone().into_bytes();
    let end = key::after_prefix(prefix.as_bytes());
    loop {
        let page = tables.range(Table::Accounts, &from, end.as_deref(), RANGE_ROWS_MAX)?;
        for row in &page {
            let entry = BinEntry::decode(&row.value)?;
            if entry.time.since_ms > until_ms {
                continue;
            }
            tables.delete(Table::Accounts, &row.key)?;
            match entry.content {
                BinContent::Manifest { .. } => {
                    tables.delete(Table::Accounts, text_key(repository, digest).as_bytes())?;
                    // Keep the tag history if the manifest is back: earlier releases store it again without removing
                    // its entry.
                    if tables.get(Table::Manifests, &key::of_content(repository, digest))?.is_none() {
                        history::forget(tables, repository, digest)?;
                    }
                }
                BinContent::Blob { .. } => {
                    let marker_key = format!("{}{repository}", blob_prefix(digest));
                    tables.delete(Table::Accounts, marker_key.as_bytes())?;
                }
                BinContent::Tag { .. } | BinContent::Part | BinContent::Stamp { .. } => {}
            }
        }
        match page.last() {
            Some(last) if page.len() == RANGE_ROWS_MAX => from = key::successor(&last.key),
            _ => return Ok(()),
        }
    }
}
