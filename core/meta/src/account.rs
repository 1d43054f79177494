//! Rows of accounts: users, organisations and tokens. The ledger keeps them as text and does not read them.

/// The maximum number of rows that one [`Command::ChangeAccounts`](crate::Command::ChangeAccounts) changes: an account
/// with all its tokens.
pub const ACCOUNT_CHANGES_MAX: usize = 1_000;

/// The maximum length of the key and values of one row together. An organisation with 10,000 members has 300 KiB.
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
