//! Notes about changes that are stored, but probably do not do what was meant.

use super::Accounts;
use crate::{Caller, Pattern};

impl Accounts {
    /// A note if a new member has no account. Only administrators get it, because only they may learn which users
    /// exist.
    pub async fn unknown_member(&self, caller: &Caller, name: &str) -> Option<String> {
        if !caller.is_administrator() || self.current().await.user(name).is_some() {
            return None;
        }
        if let Some(passwords) = &self.passwords
            && passwords.has_now(name).await
        {
            return None;
        }
        Some(format!("there is no user {name} yet; this counts for whoever gets that name"))
    }

    /// A note if a public pattern is the bare name of a user or organisation, which covers nothing below that name.
    pub async fn bare_namespace(&self, pattern: &Pattern) -> Option<String> {
        let directory = self.current().await;
        let name = pattern.as_str();
        (directory.user(name).is_some() || directory.organisations.contains_key(name)).then(|| {
            format!("this concerns only a repository called {name}; for all below it, write '{name}/**'")
        })
    }
}
