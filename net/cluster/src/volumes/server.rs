//! Answers the requests of other members about volumes.
//!
//! Volumes have their own raft group. The *engine* applies the group's commands, and stores the data of volumes in
//! files called chunks.

use std::time::Duration;

use bytes::Bytes;
use dockless_runtime::timeout;
use dockless_volume::{Error, Outcome};
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{Instant as _, Snapshot, SnapshotMeta};

use super::CUT_AT_BYTES;
use crate::entry::{LogId, Proposal, decode_entry};
use crate::machine::State;
use crate::member_error::MemberError;
use crate::message::{APPLIED_WITHIN, Answer, Request, VolumeRequest};
use crate::raft_member::ANSWERED_WITHIN;
use crate::raft_requests::answer_raft;
use crate::volume_group::Group;
use crate::volumes::VolumeRaft;

/// A leader accepts no commands while its log is larger than this. The log can grow that large while the leader sends
/// old entries to a slow member.
const LOG_BYTES_MAX: usize = 3 * CUT_AT_BYTES;

impl Group {
    /// Whether node `id` leads, and a majority answered it a moment ago.
    fn is_led_by(&self, id: u64) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_alone = metrics.membership_config.membership().voter_ids().eq([id]);
        metrics.current_leader == Some(id)
            && (is_alone || metrics.last_quorum_acked.is_none_or(|at| at.elapsed() < ANSWERED_WITHIN))
    }

    /// Appends a command and waits until it is applied. `id` is this node, which must be the leader. Returns the number
    /// of its entry.
    pub(super) async fn append(&self, id: u64, proposal: Proposal) -> Result<u64, MemberError> {
        if !self.is_led_by(id) || self.log.bytes() > LOG_BYTES_MAX {
            return Err(MemberError::NotReady("this node accepts no commands for volumes at present"));
        }
        Ok(self.raft.client_write(proposal).await.map_err(MemberError::raft)?.log_id.index)
    }
}

impl VolumeRaft {
    /// Waits until this node has applied the entries of the group up to `index`.
    pub(super) async fn wait_volumes_applied(
        &self,
        group: &Group,
        index: u64,
        limit: Duration,
    ) -> Result<(), MemberError> {
        let mut applied = group.applied.clone();
        let reached =
            timeout(&*self.member.runtime.clock, limit, applied.wait_for(|applied| *applied >= index)).await;
        reached.map_err(|_| MemberError::BEHIND)?.map(drop).map_err(|_| MemberError::STOPPING)
    }

    /// Answers one request. `parts` are its binary attachments; the answer is returned with its own attachments.
    pub(crate) async fn answer_volumes(
        &self,
        request: VolumeRequest,
        parts: Vec<Bytes>,
    ) -> Result<(Answer, Vec<Bytes>), MemberError> {
        if let Some(exclusion) = self.member.exclusion() {
            return Err(MemberError::ReceiverExcluded(exclusion));
        }
        let engine = self.member.volumes.engine().ok_or(MemberError::STARTING)?;
        let group = || {
            self.member
                .volumes
                .group
                .get()
                .ok_or(MemberError::NotReady("the node does not have the volumes yet"))
        };
        let group_as_leader = || {
            group()
                .ok()
                .filter(|group| group.is_led_by(self.member.id))
                .ok_or(MemberError::NotReady("the volumes have no leader at present"))
        };
        let first_part = || parts.first().cloned().ok_or(MemberError::Protocol("the request has no content"));
        let answer = match request {
            VolumeRequest::Raft(request) => match *request {
                Request::Install { vote, progress, .. } => {
                    let last_membership = progress.membership()?;
                    let meta =
                        SnapshotMeta { last_log_id: progress.applied.map(LogId::from), last_membership };
                    let snapshot = Snapshot { meta, snapshot: State::Volumes(first_part()?) };
                    let installed = group()?.raft.install_full_snapshot(vote.into(), snapshot).await;
                    Answer::Installed { vote: installed.map_err(MemberError::raft)?.vote.into() }
                }
                request => {
                    let entries = parts.iter().map(decode_entry).collect::<Result<Vec<_>, _>>()?;
                    answer_raft(&group()?.raft, &self.member.volumes.election_floor, request, entries).await?
                }
            },
            VolumeRequest::Found => {
                Box::pin(self.this.upgrade().ok_or(MemberError::STOPPING)?.found_volume_group()).await?;
                Answer::Done
            }
            VolumeRequest::SetMembers(nodes) => {
                Box::pin(self.set_volume_members(group_as_leader()?, nodes.into_iter().collect())).await?;
                Answer::Done
            }
            VolumeRequest::RemoveMember(id) => {
                Box::pin(self.drop_volume_member(group_as_leader()?, id)).await?;
                Answer::Done
            }
            VolumeRequest::Propose { ticket } => {
                // The ticket is the id of the proposal. Register it first, so that `waiting` receives the command's
                // outcome.
                let mut waiting = group_as_leader()?.tickets.ticket(ticket);
                let appended =
                    group_as_leader()?.append(self.member.id, Proposal { ticket, record: first_part()? });
                let index = timeout(&*self.member.runtime.clock, APPLIED_WITHIN, appended)
                    .await
                    .map_err(|_| MemberError::NotReady("the command was not committed in time"))??;
                let outcome: Outcome = waiting.outcome.try_recv().map_err(|_| {
                    MemberError::NotReady("the command is a duplicate, whose outcome is unknown here")
                })?;
                Answer::Applied { index, outcome }
            }
            VolumeRequest::Hold { files, applied } => {
                // The sender wants this node to keep copies of the files. First catch up with the sender's state.
                self.wait_volumes_applied(group()?, applied, APPLIED_WITHIN).await?;
                engine.hold(&files).await?;
                Answer::Done
            }
            VolumeRequest::Fetch(file) => {
                let bytes = engine.file(file).await.ok_or(MemberError::NotReady("it lacks the chunk"))?;
                return Ok((Answer::Done, vec![bytes]));
            }
            VolumeRequest::Call { name, token } => {
                // Another member forwards an operation to this node, which should hold the volume's lease (the right to
                // write).
                match engine.answer_call(&name, token, first_part()?).await {
                    Ok(response) => return Ok((Answer::Done, vec![response])),
                    Err(Error::LeaseLost(_)) => Answer::LeaseLost,
                    Err(error) => return Err(error.into()),
                }
            }
        };
        Ok((answer, Vec::new()))
    }
}
