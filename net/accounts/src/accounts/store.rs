//! Stores shared rows in the ledger, the node's metadata store.
//!
//! The rows are the accounts, settings, keys and jobs of a swarm. Each row is derived from a *merge record*, which has
//! the versions that members exchange, and is written in the same ledger command as that record. The *table* has all
//! records in memory. A *stamp* identifies one write, by its time and its writer. A *fingerprint* is a short hash.
//!
//! | key | value |
//! | --- | --- |
//! | `~shared` | [`Marker`]: the node shares its rows with a swarm |
//! | `~merge/KEY`, a line feed and a number | a part of the JSON of [`Stored`] |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

use dockless_meta::{
    ACCOUNT_CHANGES_MAX, AccountChange, Command, Ledger, LedgerError, NodeId, RowKind, View,
};
use dockless_oci::Digest;
use dockless_peers::wire::accounts::Sources;
use dockless_registry::access::merge::{
    self, NameConflict, OwnState, Stamp, TOKEN_KEY_ROWS, Table, VersionedRow,
};
use dockless_registry::{Access, Principal};
use dockless_runtime::Runtime;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::sync::{RwLock, oneshot};

use super::provenance::Provenance;

const MARKER: &str = RowKind::SwarmMarker.prefix();
const RECORDS: &str = RowKind::MergeRecord.prefix();

/// The prefixes of the ledger rows that contain the keys for signing tokens.
pub const LOGIN_KEY_ROWS: [&str; 2] = [TOKEN_KEY_ROWS, "~merge/key/token/"];

/// The format version of [`Marker`] and [`Stored`].
const VERSION: u32 = 1;

/// A record is stored in parts of at most this size. A change holds a part twice (before and after), and must stay
/// within the limit of 1 MiB for a row.
const PART_BYTES: usize = 400 << 10;

/// The maximum size of the rows in one command, which is below the ledger's limit of 4.5 MiB.
const COMMAND_BYTES: usize = 4 << 20;

/// The number of repositories that are read at once.
const PAGE: usize = 1_000;

#[derive(Serialize, Deserialize)]
struct Marker {
    version: u32,
    /// A fingerprint of the secret of the swarm.
    swarm: String,
}

#[derive(Serialize, Deserialize)]
struct Stored<R> {
    version: u32,
    /// A fingerprint of the rows at the time of storing. It reveals whether an earlier release has changed the rows
    /// without updating their record.
    rows: String,
    /// The versions that this node has written.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    own: BTreeSet<Stamp>,
    record: R,
}

/// Keys and values of rows. The value `None` means that the row does not exist.
type Rows = Vec<(String, Option<String>)>;

struct State {
    table: Table,
    /// The random number that identifies this node in stamps. It changes whenever the table is loaded.
    writer: u64,
    /// Whether the table may differ from the ledger, because a command failed.
    is_stale: bool,
}

/// The outcome of [`Store::change`].
pub(crate) struct Changed<T> {
    pub(crate) value: T,
    /// The records that have changed.
    pub(crate) keys: BTreeSet<String>,
    /// The number of the last command.
    pub(crate) index: u64,
}

/// The shared rows of a node.
pub struct Store {
    pub(super) runtime: Runtime,
    access: Arc<Access>,
    /// Whether the keys of the swarm sign tokens, instead of a key that the operator has chosen.
    signs_with_shared_keys: bool,
    ledger: OnceLock<Arc<dyn Ledger>>,
    /// `None` while the node shares nothing.
    state: RwLock<Option<State>>,
    is_sharing: AtomicBool,
    checksum: AtomicU64,
    is_distrusted: AtomicBool,
    needs_logins: AtomicBool,
    conflicts: Mutex<Vec<NameConflict>>,
    /// Wakes the requests that wait for a catch-up.
    changed: Arc<Notify>,
}

impl Store {
    pub(crate) fn new(
        runtime: Runtime,
        access: Arc<Access>,
        signs_with_shared_keys: bool,
        changed: Arc<Notify>,
    ) -> Self {
        Self {
            runtime,
            access,
            signs_with_shared_keys,
            ledger: OnceLock::new(),
            state: RwLock::new(None),
            is_sharing: AtomicBool::new(false),
            checksum: AtomicU64::new(0),
            is_distrusted: AtomicBool::new(false),
            needs_logins: AtomicBool::new(false),
            conflicts: Mutex::default(),
            changed,
        }
    }

    pub(super) fn connect(&self, ledger: Arc<dyn Ledger>) {
        let _already_connected = self.ledger.set(ledger);
    }

    fn ledger(&self) -> Result<&dyn Ledger, LedgerError> {
        self.ledger.get().map(|ledger| &**ledger).ok_or(LedgerError::Stopped)
    }

    pub fn is_sharing(&self) -> bool {
        self.is_sharing.load(SeqCst)
    }

    /// The checksum of all records, while the node shares and trusts them.
    pub fn checksum(&self) -> Option<u64> {
        (self.is_sharing() && !self.is_distrusted()).then(|| self.checksum.load(SeqCst))
    }

    /// Whether the records may have changes from a machine that was excluded from the swarm. Such records are not sent
    /// to other members.
    pub fn is_distrusted(&self) -> bool {
        self.is_distrusted.load(SeqCst)
    }

    /// The members whose changes have reached the records.
    pub(super) fn sources(&self) -> Result<Sources, LedgerError> {
        Ok(Provenance::read(&self.ledger()?.view()?)?.sources)
    }

    /// Marks the records as distrusted if changes have come from an `excluded` member since its exclusion. Each member
    /// is given with the time of its exclusion.
    ///
    /// Returns the time from which the records are distrusted, if they are.
    pub async fn distrust(&self, excluded: Vec<(NodeId, u64)>) -> Result<Option<u64>, LedgerError> {
        let _exclusive = self.state.write().await;
        let changes = Provenance::change(&self.ledger()?.view()?, |own| {
            let since = excluded.iter().filter(|(node, at_ms)| own.sources.include(node, *at_ms));
            own.distrusted_ms = since.map(|(_, at_ms)| *at_ms).chain(own.distrusted_ms).min();
        })?;
        self.is_distrusted.fetch_or(!changes.is_empty(), SeqCst);
        self.submit(vec![changes]).await?;
        Ok(Provenance::read(&self.ledger()?.view()?)?.distrusted_ms)
    }

    /// Ends the distrust by starting over from the `trusted` records; with `None`, keeps all records. Returns the keys
    /// of the records that have lost changes.
    pub(super) async fn rebase(
        self: &Arc<Self>,
        trusted: Option<Table>,
    ) -> Result<BTreeSet<String>, LedgerError> {
        let discarded = self.change(move |table, _, view| {
            let since_ms = Provenance::read(view)?.distrusted_ms;
            let discarded = trusted.zip(since_ms).map(|(trusted, since_ms)| table.rebase(&trusted, since_ms));
            Ok((discarded.unwrap_or_default(), Vec::new()))
        });
        let discarded = discarded.await?.value;
        // Clear the provenance last, in its own change: storing many records takes several commands, and may fail
        // midway.
        self.change(|_, _, view| Ok(((), Provenance::change(view, |own| *own = Provenance::default())?)))
            .await?;
        self.set(&self.is_distrusted, false);
        Ok(discarded)
    }

    /// Sets a flag that affects whether the node serves clients, and wakes the waiting requests.
    fn set(&self, flag: &AtomicBool, value: bool) {
        flag.store(value, SeqCst);
        self.changed.notify_waiters();
    }

    pub(crate) fn needs_logins(&self) -> bool {
        self.needs_logins.load(SeqCst)
    }

    pub fn conflicts(&self) -> Vec<NameConflict> {
        self.conflicts.lock().clone()
    }

    /// Reads the table; `None` unless the node shares its rows and has stored the whole table.
    pub async fn read<T>(&self, read: impl FnOnce(&Table) -> T) -> Option<T> {
        self.state.read().await.as_ref().filter(|state| !state.is_stale).map(|state| read(&state.table))
    }

    /// Reads the table, including the changes that could not be stored.
    pub(super) async fn read_with_unsaved<T>(&self, read: impl FnOnce(&Table) -> T) -> Option<T> {
        self.state.read().await.as_ref().map(|state| read(&state.table))
    }

    /// Runs `work` unless the node shares its rows. Sharing cannot begin while `work` runs.
    pub(super) async fn unless_sharing<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let state = self.state.read().await;
        if state.is_some() { None } else { Some(work.await) }
    }

    /// Edits the table and stores the result, together with the other changes that `edit` returns. The change completes
    /// even if the future is dropped.
    pub(crate) async fn change<T: Send + 'static>(
        self: &Arc<Self>,
        edit: impl FnOnce(&mut Table, Stamp, &View) -> Result<(T, Vec<AccountChange>), LedgerError>
        + Send
        + 'static,
    ) -> Result<Changed<T>, LedgerError> {
        let store = self.clone();
        self.detached(async move {
            let mut state = store.state.write().await;
            let state =
                state.as_mut().ok_or_else(|| unavailable("this node no longer shares its accounts"))?;
            store.ledger()?.check()?;
            if state.is_stale {
                store.reload(state).await?;
            }
            let now = store.now(state.writer);
            let (value, others) = edit(&mut state.table, now, &store.ledger()?.view()?)?;
            let (keys, index) = store.save(state, others).await?;
            Ok(Changed { value, keys, index })
        })
        .await
    }

    /// Like [`Store::change`], for an edit that cannot fail. Returns the changed records.
    pub async fn edit(
        self: &Arc<Self>,
        edit: impl FnOnce(&mut Table, Stamp) + Send + 'static,
    ) -> Result<BTreeSet<String>, LedgerError> {
        let changed = self.change(|table, now, _| {
            edit(table, now);
            Ok(((), Vec::new()))
        });
        Ok(changed.await?.keys)
    }

    /// Runs `work` in its own task, so that it completes even if the caller is cancelled.
    async fn detached<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, LedgerError>> + Send + 'static,
    ) -> Result<T, LedgerError> {
        let (done, outcome) = oneshot::channel();
        self.runtime.spawn("change of shared accounts", async move {
            // The caller may be gone.
            let _ = done.send(work.await);
        });
        outcome.await.unwrap_or(Err(LedgerError::Stopped))
    }

    /// The fingerprint of the swarm with which the ledger's rows were last shared.
    pub(crate) fn marker(&self) -> Result<Option<String>, LedgerError> {
        let marker = self.ledger()?.view()?.row(MARKER)?.map(|text| parse::<Marker>(MARKER, &text));
        Ok(marker.transpose()?.map(|marker| marker.swarm))
    }

    /// Stores the fingerprint of the swarm. `None` removes the marker, and the list of members that sent changes.
    pub(crate) async fn set_marker(&self, swarm: Option<&str>) -> Result<(), LedgerError> {
        let mut changes = Vec::from_iter(marker_change(&self.ledger()?.view()?, swarm)?);
        if swarm.is_none() {
            changes.extend(Provenance::change(&self.ledger()?.view()?, |own| *own = Provenance::default())?);
        }
        self.submit(vec![changes]).await.map(drop)
    }

    /// Whether the node has accounts or settings, or repositories behind a login.
    pub fn has_own_state(&self) -> Result<bool, LedgerError> {
        let view = self.ledger()?.view()?;
        Ok(merge::has_own_state(&view)?
            || (self.access.required() && !view.repositories(None, 1)?.is_empty()))
    }

    /// Whether the ledger has a row with this key.
    pub(crate) fn has_row(&self, key: &str) -> Result<bool, LedgerError> {
        Ok(self.ledger()?.view()?.row(key)?.is_some())
    }

    /// The rows and repositories that the node would bring into a swarm.
    pub fn own_state(&self) -> Result<OwnState, LedgerError> {
        let view = self.ledger()?.view()?;
        let mut own = OwnState { rows: shared_rows(&view)?, ..OwnState::default() };
        loop {
            let after = own.repositories.last_key_value().map(|(name, _)| name.as_str());
            let page = view.repositories(after, PAGE)?;
            for name in &page {
                let is_public = self.access.may_pull(&Principal::Anonymous, name.as_str());
                own.repositories.insert(name.to_string(), is_public);
            }
            if page.len() < PAGE {
                return Ok(own);
            }
        }
    }

    /// Starts sharing: adds this node's rows to `table`, and stores the result. Fails unless `is_expected` accepts the
    /// node's current state.
    pub async fn begin(
        self: &Arc<Self>,
        mut table: Table,
        swarm: String,
        is_expected: impl FnOnce(&OwnState) -> bool + Send + 'static,
    ) -> Result<(), LedgerError> {
        let store = self.clone();
        self.detached(async move {
            let mut state = store.state.write().await;
            let mut own = store.own_state()?;
            if state.is_some() || !is_expected(&own) {
                return Err(unavailable("the accounts or settings have changed meanwhile: try again"));
            }
            let present = own.rows.clone();
            for (key, text) in &mut own.rows {
                store.access.add_signing_secret(key, text);
            }
            table.adopt(&own, store.now(store.new_writer())).map_err(unavailable)?;
            // The rows stay as they are until the marker is stored, so that a crash leaves the node as it was.
            store.set_marker(None).await?;
            let groups = store.first_records(&table, &present, &swarm)?;
            store.submit(groups).await?;
            store.start(&mut state).await
        })
        .await
    }

    /// The changes that replace all records by those of `table` and then set the marker.
    fn first_records(
        &self,
        table: &Table,
        present: &BTreeMap<String, String>,
        swarm: &str,
    ) -> Result<Vec<Vec<AccountChange>>, LedgerError> {
        let view = self.ledger()?.view()?;
        let mut groups = Vec::new();
        let keys: BTreeSet<String> = records(&view)?.into_keys().chain(table.keys("").cloned()).collect();
        for key in keys {
            groups.push(record_changes(&view, &key, table, &rows_in(present, &key))?);
        }
        // Together with setting the marker, delete the token keys that the table does not have.
        let foreign =
            present.iter().filter(|(key, _)| key.starts_with(TOKEN_KEY_ROWS) && table.record(key).is_none());
        let mut last: Vec<_> =
            foreign.filter_map(|(key, text)| change(key, Some(text.clone()), None)).collect();
        last.extend(marker_change(&view, Some(swarm))?);
        groups.push(last);
        Ok(groups)
    }

    /// Resumes sharing, with the records that are stored in the ledger.
    pub(crate) async fn resume(self: &Arc<Self>) -> Result<(), LedgerError> {
        let store = self.clone();
        self.detached(async move { store.start(&mut *store.state.write().await).await }).await
    }

    /// Loads the table and starts sharing. The node counts as sharing even if loading fails; the next change retries.
    async fn start(&self, state: &mut Option<State>) -> Result<(), LedgerError> {
        let state = state.insert(State { table: Table::default(), writer: 0, is_stale: true });
        let loaded = self.reload(state).await;
        self.set(&self.is_sharing, true);
        loaded
    }

    /// Stops sharing. The rows stay.
    pub(crate) async fn end(&self) -> Result<(), LedgerError> {
        let mut state = self.state.write().await;
        self.set_marker(None).await?;
        if state.take().is_some() {
            self.set(&self.is_sharing, false);
            self.set(&self.is_distrusted, false);
            self.publish(&Table::default());
        }
        Ok(())
    }

    /// Reads the table from the ledger. Rows that were changed without their records count as writes of this node.
    async fn reload(&self, state: &mut State) -> Result<(), LedgerError> {
        let view = self.ledger()?.view()?;
        let mut table = Table::default();
        let mut stored_rows = BTreeMap::new();
        for (key, text) in records(&view)? {
            let stored: Stored<VersionedRow> = parse(&key, &text)?;
            table.merge(&key, &stored.record);
            table.note_own_stamps(&key, stored.own);
            stored_rows.insert(key, stored.rows);
        }
        let present = shared_rows(&view)?;
        let keys: BTreeSet<String> =
            present.keys().map(|key| merge::record_key(key)).chain(stored_rows.keys().cloned()).collect();
        let mut written = Rows::new();
        for key in keys {
            let rows = rows_in(&present, &key);
            if stored_rows.get(&key) != Some(&fingerprint(&rows)) {
                written.extend(rows);
            }
        }
        self.add_signing_secrets(&mut written);
        let writer = self.new_writer();
        table.write(&written, self.now(writer)).map_err(unavailable)?;
        self.publish(&table);
        self.set(&self.is_distrusted, Provenance::read(&view)?.distrusted_ms.is_some());
        drop(view);
        *state = State { table, writer, is_stale: true };
        self.save(state, Vec::new()).await.map(drop)
    }

    /// Adds a signing secret to each access token among `rows`. With that secret, every member can verify the object
    /// storage requests that are signed with the token.
    pub(super) fn add_signing_secrets(&self, rows: &mut Rows) {
        for (key, text) in rows {
            if let Some(text) = text {
                self.access.add_signing_secret(key, text);
            }
        }
    }

    /// Stores what has changed in the table. Returns the changed records and the number of the last command.
    async fn save(
        &self,
        state: &mut State,
        others: Vec<AccountChange>,
    ) -> Result<(BTreeSet<String>, u64), LedgerError> {
        state.is_stale = true;
        let (changed, affected) = state.table.take_changed();
        let mut groups = vec![(0, others)];
        let view = self.ledger()?.view()?;
        for key in &affected {
            let mut rows = state.table.rows(key);
            let mut group = Vec::new();
            for (key, after) in &rows {
                group.extend(change(key, view.row(key)?, after.clone()));
            }
            // Order the writes in case they need several commands: deletions, then accounts, then other rows. That way
            // no row of one account is visible while another account has its name.
            // An account has several rows, and any other record has one. `None` is a row that is deleted.
            let rank = match &rows[..] {
                [(_, None)] => 0,
                [_] => 3,
                [(_, None), ..] => 1,
                _ => 2,
            };
            rows.retain(|(key, _)| merge::is_shared(key));
            group.extend(record_changes(&view, key, &state.table, &rows)?);
            if !group.is_empty() {
                groups.push((rank, group));
            }
        }
        drop(view);
        groups.sort_by_key(|(rank, _)| *rank);
        let index = self.submit(groups.into_iter().map(|(_, group)| group).collect()).await?;
        state.is_stale = false;
        self.publish(&state.table);
        Ok((changed, index))
    }

    /// Submits groups of changes in as few commands as possible, without splitting a group. Returns the number of the
    /// last command, or 0 if there was nothing to submit.
    async fn submit(&self, groups: Vec<Vec<AccountChange>>) -> Result<u64, LedgerError> {
        let size = |changes: &[AccountChange]| -> usize {
            let text = |text: &Option<String>| text.as_ref().map_or(0, String::len);
            changes.iter().map(|change| change.key.len() + text(&change.before) + text(&change.after)).sum()
        };
        let mut commands: Vec<Vec<AccountChange>> = Vec::new();
        let mut bytes = 0;
        for group in groups {
            bytes += size(&group);
            match commands.last_mut() {
                Some(last) if bytes <= COMMAND_BYTES && last.len() + group.len() <= ACCOUNT_CHANGES_MAX => {
                    last.extend(group);
                }
                _ => {
                    bytes = size(&group);
                    commands.push(group);
                }
            }
        }
        let mut index = 0;
        for changes in commands.into_iter().filter(|changes| !changes.is_empty()) {
            let applied = self.ledger()?.submit(Command::ChangeAccounts { changes }).await?;
            applied.outcome.map_err(unavailable)?;
            index = applied.index;
        }
        Ok(index)
    }

    /// Updates the values that are read without locking the table.
    fn publish(&self, table: &Table) {
        self.checksum.store(table.checksum(), SeqCst);
        self.set(&self.needs_logins, table.needs_logins());
        self.access.set_swarm_keys(&table.token_keys(), self.signs_with_shared_keys);
        let conflicts = table.conflicts();
        let mut known = self.conflicts.lock();
        for NameConflict { name, kind, created_ms, .. } in &conflicts {
            if !known.iter().any(|known| (&known.name, known.created_ms) == (name, *created_ms)) {
                tracing::warn!(
                    "the {kind} {name} is disabled, because another account had the name first; see `dockless swarm status`"
                );
            }
        }
        *known = conflicts;
    }

    pub fn now(&self, writer: u64) -> Stamp {
        Stamp { time_ms: self.runtime.clock.unix_ms(), writer }
    }

    /// Returns a random number, which identifies a writer in stamps.
    pub fn new_writer(&self) -> u64 {
        let mut random = [0; 8];
        self.runtime.entropy.fill(&mut random);
        u64::from_le_bytes(random)
    }
}

pub(super) fn unavailable(why: impl ToString) -> LedgerError {
    LedgerError::Unavailable(why.to_string())
}

fn parse<T: serde::de::DeserializeOwned>(key: &str, text: &str) -> Result<T, LedgerError> {
    #[derive(Deserialize)]
    struct OnlyVersion {
        version: u32,
    }
    let damaged = |error| LedgerError::Damaged(format!("the shared row {key} cannot be read: {error}"));
    match serde_json::from_str(text).map_err(damaged)? {
        OnlyVersion { version: VERSION } => serde_json::from_str(text).map_err(damaged),
        _ => Err(LedgerError::Damaged(format!("a later release wrote the shared row {key}: use that one"))),
    }
}

fn shared_rows(view: &View) -> Result<BTreeMap<String, String>, LedgerError> {
    let mut rows = BTreeMap::new();
    for kind in RowKind::ALL.iter().filter(|kind| kind.is_shared()) {
        rows.append(&mut view.rows_below(kind.prefix())?);
    }
    Ok(rows)
}

/// The JSON of all records, by their keys.
fn records(view: &View) -> Result<BTreeMap<String, String>, LedgerError> {
    let mut records: BTreeMap<String, String> = BTreeMap::new();
    for (key, part) in view.rows_below(RECORDS)? {
        if let Some((key, _number)) = key[RECORDS.len()..].rsplit_once('\n') {
            records.entry(key.to_owned()).or_default().push_str(&part);
        }
    }
    Ok(records)
}

/// The shared rows of a record, as they are in `present`.
fn rows_in(present: &BTreeMap<String, String>, key: &str) -> Rows {
    let keys = Table::row_keys(key).into_iter();
    keys.map(|key| (key.clone(), present.get(&key).cloned())).collect()
}

fn fingerprint(rows: &Rows) -> String {
    let texts: Vec<&str> = rows.iter().map(|(_, text)| text.as_deref().unwrap_or_default()).collect();
    Digest::sha256(texts.join("\n").as_bytes()).hex()[..16].to_owned()
}

fn change(key: &str, before: Option<String>, after: Option<String>) -> Option<AccountChange> {
    (before != after).then(|| AccountChange { key: key.to_owned(), before, after })
}

fn marker_change(view: &View, swarm: Option<&str>) -> Result<Option<AccountChange>, LedgerError> {
    let marker = swarm.map(|swarm| Marker { version: VERSION, swarm: swarm.to_owned() });
    let after = marker.map(|marker| serde_json::to_string(&marker)).transpose().map_err(unavailable)?;
    Ok(change(MARKER, view.row(MARKER)?, after))
}

/// The changes that store or delete a record.
fn record_changes(
    view: &View,
    key: &str,
    table: &Table,
    rows: &Rows,
) -> Result<Vec<AccountChange>, LedgerError> {
    let record = table.record(key);
    let own = table.own_stamps(key);
    let stored = record.map(|record| Stored { version: VERSION, rows: fingerprint(rows), own, record });
    let text = stored.map(|stored| serde_json::to_string(&stored)).transpose().map_err(unavailable)?;
    let prefix = format!("{RECORDS}{key}\n");
    let mut before = view.rows_below(&prefix)?;
    let mut rest = text.as_deref().unwrap_or_default();
    let mut changes = Vec::new();
    let mut number = 0;
    while !rest.is_empty() {
        let (part, more) = rest.split_at(rest.floor_char_boundary(PART_BYTES));
        let key = format!("{prefix}{number:02}");
        changes.extend(change(&key, before.remove(&key), Some(part.to_owned())));
        rest = more;
        number += 1;
    }
    changes.extend(before.into_iter().filter_map(|(key, text)| change(&key, Some(text), None)));
    Ok(changes)
}
