//! Sessions: state between the requests of a client, such as an unfinished push.
//!
//! A session consists of named *parts*. Each part is a key-value row in the ledger, the node's metadata database. The
//! rows are in the same table as the user accounts, and are replicated with them. So every member of a cluster sees the
//! session, and so does every member of a swarm that shares accounts.

use std::sync::Arc;
use std::time::Duration;

use dockless_local::{Error, LocalStorage};
use dockless_meta::{ACCOUNT_CHANGES_MAX, AccountChange};
use dockless_oci::Digest;
use dockless_runtime::BoxFuture;
use dockless_runtime::pool::{Consumer, InUse, Pool, Resource};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The version of the row format.
const VERSION: u32 = 1;

/// The maximum number of rows for one kind of session. It is limited because every member stores these rows, and each
/// write reads them all.
const SESSION_ROWS_MAX: usize = 10_000;
/// The maximum total size of the rows for one kind of session.
const SESSION_BYTES_MAX: usize = 16 << 20;

/// Describes the pool that divides `SESSION_BYTES_MAX` among the clients. The pool counts in KiB.
const SESSION_ROWS: Resource =
    Resource::new("KiB for unfinished pushes of one kind", "finish some, or try again later");

/// The maximum size of one row. A ledger command must have room for the row twice: for its old and its new value.
const ROW_BYTES_MAX: usize = 480 << 10;

/// The maximum number of attempts to change a row that other requests change concurrently.
const TRIES_MAX: usize = 10;

/// The value of a row. The row's key is `job/KIND/SESSION/PART`.
#[derive(Serialize, Deserialize)]
struct SessionRow<T> {
    version: u32,
    expires_ms: u64,
    /// The client that wrote the row. The row counts against this client's share of the pool.
    #[serde(default)]
    consumer: String,
    value: T,
}

/// The state that is kept between the requests of a client. Each request may go to a different member.
pub struct Session<'a> {
    local: &'a LocalStorage,
    pool: &'a Arc<Pool>,
    consumer: Consumer,
    kind: &'static str,
    prefix: String,
    lifetime: Duration,
}

/// The sessions of all clients.
pub struct Sessions {
    local: Arc<LocalStorage>,
    pool: Arc<Pool>,
}

impl Sessions {
    pub(crate) fn new(local: Arc<LocalStorage>) -> Self {
        Self { pool: Pool::new(&local.runtime, &SESSION_ROWS, SESSION_BYTES_MAX as u64 >> 10), local }
    }

    /// Opens the session that `kind` and `identity` identify. Each part expires `lifetime` after its last change.
    #[must_use]
    pub fn open(
        &self,
        consumer: Consumer,
        kind: &'static str,
        identity: &[&str],
        lifetime: Duration,
    ) -> Session<'_> {
        let id = Digest::sha256(json!(identity).to_string().as_bytes());
        let prefix = format!("job/{kind}/{}/", &id.hex()[..32]);
        Session { local: &self.local, pool: &self.pool, consumer, kind, prefix, lifetime }
    }
}

impl Session<'_> {
    /// Reads a part; `None` if it is missing or has expired.
    pub fn get<T: DeserializeOwned>(&self, part: &str) -> Result<Option<T>, Error> {
        let text = self.local.view()?.row(&format!("{}{part}", self.prefix))?;
        Ok(text.and_then(|text| self.read(&text)))
    }

    /// The parts whose names begin with `prefix`, each with the rest of its name.
    pub fn list<T: DeserializeOwned>(&self, prefix: &str) -> Result<Vec<(String, T)>, Error> {
        let prefix = format!("{}{prefix}", self.prefix);
        let rows = self.local.view()?.accounts(&prefix, None, SESSION_ROWS_MAX)?;
        let part = |(key, text): (String, String)| Some((key[prefix.len()..].to_owned(), self.read(&text)?));
        Ok(rows.into_iter().filter_map(part).collect())
    }

    /// Sets a part.
    ///
    /// Fails with [`Error::TooManyUploads`] if the sessions of this kind are too many or too large.
    pub async fn set<T: Serialize>(&self, part: &str, value: &T) -> Result<(), Error> {
        let expires_ms = self.now_ms().saturating_add(self.lifetime.as_millis() as u64);
        let text =
            json!(SessionRow { version: VERSION, expires_ms, consumer: self.consumer.to_string(), value })
                .to_string();
        self.write(part, Some(text)).await
    }

    /// Removes a part.
    pub async fn remove(&self, part: &str) -> Result<(), Error> {
        self.write(part, None).await
    }

    /// Removes all parts.
    pub async fn end(&self) -> Result<(), Error> {
        let rows = self.local.view()?.accounts(&self.prefix, None, SESSION_ROWS_MAX)?;
        self.delete(rows).await
    }

    fn now_ms(&self) -> u64 {
        self.local.runtime.clock.unix_ms()
    }

    /// Parses a row and returns its value; `None` if the row is malformed or has expired.
    fn read<T: DeserializeOwned>(&self, text: &str) -> Option<T> {
        let row: SessionRow<T> = serde_json::from_str(text).ok()?;
        (self.now_ms() < row.expires_ms).then_some(row.value)
    }

    /// Sets the row of a part to the text `after`, or deletes the row if `after` is `None`.
    fn write<'b>(&'b self, part: &'b str, after: Option<String>) -> BoxFuture<'b, Result<(), Error>> {
        Box::pin(async move {
            let key = format!("{}{part}", self.prefix);
            if let Some(after) = &after {
                self.make_room(&key, after.len()).await?;
            }
            for _ in 0..TRIES_MAX {
                let before = self.local.view()?.row(&key)?;
                let changed = AccountChange { key: key.clone(), before, after: after.clone() };
                if changed.before == after || self.local.change_rows(vec![changed]).await? {
                    return Ok(());
                }
            }
            Err(Error::Unavailable("too many concurrent requests of one push: try again".to_owned()))
        })
    }

    /// Deletes the expired parts of all sessions of this kind, and checks that the row `key` fits.
    async fn make_room(&self, key: &str, bytes: usize) -> Result<(), Error> {
        if bytes > ROW_BYTES_MAX {
            return Err(Error::ManifestTooLarge);
        }
        let kind_prefix = format!("job/{}/", self.kind);
        let rows = self.local.view()?.accounts(&kind_prefix, None, SESSION_ROWS_MAX)?;
        let (live, expired): (Vec<_>, Vec<_>) = rows
            .into_iter()
            .filter(|(other, _)| other != key)
            .partition(|(_, text)| self.read::<serde::de::IgnoredAny>(text).is_some());
        self.delete(expired).await?;
        let used: usize = live.iter().map(|(_, text)| text.len()).sum();
        let fits = live.len() < SESSION_ROWS_MAX && used + bytes <= SESSION_BYTES_MAX;
        if !fits {
            return Err(Error::TooManyUploads);
        }
        // Every row is charged a minimum size, so that a client's share also limits its number of rows.
        let kib = |bytes: usize| (bytes.max(SESSION_BYTES_MAX / SESSION_ROWS_MAX) as u64).div_ceil(1 << 10);
        let consumer = self.consumer.to_string();
        let mut in_use = InUse::default();
        for (_, text) in &live {
            let row = serde_json::from_str::<SessionRow<serde::de::IgnoredAny>>(text);
            if row.is_ok_and(|row| row.consumer == consumer) {
                in_use.own += kib(text.len());
            }
            in_use.all += kib(text.len());
        }
        let pool = self.pool;
        if pool.allows(in_use, kib(bytes)) { Ok(()) } else { Err(pool.refuse(&self.consumer).into()) }
    }

    /// Deletes rows in batches. If a row was changed meanwhile, all rows of its batch stay until they expire.
    async fn delete(&self, rows: Vec<(String, String)>) -> Result<(), Error> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut rows = rows.into_iter().peekable();
        while let Some((key, text)) = rows.next() {
            bytes += text.len();
            batch.push(AccountChange { key, before: Some(text), after: None });
            if batch.len() == ACCOUNT_CHANGES_MAX || bytes >= ROW_BYTES_MAX || rows.peek().is_none() {
                self.local.change_rows(std::mem::take(&mut batch)).await?;
                bytes = 0;
            }
        }
        Ok(())
    }
}
