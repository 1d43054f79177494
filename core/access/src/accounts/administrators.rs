//! Whether other rules would leave the node without an administrator.

use std::sync::Arc;

use arc_swap::ArcSwap;

use super::{Accounts, Result, User};
use crate::access::Access;
use crate::guard::Guard;
use crate::rules::AccessRules;

impl Access {
    /// Whether somebody can administer the node over the network now, and nobody could under `rules`.
    pub async fn would_lock_out(&self, rules: &AccessRules) -> Result<bool> {
        let Some(guard) = &self.prepared_guard else { return Ok(false) };
        Ok(!has_administrator(guard, Arc::new(rules.clone())).await?
            && has_administrator(guard, self.rules.load_full()).await?)
    }
}

async fn has_administrator(guard: &Guard, rules: Arc<AccessRules>) -> Result<bool> {
    if !rules.required {
        return Ok(false);
    }
    let accounts = Accounts::new(guard.runtime.clone(), Arc::new(ArcSwap::new(rules.clone())), None);
    if let Some(store) = guard.accounts.store.get() {
        accounts.connect(store.clone());
    }
    let (file, directory, settings) = (guard.file().await, accounts.try_current().await?, &rules.settings);
    let is_enabled = |name: &str| directory.account(name).is_none_or(|user| !user.disabled);
    let is_provider = |issuer: &str| {
        let mut known = settings.issuer.iter().chain(&settings.former_issuers);
        settings.issuer.is_some()
            && known.any(|one| one.trim_end_matches('/') == issuer.trim_end_matches('/'))
    };
    let can_log_in = |user: &User| {
        let is_known = user
            .identity
            .as_ref()
            .is_some_and(|identity| identity.is_of_ldap() || is_provider(&identity.issuer));
        !user.disabled && (user.password.is_some() || (is_known && !accounts.is_excluded(user)))
    };
    let is_administrator = |(name, user): (&String, &User)| {
        can_log_in(user)
            && (user.administrator
                || settings.administrators.contains(name)
                || accounts.is_administrator_by_group(user))
    };
    Ok(settings.administrators.iter().any(|name| file.hash(name).is_some() && is_enabled(name))
        || directory.users.iter().any(is_administrator))
}
