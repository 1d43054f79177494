//! Notes that warn a caller whose change to the accounts is stored, but probably does not have the intended effect.

use super::Accounts;
use crate::{Caller, Pattern};

impl Accounts {
    /// A note if `name`, a new member of an organisation or team, is not a known user. Only administrators get the
    /// note, because only they may learn which users exist.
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

    /// A note if a pattern of public repositories is just the name of a user or organisation. Such a pattern does not
    /// match the repositories below that name.
    pub async fn bare_namespace(&self, pattern: &Pattern) -> Option<String> {
        let directory = self.current().await;
        let name = pattern.as_str();
        (directory.user(name).is_some() || directory.organisations.contains_key(name)).then(|| {
            format!("this concerns only a repository called {name}; for all below it, write '{name}/**'")
        })
    }
}
