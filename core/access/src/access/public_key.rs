//! Logins that are signed with the key of a token.

use super::Access;
use crate::accounts::PublicKey;
use crate::caller::Caller;
use crate::error::Refusal;

impl Access {
    /// The caller for the token that has this public key. The signature must already have been verified.
    ///
    /// Two members of a swarm can each register the key for a different token. The key is then refused for both.
    pub async fn holder_of_key(&self, key: &PublicKey) -> Result<Caller, Refusal> {
        let guard = self.guard().ok_or(Refusal::Invalid)?;
        let stored = key.stored();
        let postpone = guard.accounts.postpone_if_unreadable();
        let directory = guard.accounts.current().await;
        let tokens = directory.tokens.iter().filter(|(_, token)| token.record.hash == stored);
        let ids: Vec<String> = tokens.map(|(id, _)| id.clone()).collect();
        let [id] = ids.as_slice() else { return Err(postpone(Refusal::Invalid)) };
        guard.holder_of_token(id).await
    }
}
