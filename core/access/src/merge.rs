//! Merges the accounts and settings that the members of a swarm (a group of peer nodes) share. The merge needs no
//! leader, no clock and no I/O.
//!
//! A row is a key and value in the ledger, the node's metadata store. Each shared row has a record, a [`VersionedRow`]
//! with the versions of its fields. Records are merged, and a [`Table`] derives the rows from them. Members with the
//! same records have the same rows, in whatever order the records arrived.
//!
//! The order does not matter, because a record also knows which writes it has seen. In a merge, a version is dropped
//! only if the other record has seen that version and replaced it. Concurrent writes both stay. When the row is
//! derived, a fixed rule for each field chooses among them.
//!
//! Example: while two members cannot reach each other, one changes the password of `alice`, and the other makes her an
//! administrator. These are two fields of the record `account/alice`, so she ends up with both changes on both members.
//!
//! The table shows which rows are derived from each kind of record. A `withheld/` row lists the repositories that only
//! administrators can reach, because two accounts were created with the same name.
//!
//! | record | rows | fields |
//! | --- | --- | --- |
//! | `account/NAME` | `user/NAME`, `organisation/NAME`, `withheld/NAME` | `id/ID` for each account that had the name, and `ID/FIELD` |
//! | `settings/LIST/ID` of a rule | the row with that key | the text of the row, and one field for each edited part |
//! | any other key | the row with that key | a single field with the text of the row |

mod account;
mod adoption;
mod fields;
mod rebase;
mod record;
mod rule;
mod table;
mod team;
#[cfg(test)]
mod tests;

pub use account::NameConflict;
pub use adoption::{Findings, OwnState};
pub use record::{Stamp, VersionedRow};
pub use table::{BUCKETS, Table};

use dockless_meta::{LedgerError, RowKind, View};

use crate::rows::directory::{ORGANISATION, USER};

/// The row that says whether the registry needs logins.
pub const LOGINS_ROW: &str = "settings/access.accounts";

/// The prefix of the rows with the keys that sign tokens.
pub const TOKEN_KEY_ROWS: &str = "key/token/";

const ACCOUNT: &str = "account/";
const LOGOUT: &str = RowKind::Logout.prefix();
const SETTINGS: &str = RowKind::Setting.prefix();
const KEY: &str = RowKind::Key.prefix();
const JOB: &str = RowKind::Job.prefix();
const RULE_ORDER: &str = RowKind::RuleOrder.prefix();
/// The kinds of rows that count as a node's own accounts and settings.
const OWN_STATE: [RowKind; 5] =
    [RowKind::User, RowKind::Organisation, RowKind::Token, RowKind::Public, RowKind::Setting];
const RULES: &str = "settings/access.rules/";

/// The key of an access rule that grants nothing.
///
/// Without any rule, the users of a password file could do everything. This row exists while a registry that had
/// rules has none, because the last one was removed or concurrent removals have left none.
pub const FALLBACK_RULE: &str = "settings/access.rules/fallback";

/// The text of the fallback rule. It matches nobody, because no user name contains a colon.
pub const FALLBACK_RULE_TEXT: &str =
    r#"{"version":1,"value":{"users":[":"],"repositories":["none"],"actions":["pull"]}}"#;

/// Whether the members of a swarm share the row with this key.
pub fn is_shared(key: &str) -> bool {
    RowKind::of(key).is_some_and(RowKind::is_shared)
}

/// Whether this row shows that a node has accounts or settings of its own.
pub fn is_own_state(key: &str) -> bool {
    RowKind::of(key).is_some_and(|kind| OWN_STATE.contains(&kind)) && key != LOGINS_ROW
}

/// Whether a ledger has accounts or settings of its own.
pub fn has_own_state(view: &View) -> Result<bool, LedgerError> {
    for kind in OWN_STATE {
        // Read two rows, because one of them may be `LOGINS_ROW`, which does not count.
        if view.accounts(kind.prefix(), None, 2)?.iter().any(|(key, _)| is_own_state(key)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The key of the record from which a row is derived.
pub fn record_key(row: &str) -> String {
    match [USER, ORGANISATION].iter().find_map(|prefix| row.strip_prefix(prefix)) {
        Some(name) => format!("{ACCOUNT}{name}"),
        None => row.to_owned(),
    }
}
