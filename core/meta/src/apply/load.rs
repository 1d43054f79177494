//! Loads a snapshot of the metadata database into its tables. Each function restores one kind of snapshot entry,
//! together with the index rows and counts that are derived from it.

use dockless_oci::Reference;
use dockless_oci::digest::Digest;
use dockless_oci::manifest::ManifestFacts;
use dockless_oci::name::{RepositoryName, Tag};

use super::counts::Counts;
use super::{blob, manifest, tag, unused};
use crate::answer::{OrphanBlob, Unused};
use crate::change::Member;
use crate::rows::change::{ChangeRow, encode_member};
use crate::rows::{self, ManifestRow, key, meta};
use crate::tables::{Table, TableError, TableWrite};

/// Restores the bytes of a manifest. In a snapshot, the bytes come before the entries that add the manifest to
/// repositories.
pub(crate) fn content(tables: &mut dyn TableWrite, digest: &Digest, bytes: &[u8]) -> Result<(), TableError> {
    tables.put(Table::Contents, &key::of_digest(digest), bytes)
}

/// Restores a manifest of a repository.
pub(crate) fn manifest(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    digest: &Digest,
    row: &ManifestRow,
    facts: &ManifestFacts,
) -> Result<(), TableError> {
    let mut counts = Counts::default();
    manifest::insert(tables, &mut counts, repository, digest, row, facts)?;
    counts.store(tables, Some(repository))
}

/// Restores a tag. `time_ms` is when the tag was set, if known.
pub(crate) fn tag(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    tag: &Tag,
    digest: &Digest,
    time_ms: Option<u64>,
) -> Result<(), TableError> {
    let mut counts = Counts::default();
    // The last argument is the time at which a previous manifest loses the tag. There is none, so 0 is never used.
    tag::point(tables, &mut counts, repository, tag, digest, time_ms, 0)?;
    counts.store(tables, Some(repository))
}

/// Restores a blob of a repository.
pub(crate) fn link(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    digest: &Digest,
    size: u64,
) -> Result<(), TableError> {
    let mut counts = Counts::default();
    blob::insert(tables, &mut counts, repository, digest, size)?;
    counts.store(tables, Some(repository))
}

/// Restores this node's identity in its swarm, the group of nodes with which it exchanges changes.
pub(crate) fn member(tables: &mut dyn TableWrite, member: &Member) -> Result<(), TableError> {
    tables.put(Table::Meta, meta::MEMBER, &encode_member(member))
}

/// Restores the newest known change of a tag or manifest.
pub(crate) fn change(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    name: &Reference,
    row: &ChangeRow,
) -> Result<(), TableError> {
    super::change::put(tables, repository, name, row)
}

/// Restores an entry of the list of content that may be unused.
pub(crate) fn unused(tables: &mut dyn TableWrite, unused: &Unused) -> Result<(), TableError> {
    let Unused { repository, digest, kind, since_ms, cause } = unused;
    unused::list(tables, *kind, repository, digest, *since_ms, *cause)
}

/// Restores the time of a manifest's last pull.
pub(crate) fn pulled(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    digest: &Digest,
    time_ms: u64,
) -> Result<(), TableError> {
    tables.put(Table::Pulled, &key::of_content(repository, digest), &rows::encode_integer(time_ms))
}

/// Restores a row of the accounts table.
pub(crate) fn account(tables: &mut dyn TableWrite, key: &str, value: &str) -> Result<(), TableError> {
    tables.put(Table::Accounts, key.as_bytes(), value.as_bytes())
}

/// Restores an orphan: a blob whose file may exist although no repository has it.
pub(crate) fn orphan(tables: &mut dyn TableWrite, orphan: &OrphanBlob) -> Result<(), TableError> {
    let mut counts = Counts::default();
    blob::add_orphan(tables, &mut counts, &orphan.digest, orphan.since_ms, orphan.expected)?;
    counts.store(tables, None)
}
