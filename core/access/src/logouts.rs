//! Records the browser sessions that were ended by a logout before they expired.
//!
//! They are kept in the account store under the key `logout/USER`. A logout therefore survives a restart, and applies
//! on all nodes that share their accounts.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::rows::record::{decode, encode};
use crate::rows::store::{ATTEMPTS_MAX, AccountStore, RowChange, RowError};
use crate::token::Claims;

/// How long a browser stays logged in: a working day.
pub const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);

/// Maximum number of ended sessions listed per user.
///
/// Beyond that, the oldest entry is dropped. To keep that session invalid, all sessions that were issued no later than
/// it are ended as well.
const LISTED_MAX: usize = 64;

/// The ended sessions of one user.
#[derive(Default, Serialize, Deserialize)]
struct Ended {
    /// Issue time and id of each session, oldest first.
    sessions: Vec<(u64, String)>,
    /// All sessions that were issued before this time have ended. In seconds since 1970.
    before_s: u64,
}

impl Ended {
    fn contains(&self, session: &Claims) -> bool {
        session.iat < self.before_s || self.sessions.iter().any(|(_, id)| *id == session.jti)
    }
}

/// The ended sessions of all users.
#[derive(Default)]
pub(crate) struct Logouts(OnceLock<Arc<dyn AccountStore>>);

impl Logouts {
    pub(crate) fn connect(&self, store: Arc<dyn AccountStore>) {
        let _already_connected = self.0.set(store);
    }

    /// Whether a session has ended. Also `true` if the store cannot be read.
    pub(crate) fn contains(&self, session: &Claims) -> bool {
        let Some(store) = self.0.get() else { return true };
        let Ok((_, ended)) = read(&**store, &key(session)) else { return true };
        ended.contains(session)
    }

    /// Ends a session durably.
    pub(crate) async fn insert(&self, session: &Claims, now_s: u64) -> Result<(), RowError> {
        let store = self.0.get().ok_or(RowError::Starting)?;
        for _ in 0..ATTEMPTS_MAX {
            let key = key(session);
            let (before, mut ended) = read(&**store, &key)?;
            if ended.contains(session) {
                return Ok(());
            }
            // Forget the sessions that have expired anyway.
            ended.sessions.retain(|(issued, _)| issued + SESSION_LIFETIME.as_secs() > now_s);
            ended.sessions.push((session.iat, session.jti.clone()));
            ended.sessions.sort();
            if ended.sessions.len() > LISTED_MAX {
                let (oldest_issued_s, _) = ended.sessions.remove(0);
                ended.before_s = ended.before_s.max(oldest_issued_s + 1);
            }
            // The change returns `false` if the row was written concurrently. The loop then tries again.
            if store.change(vec![RowChange { key, before, after: Some(encode(ended)) }]).await? {
                return Ok(());
            }
        }
        Err(RowError::Contended)
    }
}

/// Merges concurrently written logout rows into one row.
pub(crate) fn union<'a>(rows: impl Iterator<Item = &'a str>) -> String {
    let mut all = Ended::default();
    for ended in rows.filter_map(|row| decode::<Ended>("logout", row).ok()) {
        all.sessions.extend(ended.sessions);
        all.before_s = all.before_s.max(ended.before_s);
    }
    all.sessions.sort();
    all.sessions.dedup();
    encode(all)
}

fn key(session: &Claims) -> String {
    format!("logout/{}", session.sub.as_deref().unwrap_or_default())
}

/// The stored text of a row (`None` if the row does not exist), and its decoded content.
fn read(store: &dyn AccountStore, key: &str) -> Result<(Option<String>, Ended), RowError> {
    let row = store.row(key)?;
    let ended = row.as_deref().map(|row| decode(key, row)).transpose()?;
    Ok((row, ended.unwrap_or_default()))
}
