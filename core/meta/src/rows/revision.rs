//! The revision of each [`RowKind`]: the number of the last database command that changed a row of that kind.
//!
//! The table of accounts has two rows for this. One has the overall revision, which is the last command that changed a
//! row of any kind. The other is the row of revisions, with the text `ALL UNKNOWN PREFIX=NUMBER...`.
//!
//! `ALL` is a copy of the overall revision. Earlier releases update only the overall revision, so the row of revisions
//! is valid only while `ALL` equals the overall revision. `UNKNOWN` is the last command for which the changed kinds are
//! not known, so every kind's revision is at least `UNKNOWN`. Each `PREFIX=NUMBER` word has the key prefix of one kind
//! and its revision.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::field::RecordError;
use crate::row_kind::RowKind;
use crate::rows;
use crate::tables::{Table, TableError, TableRead, TableWrite};

/// Records that the command `index` has changed the rows with these keys.
pub(crate) fn note_changes<'a>(
    tables: &mut dyn TableWrite,
    index: u64,
    keys: impl Iterator<Item = &'a str>,
) -> Result<(), TableError> {
    let (unknown, text) = read_revisions(tables)?;
    let mut revisions: BTreeMap<&str, u64> = revisions_in(&text).collect();
    revisions.extend(keys.filter_map(RowKind::of).map(|kind| (kind.prefix(), index)));
    let mut row = format!("{index} {unknown}");
    for (prefix, revision) in revisions {
        let _infallible = write!(row, " {prefix}={revision}");
    }
    tables.put(Table::Accounts, RowKind::Revisions.prefix().as_bytes(), row.as_bytes())?;
    tables.put(Table::Accounts, rows::ACCOUNTS_REVISION, index.to_string().as_bytes())
}

/// Returns `UNKNOWN`, and the `PREFIX=NUMBER` words of the kinds that have changed since that command.
pub(crate) fn read_revisions(tables: &dyn TableRead) -> Result<(u64, String), TableError> {
    let Some(all) = tables.get(Table::Accounts, rows::ACCOUNTS_REVISION)? else {
        return Ok((0, String::new()));
    };
    let all = rows::text(&all)?;
    let row = tables.get(Table::Accounts, RowKind::Revisions.prefix().as_bytes())?.unwrap_or_default();
    let row = rows::text(&row)?;
    // If the row is missing or outdated, the overall revision takes the place of `UNKNOWN`.
    let rest = match row.split_once(' ') {
        Some((stored_all, rest)) if stored_all == all => rest,
        _ => all.as_str(),
    };
    let (unknown, words) = rest.split_once(' ').unwrap_or((rest, ""));
    let unknown = unknown.parse().map_err(|_| RecordError::Invalid("revision of rows"))?;
    Ok((unknown, words.to_owned()))
}

/// Parses the `PREFIX=NUMBER` words, and skips invalid ones.
pub(crate) fn revisions_in(words: &str) -> impl Iterator<Item = (&str, u64)> {
    let pairs = words.split(' ').filter_map(|word| word.rsplit_once('='));
    pairs.filter_map(|(prefix, revision)| Some((prefix, revision.parse().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::Tables as _;
    use crate::tables::memory::MemoryTables;
    use crate::view::View;

    #[test]
    fn a_kind_keeps_its_revision_until_an_earlier_release_writes() {
        let tables = MemoryTables::default();
        let change = |index: u64, key: &str| {
            tables.write(&mut |tables| note_changes(tables, index, [key].into_iter())).unwrap();
        };
        let of_accounts = || View::new(tables.read().unwrap()).unwrap().revision(&RowKind::ACCOUNTS).unwrap();
        change(3, "user/alice");
        change(5, "webhook/https://example.com/?a=b c");
        assert_eq!(of_accounts(), 3);
        tables.write(&mut |tables| tables.put(Table::Accounts, rows::ACCOUNTS_REVISION, b"8")).unwrap();
        assert_eq!(of_accounts(), 8);
        change(9, "settings/ldap");
        assert_eq!(of_accounts(), 8);
        change(11, "token/1");
        assert_eq!(of_accounts(), 11);
    }
}
