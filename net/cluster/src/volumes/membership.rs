//! Founds the raft group of volumes, and keeps its members equal to the members of the ledger's group. The ledger is
//! the cluster's metadata store, which has its own raft group. The ledger's leader does both tasks while it holds the
//! lock for membership changes.
//!
//! The founders are stored in a row of the ledger, so that all nodes begin the group with the same members. A node that
//! is removed leaves the group of volumes first, because the node stops as soon as it leaves the ledger's group.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::{AccountChange, Command, Ledger, LedgerError, View};
use dockless_runtime::{Backoff, ProblemKind, Worker, timeout};
use futures_util::FutureExt as _;
use futures_util::future::select_ok;
use openraft::ChangeMembers;

use crate::entry::{Members, Node};
use crate::member_error::MemberError;
use crate::message::{Request, VolumeRequest};
use crate::proposer::Proposer;
use crate::volume_group::Group;
use crate::volumes::VolumeRaft;

/// The key of the row with the founders. The row is in the table of accounts, because the format of the ledger's
/// commands is frozen.
const FOUNDERS: &str = dockless_meta::RowKind::VolumeFounders.prefix();

/// How often the members of both groups are compared.
const COMPARE_EVERY: Duration = Duration::from_secs(1);

/// The time limit for a new member to get the state, and also for a membership change to be committed. After a timeout,
/// the change is retried.
const CHANGE_MAX: Duration = Duration::from_secs(5);

/// How long a removal waits for a leader of the group.
const REMOVED_WITHIN: Duration = Duration::from_secs(10);

const UNAVAILABLE: ProblemKind = ProblemKind::warning(
    "volumes",
    "this node cannot serve volumes",
    "they cannot be mounted here",
    "check the disk of the data directory",
);

fn founders_row(view: &View) -> Result<Option<String>, LedgerError> {
    view.row(FOUNDERS)
}

/// The command that changes the founders' row from `before` to `after`. `None` stands for a missing row.
fn change_row(before: Option<String>, after: Option<String>) -> Command {
    Command::ChangeAccounts { changes: vec![AccountChange { key: FOUNDERS.to_owned(), before, after }] }
}

/// Removes the row of an earlier cluster from the ledger of a node that founds a new one.
pub(crate) async fn forget_group(ledger: &dyn Ledger) -> Result<(), LedgerError> {
    if let Some(founders) = founders_row(&ledger.view()?)? {
        ledger.submit(change_row(Some(founders), None)).await?;
    }
    Ok(())
}

/// The voters by id. During a membership change, raft has two sets of voters, and the newer set counts.
fn voters_of(members: Members) -> BTreeMap<u64, Node> {
    let Members { voters, mut nodes } = members;
    nodes.retain(|id, _| voters.last().is_some_and(|voters| voters.contains(id)));
    nodes
}

impl VolumeRaft {
    /// Whether the cluster has a group of volumes. Returns `true` if the ledger cannot be read.
    pub(crate) fn has_volume_group(&self) -> bool {
        self.member.volumes.group.initialized()
            || !matches!(founders_row(&self.member.replica.view()), Ok(None))
    }

    /// Founds the group with the ledger's voters as its members, unless the group exists already.
    pub(super) async fn found_volume_group(&self) -> Result<(), MemberError> {
        if !self.member.leads() {
            return self.member.ask_leader(&Request::Volumes(VolumeRequest::Found)).await;
        }
        let _guard = self.member.changing_members.lock().await;
        let founders = serde_json::to_string(&voters_of(self.member.members())).map_err(io::Error::from)?;
        // The command is refused if the row exists already.
        let founded = Proposer(&self.member).propose(&change_row(None, Some(founders)), None).await;
        Ok(founded.map(drop)?)
    }

    /// Starts the raft once the group is founded. Returns whether it runs.
    pub(super) async fn enter_volume_group(&self) -> io::Result<bool> {
        let Some(founders) = founders_row(&self.member.replica.view()).map_err(io::Error::other)? else {
            return Ok(false);
        };
        let founders: BTreeMap<u64, Node> = serde_json::from_str(&founders)?;
        let group = self.start_volume_group().await?;
        if founders.contains_key(&self.member.id) && group.log.last().is_none() {
            // Ignore an error: the raft refuses if another founder has reached this node first.
            let _ = group.raft.initialize(founders).await;
        }
        Ok(true)
    }

    /// Waits until the group is founded and starts it. Then keeps its members equal to the ledger's, until the node
    /// stops.
    pub(super) async fn keep_volume_group(self: Arc<Self>) {
        let mut worker = Worker::on_demand(&self.member.runtime, "starting the raft of volumes")
            .first_after(Duration::ZERO)
            .woken_by_changes(self.member.replica.applied())
            .retrying(Backoff::new(COMPARE_EVERY, COMPARE_EVERY))
            .reporting(&UNAVAILABLE)
            .until(self.member.stopping.clone());
        while worker.next_round().await {
            let entered = self.enter_volume_group().await;
            worker.record(&entered);
            match entered {
                Ok(true) => break,
                Ok(false) => {}
                // Without this pause, each change of the ledger would open the log again.
                Err(_) => self.member.pause(30 * COMPARE_EVERY).await,
            }
        }
        worker = self.member.worker("updating the members of the raft of volumes", COMPARE_EVERY);
        while worker.next_round().await {
            if self.member.leads() && !self.volume_members_match() {
                let _guard = self.member.changing_members.lock().await;
                self.align_volume_members().await;
            }
        }
    }

    fn volume_members_match(&self) -> bool {
        let voters = voters_of(self.member.members());
        let wanted = Members { voters: vec![voters.keys().copied().collect()], nodes: voters };
        self.member.volumes.group.get().is_none_or(|group| group.members() == wanted)
    }

    /// Asks the leader of the group to make the ledger's voters the voters of the group. The caller holds the lock for
    /// changes of members.
    pub(crate) async fn align_volume_members(&self) {
        if self.volume_members_match() {
            return;
        }
        let voters = voters_of(self.member.members()).into_iter().collect();
        if let Err(why) = self.ask_volume_leader(VolumeRequest::SetMembers(voters)).await {
            tracing::debug!(%why, "cannot update the members of the raft group of volumes; retrying");
        }
    }

    /// Takes a node out of the group. Unless `force` is set, the node must not hold the lease (the exclusive right to
    /// write) of a volume. The caller holds the lock for changes of members.
    pub(crate) async fn remove_volume_member(&self, id: u64, force: bool) -> Result<(), MemberError> {
        let Some(engine) = self.member.volumes.engine() else {
            return Ok(());
        };
        if !self.has_volume_group() {
            return Ok(());
        }
        if let Some(volume) = engine.held_by(id).first()
            && !force
        {
            return Err(MemberError::VolumeInUse(volume.to_string()));
        }
        let until = self.member.runtime.clock.monotonic() + REMOVED_WITHIN;
        loop {
            match self.ask_volume_leader(VolumeRequest::RemoveMember(id)).await {
                Err(why) if self.member.runtime.clock.monotonic() > until => {
                    return Err(MemberError::StillInVolumeGroup(Box::new(why)));
                }
                Err(_) => self.member.pause(COMPARE_EVERY / 4).await,
                Ok(()) => return Ok(()),
            }
        }
    }

    /// Sends a request to all members, because this node may not be in the group yet. Only the group's leader accepts
    /// the request.
    async fn ask_volume_leader(&self, request: VolumeRequest) -> Result<(), MemberError> {
        let others = self.member.others();
        let sent = Request::Volumes(request.clone());
        let here = self.answer_volumes(request, Vec::new()).map(|answer| answer.map(drop)).boxed();
        let asking =
            others.values().map(|node| self.member.peers.execute_on(node, &sent, 4 * CHANGE_MAX).boxed());
        select_ok(asking.chain([here]).collect::<Vec<_>>()).await.map(drop)
    }

    /// As the leader of the group, makes these nodes its voters.
    pub(super) async fn set_volume_members(
        &self,
        group: &Group,
        wanted: BTreeMap<u64, Node>,
    ) -> Result<(), MemberError> {
        let _guard = group.changing_members.lock().await;
        let index = self.change_volume_members(group, ChangeMembers::SetNodes(wanted.clone())).await?;
        let members = group.members();
        // The wanted nodes that may vote: the voters, and the learners that have caught up.
        let ready = || -> BTreeSet<u64> {
            let replicated = group.replicated();
            let has_state =
                |id: &u64| replicated.iter().any(|(node, matched)| node == id && *matched >= index);
            wanted.keys().copied().filter(|id| members.is_voter(*id) || has_state(id)).collect()
        };
        let is_complete = self.member.wait_until(CHANGE_MAX, || ready().len() == wanted.len()).await;
        let unwanted_learners = members
            .nodes
            .keys()
            .filter(|id| !wanted.contains_key(id) && !members.voters.iter().any(|set| set.contains(id)));
        let unwanted_learners: BTreeSet<u64> = unwanted_learners.copied().collect();
        if !unwanted_learners.is_empty() {
            self.change_volume_members(group, ChangeMembers::RemoveNodes(unwanted_learners)).await?;
        }
        if members.voters != [ready()] {
            self.change_volume_members(group, ChangeMembers::ReplaceAllVoters(ready())).await?;
        }
        if is_complete {
            Ok(())
        } else {
            Err(MemberError::NotReady("a new member does not have the volumes yet"))
        }
    }

    /// As the leader of the group, removes a node.
    pub(super) async fn drop_volume_member(&self, group: &Group, id: u64) -> Result<(), MemberError> {
        if id == self.member.id {
            self.hand_volumes_over().await;
            return Err(MemberError::NotReady("the leadership must pass to another node first"));
        }
        let _guard = group.changing_members.lock().await;
        let ids = BTreeSet::from([id]);
        let is_voter = group.members().voters.iter().any(|voters| voters.contains(&id));
        let change =
            if is_voter { ChangeMembers::RemoveVoters(ids) } else { ChangeMembers::RemoveNodes(ids) };
        self.change_volume_members(group, change).await.map(drop)
    }

    /// Commits a membership change, and returns the number of its log entry.
    async fn change_volume_members(
        &self,
        group: &Group,
        change: ChangeMembers<u64, Node>,
    ) -> Result<u64, MemberError> {
        let changed =
            timeout(&*self.member.runtime.clock, CHANGE_MAX, group.raft.change_membership(change, false))
                .await;
        let changed =
            changed.map_err(|_| MemberError::NotReady("the members did not confirm the change in time"))?;
        Ok(changed.map_err(MemberError::raft)?.log_id.index)
    }

    /// Makes sure that the log has an entry, so that [`VolumeRaft::force_volume_members`] can append its own entry
    /// after an existing one.
    pub(crate) async fn prepare_volume_recovery(&self) -> io::Result<()> {
        if self.member.volumes.engine().is_some()
            && self.enter_volume_group().await?
            && let Some(group) = self.member.volumes.group.get()
        {
            if group.log.last().is_none() {
                group
                    .raft
                    .initialize(BTreeMap::from([(self.member.id, self.member.node.clone())]))
                    .await
                    .map_err(io::Error::other)?;
            }
            self.member.wait_until(CHANGE_MAX, || group.log.last().is_some()).await;
        }
        Ok(())
    }

    /// Replaces the members without a quorum's agreement, for a recovery. The raft must have stopped.
    pub(crate) async fn force_volume_members(&self, members: Members) -> io::Result<()> {
        match self.member.volumes.group.get() {
            Some(group) => group.log.force_members(self.member.id, members).await,
            None => Ok(()),
        }
    }
}
