//! Secret keys that several nodes share, stored as rows of the ledger (the metadata database).
//!
//! The rows are replicated like user accounts. So every member of a cluster has them, and so does every member of a
//! swarm that shares its accounts.

use dockless_meta::{AccountChange, View};
use dockless_oci::Digest;
use dockless_runtime::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::error::Error;
use crate::storage::LocalStorage;

/// The format of the rows.
const VERSION: u32 = 1;

/// The maximum number of keys that are read for one purpose. A swarm can have many, because each member may have
/// created its own key.
const KEYS_MAX: usize = 1_000;

/// The value of a row `key/PURPOSE/ID`. `ID` is the first 32 hex digits of the secret's SHA-256.
#[derive(Serialize, Deserialize)]
struct KeyRow {
    version: u32,
    created_ms: u64,
    secret: String,
}

/// The secret keys for a purpose, the oldest first.
pub fn keys_in(view: &View, purpose: &str) -> Result<Vec<String>, Error> {
    let rows = view.accounts(&format!("key/{purpose}/"), None, KEYS_MAX)?;
    let mut keys: Vec<KeyRow> = rows.iter().filter_map(|(_, row)| serde_json::from_str(row).ok()).collect();
    keys.sort_by_key(|key| key.created_ms);
    Ok(keys.into_iter().map(|key| key.secret).collect())
}

/// The ledger row that stores a secret: the row's name and its JSON value.
pub fn key_row(purpose: &str, secret: &str, created_ms: u64) -> (String, String) {
    let value = json!(KeyRow { version: VERSION, created_ms, secret: secret.to_owned() });
    (format!("key/{purpose}/{}", &Digest::sha256(secret.as_bytes()).hex()[..32]), value.to_string())
}

/// The secret keys of the registry. They are written once, and must never be sent to a client.
#[derive(Clone, Copy)]
pub struct SharedKeys<'a>(&'a LocalStorage);

impl<'a> SharedKeys<'a> {
    /// The keys for a purpose, the oldest first.
    pub fn list(self, purpose: &str) -> Result<Vec<String>, Error> {
        keys_in(&self.0.view()?, purpose)
    }

    /// Stores a key, unless the registry already has it.
    pub fn add(self, purpose: &'a str, secret: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let (key, value) = key_row(purpose, secret, self.0.runtime.clock.unix_ms());
            if self.0.view()?.row(&key)?.is_none() {
                // Ignore a conflict: it only means that another member has stored the same key.
                self.0.change_rows(vec![AccountChange { key, before: None, after: Some(value) }]).await?;
            }
            Ok(())
        })
    }
}

impl LocalStorage {
    /// The secret keys of the registry.
    pub fn shared_keys(&self) -> SharedKeys<'_> {
        SharedKeys(self)
    }
}
