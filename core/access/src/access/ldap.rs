//! The LDAP-related methods of `Access` that the node's servers call.

use super::Access;
use crate::guard::ldap::{HUB_TOKEN_PREFIX, PasswordHistory};
use crate::secret;

impl Access {
    /// Tells whether checking this password could count as a failed login in the LDAP directory, without asking it.
    pub async fn password_history(&self, user: &str, password: &str) -> PasswordHistory {
        // This is a Docker Hub access token, which docker also sends to its mirrors.
        if password.starts_with(HUB_TOKEN_PREFIX) {
            return PasswordHistory::Refused;
        }
        let Some(guard) = self.guard() else {
            return PasswordHistory::Harmless;
        };
        // This is a personal or robot token, which the node checks itself.
        if secret::id(password).is_some() {
            return PasswordHistory::Harmless;
        }
        let file = guard.file().await;
        let accounts = guard.accounts.current().await;
        let Some(ldap) = guard.ldap_for(&file, &accounts, user) else { return PasswordHistory::Harmless };
        // The cache holds the account for an accepted password, and `None` for a refused password.
        match ldap.cache.passwords.get(&ldap.cache.key_of(user, password)) {
            Some((Some(_), _)) => PasswordHistory::Harmless,
            Some((None, _)) => PasswordHistory::Refused,
            None => PasswordHistory::Untried,
        }
    }
}
