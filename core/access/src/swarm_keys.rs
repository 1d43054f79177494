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

/// The most keys whose tokens are accepted. A wrong token is checked against each. A member creates a key only if it
/// reaches none that has one.
const KEYS_MAX: usize = 32;

/// The value of a row below [`TOKEN_KEY_ROWS`].
#[derive(Serialize, Deserialize)]
struct KeyRow {
    created_ms: u64,
    /// In hexadecimal.
    secret: String,
}

/// The key and the value of a row with a new key for tokens, which is made after so many `exclusions` of members.
pub fn token_key_row(runtime: &Runtime, exclusions: usize) -> (String, String) {
    let row = KeyRow { created_ms: runtime.clock.unix_ms(), secret: hex_id(&*runtime.entropy, KEY_BYTES) };
    (format!("{TOKEN_KEY_ROWS}{exclusions}-{}", hex_id(&*runtime.entropy, 16)), encode(row))
}

/// Whether the row of a key for tokens was made before the last of so many `exclusions`, so that an excluded machine
/// may have it. The set of exclusions only grows, so its size tells.
pub fn is_exposed_key(key: &str, exclusions: usize) -> bool {
    let made_after = key.strip_prefix(TOKEN_KEY_ROWS).and_then(|id| id.split_once('-')?.0.parse().ok());
    made_after.unwrap_or(0) < exclusions
}

impl Access {
    /// Accepts the tokens that were signed with the keys in these rows. The oldest signs new ones if `signs` is set.
    pub fn set_swarm_keys(&self, rows: &[(String, String)], signs: bool) {
        let Some(guard) = &self.prepared_guard else { return };
        let mut rows: Vec<KeyRow> = rows.iter().filter_map(|(key, row)| decode(key, row).ok()).collect();
        rows.sort_by_key(|row| row.created_ms);
        let keys = rows.iter().filter_map(|row| hex::decode(&row.secret)?.try_into().ok());
        guard.signer.set_shared_keys(&keys.take(KEYS_MAX).collect::<Vec<_>>(), signs);
    }

    /// If a row is a token, stores in it the secret for object storage that this node derives, as no other node can.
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
