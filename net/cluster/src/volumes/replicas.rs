//! Implements `Replicas`, through which the engine of volumes submits commands to the cluster and copies its files.
//!
//! Volumes have their own raft group. Their data is in *chunks*, files that are named by their digest, and the
//! *catalog* is their replicated metadata. The *lease holder* of a volume is the member that may write to it.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use dockless_oci::Digest;
use dockless_runtime::{async_trait, timeout};
use dockless_volume::{ChunkId, Error, Outcome, Replicas, VolumeName};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use openraft::async_runtime::watch::WatchReceiver as _;

use crate::entry::{Members, Node, Proposal};
use crate::member_error::MemberError;
use crate::message::{APPLIED_WITHIN, Answer, Request, VolumeRequest};
use crate::peers::Repeat;
use crate::volume_group::Group;
use crate::volumes::VolumeRaft;

/// The pause before each check that a quorum still answers, and before a failed request to copy files is repeated.
const CHECK_AFTER: Duration = Duration::from_millis(200);
/// How long a quorum may take to answer such a check. Otherwise the running work fails.
const QUORUM_WITHIN: Duration = Duration::from_millis(650);

/// How long a command may take while a quorum answers. The time is enough for several elections.
const COMMAND_MAX: Duration = Duration::from_secs(15);

/// How long a quorum may take to copy the files of one request, or a lease holder to answer.
const TRANSFER_MAX: Duration = Duration::from_secs(30);

/// How soon a command or request that was refused is sent again.
const RETRY_AFTER: Duration = Duration::from_millis(25);

/// How soon the next member is asked for a file if the previous member has not answered.
const HEDGE_AFTER: Duration = Duration::from_millis(300);

struct ClusterReplicas {
    id: u64,
    raft: Weak<VolumeRaft>,
    /// The member that sent the last file. It is asked first.
    preferred: AtomicU64,
}

pub(super) fn for_engine(raft: &Arc<VolumeRaft>) -> Arc<dyn Replicas> {
    Arc::new(ClusterReplicas { id: raft.member.id, raft: Arc::downgrade(raft), preferred: AtomicU64::new(0) })
}

fn unavailable(why: impl std::fmt::Display) -> Error {
    Error::Unavailable(why.to_string())
}

impl ClusterReplicas {
    /// The raft of volumes. Fails if the node is stopping, or is excluded from its cluster.
    fn running(&self) -> Result<Arc<VolumeRaft>, Error> {
        let raft = self.raft.upgrade().filter(|raft| !raft.member.stopping.is_requested());
        let raft = raft.ok_or_else(|| unavailable("the node is stopping: try again in a moment"))?;
        match raft.member.exclusion() {
            Some(exclusion) => Err(unavailable(exclusion)),
            None => Ok(raft),
        }
    }
}

/// Runs `attempt` for all `members`, and waits until it has succeeded for a quorum. Returns `false` if all attempts end
/// without a quorum.
async fn quorum_of<'a, F>(members: &'a Members, attempt: impl Fn(u64, &'a Node) -> F) -> bool
where
    F: Future<Output = bool> + Send,
{
    let mut attempts = FuturesUnordered::new();
    for (&id, node) in &members.nodes {
        attempts.push(attempt(id, node).map(move |has_succeeded| (id, has_succeeded)));
    }
    let mut succeeded = BTreeSet::new();
    while let Some((id, has_succeeded)) = attempts.next().await {
        if has_succeeded {
            succeeded.insert(id);
        }
        if members.is_quorum(&succeeded) {
            return true;
        }
    }
    false
}

impl VolumeRaft {
    /// Runs work for at most `limit`. The work outlasts an election, but fails within a second if there is no quorum.
    async fn with_quorum<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let clock = &*self.member.runtime.clock;
        let until = clock.monotonic() + limit;
        let watch = async {
            while clock.monotonic() < until && !self.member.stopping.is_requested() {
                clock.sleep(CHECK_AFTER).await;
                let members = self.member.members();
                let answers = quorum_of(&members, |_, node| {
                    self.member.status_of(node).map(|seen| seen.is_some()).boxed()
                })
                .boxed();
                if timeout(clock, QUORUM_WITHIN, answers).await != Ok(true) {
                    return "the cluster has no quorum, which volumes need: start the unreachable nodes, and try again";
                }
            }
            "the cluster did not confirm the change of a volume in time: it may still take effect; try again"
        };
        tokio::select! {
            biased;
            done = work => done,
            why = watch => Err(unavailable(why)),
        }
    }

    /// Waits until the raft group runs on this node. Founds the group if it does not exist.
    async fn volume_group(self: &Arc<Self>) -> Result<&Group, Error> {
        loop {
            if let Some(group) = self.member.volumes.group.get() {
                return Ok(group);
            }
            if !self.has_volume_group()
                && let Err(why) = self.found_volume_group().await
            {
                tracing::debug!(%why, "cannot create the raft group of volumes; retrying");
            }
            self.member.runtime.clock.sleep(RETRY_AFTER).await;
        }
    }

    /// Offers a command to the leader until the command has an outcome. Unless the command `is_repeatable`, also waits
    /// until this node has applied it.
    async fn submit_to_volumes(
        self: &Arc<Self>,
        record: Bytes,
        is_repeatable: bool,
    ) -> Result<Outcome, Error> {
        let group = self.volume_group().boxed().await?;
        // The ticket is a random id of the proposal. This node reports the outcome under that id when it applies the
        // command.
        let mut number = [0; 8];
        self.member.runtime.entropy.fill(&mut number);
        let proposal = Proposal { ticket: u64::from_le_bytes(number), record };
        let mut ticket = group.tickets.ticket(proposal.ticket);
        loop {
            if let Err(fatal) = &group.raft.metrics().borrow_watched().running_state {
                return Err(unavailable(format!(
                    "the raft of volumes has failed on this node ({fatal}): restart it"
                )));
            }
            let leader = group.leader();
            let offered = async {
                let answered = self.offer_to_volumes(group, leader?, &proposal).await;
                let (index, outcome) = answered
                    .inspect_err(|why| tracing::debug!(%why, "the leader did not accept a command for volumes; retrying"))
                    .ok()?;
                if !is_repeatable {
                    self.wait_volumes_applied(group, index, APPLIED_WITHIN).await.ok()?;
                }
                outcome
            };
            let leader_changed = async {
                while group.leader() == leader {
                    self.member.runtime.clock.sleep(RETRY_AFTER).await;
                }
            };
            // Do not cancel the offer when the ticket has its outcome: that would close the offer's connection.
            let outcome = tokio::select! {
                biased;
                outcome = offered => outcome,
                () = leader_changed => None,
            };
            // Prefer the ticket's outcome, because a repeated offer can apply the command again, and the ticket has the
            // first outcome. The ticket has no outcome if this node has installed a snapshot instead of applying the
            // command.
            if let Some(outcome) = ticket.outcome.try_recv().ok().or(outcome) {
                return Ok(outcome);
            }
            self.member.runtime.clock.sleep(RETRY_AFTER).await;
        }
    }

    /// Offers a proposal to the leader once. Returns the number of its log entry, and also its outcome if the leader is
    /// another node.
    async fn offer_to_volumes(
        &self,
        group: &Group,
        leader: u64,
        proposal: &Proposal,
    ) -> Result<(u64, Option<Outcome>), MemberError> {
        if leader == self.member.id {
            return Ok((group.append(self.member.id, proposal.clone()).await?, None));
        }
        let node =
            group.members().nodes.remove(&leader).ok_or(MemberError::NotReady("the leader is not known"))?;
        let request = Request::Volumes(VolumeRequest::Propose { ticket: proposal.ticket });
        match self
            .member
            .peers
            .ask(&node, &request, std::slice::from_ref(&proposal.record), APPLIED_WITHIN)
            .await?
        {
            Answer::Applied { index, outcome } => Ok((index, Some(outcome))),
            other => Err(MemberError::unexpected(other)),
        }
    }

    async fn fetch_from(&self, node: &Node, file: ChunkId) -> Result<Bytes, MemberError> {
        let request = Request::Volumes(VolumeRequest::Fetch(file));
        let answer = self.member.peers.exchange(node, &request, &[], APPLIED_WITHIN, Repeat::Allowed).await;
        let bytes = match answer? {
            (refusal @ Answer::Refused { .. }, _) => return Err(MemberError::unexpected(refusal)),
            (_, mut parts) => parts.pop().unwrap_or_default(),
        };
        let verify = move || (Digest::sha256(&bytes) == file.digest()).then_some(bytes);
        let verified = self.member.runtime.blocking("volumes-verify", verify).await.ok().flatten();
        verified.ok_or(MemberError::Protocol("the chunk that it sent has the wrong digest"))
    }
}

#[async_trait]
impl Replicas for ClusterReplicas {
    fn member(&self) -> u64 {
        self.id
    }

    fn has_catalog(&self) -> bool {
        self.raft.upgrade().is_some_and(|raft| raft.has_volume_group())
    }

    fn lacks_catalog(&self) -> bool {
        self.raft.upgrade().is_some_and(|raft| raft.has_volume_group() && raft.member.volumes.applied() == 0)
    }

    async fn save_state(&self) -> Result<(), Error> {
        let is_saved = self.running()?.save_applied_volumes().await;
        if is_saved { Ok(()) } else { Err(unavailable("the catalog of volumes was not saved in time")) }
    }

    async fn submit(&self, command: Bytes, is_repeatable: bool) -> Result<Outcome, Error> {
        let raft = self.running()?;
        raft.with_quorum(COMMAND_MAX, raft.submit_to_volumes(command, is_repeatable).boxed()).await
    }

    async fn catch_up(&self, empty_command: Bytes) -> Result<(), Error> {
        let raft = self.running()?;
        // Wait until this node follows the cluster or knows of the group. Before that, it cannot tell whether volumes
        // exist.
        let follows = async {
            while raft.member.check().is_err() && !raft.has_volume_group() {
                raft.member.runtime.clock.sleep(RETRY_AFTER).await;
            }
            Ok(())
        };
        raft.with_quorum(COMMAND_MAX, follows).await?;
        if raft.has_volume_group() { self.submit(empty_command, false).await.map(drop) } else { Ok(()) }
    }

    async fn spread(&self, files: &[ChunkId]) -> Result<(), Error> {
        let raft = self.running()?;
        let members = raft.member.volumes.group.get().map(Group::members).unwrap_or_default();
        let request = Request::Volumes(VolumeRequest::Hold {
            files: files.to_vec(),
            applied: raft.member.volumes.applied(),
        });
        let raft = &raft;
        let request = &request;
        let held = quorum_of(&members, |id, node| {
            async move {
                // This node counts at once: it has already made the files durable.
                while id != raft.member.id
                    && raft.member.peers.execute_on(node, request, TRANSFER_MAX).await.is_err()
                {
                    raft.member.runtime.clock.sleep(CHECK_AFTER).await;
                }
                true
            }
            .boxed()
        });
        let held = held.map(|is_held| {
            if is_held { Ok(()) } else { Err(unavailable("the node does not have the volumes yet")) }
        });
        raft.with_quorum(TRANSFER_MAX, held.boxed()).await
    }

    async fn fetch(&self, file: ChunkId) -> Result<Bytes, Error> {
        let raft = self.running()?;
        let mut others: Vec<_> = raft.member.others().into_iter().collect();
        // The preferred member sorts last, so it is popped first.
        others.sort_by_key(|(id, _)| *id == self.preferred.load(Ordering::Relaxed));
        let raft = &*raft;
        let mut asking = FuturesUnordered::new();
        let mut problems = Vec::new();
        loop {
            if let Some((id, node)) = others.pop() {
                asking.push(async move { (raft.fetch_from(&node, file).await, id, node) }.boxed());
            }
            match timeout(&*raft.member.runtime.clock, HEDGE_AFTER, asking.next()).await {
                Ok(Some((Ok(bytes), id, _))) => {
                    self.preferred.store(id, Ordering::Relaxed);
                    return Ok(bytes);
                }
                Ok(Some((Err(error), _, node))) => problems.push(format!("{}: {error}", node.name)),
                Ok(None) => {
                    let problems = problems.join("; ");
                    return Err(unavailable(format!(
                        "no member has the chunk {file} of a volume ({problems}): start those that are unreachable"
                    )));
                }
                Err(_) => {}
            }
        }
    }

    async fn call(&self, id: u64, name: &VolumeName, token: u64, request: Bytes) -> Result<Bytes, Error> {
        let raft = self.running()?;
        let failed =
            |why: &str| unavailable(format!("the lease holder of the volume {name} does not answer: {why}"));
        let node = raft.member.others().remove(&id).ok_or_else(|| failed("it is no longer a member"))?;
        let call = Request::Volumes(VolumeRequest::Call { name: name.clone(), token });
        match raft.member.peers.exchange(&node, &call, &[request], TRANSFER_MAX, Repeat::Never).await {
            Ok((Answer::LeaseLost, _)) => Err(Error::LeaseLost(name.clone())),
            Ok((Answer::Refused { why, .. }, _)) => Err(failed(&why)),
            Ok((_, mut parts)) => parts.pop().ok_or_else(|| failed("its response is empty")),
            Err(error) => Err(failed(&error.to_string())),
        }
    }
}
