//! Remembers the agents and guests of a member across its restarts, so that a purge does not overlook one that is away.

use std::collections::BTreeMap;
use std::time::Duration;

use dockless_local::gc::millis;
use dockless_local::{Error, LocalStorage};
use dockless_meta::{ACCOUNT_CHANGES_MAX, AccountChange, RowKind};
use serde::{Deserialize, Serialize};
use serde_json::json;

const PREFIX: &str = RowKind::KnownCache.prefix();

/// A cache that is silent for longer is forgotten. It has stopped serving private images after seven days.
pub(super) const KNOWN_FOR: Duration = Duration::from_secs(30 * 86_400);

/// The number of caches that a member knows.
pub(super) const CACHES_MAX: usize = 10_000;

/// The age at which a row must be written again. Rows of half that age go with it, so that a fleet causes few commands.
const RENEWED_AFTER_MS: u64 = 3_600_000;

/// The last contact with a cache.
#[derive(Serialize, Deserialize)]
pub(super) struct Contact {
    pub(super) name: String,
    /// In milliseconds since 1970.
    pub(super) at_ms: u64,
}

/// The stored contacts, by the id of the cache.
pub(super) fn read(local: &LocalStorage) -> Result<BTreeMap<String, Contact>, Error> {
    decode(&local.view()?.rows_below(PREFIX)?)
}

fn decode(rows: &BTreeMap<String, String>) -> Result<BTreeMap<String, Contact>, Error> {
    let mut contacts = BTreeMap::new();
    for (key, text) in rows {
        let contact = serde_json::from_str(text)
            .map_err(|error| Error::Internal(format!("the row of a cache is invalid: {error}")))?;
        contacts.insert(key[PREFIX.len()..].to_owned(), contact);
    }
    Ok(contacts)
}

/// Whether a cache that is in contact now needs no new row.
pub(super) fn is_current(local: &LocalStorage, id: &str) -> bool {
    let Ok(view) = local.view() else { return false };
    let Ok(Some(text)) = view.row(&format!("{PREFIX}{id}")) else { return false };
    let now_ms = local.runtime.clock.unix_ms();
    serde_json::from_str(&text).is_ok_and(|stored: Contact| now_ms < stored.at_ms + RENEWED_AFTER_MS)
}

/// Stores new contacts, and removes the expired and the surplus ones.
pub(super) async fn update(local: &LocalStorage, latest: BTreeMap<String, Contact>) -> Result<(), Error> {
    let mut rows = local.view()?.rows_below(PREFIX)?;
    let mut contacts = decode(&rows)?;
    for (id, contact) in latest {
        if contacts.get(&id).is_none_or(|stored| stored.at_ms + RENEWED_AFTER_MS / 2 < contact.at_ms) {
            contacts.insert(id, contact);
        }
    }
    let mut contacts = Vec::from_iter(contacts);
    contacts.sort_by_key(|(_, contact)| std::cmp::Reverse(contact.at_ms));

    let now_ms = local.runtime.clock.unix_ms();
    let mut changes = Vec::new();
    for (place, (id, contact)) in contacts.into_iter().enumerate() {
        let key = format!("{PREFIX}{id}");
        let is_kept = place < CACHES_MAX && now_ms < contact.at_ms + millis(KNOWN_FOR);
        let before = rows.remove(&key);
        let after = is_kept.then(|| json!(contact).to_string());
        if before != after {
            changes.push(AccountChange { key, before, after });
        }
    }
    for changes in changes.chunks(ACCOUNT_CHANGES_MAX) {
        // If another member of the cluster has changed one of the rows, the next report tries again.
        local.change_rows(changes.to_vec()).await?;
    }
    Ok(())
}
