//! The keys with which the members of a swarm accept each other's tokens, sessions and signatures.
//!
//! A swarm is a group of nodes, its members, that form one registry. They share the keys as key-value rows in their
//! metadata databases. A *token key* is a secret that signs tokens; a *row key* is the name of a row.

use dockless_oci::hex;
use dockless_runtime::Runtime;
use dockless_runtime::entropy::hex_id;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::merge::TOKEN_KEY_ROWS;
use crate::rows::directory::TOKEN;
use crate::rows::record::{Token, decode, encode};
use crate::token::KEY_BYTES;

/// The maximum number of token keys that are accepted. An invalid token is checked against each of them.
///
/// A member creates a token key only if it reaches no member that has one.
const KEYS_MAX: usize = 32;

/// The value of a row whose row key begins with [`TOKEN_KEY_ROWS`].
#[derive(Serialize, Deserialize)]
struct KeyRow {
    created_ms: u64,
    /// In hexadecimal.
    secret: String,
}

/// Creates a token key, and returns its row key and row value.
///
/// `exclusions` is the number of members that have been excluded from the swarm so far. The row key ends in
/// `EXCLUSIONS-RANDOM`.
pub fn token_key_row(runtime: &Runtime, exclusions: usize) -> (String, String) {
    let row = KeyRow { created_ms: runtime.clock.unix_ms(), secret: hex_id(&*runtime.entropy, KEY_BYTES) };
    (format!("{TOKEN_KEY_ROWS}{exclusions}-{}", hex_id(&*runtime.entropy, 16)), encode(row))
}

/// Whether the token key with the row key `key` was created before the latest exclusion. If so, an excluded machine may
/// know it.
///
/// `exclusions` is the current number of exclusions. That number only grows, so it is enough to compare it with the
/// number in the row key.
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

    /// If the row describes an account's token, adds the token's S3 secret key to the row. This node derives that
    /// secret from its own signing key, so no other node can derive it.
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
