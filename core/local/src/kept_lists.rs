//! Keeps a long list between the requests for its pages.
//!
//! Some lists have another order than the ledger, so a page must read all their entries. Without the kept list, the
//! cost of all pages would grow with the square of its length. A cursor must also work without it, as at another member
//! or after a restart.

use std::time::Duration;

use dockless_runtime::{Clock, Lru};

/// A shorter list is read for each page, within milliseconds.
const KEPT_FROM: usize = 1_000;

/// How long a list waits for the request for its next page.
const KEPT_FOR: Duration = Duration::from_secs(60);

/// The number of lists of one kind.
const LISTS_MAX: usize = 8;

/// The entries of all lists of one kind: 30 to 150 MB.
pub const KEPT_ENTRIES_MAX: usize = 500_000;

/// Lists by the cursor of their next page.
pub struct KeptLists<T>(Lru<String, (Duration, T)>);

impl<T: Clone> Default for KeptLists<T> {
    fn default() -> Self {
        Self(Lru::with_cost(LISTS_MAX, KEPT_ENTRIES_MAX as u64))
    }
}

impl<T: Clone> KeptLists<T> {
    /// Keeps a list if it is long. `key` is the cursor, with all else that selects the list.
    pub fn keep(&self, clock: &dyn Clock, key: String, list: T, entries: usize) {
        if entries > KEPT_FROM {
            self.0.insert_with_cost(key, (clock.monotonic() + KEPT_FOR, list), entries as u64);
        }
    }

    /// Removes the list that the previous page has kept.
    pub fn take(&self, clock: &dyn Clock, key: &str) -> Option<T> {
        let key = key.to_owned();
        let (until, list) = self.0.get(&key)?;
        self.0.remove(&key);
        (clock.monotonic() < until).then_some(list)
    }
}
