//! The keys with which the members of a swarm accept each other's tokens, sessions and signatures.

use dockless_oci::hex;
use dockless_runtime::Runtime;
use dockless_runtime::entropy::hex_id;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::merge::TOKEN_KEY_ROWS;
use crate::rows::directory::TOKEN;
use crate::rows::record::{Token, decode, encode};
use crate::token::KEY_BYTES;

/// Maximum number of keys whose tokens are accepted; an invalid token is checked against each. A member creates a key
/// only if it reaches no member that has a key.
const KEYS_MAX: usize = 32;

/// The value of a row below [`TOKEN_KEY_ROWS`].
#[derive(Serialize, Deserialize)]
struct KeyRow {
    created_ms: u64,
    /// In hexadecimal.
    secret: String,
}

/// Creates a token key, and returns the key and value of its row. `exclusions` is the number of members excluded from
/// the swarm so far.
pub fn token_key_row(runtime: &Runtime, exclusions: usize) -> (String, String) {
    let row = KeyRow { created_ms: runtime.clock.unix_ms(), secret: hex_id(&*runtime.entropy, KEY_BYTES) };
    (format!("{TOKEN_KEY_ROWS}{exclusions}-{}", hex_id(&*runtime.entropy, 16)), encode(row))
}

/// Whether a token key was created before the latest exclusion, so that an excluded machine may have it.
///
/// `exclusions` is the current number of exclusions. That number only grows, so it is enough to compare it with the
/// number in the row's key.
pub fn is_exposed_key(key: &str, exclusions: usize) -> bool {
    let exclusions_at_creation =
        key.strip_prefix(TOKEN_KEY_ROWS).and_then(|id| id.split_once('-')?.0.parse().ok());
    exclusions_at_creation.unwrap_or(0) < exclusions
}

impl Access {
    /// Accepts the tokens that were signed with the keys in these rows. The oldest key signs new tokens if `signs` is
    /// set.
    pub fn set_swarm_keys(&self, rows: &[(String, String)], signs: bool) {
        let Some(guard) = &self.prepared_guard else { return };
        let mut rows: Vec<KeyRow> = rows.iter().filter_map(|(key, row)| decode(key, row).ok()).collect();
        rows.sort_by_key(|row| row.created_ms);
        let keys = rows.iter().filter_map(|row| hex::decode(&row.secret)?.try_into().ok());
        guard.signer.set_shared_keys(&keys.take(KEYS_MAX).collect::<Vec<_>>(), signs);
    }

    /// If the row is a token, stores the derived secret for object storage in it, because no other node can derive it.
    pub fn add_signing_secret(&self, key: &str, row: &mut String) {
        if let Some(guard) = &self.prepared_guard
            && let Some(id) = key.strip_prefix(TOKEN)
            && let Ok(token @ Token { signing_secret: None, workload: None, .. }) = decode(key, row)
        {
            *row =
                encode(Token { signing_secret: Some(guard.signer.signing_secret(id, &token.hash)), ..token });
        }
    }
}
