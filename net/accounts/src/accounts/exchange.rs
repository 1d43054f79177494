//! Spreads changed merge records to other members by gossip, and repairs differences that checksums reveal.
//!
//! A *merge record* has the versions of one account, setting, key or job that the members of a swarm share. A *notice*
//! pushes changed records to a member. A *page* is one batch of the records that a member fetches in a repair. Records
//! are hashed into *buckets* by key, and each bucket has a checksum. A node *distrusts* its records if they may contain
//! changes from a machine that was excluded from the swarm.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::{LedgerError, NodeId, RowKind};
use dockless_peers::calls::{self, ACCOUNTS_FETCHED_WITHIN, ACCOUNTS_STORED_WITHIN, Outgoing, Reply};
use dockless_peers::wire::accounts::{Notice, Page, PageRequest, Receipt, Sources, id_prefix};
use dockless_peers::{PeerError, Peers, Response};
use dockless_registry::access::merge::{Table, VersionedRow};
use dockless_runtime::timeout;
use dockless_transport::Member;
use futures_util::future::join_all;
use http::StatusCode;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;

use super::SharedAccounts;
use super::provenance::Provenance;

/// How long a change waits for the members that `swarm.acknowledge` requires.
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(10);
/// The pause between two attempts to reach those members.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// The number of members to which a change is forwarded. If 48 members could notify a given member, that member misses
/// one change in a million. Its next heartbeat then reveals the difference.
const FANOUT: usize = 12;

/// Maximum number of members that a notice lists as already notified.
const TOLD_MAX: usize = 256;

/// Maximum number of members to which a leaving node tries to hand its records.
const HANDED_TO_MAX: usize = 3;

/// The maximum size of a notice with records. Members read at most 1 MiB of a request.
const NOTICE_BYTES_MAX: usize = 900 << 10;

/// The maximum number of records in a page. This many records and their rows fit into one command of the ledger, the
/// node's metadata store.
const PAGE_RECORDS: usize = 400;
/// A page ends once it exceeds this size.
const PAGE_BYTES: usize = 1 << 20;

/// The maximum number of discarded records that are named in the log.
const LOGGED_MAX: usize = 100;

/// Why the records of a member were not merged.
#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    /// The member did not answer.
    #[error(transparent)]
    Unreachable(PeerError),
    /// The member's rows differ, and fetching them failed.
    #[error("fetching its accounts failed: {0}")]
    Interrupted(#[source] PeerError),
    /// The member's records arrived, but could not be stored.
    #[error("storing its accounts failed: {0}")]
    Unstored(#[from] LedgerError),
}

/// The exchange of records with the present members.
#[derive(Clone)]
pub struct Exchange {
    pub(crate) accounts: Arc<SharedAccounts>,
    /// The members.
    pub peers: Arc<Peers>,
}

impl Exchange {
    /// Sends changed records to all connected members that share the accounts. Returns the storage members (members
    /// that are not mere caches) that have stored the records.
    pub(crate) async fn announce(&self, keys: &BTreeSet<String>) -> BTreeSet<NodeId> {
        self.spread(keys, Vec::new(), usize::MAX, ACCOUNTS_STORED_WITHIN).await
    }

    /// Announces a change until enough members have stored it: as many as must store a pushed image.
    pub(crate) async fn acknowledge(&self, keys: &BTreeSet<String>) -> Result<(), LedgerError> {
        let clock = &self.peers.runtime.clock;
        let required = self.peers.sharing.settings.required_copies();
        let until = clock.monotonic() + ACKNOWLEDGED_WITHIN;
        // This node counts as one copy, unless it is a cache.
        let own = usize::from(!self.peers.is_cache());
        let mut holders = BTreeSet::new();
        loop {
            holders.append(&mut self.announce(keys).await);
            // Do not wait if all storage members keep separate accounts: they will never store the change.
            let storage =
                self.peers.discovery.select(|member| (!member.is_cache).then_some(member.shares_accounts));
            let has_only_separate = !storage.is_empty() && !storage.contains(&true);
            if own + holders.len() >= required || has_only_separate {
                return Ok(());
            }
            if clock.monotonic() > until {
                return Err(LedgerError::Unavailable(format!(
                    "only {} of the {required} nodes that `swarm.acknowledge` requires have this change; it is made on \
                     this node, and reaches the others when they connect: see `dockless swarm status`",
                    own + holders.len()
                )));
            }
            clock.sleep(RETRY_AFTER).await;
        }
    }

    /// Passes on records that came from other members, in the background.
    pub fn pass_on(&self, keys: BTreeSet<String>, told: Vec<u64>, wait: Duration) -> oneshot::Receiver<()> {
        let exchange = self.clone();
        let (done, passed) = oneshot::channel();
        self.peers.spawn("gossip of accounts", async move {
            exchange.spread(&keys, told, FANOUT, wait).await;
            // The receiver may have been dropped.
            let _ = done.send(());
        });
        passed
    }

    /// Sends the records with these keys to at most `fanout` members that are not in `told`. Returns the storage
    /// members that have stored the records.
    async fn spread(
        &self,
        keys: &BTreeSet<String>,
        told: Vec<u64>,
        fanout: usize,
        wait: Duration,
    ) -> BTreeSet<NodeId> {
        let is_target = |member: &Member| {
            member.connected && member.shares_accounts && !told.contains(&id_prefix(&member.node))
        };
        let mut targets =
            self.peers.discovery.select(|member| is_target(member).then_some((member.node, member.is_cache)));
        if keys.is_empty() || targets.is_empty() || self.accounts.store.is_distrusted() {
            return BTreeSet::new();
        }
        // Shuffle the targets by a random multiplier, so that `truncate` picks a random subset.
        // `new_writer` serves only as a source of a random number here.
        let salt = self.accounts.store.new_writer();
        targets.sort_by_key(|(node, _)| id_prefix(node).wrapping_mul(salt | 1));
        targets.truncate(fanout);
        let now_told = targets.iter().map(|(node, _)| *node).chain([self.peers.discovery.id()]);
        let told = now_told.map(|node| id_prefix(&node)).chain(told).take(TOLD_MAX).collect();
        let Some(request) = self.notice(keys, told, wait / 2).await else { return BTreeSet::new() };
        let silent = self.peers.statuses.silent();
        let mut waiting = Vec::new();
        for (node, is_cache) in targets {
            let peers = self.peers.clone();
            let request = request.clone();
            let (done, stored) = oneshot::channel();
            self.peers.spawn("notice of accounts", async move {
                match peers.client.ask_over_libp2p(&node, request).await {
                    Ok(Some(_)) => {
                        peers.statuses.note_heard(&node);
                        let _ = done.send((!is_cache).then_some(node));
                    }
                    Err(PeerError::Timeout(_)) => peers.statuses.note_silence(node),
                    // Ignore other failures: the member's next heartbeat reveals the difference.
                    _ => {}
                }
            });
            // Do not wait for a member that has not been heard from since a timeout.
            if !silent.contains(&node) {
                waiting.push(stored);
            }
        }
        join_all(waiting).await.into_iter().filter_map(|stored| stored.ok().flatten()).collect()
    }

    /// A notice with the records, or one that makes the receiver fetch them.
    async fn notice(
        &self,
        keys: &BTreeSet<String>,
        told: Vec<u64>,
        wait: Duration,
    ) -> Option<Outgoing<Receipt>> {
        let mut notice = Notice { told, wait_ms: wait.as_millis() as u64, ..Notice::default() };
        if keys.len() <= PAGE_RECORDS {
            let records = |table: &Table| -> BTreeMap<String, VersionedRow> {
                keys.iter().filter_map(|key| Some((key.clone(), table.record(key)?.clone()))).collect()
            };
            notice.records = self.accounts.store.read(records).await?;
            notice.sources = self.accounts.store.sources().ok()?;
            let request = calls::SendAccounts::request(&notice);
            if request.size() <= NOTICE_BYTES_MAX {
                return Some(request);
            }
        }
        let notice = Notice { records: BTreeMap::new(), is_too_large: true, ..notice };
        Some(calls::SendAccounts::request(&notice).within(ACCOUNTS_FETCHED_WITHIN))
    }

    /// Makes a member fetch from this node all records that the member lacks.
    pub async fn hand_to(&self, node: &NodeId) -> Result<(), PeerError> {
        let notice = Notice {
            is_too_large: true,
            told: vec![id_prefix(&self.peers.discovery.id())],
            ..Notice::default()
        };
        self.ask(node, calls::SendAccounts::request(&notice).within(ACCOUNTS_FETCHED_WITHIN)).await.map(drop)
    }

    /// Before this node leaves, makes a storage member fetch the records that only this node may have. Returns `false`
    /// if storage members share the accounts, but none of them fetched the records.
    pub async fn hand_over(&self) -> bool {
        let is_sharer = |member: &Member| member.shares_accounts && !member.is_cache;
        let members = self.peers.connected();
        for member in members
            .iter()
            .filter(|member| is_sharer(member) && self.peers.answers(member))
            .take(HANDED_TO_MAX)
        {
            if self.hand_to(&member.node).await.is_ok() {
                return true;
            }
        }
        self.peers.discovery.select(|member| is_sharer(member).then_some(())).is_empty()
    }

    /// Compares the records with those of a member, and fetches what differs. The member does the same. Returns the
    /// changed records, and whether the member has caught up itself.
    pub async fn repair(&self, node: &NodeId) -> Result<(BTreeSet<String>, bool), ExchangeError> {
        let notice = Notice { checksum: self.accounts.store.checksum().unwrap_or(0), ..Notice::default() };
        let client = &self.peers.client;
        let notice = calls::SendAccounts::request(&notice);
        // During a catch-up the libp2p connection may be missing or dead, so allow a new connection. Otherwise use
        // libp2p, which saves a handshake.
        let answer = if self.accounts.freshness.pending().is_some() {
            client.ask(node, notice).await
        } else {
            client.ask_over_libp2p(node, notice).await
        };
        let receipt = answer.and_then(parsed).map_err(ExchangeError::Unreachable)?;
        // `read` returns `None` if this node has changes that it could not store.
        let is_saved = self.accounts.store.read(|_| ()).await.is_some();
        let is_equal = Some(receipt.checksum) == self.accounts.store.checksum();
        let fetched = if is_equal { Ok(BTreeSet::new()) } else { self.fetch(node).await };
        let changed = match fetched {
            // Not an error: a member with a full disk serves no records, and must not stop this node from serving
            // clients.
            Err(ExchangeError::Interrupted(PeerError::Status(StatusCode::NOT_FOUND))) => {
                return Ok((BTreeSet::new(), false));
            }
            fetched => fetched?,
        };
        if receipt.is_current {
            self.accounts.freshness.note_contact();
        }
        if is_saved && !receipt.has_unstored {
            self.accounts.freshness.set_unstored(false);
        }
        Ok((changed, receipt.is_current))
    }

    async fn fetch(&self, node: &NodeId) -> Result<BTreeSet<String>, ExchangeError> {
        let store = &self.accounts.store;
        let buckets = store.read_with_unsaved(|table| table.buckets().to_vec()).await.unwrap_or_default();
        let mut asked = PageRequest { buckets, after: String::new() };
        let mut changed = BTreeSet::new();
        loop {
            let page = self
                .ask(node, calls::ListAccounts::request(&asked))
                .await
                .map_err(ExchangeError::Interrupted)?;
            changed.append(&mut self.merge(node, page.records, page.sources, page.next.is_some()).await?);
            match page.next {
                Some(next) if next > asked.after => asked.after = next,
                _ => return Ok(changed),
            }
        }
    }

    /// Fetches one page of a member's records, starting after the key `after`.
    pub(crate) async fn page_of(&self, node: &NodeId, after: &str) -> Result<Page, PeerError> {
        let asked = PageRequest { buckets: Vec::new(), after: after.to_owned() };
        self.ask(node, calls::ListAccounts::request(&asked)).await
    }

    /// All records of a member.
    pub async fn table_of(&self, node: &NodeId) -> Result<Table, PeerError> {
        let mut table = Table::default();
        let mut after = String::new();
        loop {
            let page = self.page_of(node, &after).await?;
            for (key, record) in &page.records {
                table.merge(key, record);
            }
            match page.next {
                Some(next) if next > after => after = next,
                _ => return Ok(table),
            }
        }
    }

    /// Replaces distrusted records with those of one of the `members`. A member serves no records while it distrusts
    /// its own. Returns whether the distrust has ended.
    pub async fn begin_again(&self, members: &[Member]) -> bool {
        let mut trusted = None;
        for member in members.iter().filter(|member| member.is_ready()) {
            // Skip a member without token keys (the keys that sign login tokens): it has just joined, and has no
            // records yet.
            trusted = self.table_of(&member.node).await.ok().filter(|table| !table.token_keys().is_empty());
            if trusted.is_some() {
                break;
            }
        }
        if trusted.is_none() && !members.is_empty() {
            return false;
        }
        let has_trusted = trusted.is_some();
        match self.accounts.store.rebase(trusted).await {
            Ok(_) if !has_trusted => tracing::warn!(
                "this node has taken changes of accounts from an excluded machine, and no member has others; check the accounts and settings"
            ),
            Ok(discarded) => {
                let records: Vec<_> = discarded
                    .iter()
                    .filter(|key| !key.starts_with(RowKind::Job.prefix()))
                    .take(LOGGED_MAX)
                    .collect();
                tracing::warn!(
                    ?records,
                    "changes of accounts and settings that may have come from an excluded machine are discarded"
                );
            }
            Err(error) => {
                tracing::debug!(%error, "storing the accounts of a trusted member failed; retrying");
                return false;
            }
        }
        true
    }

    /// Merges and stores the records of another member, and returns the keys of those that changed. `has_more` says
    /// that further pages follow.
    async fn merge(
        &self,
        node: &NodeId,
        mut records: BTreeMap<String, VersionedRow>,
        sources: Sources,
        has_more: bool,
    ) -> Result<BTreeSet<String>, LedgerError> {
        let store = &self.accounts.store;
        store.read(|table| records.retain(|key, record| table.lacks(key, record))).await;
        if records.is_empty() {
            return Ok(BTreeSet::new());
        }
        // A table without a token key was never loaded, so assume that the records may revoke something.
        let may_restrict = store.read_with_unsaved(|table| {
            table.token_keys().is_empty()
                || records.iter().any(|(key, record)| table.may_restrict(key, record))
        });
        let may_restrict = may_restrict.await != Some(false) || has_more;
        let node = *node;
        let merged = store.change(move |table, now, view| {
            let provenance = Provenance::change(view, |own| own.sources.add(&node, &sources, now.time_ms))?;
            for (key, record) in &records {
                table.merge(key, record);
            }
            table.forget_tombstones(now.time_ms);
            Ok(((), provenance))
        });
        merged.await.map(|changed| changed.keys).inspect_err(|error| {
            if may_restrict && self.accounts.freshness.set_unstored(true) {
                tracing::error!(%error, "storing a change of the swarm's accounts failed; a node with logins refuses clients until that works");
            }
        })
    }

    /// Handles [`calls::SendAccounts`].
    pub async fn on_notice(&self, node: &NodeId, body: &[u8]) -> Response {
        let Some(notice) = calls::SendAccounts::read(body) else { return invalid() };
        let Some(checksum) = self.accounts.store.checksum() else { return Response::unknown() };
        let Notice { records, told, wait_ms, sources, .. } = notice;
        let merged = if notice.is_too_large {
            self.fetch(node).await
        } else {
            if records.is_empty() && notice.checksum != checksum {
                self.accounts.note_comparison(*node, true);
            }
            self.merge(node, records, sources, false).await.map_err(ExchangeError::from)
        };
        match merged {
            Ok(changed) if changed.is_empty() => {}
            Ok(changed) => {
                self.accounts.wake.notify_one();
                let wait = Duration::from_millis(wait_ms).min(ACCOUNTS_STORED_WITHIN);
                // Ignore the timeout: forwarding continues in the background, so the remaining members get the change
                // later.
                let _ = timeout(&*self.peers.runtime.clock, wait, self.pass_on(changed, told, wait)).await;
            }
            Err(error) => return Response::refusal(StatusCode::SERVICE_UNAVAILABLE, &error.to_string()),
        }
        let checksum = self.accounts.store.checksum().unwrap_or(checksum);
        let has_unstored = self.accounts.freshness.has_unstored();
        calls::SendAccounts::respond(&Receipt { checksum, is_current: self.is_current(), has_unstored })
    }

    /// Handles [`calls::ListAccounts`].
    pub async fn on_page_request(&self, body: &[u8]) -> Response {
        let Some(PageRequest { buckets, after }) = calls::ListAccounts::read(body) else { return invalid() };
        let is_current = self.is_current();
        let page = self.accounts.store.read(|table| {
            let mut page = Page { is_current, ..Page::default() };
            let mut bytes = 0;
            for (key, record) in table.differing(&buckets, &after) {
                if page.records.len() == PAGE_RECORDS || bytes > PAGE_BYTES {
                    page.next = page.records.last_key_value().map(|(key, _)| key.clone());
                    break;
                }
                bytes += serde_json::to_vec(record).map_or(0, |json| json.len());
                page.records.insert(key.clone(), record.clone());
            }
            page
        });
        let store = &self.accounts.store;
        let page = page.await;
        if store.is_distrusted() {
            return Response::unknown();
        }
        match (page, store.sources().ok()) {
            (Some(page), Some(sources)) => calls::ListAccounts::respond(&Page { sources, ..page }),
            _ => Response::unknown(),
        }
    }

    fn is_current(&self) -> bool {
        self.accounts.freshness.pending().is_none() && !self.accounts.freshness.has_unstored()
    }

    /// Sends JSON to a member, over a new connection if necessary.
    pub async fn ask<T: DeserializeOwned>(
        &self,
        node: &NodeId,
        request: Outgoing<T>,
    ) -> Result<T, PeerError> {
        parsed(self.peers.client.ask(node, request).await?)
    }
}

fn parsed<T: DeserializeOwned>(answer: Option<Reply<T>>) -> Result<T, PeerError> {
    Ok(answer.ok_or(PeerError::Status(StatusCode::NOT_FOUND))?.json()?)
}

fn invalid() -> Response {
    Response::refusal(StatusCode::BAD_REQUEST, "this is not a valid request about accounts")
}
