//! Logins with a token that has a public key in place of a secret. The client signs each login with the private key.

use super::Access;
use crate::accounts::PublicKey;
use crate::caller::Caller;
use crate::error::Refusal;

impl Access {
    /// The caller for the token that has this public key. The signature must already have been verified.
    ///
    /// Two nodes that share their accounts (a swarm) can concurrently register the same key for different tokens. The
    /// key is then refused for both tokens.
    pub async fn holder_of_key(&self, key: &PublicKey) -> Result<Caller, Refusal> {
        let guard = self.guard().ok_or(Refusal::Invalid)?;
        // A token stores its public key in the `hash` field.
        let stored = key.stored();
        let unavailable_if_unreadable = guard.accounts.postpone_if_unreadable();
        let directory = guard.accounts.current().await;
        let tokens = directory.tokens.iter().filter(|(_, token)| token.record.hash == stored);
        let ids: Vec<String> = tokens.map(|(id, _)| id.clone()).collect();
        let [id] = ids.as_slice() else { return Err(unavailable_if_unreadable(Refusal::Invalid)) };
        guard.holder_of_token(id).await
    }
}
