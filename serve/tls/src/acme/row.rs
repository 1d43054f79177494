//! The row `key/acme/NAME`: what the members know together about one name.

use std::collections::BTreeMap;
use std::sync::Arc;

use dockless_registry::access::{AccountStore, RowChange, RowError};
use serde::{Deserialize, Serialize};

/// The format of the row.
const VERSION: u32 = 1;

/// How often a change is tried while other members change the row.
const TRIES_MAX: usize = 10;

/// The value of the row.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct State {
    version: u32,
    /// The key of the ACME account with which the name is ordered, in PEM.
    pub(super) account_key: Option<String>,
    /// Chain and key in PEM, by the URL of the directory. Members may use different ones while that setting is changed.
    pub(super) certificates: BTreeMap<String, String>,
    pub(super) lease: Option<Lease>,
    pub(super) failure: Option<FailedOrders>,
}

/// The right of one member to order a certificate.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Lease {
    /// Random for each order.
    pub(super) id: String,
    pub(super) member: String,
    pub(super) until_ms: u64,
    /// The SHA-256 digest of the key authorization, while the authority may ask for it.
    pub(super) challenge: Option<[u8; 32]>,
}

/// The orders that have failed since the last certificate.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct FailedOrders {
    pub(super) count: u32,
    /// Why the last one failed.
    pub(super) cause: String,
    pub(super) at_ms: u64,
    pub(super) retry_ms: u64,
    /// Unlike `retry_ms`, it also holds after a reload or restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) limit: Option<RateLimit>,
}

/// The `Retry-After` of an authority.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct RateLimit {
    pub(super) directory: String,
    pub(super) until_ms: u64,
}

pub(super) struct Row {
    rows: Arc<dyn AccountStore>,
    key: String,
}

impl Row {
    pub(super) fn new(rows: Arc<dyn AccountStore>, name: &str) -> Self {
        Self { rows, key: format!("key/acme/{name}") }
    }

    pub(super) fn read(&self) -> Result<State, RowError> {
        self.parse(self.rows.row(&self.key)?.as_deref())
    }

    /// Changes the row atomically, unless `change` returns `None`. Returns its result.
    pub(super) async fn update<T>(
        &self,
        mut change: impl FnMut(&mut State) -> Option<T>,
    ) -> Result<Option<T>, RowError> {
        for _ in 0..TRIES_MAX {
            let before = self.rows.row(&self.key)?;
            let mut state = self.parse(before.as_deref())?;
            let Some(result) = change(&mut state) else { return Ok(None) };
            let after =
                serde_json::to_string(&State { version: VERSION, ..state }).map_err(RowError::store)?;
            if self.rows.change(vec![RowChange { key: self.key.clone(), before, after: Some(after) }]).await?
            {
                return Ok(Some(result));
            }
        }
        Err(RowError::Contended)
    }

    fn parse(&self, text: Option<&str>) -> Result<State, RowError> {
        let Some(text) = text else { return Ok(State::default()) };
        match serde_json::from_str::<State>(text) {
            Ok(State { version, .. }) if version > VERSION => {
                Err(RowError::LaterFormat { key: self.key.clone(), version })
            }
            parsed => parsed.map_err(|error| RowError::Damaged(self.key.clone(), error)),
        }
    }
}
