//! Finds the settings that are tied to a name rather than to its account, and so pass to the next account of that name.

use super::Accounts;
use crate::rows::directory::PUBLIC;

/// Maximum number of public patterns that a note names.
const NAMED_MAX: usize = 5;

impl Accounts {
    /// Notes for the administrator who adds or removes the account `name`.
    pub async fn leftovers(&self, name: &str) -> Vec<String> {
        let directory = self.current().await;
        let rules = self.rules.load();
        let below = format!("{name}/");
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
