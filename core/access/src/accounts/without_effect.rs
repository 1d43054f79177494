//! Notes that warn a caller whose change to the accounts is stored, but probably does not have the intended effect.

use super::Accounts;
use crate::Pattern;

impl Accounts {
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
