//! Reads the recycle bin: deleted content that can still be restored.

use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, RepositoryName, Tag};
use serde::{Deserialize, Serialize};

use super::View;
use crate::bin::{BinContent, BinEntry, blob_prefix, entries_prefix, text_key};
use crate::error::LedgerError;
use crate::row_kind::RowKind;
use crate::rows::{self, key};
use crate::tables::{RANGE_ROWS_MAX, Table};

/// Selects the repositories whose bin entries are read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BinScope {
    /// The entries of all repositories.
    All,
    /// The entries of the repositories whose names have this first path component.
    Namespace(String),
    /// The entries of one repository.
    Repository(RepositoryName),
}

/// Reads the bin. For errors, see [`View`].
#[derive(Clone, Copy)]
pub struct BinView<'a>(&'a View);

impl View {
    /// The recycle bin, which lists deleted content that can be restored.
    #[must_use]
    pub fn bin(&self) -> BinView<'_> {
        BinView(self)
    }
}

#[expect(clippy::missing_errors_doc, reason = "they are those of every view")]
impl BinView<'_> {
    /// Up to `limit` entries after the one with the [key](BinEntry::key) `after`.
    pub fn entries(
        self,
        scope: &BinScope,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<BinEntry>, LedgerError> {
        // After this prefix, the key of an entry is `REPOSITORY DIGEST KIND`.
        let prefix = RowKind::BinEntry.prefix();
        let prefix = match scope {
            BinScope::All => prefix.to_owned(),
            BinScope::Namespace(name) => format!("{prefix}{name}/"),
            BinScope::Repository(name) => format!("{prefix}{name} "),
        };
        let after = after.filter(|after| after.starts_with(&prefix));
        // The bin is stored in the accounts table, which also holds rows other than accounts.
        let rows = self.0.accounts(&prefix, after, limit)?;
        Ok(rows.iter().map(|(_, value)| BinEntry::decode(value.as_bytes())).collect::<Result<_, _>>()?)
    }

    /// The entries of a manifest, with at most `tags_max` of its tags.
    pub fn entries_of_manifest(
        self,
        repository: &RepositoryName,
        digest: &Digest,
        tags_max: usize,
    ) -> Result<Vec<BinEntry>, LedgerError> {
        let prefix = entries_prefix(repository, digest);
        let mut rows = self.0.accounts(&format!("{prefix}:"), None, tags_max)?;
        // `;` sorts after the `:` of tags, and before the other kinds.
        rows.extend(self.0.accounts(&prefix, Some(&format!("{prefix};")), RANGE_ROWS_MAX)?);
        Ok(rows.iter().map(|(_, value)| BinEntry::decode(value.as_bytes())).collect::<Result<_, _>>()?)
    }

    /// The first repositories whose bins have a blob.
    pub fn blob_holders(self, digest: &Digest, limit: usize) -> Result<Vec<RepositoryName>, LedgerError> {
        let prefix = blob_prefix(digest);
        let rows = self.0.accounts(&prefix, None, limit)?;
        Ok(rows.iter().filter_map(|(key, _)| RepositoryName::parse(&key[prefix.len()..]).ok()).collect())
    }

    /// Whether a repository has an entry for a manifest or blob.
    pub fn has_entry(self, repository: &RepositoryName, digest: &Digest) -> Result<bool, LedgerError> {
        Ok(rows::any_with(self.0.tables(), Table::Accounts, entries_prefix(repository, digest).as_bytes())?)
    }

    /// The next repository that has both entries in the bin and [unused content](View::unused). Each of the two sorted
    /// lists skips ahead in the other, so neither is read.
    pub fn next_with_unused(
        self,
        after: Option<&RepositoryName>,
    ) -> Result<Option<RepositoryName>, LedgerError> {
        // `!` sorts after the space that ends a name in a key, and before all characters of names.
        let mut from = after.map(|name| format!("{name}!")).unwrap_or_default();
        loop {
            let start = format!("{}{from}", RowKind::BinEntry.prefix());
            let Some(entry) = self.entries(&BinScope::All, Some(&start), 1)?.pop() else { return Ok(None) };
            let mut unused = Vec::new();
            for kind in [ReferenceKind::Manifest, ReferenceKind::Blob] {
                let prefix = [key::unused_kind(kind)];
                let start = [&prefix[..], entry.repository.as_str().as_bytes()].concat();
                unused.extend(self.0.page(
                    Table::Unused,
                    &prefix,
                    Some(&start),
                    1,
                    rows::decode_unused_row,
                )?);
            }
            match unused.into_iter().map(|content| content.repository).min() {
                Some(repository) if repository != entry.repository => from = repository.to_string(),
                found => return Ok(found),
            }
        }
    }

    /// The media type and the text of a deleted manifest.
    pub fn manifest(
        self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<(String, String)>, LedgerError> {
        let Some(BinContent::Manifest { media_type, .. }) = self.content(repository, digest, "manifest")?
        else {
            return Ok(None);
        };
        Ok(self.0.row(&text_key(repository, digest))?.map(|text| (media_type, text)))
    }

    /// The size of a blob in the bin. A repository's blob gets an entry when the blob itself, or a manifest that
    /// references it, is deleted.
    pub fn blob(self, repository: &RepositoryName, digest: &Digest) -> Result<Option<u64>, LedgerError> {
        match self.content(repository, digest, "blob")? {
            Some(BinContent::Blob { size }) => Ok(Some(size)),
            _ => Ok(None),
        }
    }

    /// Whether `tag` was deleted while it pointed to the manifest.
    pub fn has_tag(
        self,
        repository: &RepositoryName,
        tag: &Tag,
        digest: &Digest,
    ) -> Result<bool, LedgerError> {
        Ok(self.content(repository, digest, &format!(":{tag}"))?.is_some())
    }

    /// Whether garbage collection must keep the file of a blob, because some repository has a bin entry for the blob.
    pub fn keeps_file(self, digest: &Digest) -> Result<bool, LedgerError> {
        Ok(rows::any_with(self.0.tables(), Table::Accounts, blob_prefix(digest).as_bytes())?)
    }

    /// The content of one entry. `kind` is the last word of the entry's key, such as `manifest` or `blob`.
    fn content(
        self,
        repository: &RepositoryName,
        digest: &Digest,
        kind: &str,
    ) -> Result<Option<BinContent>, LedgerError> {
        let row = self.0.row(&(entries_prefix(repository, digest) + kind))?;
        Ok(row.map(|row| BinEntry::decode(row.as_bytes())).transpose()?.map(|entry| entry.content))
    }
}
