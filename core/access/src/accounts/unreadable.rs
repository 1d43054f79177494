//! Makes clients retry their logins while the stored accounts cannot be read.

use std::sync::atomic::Ordering;

use super::Accounts;
use crate::error::Refusal;

impl Accounts {
    /// Returns a function that turns a refusal into `Unavailable` if a read of the accounts has failed since this call.
    ///
    /// Call this before checking credentials. After a failed read, the node uses the last accounts that it could read.
    /// These may lack a new user, token or password, so they do not prove that credentials are wrong. `Unavailable`
    /// results in `503`, which clients retry, whereas they give up after `401`.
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
