//! This node in the raft group of its cluster: what it knows of the leader and the members. All other components of a
//! member use this module.
//!
//! The raft group replicates the ledger. The ledger is the registry's metadata; each node keeps it in database tables.
//! Volumes have a second raft group. To *cut* the log is to purge its old entries. The *roster* is a file with what
//! this node has learned outside the log.

mod proposals;
mod visible;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dockless_meta::{LedgerError, Replica};
use dockless_registry::InternalRegistry;
use dockless_runtime::{Runtime, Shutdown, ShutdownTrigger, Worker};
use dockless_store::BlobStore;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{Config, Instant as _, SnapshotPolicy};
use parking_lot::Mutex;
use tokio::sync::watch;

pub(crate) use self::proposals::Proposals;
pub(crate) use self::visible::{SHOWN_WITHIN, Visible};
use crate::backlog::{Backlog, has_no_blobs};
use crate::contact::{AGREED_WITHIN, Contact, Following};
use crate::entry::{AppliedLog, LeaderId, Members, Node, from_json};
use crate::filling::{Filling, Goal, LastEntries};
use crate::keyring::Keyring;
use crate::leader_reach::LeaderReach;
use crate::log::RaftLog;
use crate::log_hold::LogHold;
use crate::machine::{Raft, Tickets};
use crate::message::{Answer, Request, Seen};
use crate::peers::Peers;
use crate::profile::Profile;
use crate::rollback::ElectionFloor;
use crate::roster::{Exclusion, RosterFile};
use crate::volume_group::MemberVolumes;

/// The interval of the leader's heartbeats.
const HEARTBEAT_MS: u64 = 100;
/// The shortest time for which a follower waits for a heartbeat before it starts an election.
const ELECTION_MIN_MS: u64 = 300;
/// The longest time for which a follower waits for a heartbeat before it starts an election.
const ELECTION_MAX_MS: u64 = 600;

/// The number of entries after which the log is cut.
const CUT_AFTER_ENTRIES: u64 = 10_000;
/// The number of entries that a cut keeps for nodes that are a little behind.
const KEPT_ENTRIES: u64 = 1_000;

/// The log is cut early when its commands take more bytes of memory than this.
const CUT_AFTER_BYTES: usize = 64 << 20;
/// The number of entries that an early cut keeps.
const KEPT_ENTRIES_MIN: u64 = 16;

/// A leader refuses writes if no majority has answered it for this long.
pub(crate) const ANSWERED_WITHIN: Duration = Duration::from_millis(1_500);

/// How often a node checks that it keeps up with a leader that has a majority.
const LOOK_EVERY: Duration = Duration::from_millis(300);

/// How often changes become durable in the tables.
const CHECKPOINT_EVERY: Duration = Duration::from_secs(1);

/// How long a node that starts waits until it follows its cluster.
const RECOVERY_MAX: Duration = Duration::from_secs(5);

/// The polling interval while waiting for a state of the raft.
const POLL_EVERY: Duration = Duration::from_millis(10);

/// How long a leader that hands over waits for its successor to take over.
const HAND_OVER_MAX: Duration = Duration::from_secs(2);

/// How long the status waits for a change that is being committed, so that a busy cluster does not look behind.
const COMMITTED_WITHIN: Duration = Duration::from_millis(500);

/// The content of this node, once its registry has started.
pub(crate) struct Content {
    pub(crate) registry: InternalRegistry,
    pub(crate) blobs: Arc<dyn BlobStore>,
}

/// This node in its cluster.
pub(crate) struct RaftMember {
    pub(crate) runtime: Runtime,
    pub(crate) id: u64,
    pub(crate) node: Node,
    pub(crate) peers: Arc<Peers>,
    pub(crate) raft: Raft,
    pub(crate) log: RaftLog,
    pub(crate) log_hold: Arc<LogHold>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) tickets: Arc<Tickets>,
    /// The term of the last applied entry.
    pub(crate) term: watch::Receiver<u64>,
    pub(crate) content: Arc<OnceLock<Content>>,
    pub(crate) profile: Mutex<Arc<Profile>>,
    pub(crate) keyring: Arc<Keyring>,
    pub(crate) backlog: Backlog,
    pub(crate) filling: Filling,
    pub(crate) visible: Visible,
    pub(crate) volumes: MemberVolumes,
    pub(crate) proposals: Proposals,
    pub(crate) contact: Contact,
    pub(crate) leader_reach: LeaderReach,
    /// Held by the leader while it changes the members or the secret.
    pub(crate) changing_members: tokio::sync::Mutex<()>,
    pub(crate) roster: RosterFile,
    pub(crate) election_floor: Arc<ElectionFloor>,
    /// Whether the other members report that a second running node has this node's key.
    pub(crate) is_duplicate: AtomicBool,
    pub(crate) stop: ShutdownTrigger,
    pub(crate) stopping: Shutdown,
}

pub(crate) fn config() -> Result<Arc<Config>, openraft::ConfigError> {
    let config = Config {
        cluster_name: "dockless".to_owned(),
        heartbeat_interval: HEARTBEAT_MS,
        election_timeout_min: ELECTION_MIN_MS,
        election_timeout_max: ELECTION_MAX_MS,
        enable_pre_vote: Some(true),
        // A restarted leader must be elected again, because a leader sends entries before its own disk has them. If it
        // led again in the same term after a power cut, it would write different entries at indexes that the followers
        // already have.
        enable_leader_restore: Some(false),
        // A follower whose disk was rolled back gets the entries again. The `rollback` module keeps elections safe in
        // that case.
        allow_log_reversion: Some(true),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(CUT_AFTER_ENTRIES),
        max_in_snapshot_log_to_keep: KEPT_ENTRIES,
        // A node that is further behind gets the whole state.
        replication_lag_threshold: 2 * CUT_AFTER_ENTRIES,
        ..Config::default()
    };
    config.validate().map(Arc::new)
}

impl RaftMember {
    /// Waits a limited time until this node follows its cluster. Without a majority, the node continues with the data
    /// that it has.
    pub(crate) async fn catch_up(&self) {
        if !self.wait_until(RECOVERY_MAX, || self.check().is_ok() || self.exclusion().is_some()).await {
            tracing::warn!("this node reaches no quorum of its cluster; it serves the images that it has");
        }
    }

    /// Waits until a condition holds, `limit` has passed, or the node stops. Returns whether the condition holds.
    pub(crate) async fn wait_until(&self, limit: Duration, holds: impl Fn() -> bool) -> bool {
        let until = self.runtime.clock.monotonic() + limit;
        while !holds() {
            if self.stopping.is_requested() || self.runtime.clock.monotonic() > until {
                return false;
            }
            self.pause(POLL_EVERY).await;
        }
        true
    }

    /// The number of the last applied entry.
    pub(crate) fn applied(&self) -> u64 {
        *self.replica.applied().borrow()
    }

    /// The leader that this node knows of, with its term.
    pub(crate) fn leader(&self) -> Option<LeaderId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.vote.leader_id;
        (metrics.vote.committed && metrics.current_leader == Some(leader.node_id)).then_some(leader)
    }

    /// Whether a leader has contacted this node. That can happen before this node knows the members.
    pub(crate) fn has_heard_leader(&self) -> bool {
        self.raft.metrics().borrow_watched().vote.committed
    }

    /// The members of the cluster.
    pub(crate) fn members(&self) -> Members {
        self.raft.metrics().borrow_watched().membership_config.membership().into()
    }

    /// The members without this node.
    pub(crate) fn others(&self) -> BTreeMap<u64, Node> {
        let mut nodes = self.members().nodes;
        nodes.remove(&self.id);
        nodes
    }

    /// The members as of the last applied entry; `None` if they cannot be read from the tables.
    pub(crate) fn applied_members(&self) -> Option<Members> {
        let Ok(Some(row)) = self.replica.progress() else { return None };
        Some(from_json::<AppliedLog>(&row, "progress in the tables").ok()?.members)
    }

    /// Whether a node is or may become a member, according to this node's log and tables.
    pub(crate) fn has_member(&self, id: u64) -> bool {
        self.members().nodes.contains_key(&id)
            || self.applied_members().is_none_or(|members| members.nodes.contains_key(&id))
    }

    /// Whether this node has ever had the state of its cluster.
    pub(crate) fn is_admitted(&self) -> bool {
        if self.roster.get().admitted {
            return true;
        }
        let admitted = self.applied_members().is_some_and(|members| members.nodes.contains_key(&self.id));
        if admitted {
            self.roster.update(|roster| roster.admitted = true);
        }
        admitted
    }

    /// Whether this new member still has to copy blobs or volumes of its cluster. Files that no member has do not
    /// count.
    pub(crate) fn is_filling(&self) -> bool {
        if !self.roster.get().is_filling {
            return false;
        }
        let Goal { entries, lacked_by_all } = self.filling.goal();
        let LastEntries { ledger, volumes } = match entries {
            Some(entries) => entries,
            None if self.others().is_empty() => LastEntries { ledger: self.applied(), volumes: 0 },
            None => return true,
        };
        if !self.is_admitted() {
            return true;
        }
        // Read the entry numbers before the counts, so that the counts cover all entries up to the goal.
        let engine = self.volumes.engine();
        let has_entries = self.backlog.compared.load(Ordering::Relaxed) >= ledger
            && (engine.is_none() || self.volumes.applied() >= volumes);
        let missing_blobs = self.backlog.missing.load(Ordering::Relaxed);
        let missing_files = missing_blobs + engine.map_or(0, |engine| engine.chunks_to_copy());
        // Files count as lost if every other member lacks at least as many, and no member could send the missing blobs.
        let lacks_only_lost_files = missing_files <= lacked_by_all
            && (missing_blobs == 0 || self.filling.lacks_only_lost_blobs.load(Ordering::Relaxed));
        let is_filled = has_entries && lacks_only_lost_files;
        if is_filled {
            self.roster.update(|roster| roster.is_filling = false);
        }
        !is_filled
    }

    /// Refuses until this node has had the state of its cluster.
    pub(crate) fn check_admitted(&self) -> Result<(), LedgerError> {
        if self.is_admitted() {
            return Ok(());
        }
        Err(LedgerError::Unavailable("this node has not joined its cluster yet: try again later".to_owned()))
    }

    /// Why this node is excluded from the cluster; `None` if it is not.
    pub(crate) fn exclusion(&self) -> Option<Exclusion> {
        let duplicate = self.is_duplicate.load(Ordering::Relaxed).then_some(Exclusion::Duplicate);
        self.roster.get().exclusion.or(duplicate)
    }

    /// Ends this node's part in the cluster for good.
    pub(crate) fn exclude(&self, exclusion: Exclusion) {
        // Support no candidate in any further election of either raft group.
        self.election_floor.set(None);
        self.volumes.election_floor.set(None);
        self.roster.update(|roster| roster.exclusion = roster.exclusion.or(Some(exclusion)));
    }

    /// Whether other members are known to serve pulls better than this node.
    pub(crate) fn is_left_behind(&self) -> bool {
        if !self.is_admitted() || self.exclusion().is_some() {
            return true;
        }
        self.contact.others_take_changes() && self.check().is_err()
    }

    /// Whether this node leads and a majority answered it a moment ago.
    pub(crate) fn leads(&self) -> bool {
        if self.exclusion().is_some() {
            return false;
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        // The only voter of a cluster gets no answers, and needs none.
        let is_alone = metrics.membership_config.membership().voter_ids().eq([self.id]);
        metrics.current_leader == Some(self.id)
            && (is_alone || metrics.last_quorum_acked.is_none_or(|at| at.elapsed() < ANSWERED_WITHIN))
    }

    /// The status of this node.
    pub(crate) fn own_status(&self) -> Seen {
        let applied = self.applied();
        // Whether the count of missing blobs covers all applied entries.
        let is_compared = match self.content.get() {
            Some(_) => self.backlog.compared.load(Ordering::Relaxed) >= applied,
            None => has_no_blobs(&self.replica.view()),
        };
        let missing = self.backlog.missing.load(Ordering::Relaxed);
        // Read the entry number before the count, so that the count covers all entries that are reported as applied.
        let volumes_applied = self.volumes.applied();
        let chunks = self.volumes.engine().map_or(0, |engine| engine.chunks_to_copy());
        let writable = self.check().is_ok();
        let committed = self.raft.metrics().borrow_watched().local_committed.map_or(0, |id| id.index);
        Seen {
            leader: self.leader().map(|leader| leader.node_id),
            leads: self.leads(),
            applied,
            committed,
            // Report at least one missing blob while entries are unchecked or still to come: they may have blobs that
            // this node lacks.
            missing: chunks + if is_compared && !self.is_left_behind() { missing } else { missing.max(1) },
            writable,
            knows_you: true,
            excludes_you: None,
            excluded: self.exclusion().is_some(),
            last: self.log.last().map(Into::into),
            volumes_applied,
            unreachable_leader: self.leader_reach.unreachable_leader(),
            announcement: Some(self.announcement()),
        }
    }

    /// Fails unless this node follows a cluster that takes changes.
    pub(crate) fn check(&self) -> Result<(), LedgerError> {
        if self.stopping.is_requested() {
            return Err(LedgerError::Stopped);
        }
        if let Err(fatal) = &self.raft.metrics().borrow_watched().running_state {
            return Err(LedgerError::Failed(fatal.to_string()));
        }
        if let Some(exclusion) = self.exclusion() {
            return Err(LedgerError::Unavailable(exclusion.to_string()));
        }
        self.check_admitted()?;
        self.runtime.disk_watch.check()?;
        let why = match self.contact.following(self.runtime.clock.monotonic()) {
            Following::Current => return Ok(()),
            Following::Behind => "this node is behind its cluster: try another node, or again later",
            Following::NoQuorum => "the cluster takes no changes, because it has no quorum: try again later",
        };
        Err(LedgerError::Unavailable(why.to_owned()))
    }

    /// Notes that this node follows a majority now.
    pub(crate) fn note_agreement(&self) {
        self.contact.note_agreement(self.runtime.clock.monotonic());
    }

    /// Whether this node has applied the entries up to `index`, and an entry of `term` or a later term.
    fn has_applied(&self, term: u64, index: u64) -> bool {
        *self.term.borrow() >= term && self.applied() >= index
    }

    /// The last entry that the leader has committed, if it has a majority and counts this node as a member.
    async fn leader_progress(&self, leader: LeaderId) -> Option<u64> {
        let seen = self.status_of(self.members().nodes.get(&leader.node_id)?).await?;
        (seen.leads && seen.knows_you).then_some(seen.applied.max(seen.committed))
    }

    /// Waits until this node has applied what the leader has committed now. Returns at once if it follows no majority.
    pub(crate) async fn reach_leader(&self) -> Result<(), LedgerError> {
        let until = self.runtime.clock.monotonic() + AGREED_WITHIN;
        while self.check().is_ok() {
            if let Some(leader) = self.leader()
                && let Some(index) = self.leader_progress(leader).await
                && self.wait_until(ANSWERED_WITHIN, || self.has_applied(leader.term, index)).await
            {
                break;
            }
            if self.runtime.clock.monotonic() > until {
                let why = "this node is behind its cluster: try another node, or again later";
                return Err(LedgerError::Unavailable(why.to_owned()));
            }
            self.pause(POLL_EVERY).await;
        }
        Ok(())
    }

    /// Checks regularly whether this node keeps up with a leader that a majority follows.
    pub(crate) async fn watch_majority(self: Arc<Self>) {
        let mut logged_leader = None;
        while !self.stopping.is_requested() {
            if let Err(error @ LedgerError::Failed(_)) = self.check() {
                tracing::error!(%error, "the raft of the ledger has failed; this node no longer receives the changes of its cluster");
                return;
            }
            let leader = self.leader();
            // The term and the entry that this node must reach; `None` if no leader with a majority answers.
            let goal = match leader {
                Some(leader) => self.leader_progress(leader).await.map(|index| (leader.term, index)),
                None => None,
            };
            self.contact.note_leader_answer(goal.is_some());
            // Wait for an entry of the leader's own term too. Only after that entry has a new leader committed all
            // acknowledged changes.
            if let Some((term, index)) = goal
                && self.wait_until(AGREED_WITHIN, || self.has_applied(term, index)).await
            {
                self.note_agreement();
                if logged_leader != leader {
                    logged_leader = leader;
                    let node = leader.and_then(|leader| self.members().nodes.remove(&leader.node_id));
                    tracing::info!(leader = node.unwrap_or_default().name, "the cluster has a leader");
                }
            } else if let Err(LedgerError::Unavailable(why)) = self.check()
                && logged_leader.is_some()
            {
                logged_leader = None;
                tracing::warn!(why, "this node refuses changes; pulls continue");
            }
            if goal.is_some() {
                self.pause(LOOK_EVERY).await;
            } else {
                self.wait_until(LOOK_EVERY, || self.leader() != leader).await;
            }
        }
    }

    /// The status of another node; `None` if it does not answer, or is refused because of its release.
    pub(crate) async fn status_of(&self, node: &Node) -> Option<Seen> {
        self.peers.check_release(&node.key).ok()?;
        self.status_of_any_release(node).await
    }

    pub(crate) async fn status_of_any_release(&self, node: &Node) -> Option<Seen> {
        if node.key == self.node.key {
            return Some(self.own_status());
        }
        let request = Request::Look { from: self.id, announcement: None };
        match self.peers.ask(node, &request, &[], ANSWERED_WITHIN).await {
            Ok(Answer::Seen(seen)) => Some(seen),
            _ => None,
        }
    }

    /// The status of each of these members that answers.
    pub(crate) async fn statuses_of(&self, members: &Members) -> BTreeMap<u64, Seen> {
        let looking: Vec<_> = members.nodes.values().map(|node| self.status_of(node).boxed()).collect();
        let answers = members.nodes.keys().zip(join_all(looking).await);
        answers.filter_map(|(id, seen)| Some((*id, seen?))).collect()
    }

    /// The last entry in the leader's log, if it is slow to take effect. After a partition, the leader's heartbeats
    /// get through seconds before its entries do, and a change that was answered with 503 may be among them.
    pub(crate) async fn delayed_entry(&self, statuses: &BTreeMap<u64, Seen>) -> Option<u64> {
        let leader = statuses.values().find(|seen| seen.leads)?;
        let last = leader.last?.index;
        if leader.applied >= last || self.wait_until(COMMITTED_WITHIN, || self.applied() >= last).await {
            return None;
        }
        Some(last)
    }

    /// Makes changes durable in the tables, and cuts the log when it takes much memory.
    pub(crate) async fn keep_tables(self: Arc<Self>) {
        let mut applied = self.replica.applied();
        let mut has_failed = false;
        let mut worker =
            self.worker("writing a checkpoint of the tables", CHECKPOINT_EVERY).first_after(CHECKPOINT_EVERY);
        while worker.next_round().await {
            self.review_log_hold();
            // After a full disk, the checkpoint also makes the tables usable again.
            if !has_failed && !applied.has_changed().unwrap_or(false) {
                continue;
            }
            let index = *applied.borrow_and_update();
            let replica = self.replica.clone();
            let done = self.runtime.blocking("raft-checkpoint", move || replica.checkpoint()).await;
            let Ok(done) = done else { continue };
            has_failed = done.is_err();
            worker.record(&done);
            if self.log.bytes() > CUT_AFTER_BYTES && !self.log_hold.is_held(self.runtime.clock.monotonic()) {
                // Errors mean that the raft has ended, which `check` reports.
                let _ = self.raft.trigger().snapshot().await;
                let _ = self.raft.trigger().purge_log(index.saturating_sub(KEPT_ENTRIES_MIN)).await;
            }
        }
    }

    /// Reports each member's progress to the log hold, which delays a cut while a member catches up.
    fn review_log_hold(&self) {
        let matched = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let members = metrics.replication.iter().flatten();
            members.map(|(id, at)| (*id, at.map_or(0, |at| at.index))).collect()
        };
        let kept_from = self.applied().saturating_sub(KEPT_ENTRIES);
        self.log_hold.review(matched, kept_from, self.log.bytes(), self.runtime.clock.monotonic());
    }

    /// A worker that ends when the member stops.
    pub(crate) fn worker(&self, name: &'static str, period: Duration) -> Worker {
        Worker::every(&self.runtime, name, period).until(self.stopping.clone())
    }

    /// Sleeps for `time`, or until the member stops.
    pub(crate) async fn pause(&self, time: Duration) {
        let sleep = self.runtime.clock.sleep(time);
        tokio::select! {
            () = self.stopping.requested() => {}
            () = sleep => {}
        }
    }

    /// Transfers the leadership to the running voter that has the longest log.
    pub(crate) async fn hand_over(&self) {
        let members = self.members();
        let running = self.statuses_of(&members).await;
        let next = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let others = metrics.replication.iter().flatten();
            let voters = others.filter(|(id, _)| members.is_voter(**id) && running.contains_key(id));
            voters
                .filter(|(id, _)| **id != self.id)
                .max_by_key(|(id, at)| (at.map(|at| at.index), running[id].writable))
                .map(|(id, _)| *id)
        };
        let Some(next) = next else { return };
        if self.raft.trigger().transfer_leader(next).await.is_err() {
            return;
        }
        // Wait for the new leader. If the transfer fails, the other members elect one.
        self.wait_until(HAND_OVER_MAX, || self.leader().is_some_and(|leader| leader.node_id != self.id))
            .await;
    }
}
