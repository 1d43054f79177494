//! The history of a tag: the manifests that it has pointed to. An entry is kept for as long as the repository or its
//! recycle bin has the manifest.
//!
//! The file format of database snapshots cannot change, so the history is stored in the table of accounts, whose rows
//! earlier releases preserve.
//!
//! Each entry has two rows. The entry row has the key `history/REPOSITORY:TAG ORDER DIGEST`, where `ORDER` makes the
//! latest entry sort first. Its value is the time at which the tag was set, or 0 if that time is unknown. The link row
//! has the key `history/REPOSITORY@DIGEST TAG`, and its value is the key of the entry row.

use dockless_oci::{Digest, RepositoryName, Tag};

use crate::rows::object::is_object_tag;
use crate::rows::{self, key};
use crate::tables::{RANGE_ROWS_MAX, Table, TableError, TableWrite};

const HISTORY_ROWS: &str = crate::RowKind::TagHistory.prefix();

/// A manifest that a tag pointed to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EarlierTarget {
    /// The manifest.
    pub digest: Digest,
    /// When the tag was set to it, in milliseconds since 1970, if that is known.
    pub since_ms: Option<u64>,
    /// When the tag was moved or deleted.
    pub until_ms: u64,
}

/// The key prefix of the entry rows of a tag.
pub(crate) fn of_tag(repository: &RepositoryName, tag: &Tag) -> String {
    format!("{HISTORY_ROWS}{repository}:{tag} ")
}

/// The key prefix of the link rows of a manifest.
fn of_manifest(repository: &RepositoryName, digest: &Digest) -> String {
    format!("{HISTORY_ROWS}{repository}@{digest} ")
}

/// Records the manifest of a tag that is about to be moved or deleted. Skips the tags that name objects of the S3 API,
/// because objects have their own versions.
pub(crate) fn note(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    tag: &Tag,
    digest: &Digest,
    until_ms: u64,
) -> Result<(), TableError> {
    if is_object_tag(tag) || tables.get(Table::Manifests, &key::of_content(repository, digest))?.is_none() {
        return Ok(());
    }
    let link_key = format!("{}{tag}", of_manifest(repository, digest));
    if let Some(old_entry_key) = tables.get(Table::Accounts, link_key.as_bytes())? {
        tables.delete(Table::Accounts, &old_entry_key)?;
    }
    // Inverting the bits of the time makes the latest entry sort first.
    let entry_key = format!("{}{:016x} {digest}", of_tag(repository, tag), !until_ms);
    let since_ms = rows::tagged_since(tables, repository, digest, tag)?.unwrap_or(0);
    tables.put(Table::Accounts, entry_key.as_bytes(), since_ms.to_string().as_bytes())?;
    tables.put(Table::Accounts, link_key.as_bytes(), entry_key.as_bytes())
}

/// Removes the rows of a manifest that leaves a repository.
pub(crate) fn forget(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<(), TableError> {
    let prefix = of_manifest(repository, digest);
    loop {
        let links = rows::starting_with(tables, Table::Accounts, prefix.as_bytes(), RANGE_ROWS_MAX)?;
        for link in &links {
            tables.delete(Table::Accounts, &link.key)?;
            tables.delete(Table::Accounts, &link.value)?;
        }
        if links.len() < RANGE_ROWS_MAX {
            return Ok(());
        }
    }
}
