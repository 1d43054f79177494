//! Merges the rows that the members of a swarm share, without a leader, a clock or I/O.
//!
//! Each shared row has a [`Record`], with the versions of its fields. Records are merged, and rows are derived from
//! them by a [`Table`]. Members with the same records have the same rows, in whatever order they got them.
//!
//! | record | rows | fields |
//! | --- | --- | --- |
//! | `account/NAME` | `user/NAME`, `organisation/NAME`, `withheld/NAME` | `id/ID` for each account that had the name, and `ID/FIELD` |
//! | any other key | the row with that key | one, with the text of the row |

mod account;
mod adoption;
mod fields;
mod record;
mod table;
#[cfg(test)]
mod tests;

pub use account::NameConflict;
pub use adoption::{Findings, OwnState};
pub use record::{Record, Stamp};
pub use table::{BUCKETS, Table};

use super::directory::{ORGANISATION, PUBLIC, TOKEN, USER, WITHHELD};

/// The row that says whether the registry needs logins.
pub const LOGINS_ROW: &str = "settings/access.accounts";

/// The prefix of the rows with the keys that sign tokens.
pub const TOKEN_KEY_ROWS: &str = "key/token/";

const ACCOUNT: &str = "account/";
const LOGOUT: &str = "logout/";
const SETTINGS: &str = "settings/";
const KEY: &str = "key/";
const JOB: &str = "job/";
const RULES: &str = "settings/access.rules/";

/// An access rule that grants nothing. Its row exists while a merge has left no other rule, although no writer removed the
/// last one: without any rule, the users of a password file may do everything.
const FALLBACK_RULE: &str = "settings/access.rules/fallback";

/// No user has a colon in the name.
const FALLBACK_RULE_TEXT: &str =
    r#"{"version":1,"value":{"users":[":"],"repositories":["none"],"actions":["pull"]}}"#;

/// The prefixes of all rows that the members of a swarm share.
pub const SHARED_ROWS: [&str; 8] = [USER, ORGANISATION, TOKEN, PUBLIC, LOGOUT, SETTINGS, KEY, JOB];

/// Whether the members of a swarm share the row with this key.
pub fn is_shared(key: &str) -> bool {
    SHARED_ROWS.iter().any(|prefix| key.starts_with(prefix))
}

/// Whether a row belongs to the accounts that requests are checked against.
pub fn is_of_accounts(key: &str) -> bool {
    [USER, ORGANISATION, TOKEN, PUBLIC, WITHHELD].iter().any(|prefix| key.starts_with(prefix))
}

/// Whether a node with this row has accounts or settings of its own.
pub fn is_own_state(key: &str) -> bool {
    is_of_accounts(key) || (key.starts_with(SETTINGS) && key != LOGINS_ROW)
}

/// The key of the record from which a row is derived.
pub fn record_key(row: &str) -> String {
    match [USER, ORGANISATION].iter().find_map(|prefix| row.strip_prefix(prefix)) {
        Some(name) => format!("{ACCOUNT}{name}"),
        None => row.to_owned(),
    }
}
