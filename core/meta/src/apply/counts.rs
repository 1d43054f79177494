//! Updates the counts of a repository and of the whole ledger (the metadata database).

use dockless_oci::name::RepositoryName;

use crate::answer::{Totals, Usage};
use crate::rows::meta;
use crate::tables::{Table, TableError, TableWrite};

/// The amounts by which one command changes the counts. They are written once, at the end of the command.
#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) manifests: i64,
    pub(super) tags: i64,
    pub(super) blobs: i64,
    pub(super) bytes: i64,
    /// The `distinct_` counts include content once, however many repositories have it.
    pub(super) distinct_blobs: i64,
    pub(super) distinct_bytes: i64,
    /// Orphans are blobs that no repository has, but whose files may still exist.
    pub(super) orphans: i64,
}

impl Counts {
    /// Writes the repository's row and the totals.
    pub(super) fn store(
        &self,
        tables: &mut dyn TableWrite,
        repository: Option<&RepositoryName>,
    ) -> Result<(), TableError> {
        let repositories_added = match repository {
            Some(repository) => self.store_repository(tables, repository)?,
            None => 0,
        };
        let value = tables.get(Table::Meta, meta::TOTALS)?;
        let before = value.map(|value| Totals::decode(&value)).transpose()?.unwrap_or_default();
        let mut totals = before;
        add(&mut totals.repositories, repositories_added)?;
        add(&mut totals.blobs, self.distinct_blobs)?;
        add(&mut totals.bytes, self.distinct_bytes)?;
        add(&mut totals.manifests, self.manifests)?;
        add(&mut totals.tags, self.tags)?;
        add(&mut totals.orphans, self.orphans)?;
        // An empty ledger has no row, so that equal states have equal tables.
        if totals == Totals::default() {
            return tables.delete(Table::Meta, meta::TOTALS).map(drop);
        }
        if totals == before { Ok(()) } else { tables.put(Table::Meta, meta::TOTALS, &totals.encode()) }
    }

    /// Writes the repository's row. Returns 1 if the repository is new, -1 if it is gone, else 0.
    fn store_repository(
        &self,
        tables: &mut dyn TableWrite,
        repository: &RepositoryName,
    ) -> Result<i64, TableError> {
        let name = repository.as_str().as_bytes();
        let value = tables.get(Table::Repositories, name)?;
        let before = value.map(|value| Usage::decode(&value)).transpose()?.unwrap_or_default();
        let mut usage = before;
        add(&mut usage.manifests, self.manifests)?;
        add(&mut usage.tags, self.tags)?;
        add(&mut usage.blobs, self.blobs)?;
        add(&mut usage.bytes, self.bytes)?;
        if usage == before {
            return Ok(0);
        }
        // The catalog lists the repositories that have at least one manifest.
        match (before.manifests, usage.manifests) {
            (0, 1..) => tables.put(Table::Catalog, name, &[])?,
            (1.., 0) => drop(tables.delete(Table::Catalog, name)?),
            _ => {}
        }
        if usage.is_empty() {
            tables.delete(Table::Repositories, name)?;
            return Ok(-1);
        }
        tables.put(Table::Repositories, name, &usage.encode())?;
        Ok(i64::from(before.is_empty()))
    }
}

impl Usage {
    /// Whether the repository holds nothing. Does not test `bytes`, which is also 0 for a repository that holds only
    /// empty blobs.
    const fn is_empty(&self) -> bool {
        self.manifests == 0 && self.tags == 0 && self.blobs == 0
    }
}

/// Adds a signed difference to a counter. Fails only if the ledger is damaged: sums of sizes on one disk fit in 63
/// bits.
fn add(value: &mut u64, difference: i64) -> Result<(), TableError> {
    *value = value
        .checked_add_signed(difference)
        .ok_or_else(|| TableError::Damaged("a counter of the ledger would become negative".to_owned()))?;
    Ok(())
}

/// Converts a size to a signed number, saturating at `i64::MAX`.
pub(super) fn signed(size: u64) -> i64 {
    i64::try_from(size).unwrap_or(i64::MAX)
}
