//! Brings the shared rows (the accounts, settings and keys of a swarm) up to date after this node has started or was
//! suspended, or after a member was excluded.
//!
//! A *token key* signs login tokens. Every swarm has one, so a node without a token key is a new member. A *sharer* is
//! a member that shares the accounts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dockless_meta::LedgerError;
use dockless_peers::fingerprint;
use dockless_registry::access::merge::{LOGINS_ROW, Stamp, TOKEN_KEY_ROWS, Table};
use dockless_registry::access::{is_exposed_key, token_key_row};
use dockless_registry::scans::{SCAN_KEY_ROWS, replacement_key_row};
use dockless_transport::{Member, SwarmToken as Token};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use super::{Exchange, ExchangeError, SharedAccounts};

/// How long a new member looks for others before it goes on alone. Multicast DNS may need five seconds.
const FIRST_SEARCH: Duration = Duration::from_secs(5);

/// How long a member keeps trying to reach the members that it knows.
pub const SEARCH: Duration = Duration::from_secs(2);

/// The number of members that are asked at the same time, in one round.
pub const ASKED_AT_ONCE: usize = 4;
/// The pause between two rounds.
const SEARCH_PAUSE: Duration = Duration::from_millis(50);

/// How long a member accepts logins without reaching any storage member that it knows.
const ISOLATED_AFTER_MS: u64 = 30 * 24 * 3_600_000;

/// The outcome of a search for members from which this node can catch up.
#[derive(PartialEq, Eq)]
pub enum Search {
    /// The node has the rows of the members that answered.
    Done,
    /// A member has different rows, but fetching them failed.
    Interrupted,
    /// No member answered.
    Alone,
}

impl Exchange {
    /// The known members that share the accounts.
    pub fn sharers(&self) -> Vec<Member> {
        self.peers.discovery.select(|member| member.shares_accounts.then(|| member.clone()))
    }

    /// Catches up with a member that is current itself, or, if there is none, with all members that answer.
    pub async fn search(&self) -> Search {
        let outcome = self.ask_members().await;
        if outcome == Search::Done {
            self.accounts.is_awaiting_rows.store(false, Ordering::SeqCst);
        }
        outcome
    }

    /// Whether a node without a token key must wait for the rows of other members, instead of beginning a swarm alone.
    fn must_await_rows(&self) -> bool {
        let discovery = &self.peers.discovery;
        let expects_members =
            discovery.members().is_empty() && discovery.expects_members() && !self.peers.is_only_member();
        self.accounts.is_awaiting_rows.load(Ordering::SeqCst)
            && (expects_members || !self.sharers().is_empty())
    }

    async fn ask_members(&self) -> Search {
        let clock = &self.accounts.runtime.clock;
        let peers = &self.peers;
        let is_new = self.accounts.store.read(|table| table.token_keys().is_empty()).await == Some(true);
        let begun = clock.monotonic();
        let mut asked = BTreeSet::new();
        let mut outcome = Search::Alone;
        loop {
            let mut members = self.sharers();
            let knows_sharers = !members.is_empty();
            members.retain(|member| !asked.contains(&member.node));
            members.sort_by_key(|member| (!member.connected, std::cmp::Reverse(member.seen_ms)));
            // A new member asks one member at a time, because it would fetch everything from each.
            members.truncate(if is_new { 1 } else { ASKED_AT_ONCE });
            let mut repairs = FuturesUnordered::new();
            for member in &members {
                repairs.push(async move { (member, self.repair(&member.node).await) });
            }
            while let Some((member, repaired)) = repairs.next().await {
                // The flag says whether the member is current itself. Stop if it is, or if this node cannot store rows.
                match repaired {
                    Ok((_, true)) | Err(ExchangeError::Unstored(_)) => return Search::Done,
                    Ok((_, false)) => outcome = Search::Done,
                    Err(ExchangeError::Interrupted(_)) if outcome == Search::Alone => {
                        outcome = Search::Interrupted
                    }
                    // The member may be reconnecting, so ask it again in the next round.
                    Err(_) if is_new || member.connected => continue,
                    Err(_) => {}
                }
                asked.insert(member.node);
            }
            let has_met_one = !peers.discovery.select(|member| member.is_ready().then_some(())).is_empty();
            let limit = if members.is_empty() {
                // Only a new member that knows no sharer yet keeps looking for one.
                if !is_new || knows_sharers || peers.is_only_member() {
                    return outcome;
                }
                if has_met_one { SEARCH / 2 } else { FIRST_SEARCH }
            } else if is_new {
                FIRST_SEARCH
            } else {
                SEARCH
            };
            if clock.monotonic() > begun + limit {
                return outcome;
            }
            if members.is_empty() || members.iter().any(|member| !asked.contains(&member.node)) {
                clock.sleep(SEARCH_PAUSE).await;
            }
        }
    }

    /// Checks whether the node is still in the same swarm after its swarm secret has changed. The swarm is the same if
    /// a member knows one of the node's token keys.
    pub async fn confirm_swarm(&self, token: &Token) {
        let clock = &self.accounts.runtime.clock;
        let store = &self.accounts.store;
        let freshness = &self.accounts.freshness;
        let Some(member) = self.sharers().into_iter().find(Member::is_ready) else {
            // No member can be asked. Once the first search is over, stop holding back the requests of clients.
            let is_over = self.peers.joined_at.is_none_or(|at| clock.monotonic() > at + FIRST_SEARCH);
            if let Some(doubts) = freshness.pending()
                && is_over
            {
                freshness.clear(doubts);
            }
            return;
        };
        let Ok(page) = self.page_of(&member.node, TOKEN_KEY_ROWS).await else { return };
        let mut keys = page.records.keys().filter(|key| key.starts_with(TOKEN_KEY_ROWS));
        let confirmed = async {
            // A common key means the same swarm. Without one, the swarm is another, but only a current member proves
            // that.
            if keys.any(|key| store.has_row(key) == Ok(true)) {
                freshness.doubt();
                store.set_marker(Some(&fingerprint(token))).await?;
                store.resume().await?;
            } else if page.is_current {
                tracing::warn!(
                    "the configured token is that of another swarm, so this node keeps its accounts separate; `dockless swarm merge` adds them"
                );
                store.end().await?;
            } else {
                return Ok(false);
            }
            Ok::<_, LedgerError>(true)
        };
        match confirmed.await {
            Ok(is_decided) => self.accounts.set_unconfirmed(!is_decided),
            Err(error) => tracing::debug!(%error, "recording the swarm of the accounts failed; retrying"),
        }
    }

    /// Creates the swarm's token key, and turns logins on if this node has accounts, unless a member has already done
    /// so. `exclusions` is the number of members that were ever excluded.
    pub async fn add_missing_rows(&self, exclusions: usize) {
        let has_accounts = self.accounts.access.accounts().is_some();
        let lacking = |table: &Table| {
            (table.token_keys().is_empty(), has_accounts && table.record(LOGINS_ROW).is_none())
        };
        let Some((lacks_key, lacks_logins)) = self.accounts.store.read(lacking).await else { return };
        // The key would make the node count as established, also after a restart.
        let is_unreached = lacks_key && self.must_await_rows();
        self.accounts.freshness.set_unreached(is_unreached);
        if is_unreached {
            // A search that has found nobody is repeated when a member is in reach.
            if self.sharers().iter().any(Member::is_ready) {
                self.accounts.freshness.doubt();
            }
            return;
        }
        let key = lacks_key.then(|| token_key_row(&self.accounts.runtime, exclusions));
        if !lacks_key && !lacks_logins {
            return;
        }
        let add = move |table: &mut Table, now| {
            let rows = Vec::from_iter(key.map(|(key, text)| (key, Some(text))));
            write_own(table, &rows, now);
            if lacks_logins {
                require_logins(table, now);
            }
        };
        match self.accounts.store.edit(add).await {
            Ok(keys) => drop(self.announce(&keys).await),
            Err(error) => tracing::debug!(%error, "storing the first shared rows failed; retrying"),
        }
    }

    /// Records whether the node has reached no storage member for too long.
    pub fn note_isolation(&self) {
        let members = self.sharers();
        let now_ms = self.accounts.runtime.clock.unix_ms();
        let is_isolated = self.accounts.freshness.is_out_of_touch()
            && members.iter().any(|member| !member.is_cache)
            && members
                .iter()
                .all(|member| !member.connected && now_ms.saturating_sub(member.seen_ms) > ISOLATED_AFTER_MS);
        if self.accounts.freshness.set_isolated(is_isolated)
            && let Some(problem) = self.accounts.problem()
        {
            tracing::error!("{problem}");
        }
    }
}

impl SharedAccounts {
    /// Replaces the keys that sign tokens and seal scan results, if an excluded member may know them. `exclusions` is
    /// the number of members that were ever excluded.
    pub async fn replace_exposed_keys(self: &Arc<Self>, exclusions: usize) -> Result<(), LedgerError> {
        let exposed = move |table: &Table| -> Vec<String> {
            table
                .token_keys()
                .into_iter()
                .map(|(key, _)| key)
                .filter(|key| is_exposed_key(key, exclusions))
                .collect()
        };
        if !self.is_shared() || self.store.read(exposed).await.is_some_and(|keys| keys.is_empty()) {
            return Ok(());
        }
        let token_key = token_key_row(&self.runtime, exclusions);
        let scan_key = replacement_key_row(&self.runtime);
        let keys = self.store.edit(move |table, now| {
            let exposed = exposed(table);
            if exposed.is_empty() {
                return;
            }
            let are_all_exposed = table.token_keys().len() == exposed.len();
            let token_key = are_all_exposed.then_some(token_key);
            let old = exposed.into_iter().chain(table.keys(SCAN_KEY_ROWS).cloned());
            let mut rows: Vec<_> = old.map(|key| (key, None)).collect();
            rows.extend(token_key.into_iter().chain([scan_key]).map(|(key, text)| (key, Some(text))));
            write_own(table, &rows, now);
        });
        let keys = keys.await?;
        if let Some(exchange) = self.exchange() {
            exchange.announce(&keys).await;
        }
        Ok(())
    }
}

/// Turns the logins of a swarm on, unless they have ever been turned on or off.
pub fn require_logins(table: &mut Table, now: Stamp) {
    if table.record(LOGINS_ROW).is_none() {
        write_own(table, &[(LOGINS_ROW.to_owned(), Some(r#"{"version":1,"value":true}"#.to_owned()))], now);
    }
}

/// Writes rows that this node has made itself, which cannot fail. A row without a value is deleted.
fn write_own(table: &mut Table, rows: &[(String, Option<String>)], now: Stamp) {
    table.write(rows, now).expect("only the rows of users and organisations can be unreadable");
}
