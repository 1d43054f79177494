//! Changes of the membership: a node joins, moves or is removed. The leader makes one change at a time. It refuses a
//! change if the running members would not form a quorum afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dockless_runtime::timeout;
use dockless_transport::Incompatible;
use futures_util::FutureExt as _;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver as _;

use crate::completeness::SLOW;
use crate::copies::BlobCopies;
use crate::entry::{Members, Node};
use crate::member_error::MemberError;
use crate::message::Request;
use crate::profile::{Profile, Versions};
use crate::raft_member::{ANSWERED_WITHIN, RaftMember};
use crate::survey::Survey;
use crate::volumes::VolumeRaft;

/// How long a new member may take to get the state of the cluster. After that, it has to ask again.
const CATCH_UP_MAX: Duration = Duration::from_secs(40);

/// How long the commit of a membership may take.
const COMMIT_MAX: Duration = Duration::from_secs(10);

/// How long a request that was passed on to the leader may take. This is shorter than the time for which a `dockless`
/// command waits for its node.
const FORWARDED_MAX: Duration = Duration::from_secs(52);

/// The retry interval of a node that is not a voter yet, or whose addresses have changed.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// Admits and removes members, and replaces their secret.
pub(crate) struct MemberChanges {
    pub(crate) member: Arc<RaftMember>,
    pub(crate) survey: Arc<Survey>,
    pub(crate) volume_raft: Arc<VolumeRaft>,
    pub(crate) copies: Arc<BlobCopies>,
}

impl MemberChanges {
    /// Keeps this node a voter with its current addresses. If this node is the leader, it also completes a membership
    /// change that the previous leader began.
    pub(crate) async fn keep_membership(self: Arc<Self>) {
        let inviting = Node::at(self.member.keyring.identity().token.addresses);
        let mut attempt = 0;
        let mut has_logged_failure = false;
        let mut worker = self.member.worker("keeping this node a member", ASK_EVERY);
        while worker.next_round().await {
            let members = self.member.members();
            let is_known = members.is_voter(self.member.id)
                && members.nodes.get(&self.member.id) == Some(&self.member.node);
            // During a change there are two sets of voters: the old one, then the new one.
            let is_changing = members.voters.len() > 1;
            let is_leaving = is_changing && members.voters[0].contains(&self.member.id);
            let done = if is_changing && self.member.leads() {
                // An empty change completes the one that is under way.
                let _guard = self.member.changing_members.lock().await;
                self.change_members(ChangeMembers::AddVoterIds(BTreeSet::new())).await.map(drop)
            } else if is_known || is_leaving || self.member.exclusion().is_some() {
                Ok(())
            } else if self.member.check().is_ok() {
                self.admit(self.member.id, self.member.node.clone(), true).await
            } else {
                // This node does not follow the cluster yet. Ask a different known node in each attempt to admit it.
                let mut contacts = vec![inviting.clone()];
                contacts.extend(self.member.others().into_values().chain(self.survey.seeds()));
                let request = Request::Join {
                    id: self.member.id,
                    node: self.member.node.clone(),
                    returns: self.member.is_admitted(),
                };
                let contact = &contacts[attempt % contacts.len()];
                attempt += 1;
                self.member.peers.execute_on(contact, &request, FORWARDED_MAX).await
            };
            match done {
                Err(why) if !has_logged_failure => {
                    tracing::info!(%why, "the membership change is not committed yet; retrying");
                    has_logged_failure = true;
                }
                Err(why) => tracing::debug!(%why, "the membership change is not committed yet; retrying"),
                Ok(()) => has_logged_failure = false,
            }
        }
    }

    /// Refuses a node that could not apply the records that the log may contain.
    pub(crate) fn check_joiner(&self, node: &Node, versions: Versions) -> Result<(), MemberError> {
        // A probe has only the versions. A joiner that knows of protocols has compared them before it probes.
        if versions.records < Versions::PREVIOUS.records {
            return Err(Incompatible::TooOld(node.name.clone()).into());
        }
        if versions.records < self.member.roster.get().records_in_use {
            return Err(MemberError::NotAllowed("the cluster runs a newer release: upgrade the node first"));
        }
        Ok(())
    }

    /// Makes a node a voter once it has the state of the cluster, or records its new addresses. A follower forwards the
    /// request to the leader.
    ///
    /// `returns` says that the node has been a member before.
    pub(crate) async fn admit(&self, id: u64, node: Node, returns: bool) -> Result<(), MemberError> {
        if !self.member.leads() {
            return self.member.ask_leader(&Request::Join { id, node, returns }).await;
        }
        let _guard = self.member.changing_members.lock().await;
        let members = self.member.members();
        match members.nodes.get(&id) {
            None if returns => {
                return Err(MemberError::NotAllowed(
                    "the node was removed from the cluster while it was offline",
                ));
            }
            Some(known) if *known == node && members.is_voter(id) => return Ok(()),
            Some(known) if known.key != node.key => {
                return Err(MemberError::NotAllowed("another member has this id"));
            }
            Some(known) if id != self.member.id => {
                self.survey.note_addresses(known, &node.addresses).await?;
            }
            _ => {}
        }

        // Add the node as a learner, which gets the log but does not vote. A voter only gets its new addresses.
        let seen = self
            .member
            .status_of_any_release(&node)
            .await
            .ok_or_else(|| MemberError::JoinerUnreachable(node.addresses.clone()))?;
        Profile::check(seen.profile(), &node.name)?;
        if let Some(profile) = seen.profile() {
            self.check_joiner(&node, profile.versions)?;
        }
        let index =
            self.change_members(ChangeMembers::SetNodes(BTreeMap::from([(id, node.clone())]))).await?;
        if members.is_voter(id) {
            return Ok(());
        }
        self.survey.note_profile(id, &node, seen.profile());
        tracing::info!(node = node.name, "a node joins the cluster");
        // Wait here until the learner has caught up, because openraft's own wait accepts a learner that lags by
        // thousands of entries, even one that has received none.
        if !self.member.wait_until(CATCH_UP_MAX, || self.replicated_to(id) >= Some(index)).await {
            return Err(MemberError::NotReady("the node has not caught up with the cluster yet"));
        }

        // Make it a voter.
        let members = self.member.members();
        let running = self.member.statuses_of(&members).await;
        if !running.contains_key(&id) {
            return Err(MemberError::JoinerUnreachable(node.addresses.clone()));
        }
        let mut voters = members.voters.last().cloned().unwrap_or_default();
        voters.insert(id);
        for (known_id, known) in &members.nodes {
            // A silent member with the same addresses is the same machine, which has returned with an empty disk.
            // Remove its old id, because that id has voted and must not come back.
            if known.addresses == node.addresses && !running.contains_key(known_id) {
                tracing::info!(
                    node = known.name,
                    "removing a member, because a new node has joined at its address"
                );
                if !voters.remove(known_id) {
                    self.change_members(ChangeMembers::RemoveNodes(BTreeSet::from([*known_id]))).await?;
                }
            }
        }
        self.change_members(ChangeMembers::ReplaceAllVoters(voters)).await?;
        self.volume_raft.align_volume_members().boxed().await;
        Ok(())
    }

    /// The last entry that a node has confirmed to this leader.
    fn replicated_to(&self, id: u64) -> Option<u64> {
        let metrics = self.member.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.replication.as_ref()?.get(&id)?.map(|at| at.index)
    }

    /// Commits a change; returns the number of its entry.
    async fn change_members(&self, change: ChangeMembers<u64, Node>) -> Result<u64, MemberError> {
        let changed = timeout(
            &*self.member.runtime.clock,
            COMMIT_MAX,
            self.member.raft.change_membership(change, false),
        )
        .await;
        let changed = changed.map_err(|_| {
            MemberError::NotReady("the members did not confirm the change in time: it may still take effect")
        })?;
        Ok(changed.map_err(MemberError::raft)?.log_id.index)
    }

    /// Removes a node from the cluster. A follower forwards the request to the leader.
    ///
    /// A leader that is to be removed first hands over its leadership, and then forwards the request. `force` skips the
    /// check that the remaining members have all blobs.
    pub(crate) async fn remove(&self, id: u64, force: bool) -> Result<(), MemberError> {
        if self.member.members().voters.last().is_some_and(|voters| voters.iter().eq([&id])) {
            return Err(MemberError::NotAllowed("it is the only node of the cluster"));
        }
        if id == self.member.id && self.member.leads() {
            self.member.hand_over().await;
        }
        if id == self.member.id || !self.member.leads() {
            let leader = self.member.other_leader()?;
            let request = Request::Remove { id, force, reports: true };
            return self.copies.execute_with_reports(&leader, &request).await;
        }

        let Some((_, checked)) = self.members_without(id).await? else { return Ok(()) };
        let began = self.member.runtime.clock.monotonic();
        if !force {
            // Check before taking the lock: this can take hours, and other membership changes must not wait for it.
            self.copies.check_complete(&checked).await?;
        }
        let _guard = self.member.changing_members.lock().await;
        let is_voter = self.member.members().voters.iter().any(|voters| voters.contains(&id));
        let Some((node, remaining)) = self.members_without(id).await? else { return Ok(()) };
        if !force {
            // Check again if the membership has changed, or if the first check took so long that it may have missed new
            // pushes.
            let is_check_stale =
                remaining != checked || self.member.runtime.clock.monotonic().saturating_sub(began) > SLOW;
            if is_check_stale {
                self.copies.check_complete(&remaining).await?;
            }
        }

        self.volume_raft.remove_volume_member(id, force).boxed().await?;
        tracing::info!(node = node.name, "a node leaves the cluster");
        let ids = BTreeSet::from([id]);
        let change =
            if is_voter { ChangeMembers::RemoveVoters(ids) } else { ChangeMembers::RemoveNodes(ids) };
        self.change_members(change).await?;
        // Ignore an error: a node that does not answer learns of its removal when it returns.
        let _ = self.member.peers.execute_on(&node, &Request::Leave, ANSWERED_WITHIN).await;
        Ok(())
    }

    /// The node `id` and the membership without it; `None` if it is not a member. Fails if the remaining running
    /// members would not form a quorum.
    async fn members_without(&self, id: u64) -> Result<Option<(Node, Members)>, MemberError> {
        let mut remaining = self.member.members();
        let Some(node) = remaining.nodes.remove(&id) else { return Ok(None) };
        for voters in &mut remaining.voters {
            voters.remove(&id);
        }
        let running: BTreeSet<u64> = self.member.statuses_of(&remaining).await.into_keys().collect();
        if !remaining.is_quorum(&running) {
            return Err(MemberError::NotAllowed(
                "the other members would have no quorum: first start or remove those that are unreachable",
            ));
        }
        Ok(Some((node, remaining)))
    }
}

impl RaftMember {
    /// Passes a request on to the leader.
    pub(crate) async fn ask_leader(&self, request: &Request) -> Result<(), MemberError> {
        self.peers.execute_on(&self.other_leader()?, request, FORWARDED_MAX).await
    }

    fn other_leader(&self) -> Result<Node, MemberError> {
        let leader = self.leader().and_then(|leader| self.others().remove(&leader.node_id));
        leader.ok_or(MemberError::NotReady("the cluster has no leader at present; if most members are gone for good, run `dockless cluster recover`"))
    }
}
