//! Finds leftovers: settings that refer to a name rather than to an account. They outlast the account, and apply to the
//! next account that gets the name.

use super::Accounts;
use crate::rows::directory::PUBLIC;

/// Maximum number of patterns of public repositories that are listed in a note.
const NAMED_MAX: usize = 5;

impl Accounts {
    /// Describes the leftovers of `name`, as notes for the administrator who adds or removes that account.
    pub async fn leftovers(&self, name: &str) -> Vec<String> {
        let directory = self.current().await;
        let rules = self.rules.load();
        let below = format!("{name}/");
        // Each pattern of public repositories is stored as a row whose key is `PUBLIC` followed by the pattern.
        let patterns = directory.rows.rows.keys().filter_map(|key| key.strip_prefix(PUBLIC));
        let public: Vec<_> = patterns.filter(|pattern| pattern.starts_with(&below)).take(NAMED_MAX).collect();
        let mut notes = Vec::new();
        if !public.is_empty() {
            notes.push(format!(
                "{} stays public, whoever has the name {name}; `dockless public rm` changes that",
                public.join(", ")
            ));
        }
        if rules.settings.administrators.iter().any(|user| user == name) {
            notes.push(format!(
                "`access.administrators` names {name}, so any user of that name is an administrator"
            ));
        }
        if rules.account_policy.rules().iter().any(|rule| rule.users.iter().any(|user| user == name)) {
            notes
                .push(format!("`access.rules` names {name}, so any user of that name has those permissions"));
        }
        notes
    }
}
