//! The kinds of rows in the table of accounts. The format of the journal is frozen, so all small state of a registry
//! is text in this one table. The ledger does not read the values.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::error::LedgerError;
use crate::rows;
use crate::tables::{Table, TableError, TableRead, TableWrite};
use crate::view::View;

/// The number of rows that are read at once.
const PAGE: usize = 1_000;

/// Who has a row.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sharing {
    /// One node, or the members of one cluster.
    Ledger,
    /// Also the members of a swarm. Earlier releases merge only rows with the prefixes that they know, so a new kind
    /// must begin with one of these.
    Swarm,
}

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident = $prefix:literal, $sharing:ident;)*) => {
        /// What a row is, by the beginning of its key. Each kind has its own [revision](View::revision).
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum RowKind {
            $($(#[$doc])* $kind,)*
        }

        impl RowKind {
            /// A kind comes before any other whose prefix begins its own.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// What the keys of its rows begin with.
            #[must_use]
            pub const fn prefix(self) -> &'static str {
                match self {
                    $(Self::$kind => $prefix,)*
                }
            }

            const fn sharing(self) -> Sharing {
                match self {
                    $(Self::$kind => Sharing::$sharing,)*
                }
            }
        }
    };
}

kinds! {
    /// `access::User`, by name.
    User = "user/", Swarm;
    /// `access::Organisation`, by name.
    Organisation = "organisation/", Swarm;
    /// `access::Token`, by id.
    Token = "token/", Swarm;
    /// An empty record, by the pattern of public repositories.
    Public = "public/", Swarm;
    /// The repositories of accounts that have lost a name, by that name. Each member derives it.
    Withheld = "withheld/", Ledger;
    /// The ended sessions of a user.
    Logout = "logout/", Swarm;
    /// A value of the configuration, by its key and the id of its entry.
    Setting = "settings/", Swarm;
    /// A list of rules as it was last written, by its key; several lists after concurrent changes.
    RuleOrder = "job/settings/order/", Swarm;
    /// A change of the settings, by time and id.
    SettingsChange = "job/settings/change/", Swarm;
    /// A part of the rows that such a change has replaced.
    SettingsUndo = "job/settings/undo/", Swarm;
    /// The status of a replication rule, or what it has copied for a tag.
    Replication = "job/replication/", Swarm;
    /// It exists once images have been started lazily.
    LazyStart = "job/index/lazy-start", Swarm;
    /// When the latest backups ended.
    Backups = "job/backups", Swarm;
    /// A part of a `registry::Session`.
    Job = "job/", Swarm;
    /// A secret key, by purpose and id.
    Key = "key/", Swarm;
    /// The number of the last command that a webhook has delivered, by its address.
    WebhookCursor = "webhook/", Ledger;
    /// An [`EarlierTarget`](crate::EarlierTarget) of a tag.
    TagHistory = "history/", Ledger;
    /// A [`BinEntry`](crate::BinEntry).
    BinEntry = "bin/", Ledger;
    /// The text of a manifest in the bin.
    BinManifest = "bin-manifests/", Ledger;
    /// It exists while the bin has a blob, by digest and repository.
    BinBlob = "bin-blobs/", Ledger;
    /// The users who have made a push or deletion, by repository and name.
    Author = "author/", Ledger;
    /// The key for the seals of scan results, as earlier releases read it.
    ScanKey = "scan/key", Ledger;
    /// The tags of a repository that retention is removing.
    ExpiringTags = "expiring/", Ledger;
    /// A `registry::TagConflict`.
    TagConflict = "immutable/conflict/", Ledger;
    /// Since when each rule for immutable tags is in force.
    RuleAges = "immutable/rules", Ledger;
    /// The members of a cluster that had volumes before they joined.
    VolumeFounders = "volumes/founders", Ledger;
    /// Some of the things that were taken over from the bucket of a distribution registry.
    TakenOver = "taken-over/", Ledger;
    /// A [`SharedBlob`](crate::SharedBlob) of a bucket, by digest.
    SharedBlob = "~bucket/blobs/", Ledger;
    /// The claim of this ledger to its bucket.
    BucketOwner = "~bucket/owner", Ledger;
    /// The bucket that the blobs have left.
    BucketLeft = "~bucket/left", Ledger;
    /// A part of the record from which a swarm derives a shared row.
    MergeRecord = "~merge/", Ledger;
    /// The swarm with which the rows are shared.
    SwarmMarker = "~shared", Ledger;
    /// The members from which shared rows have come.
    Provenance = "~provenance", Ledger;
    /// How the registry was protected; only in the snapshots in a bucket.
    Protection = "~protection", Ledger;
    /// The revisions of all other kinds.
    Revisions = "~revisions", Ledger;
}

impl RowKind {
    /// The kinds that requests are checked against.
    pub const ACCOUNTS: [Self; 5] =
        [Self::User, Self::Organisation, Self::Token, Self::Public, Self::Withheld];

    /// The kind of a row; `None` if a later release wrote it.
    #[must_use]
    pub fn of(key: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| key.starts_with(kind.prefix()))
    }

    /// Whether the members of a swarm share its rows.
    #[must_use]
    pub fn is_shared(self) -> bool {
        self.sharing() == Sharing::Swarm
    }
}

/// Records that the command `index` has changed these rows.
///
/// The row of the revisions is `ALL UNKNOWN PREFIX=NUMBER...`. Earlier releases keep only the revision of all rows, and
/// carry this one along unchanged. So it counts only while `ALL` is that revision, and no kind is known to be older
/// than `UNKNOWN`.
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

/// The last command that may have changed any kind, and the words with the later revisions.
fn read_revisions(tables: &dyn TableRead) -> Result<(u64, String), TableError> {
    let Some(all) = tables.get(Table::Accounts, rows::ACCOUNTS_REVISION)? else {
        return Ok((0, String::new()));
    };
    let all = rows::text(&all)?;
    let row = tables.get(Table::Accounts, RowKind::Revisions.prefix().as_bytes())?.unwrap_or_default();
    let row = rows::text(&row)?;
    let rest = row.split_once(' ').filter(|(first, _)| *first == all).map_or(all.as_str(), |(_, rest)| rest);
    let (unknown, words) = rest.split_once(' ').unwrap_or((rest, ""));
    let unknown = unknown.parse().map_err(|_| crate::record::RecordError::Invalid("revision of rows"))?;
    Ok((unknown, words.to_owned()))
}

fn revisions_in(words: &str) -> impl Iterator<Item = (&str, u64)> {
    let pairs = words.split(' ').filter_map(|word| word.rsplit_once('='));
    pairs.filter_map(|(prefix, revision)| Some((prefix, revision.parse().ok()?)))
}

impl View {
    /// A number that changes whenever [`Command::ChangeAccounts`](crate::Command::ChangeAccounts) changes a row of
    /// these kinds: that of a command after which none has.
    pub fn revision(&self, kinds: &[RowKind]) -> Result<u64, LedgerError> {
        let (unknown, words) = read_revisions(self.tables())?;
        let own =
            revisions_in(&words).filter(|(prefix, _)| kinds.iter().any(|kind| kind.prefix() == *prefix));
        Ok(own.map(|(_, revision)| revision).fold(unknown, u64::max))
    }

    /// The value of one row.
    pub fn row(&self, key: &str) -> Result<Option<String>, LedgerError> {
        let value = self.tables().get(Table::Accounts, key.as_bytes())?;
        Ok(value.map(|value| rows::text(&value)).transpose()?)
    }

    /// All rows whose keys begin with `prefix`.
    pub fn rows_below(&self, prefix: &str) -> Result<BTreeMap<String, String>, LedgerError> {
        let mut rows = BTreeMap::<String, String>::new();
        loop {
            let page = self.accounts(prefix, rows.last_key_value().map(|(key, _)| key.as_str()), PAGE)?;
            let is_last = page.len() < PAGE;
            rows.extend(page);
            if is_last {
                return Ok(rows);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::Tables as _;
    use crate::tables::memory::MemoryTables;

    #[test]
    fn every_kind_is_found_by_its_prefix() {
        for kind in RowKind::ALL {
            assert_eq!(RowKind::of(kind.prefix()), Some(*kind));
        }
    }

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
