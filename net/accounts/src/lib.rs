//! The accounts, settings, keys and jobs that the members of a swarm share (ADR 15).
//!
//! [`SharedAccounts`] stores this state, and wraps the ledger (the node's metadata store). An [`Exchange`] sends
//! changes to other members and repairs differences.

mod accounts;

pub use accounts::SharedAccounts;
pub use accounts::exchange::{Exchange, ExchangeError};
pub use accounts::freshness::NotCaughtUp;
pub use accounts::repair::{ASKED_AT_ONCE, SEARCH, Search, require_logins};
pub use accounts::store::LOGIN_KEY_ROWS;
