//! Logins while the accounts cannot be read.

use std::sync::atomic::Ordering;

use super::Accounts;
use crate::error::Refusal;

impl Accounts {
    /// Returns a function that turns a refusal into `Unavailable` if a read of the accounts has failed since this call.
    ///
    /// Call this before checking credentials. The last known accounts may lack a user, token or password, so they do
    /// not prove that credentials are wrong. Clients give up after `401`, but retry after `503`.
    pub(crate) fn postpone_if_unreadable(&self) -> impl Fn(Refusal) -> Refusal {
        let before = self.reads_failed.load(Ordering::Relaxed);
        move |refusal| match refusal {
            Refusal::Invalid | Refusal::Workload(_) if self.reads_failed.load(Ordering::Relaxed) > before => {
                Refusal::Unavailable("this node cannot read its accounts")
            }
            refusal => refusal,
        }
    }
}
