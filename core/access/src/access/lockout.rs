//! Checks whether new access rules would leave the node without an administrator.

use std::sync::Arc;

use arc_swap::ArcSwap;

use super::Access;
use crate::accounts::{Accounts, Result};
use crate::guard::Guard;
use crate::rules::AccessRules;

impl Access {
    /// Whether somebody can administer the node over the network now, and nobody could under `rules`.
    pub async fn would_lock_out(&self, rules: &AccessRules) -> Result<bool> {
        let Some(guard) = &self.prepared_guard else { return Ok(false) };
        if has_administrator(guard, Arc::new(rules.clone())).await? {
            return Ok(false);
        }
        has_administrator(guard, self.rules.load_full()).await
    }
}

/// Whether any administrator could log in under `rules`, with an account or through the password file.
async fn has_administrator(guard: &Guard, rules: Arc<AccessRules>) -> Result<bool> {
    if !rules.required {
        return Ok(false);
    }
    // Read the stored accounts through a temporary `Accounts` that applies `rules`.
    let accounts = Accounts::new(guard.runtime.clone(), Arc::new(ArcSwap::new(rules.clone())), None);
    if let Some(store) = guard.accounts.store.get() {
        accounts.connect(store.clone());
    }
    let file = guard.file().await;
    let directory = accounts.try_current().await?;
    let in_file = rules.settings.administrators.iter().filter(|name| file.hash(name).is_some());
    // `None` means that no change of a user is assumed.
    Ok(accounts.has_administrator(&directory, &Vec::from_iter(in_file.cloned()), None))
}
