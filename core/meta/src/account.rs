//! Rows of accounts: users, organisations and tokens. The ledger (the metadata database) stores the rows as text and
//! does not interpret them.

/// The maximum number of rows that one [`Command::ChangeAccounts`](crate::Command::ChangeAccounts) changes. It is
/// enough for an account with all its tokens.
pub const ACCOUNT_CHANGES_MAX: usize = 1_000;

/// The maximum total length of a row's key, old value and new value. The row of an organisation with 10,000 members
/// takes 300 KiB.
pub const ACCOUNT_BYTES_MAX: usize = 1 << 20;

/// A change of one row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountChange {
    /// The key of the row; never empty.
    pub key: String,
    /// The value that the row must have now (compare-and-swap); `None` if the row must not exist.
    pub before: Option<String>,
    /// The new value; `None` deletes the row.
    pub after: Option<String>,
}
