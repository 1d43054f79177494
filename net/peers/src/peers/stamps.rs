//! Corrects the stamps (timestamps of changes) that a wrong clock has put into the future. Other members would refuse
//! these changes until that time.
//!
//! Of two versions of a tag or manifest, the one with the later stamp wins, and a correction must keep that order. Each
//! member corrects its own copies, and may stop at any moment because the clocks change again. So the older version
//! moves first, and the newer one then moves to just after it.
//!
//! Example: at 10:00, member A has a tag's first push with the stamp 11:00, and B has the second push with 11:01. B
//! waits. A moves its stamp to 10:00:00, and then B moves its stamp to 10:00:02. If B had moved first, the first push
//! would win until A had moved too.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dockless_meta::{NameChange, NewStamp, NodeId, Restamp};
use dockless_oci::{Reference, RepositoryName};
use dockless_registry::Error;
use dockless_runtime::{UnixTime, Worker};
use dockless_transport::Member;
use futures_util::future::join_all;
use parking_lot::Mutex;

use super::Peers;
use super::changes::ChangesQuery;

const CHECK_EVERY: Duration = Duration::from_secs(2);

/// The maximum number of checks during which a correction waits for another member.
///
/// Without a limit, a member that cannot correct its own copy would hold up this node for ever.
const WAITS_MAX: u32 = 10;

/// The number of names in one request, which keeps its query below 3 kB.
const NAMES_AT_ONCE: usize = 16;
/// The timeout for the response to one request.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// What this node knows about the stamps in its ledger (its metadata store).
pub struct Stamps {
    /// An upper bound for the times of all stamps in the ledger.
    latest_ms: AtomicU64,
    /// The repositories with replaced stamps, which are tracked here because the ledger emits no event for a replaced
    /// stamp.
    restamped: Mutex<BTreeSet<RepositoryName>>,
}

impl Default for Stamps {
    fn default() -> Self {
        Self { latest_ms: AtomicU64::new(u64::MAX), restamped: Mutex::default() }
    }
}

impl Stamps {
    /// Records that the ledger has got a stamp with this time.
    pub fn note(&self, time_ms: u64) {
        self.latest_ms.fetch_max(time_ms, Ordering::SeqCst);
    }

    /// Returns and forgets the repositories whose stamps were replaced.
    pub fn take_restamped(&self) -> BTreeSet<RepositoryName> {
        std::mem::take(&mut *self.restamped.lock())
    }
}

impl Peers {
    pub(super) async fn restamp(&self, names: Vec<Restamp>) -> Result<(), Error> {
        let repositories = Vec::from_iter(names.iter().map(|name| name.repository.clone()));
        let result = self.registry.restamp(names).await;
        self.stamps.restamped.lock().extend(repositories);
        result
    }

    /// Regularly corrects stamps that are in the future, until the node leaves the swarm.
    pub async fn keep_correcting_stamps(self: Arc<Self>) {
        let mut waits = 0;
        let mut worker = Worker::every(&self.runtime, "correcting timestamps in the future", CHECK_EVERY)
            .first_after(CHECK_EVERY);
        while worker.next_round().await {
            let latest_ms = self.stamps.latest_ms.load(Ordering::SeqCst);
            let Some(limit) = self.confirmed_limit().filter(|limit| UnixTime::from_ms(latest_ms) > *limit)
            else {
                waits = 0;
                worker.record(&Ok::<_, Error>(()));
                continue;
            };
            // Reset the bound. `correct_stamps` rebuilds it while it scans the ledger.
            self.stamps.latest_ms.store(0, Ordering::SeqCst);
            let corrected = self.clone().correct_stamps(limit.as_ms(), waits < WAITS_MAX).await;
            worker.record(&corrected);
            match corrected {
                Ok(0) => waits += 1,
                Ok(_) => waits = 0,
                Err(_) => self.stamps.note(latest_ms),
            }
        }
    }

    /// Moves the stamps after `limit_ms` to the present, keeping their order. Returns how many were moved.
    async fn correct_stamps(self: Arc<Self>, limit_ms: u64, may_wait: bool) -> Result<usize, Error> {
        let view = self.registry.stored().view()?;
        let peers = self.clone();
        let plausible_ms = self.newest_plausible().as_ms().min(limit_ms);
        let find = move || {
            let latest_valid_ms = Cell::new(0);
            let changes = view.find_changes(|change, _| {
                let time_ms = change.stamp.time_ms;
                peers.stamps.note(time_ms.min(limit_ms));
                if time_ms <= plausible_ms {
                    latest_valid_ms.set(latest_valid_ms.get().max(time_ms));
                }
                time_ms > limit_ms
            });
            changes.map(|changes| (changes, latest_valid_ms.get()))
        };
        let (mut changes, latest_valid_ms) =
            self.runtime.blocking("find timestamps in the future", find).await??;
        let mut elsewhere = self.known_elsewhere(&changes).await;
        let present_ms = self.runtime.clock.unix_ms();
        if present_ms > limit_ms {
            // The clock was set forward meanwhile. An old version would now get a later stamp than its successor, so
            // retry later. `u64::MAX` forces another scan.
            self.stamps.note(u64::MAX);
            return Ok(0);
        }
        if may_wait && let Some(waiting_ms) = first_that_waits(&changes, elsewhere.values(), limit_ms) {
            // Later changes of other names wait too, so that all keep their order.
            changes.retain(|change| change.stamp.time_ms < waiting_ms);
            self.stamps.note(waiting_ms);
        }
        let count = changes.len();
        if count == 0 {
            return Ok(0);
        }
        tracing::warn!(count, "changes were made while a clock was ahead; they count as made now");
        let times = Vec::from_iter(BTreeSet::from_iter(changes.iter().map(|change| change.stamp.time_ms)));
        elsewhere.retain(|_, known| known.stamp.time_ms <= limit_ms);
        // New stamps must be later than the stamps at other members. A stamp that is only minutes ahead is never
        // corrected, so it would otherwise win against the change that has replaced it.
        let superseded_ms = elsewhere.values().map(|known| known.stamp.time_ms).max().unwrap_or(0);
        // Those members may not answer, and this clock may be a little behind now. The manifest of a replaced tag still
        // has the stamp of that push here.
        let now_ms = present_ms.max(superseded_ms.max(latest_valid_ms) + 1);
        let names = changes.into_iter().map(|NameChange { repository, name, target, stamp, .. }| {
            let to_ms = match elsewhere.get(&(stamp.node, repository.clone(), name.clone())) {
                // The author has replaced this change, so date the outdated copy just before its successor.
                Some(successor) if successor.target != target => successor.stamp.time_ms.saturating_sub(1),
                _ => {
                    // Add one millisecond for each earlier stamp, to keep the order.
                    let rank = times.partition_point(|time_ms| *time_ms < stamp.time_ms);
                    now_ms + rank as u64
                }
            };
            Restamp { from_ms: Some(stamp.time_ms), to: NewStamp::Corrected(to_ms), repository, name }
        });
        self.restamp(names.collect()).await?;
        Ok(count)
    }

    /// Asks the connected members for their versions of the tags and manifests in `changes`. The key begins with the
    /// member that answered.
    async fn known_elsewhere(
        &self,
        changes: &[NameChange],
    ) -> BTreeMap<(NodeId, RepositoryName, Reference), NameChange> {
        let known_at = |member: Member| async move {
            let mut all = Vec::new();
            for of_repository in changes.chunk_by(is_same_repository) {
                for part in of_repository.chunks(NAMES_AT_ONCE) {
                    let names = Vec::from_iter(part.iter().map(|change| change.name.clone()));
                    let query = ChangesQuery { names: Some(&names), ..ChangesQuery::default() };
                    let Ok(known) = self.changes_of(&member, &part[0].repository, query, ANSWER_MAX).await
                    else {
                        return all;
                    };
                    for received in known.changes {
                        let key = (member.node, received.repository.clone(), received.name.clone());
                        all.push((key, received.change));
                    }
                }
            }
            all
        };
        let members = self.discovery.select(|member| member.connected.then(|| member.clone()));
        join_all(members.into_iter().map(known_at)).await.into_iter().flatten().collect()
    }
}

/// The time of the earliest of the `own` changes that must wait. A change waits while another member has an older
/// version whose stamp is still after `limit_ms`.
fn first_that_waits<'a>(
    own: &[NameChange],
    elsewhere: impl Iterator<Item = &'a NameChange>,
    limit_ms: u64,
) -> Option<u64> {
    let by_name = BTreeMap::from_iter(own.iter().map(|change| ((&change.repository, &change.name), change)));
    let waiting = elsewhere.filter(|other| other.stamp.time_ms > limit_ms).filter_map(|other| {
        let change = by_name.get(&(&other.repository, &other.name))?;
        let is_predecessor = other.stamp < change.stamp && other.target != change.target;
        is_predecessor.then_some(change.stamp.time_ms)
    });
    waiting.min()
}

fn is_same_repository(one: &NameChange, other: &NameChange) -> bool {
    one.repository == other.repository
}

#[cfg(test)]
mod tests {
    use dockless_meta::Stamp;
    use dockless_oci::Digest;

    use super::*;

    const LIMIT_MS: u64 = 1_000;

    /// The version of one tag that a member has. Members with higher numbers have later ones.
    fn version(member: u8) -> NameChange {
        NameChange {
            repository: RepositoryName::parse("app").unwrap(),
            name: Reference::parse("latest").unwrap(),
            target: Some(Digest::sha256(&[member])),
            stamp: Stamp { time_ms: 2 * LIMIT_MS + u64::from(member), node: NodeId([member; 32]) },
            accounts: false,
            signature: None,
            last_target: None,
        }
    }

    #[test]
    fn versions_keep_their_order_whichever_member_corrects_first() {
        // All sequences of six turns of three members, each followed by a round of all.
        for sequence in 0..3_usize.pow(6) {
            let mut versions = [0, 1, 2].map(version);
            let turns = (0..6).map(|turn| sequence / 3_usize.pow(turn) % 3).chain(0..3);
            for (now_ms, member) in (1..).zip(turns) {
                let own = &versions[member..=member];
                let is_in_future = own[0].stamp.time_ms > LIMIT_MS;
                if is_in_future && first_that_waits(own, versions.iter(), LIMIT_MS).is_none() {
                    versions[member].stamp.time_ms = now_ms;
                }
                assert!(versions.is_sorted_by_key(|one| one.stamp), "sequence {sequence}");
            }
            assert!(versions.iter().all(|one| one.stamp.time_ms <= LIMIT_MS), "sequence {sequence}");
        }
    }
}
