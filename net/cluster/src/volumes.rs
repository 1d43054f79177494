//! Runs the raft group that orders the changes of volumes.
//!
//! The cluster's first raft group replicates the ledger, the registry's metadata. Volumes have a second group with its
//! own log and connections, so that their writes do not delay the commands of the registry. A cluster founds the second
//! group when its first volume is created, and keeps the members of both groups equal. The *engine* applies the group's
//! commands to the volumes.

mod membership;
mod replicas;
mod server;

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dockless_volume::Engine;
use openraft::Config;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::sync::watch;

pub(crate) use self::membership::forget_group;
use crate::log::RaftLog;
use crate::machine::Tickets;
use crate::network::Network;
use crate::raft_member::{RaftMember, config};
use crate::volume_group::{Group, VolumeMachine};

/// How long saving the state may take.
const SAVE_MAX: Duration = Duration::from_secs(5);

/// The lower limit of the election timeout. Both limits are longer than the ledger's, because large writes keep disks
/// and links busy.
const ELECTION_MIN_MS: u64 = 500;
/// The upper limit of the election timeout.
const ELECTION_MAX_MS: u64 = 1_000;

/// The size at which the older half of the log is cut off (purged). The limit is needed because the log is also kept in
/// memory.
const CUT_AT_BYTES: usize = 16 << 20;

/// The minimum time between two cuts, and between two requests for a snapshot.
const CUT_PAUSE: Duration = Duration::from_millis(50);

/// How long a leader that hands over waits for its successor.
const HAND_OVER_MAX: Duration = Duration::from_secs(1);

/// Runs the second raft group, which orders the changes of volumes.
pub(crate) struct VolumeRaft {
    pub(crate) member: Arc<RaftMember>,
    /// A handle to itself, for the tasks that it spawns.
    this: Weak<Self>,
}

impl VolumeRaft {
    pub(crate) fn new(member: Arc<RaftMember>) -> Arc<Self> {
        Arc::new_cyclic(|this| Self { member, this: this.clone() })
    }

    /// Connects this node's engine to the cluster, which replicates the volumes from then on.
    pub(crate) async fn attach_volumes(self: &Arc<Self>, engine: Arc<Engine>) -> io::Result<()> {
        if self.member.volumes.attached.set(engine.clone()).is_err() {
            return Ok(());
        }
        engine.join(replicas::for_engine(self)).await.map_err(io::Error::other)?;
        let disk = self.member.runtime.disk.clone();
        let directory = self.member.volumes.directory.clone();
        // Start the group if its directory exists: after a crash, the ledger may not show yet that the group was
        // founded.
        let has_log = self.member.runtime.blocking("volumes-look", move || disk.stat(&directory).is_ok());
        if has_log.await.map_err(io::Error::other)? {
            self.start_volume_group().await?;
        }
        self.member.runtime.spawn("cluster volumes", self.clone().keep_volume_group());
        Ok(())
    }

    /// Starts the raft, unless it is running already.
    async fn start_volume_group(&self) -> io::Result<&Group> {
        let engine = self.member.volumes.engine().ok_or_else(|| io::Error::other("the node is starting"))?;
        let start = async || {
            let runtime = self.member.runtime.clone();
            let directory = self.member.volumes.directory.clone();
            let engine = engine.clone();
            let tickets = Arc::new(Tickets::default());
            let machine_tickets = tickets.clone();
            let open = move || {
                let log = RaftLog::open(&runtime, &directory.join("log"), &mut |_| {}, || Ok(()))
                    .map_err(io::Error::other)?;
                Ok::<_, io::Error>((log, VolumeMachine::open(runtime, engine, &directory, machine_tickets)?))
            };
            let (log, machine) =
                self.member.runtime.blocking("volumes-open", open).await.map_err(io::Error::other)??;
            let network = Network {
                runtime: self.member.runtime.clone(),
                peers: self.member.peers.clone(),
                election_floor: self.member.volumes.election_floor.clone(),
                ledger: None,
            };
            let config = Config {
                election_timeout_min: ELECTION_MIN_MS,
                election_timeout_max: ELECTION_MAX_MS,
                // Send entries before the leader has synced them, so that all members sync their disks at the same
                // time.
                broadcast_submitted_on_append: Some(true),
                ..Config::clone(&*config().map_err(io::Error::other)?)
            };
            let applied = machine.applied();
            let begun = machine.begun.clone();
            let raft = openraft::Raft::new(self.member.id, Arc::new(config), network, log.clone(), machine);
            let raft = Box::pin(raft).await.map_err(io::Error::other)?;
            if let Some(this) = self.this.upgrade() {
                self.member.runtime.spawn("cluster volume log", this.cut_volume_log(applied.clone()));
            }
            Ok(Group { raft, log, tickets, applied, begun, changing_members: tokio::sync::Mutex::default() })
        };
        self.member.volumes.group.get_or_try_init(start).await
    }

    /// Keeps the log short. The newer half stays, for members that are a little behind.
    async fn cut_volume_log(self: Arc<Self>, mut applied: watch::Receiver<u64>) {
        // The last applied entry when the log was half full. The next cut ends there.
        let mut halfway_entry = None;
        while !self.member.stopping.is_requested() {
            let index = *applied.borrow_and_update();
            let group = self.member.volumes.group.get();
            let bytes = group.map_or(0, |group| group.log.bytes());
            let cut = if bytes >= CUT_AT_BYTES / 2 { *halfway_entry.get_or_insert(index) } else { 0 };
            if let Some(group) = group
                && bytes >= CUT_AT_BYTES
            {
                self.save_volumes(group, cut).await;
                // An error means that the raft has ended, which the next command reports.
                let _ = group.raft.trigger().purge_log(cut).await;
                halfway_entry = Some(index);
                self.member.pause(CUT_PAUSE).await;
            } else if applied.changed().await.is_err() {
                return;
            }
        }
    }

    /// Saves a snapshot that includes the entries up to `index`. Returns whether that was done in time.
    async fn save_volumes(&self, group: &Group, index: u64) -> bool {
        let is_saved =
            || group.raft.metrics().borrow_watched().snapshot.map_or(0, |saved| saved.index) >= index;
        let until = self.member.runtime.clock.monotonic() + SAVE_MAX;
        // Repeat the request, because the raft ignores it while it saves an earlier state.
        while !is_saved()
            && self.member.runtime.clock.monotonic() < until
            && group.raft.trigger().snapshot().await.is_ok()
        {
            self.member.runtime.clock.sleep(CUT_PAUSE).await;
        }
        is_saved()
    }

    /// Saves a snapshot with everything that the engine has applied. Returns whether that was done in time.
    async fn save_applied_volumes(&self) -> bool {
        match self.member.volumes.group.get() {
            Some(group) => self.save_volumes(group, group.begun.load(Ordering::SeqCst)).await,
            None => !self.has_volume_group(),
        }
    }

    /// If this node leads the group, hands over to the voter with the longest log.
    pub(crate) async fn hand_volumes_over(&self) {
        let Some(group) = self.member.volumes.group.get() else { return };
        if group.leader() != Some(self.member.id) {
            return;
        }
        let members = group.members();
        let others =
            group.replicated().into_iter().filter(|(id, _)| *id != self.member.id && members.is_voter(*id));
        if let Some((next, _)) = others.max_by_key(|(_, index)| *index)
            && group.raft.trigger().transfer_leader(next).await.is_ok()
        {
            self.member
                .wait_until(HAND_OVER_MAX, || group.leader().is_some_and(|leader| leader != self.member.id))
                .await;
        }
    }

    /// The number of voters; 0 while a membership change is under way.
    #[cfg(test)]
    pub(crate) fn volume_voters(&self) -> usize {
        let voters = self.member.volumes.group.get().map(|group| group.members().voters).unwrap_or_default();
        if let [voters] = &voters[..] { voters.len() } else { 0 }
    }

    /// Ends the raft.
    pub(crate) async fn stop_volumes(&self) {
        // Unlike `get`, this call waits for a start that is under way. Its initializer fails, so it starts nothing.
        if let Ok(group) = self.member.volumes.group.get_or_try_init(async || Err(())).await
            && let Err(error) = group.raft.shutdown().await
        {
            tracing::warn!(%error, "the raft of volumes did not shut down cleanly");
        }
    }
}
