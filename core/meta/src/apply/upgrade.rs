//! Upgrades a metadata database from an older release, which lacks the list of unused content. Garbage collection
//! removes only content on that list, so this module builds the list.

use dockless_oci::manifest::ReferenceKind;

use super::unused;
use crate::answer::UnusedCause;
use crate::rows::{self, key, meta};
use crate::tables::{Table, TableError, TableWrite};

/// The number of rows that are checked in one transaction.
const ROWS_PER_WRITE: usize = 10_000;

/// Lists every untagged manifest and every unreferenced blob as unused, in several transactions.
#[derive(Default)]
pub(crate) struct Upgrade {
    /// The manifests are checked first, then the blobs.
    is_checking_blobs: bool,
    /// The key at which the next step continues.
    from: Vec<u8>,
    is_done: bool,
}

impl Upgrade {
    pub(crate) const fn is_done(&self) -> bool {
        self.is_done
    }

    /// Checks the next page of rows. Content is listed as unused since `now_ms`, because the real time is
    /// unknown.
    pub(crate) fn step(&mut self, tables: &mut dyn TableWrite, now_ms: u64) -> Result<(), TableError> {
        // A row of `table` is in use if a key of `usage_table` begins with its key.
        let (table, usage_table, kind, cause) = if self.is_checking_blobs {
            (Table::Links, Table::References, ReferenceKind::Blob, UnusedCause::Released)
        } else {
            (Table::Manifests, Table::Tagged, ReferenceKind::Manifest, UnusedCause::TagMoved)
        };
        let page = tables.range(table, &self.from, None, ROWS_PER_WRITE)?;
        for row in &page {
            if !rows::any_with(tables, usage_table, &row.key)? {
                let (repository, digest) = key::split_repository(&row.key)?;
                let digest = rows::decode_digest(digest)?;
                unused::list(tables, kind, &repository, &digest, now_ms, cause)?;
            }
        }
        // Continue with the next page. After the last page of manifests, turn to the blobs; after those, finish.
        match page.last() {
            Some(last) if page.len() == ROWS_PER_WRITE => self.from = key::successor(&last.key),
            _ if self.is_checking_blobs => {
                tables.put(Table::Meta, meta::FORMAT, &rows::encode_integer(rows::FORMAT))?;
                self.is_done = true;
            }
            _ => *self = Self { is_checking_blobs: true, ..Self::default() },
        }
        Ok(())
    }
}
