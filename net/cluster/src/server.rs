//! Answers the requests of the other nodes of the cluster.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::timeout;
use dockless_store::READ_BYTES_MAX;
use dockless_transport::{PeerStream, Secret};
use futures_util::future::join_all;
use openraft::EntryPayload;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::io::AsyncWriteExt as _;

use crate::copies::{BlobCopies, lacking};
use crate::entry::{LeaderId, LogId, Proposal, RaftEntry, decode_entry};
use crate::member_error::MemberError;
use crate::membership::MemberChanges;
use crate::message::{self, APPLIED_WITHIN, Answer, Greeting, Request};
use crate::profile::Versions;
use crate::protection::Protection;
use crate::raft_member::{RaftMember, SHOWN_WITHIN};
use crate::raft_requests::answer_raft;
use crate::roster::Exclusion;
use crate::survey::Survey;

/// How long a write of blob bytes to another node may block.
const STALL_MAX: Duration = Duration::from_secs(20);

/// Answers the requests of other members.
pub(crate) struct Responder {
    pub(crate) member: Arc<RaftMember>,
    pub(crate) survey: Arc<Survey>,
    pub(crate) copies: Arc<BlobCopies>,
    pub(crate) protection: Arc<Protection>,
    pub(crate) changes: Arc<MemberChanges>,
    /// Held while a snapshot is received, so that only one arrives at a time.
    pub(crate) installing: tokio::sync::Mutex<()>,
    /// The directory for received snapshots.
    pub(crate) snapshots: PathBuf,
}

impl Responder {
    /// Answers one request of the node whose public key is `key`. `parts` are the binary attachments of the request.
    pub(crate) async fn answer(
        &self,
        key: &str,
        stream: &mut PeerStream,
        request: Request,
        parts: Vec<Bytes>,
    ) -> Result<Answer, MemberError> {
        // A node that is excluded from its cluster answers only status requests (`Look`).
        if let Some(exclusion) = self.member.exclusion()
            && !matches!(request, Request::Look { .. })
        {
            return Err(MemberError::ReceiverExcluded(exclusion));
        }
        Ok(match request {
            Request::Append { previous, .. } => {
                let entries = parts.iter().map(decode_entry).collect::<Result<Vec<_>, _>>()?;
                self.check_entries(previous.map(Into::into), &entries)?;
                answer_raft(&self.member.raft, &self.member.election_floor, request, entries).await?
            }
            Request::Vote { .. } | Request::Lead { .. } => {
                answer_raft(&self.member.raft, &self.member.election_floor, request, Vec::new()).await?
            }
            Request::Install { vote, progress, bytes, transfer, .. } => {
                let transfer = transfer.ok_or(MemberError::Protocol("the snapshot has no id"))?;
                let installed = Box::pin(self.install(stream, vote.into(), &progress, bytes, transfer)).await;
                Answer::Installed { vote: installed?.into() }
            }
            Request::Received { id } => Answer::Received(self.received(id).await?),
            Request::Propose { term, leader, ticket } => {
                let record =
                    parts.into_iter().next().ok_or(MemberError::Protocol("the proposal has no command"))?;
                let leader = LeaderId { term, node_id: leader };
                Answer::Proposed(self.member.propose(leader, Proposal { ticket, record }).await)
            }
            Request::ProposeAll { term, leader, tickets } => {
                if tickets.len() != parts.len() {
                    return Err(MemberError::Protocol("the proposals and their commands differ in number"));
                }
                let leader = LeaderId { term, node_id: leader };
                let mut proposing = Vec::new();
                for (ticket, record) in tickets.into_iter().zip(parts) {
                    proposing.push(self.member.propose(leader, Proposal { ticket, record }));
                }
                Answer::ProposedAll(join_all(proposing).await)
            }
            Request::Join { id, node, returns } => {
                self.changes.admit(id, node, returns).await?;
                Answer::Done
            }
            Request::Remove { id, force, .. } => {
                self.copies.reporting(stream, Box::pin(self.changes.remove(id, force))).await?;
                Answer::Done
            }
            Request::Leave => {
                self.member.exclude(Exclusion::Removed);
                self.member.roster.save().await?;
                Answer::Done
            }
            Request::Look { from, announcement } => {
                Answer::Seen(self.survey.answer_look(key, from, announcement).await)
            }
            Request::Probe { node, versions } => {
                self.changes.check_joiner(&node, versions)?;
                self.member
                    .peers
                    .connect(&node)
                    .await
                    .map_err(|_| MemberError::JoinerUnreachable(node.addresses.clone()))?;
                Answer::Done
            }
            Request::HoldAll { applied, .. } => {
                self.member.wait_applied(applied, APPLIED_WITHIN).await?;
                self.copies.reporting(stream, Box::pin(self.copies.hold_all())).await?;
                Answer::Done
            }
            Request::Rotate { phase, secret } => {
                if !self.member.others().values().any(|node| node.key == key) {
                    return Err(MemberError::NotAllowed("only a member can replace the secret"));
                }
                self.changes.rotate(phase, Secret(secret)).await?;
                Answer::Done
            }
            Request::Follow { applied } => {
                self.member.wait_applied(applied, SHOWN_WITHIN).await?;
                Answer::Done
            }
            Request::Hold { repository, digests, applied } => {
                let repository = RepositoryName::parse(&repository)
                    .map_err(|_| MemberError::Protocol("the request has an invalid repository name"))?;
                self.member.wait_applied(applied, APPLIED_WITHIN).await?;
                self.copies.hold(&repository, &digests).await?;
                Answer::Done
            }
            Request::Has { digests, applied } => {
                self.member.wait_applied(applied, APPLIED_WITHIN).await?;
                Answer::Lacks(lacking(&self.member.content, digests).await)
            }
            // A node that is founding a cluster asks this. It joins any node that says `joined`, and then ignores
            // `has_images`.
            Request::Greet => Answer::Greeting(Greeting { joined: true, has_images: true }),
            Request::FindUpload { id } => Answer::Upload(self.copies.held_upload(&id).await),
            Request::Uses { repository } => Answer::Uses(self.protection.uses(&repository).await?),
            Request::Query { kind, body } => {
                crate::jobs::answer_query(&self.member, key, &kind, body).await?
            }
            Request::Wanted { content } => Answer::Wanted(self.protection.wanted_here(content).await?),
            Request::Volumes(_)
            | Request::LayerPart(_)
            | Request::Read { .. }
            | Request::CancelUpload { .. }
            | Request::ReadUpload { .. }
            | Request::WriteUpload { .. } => {
                return Err(MemberError::Protocol("the request needs a streamed response"));
            }
        })
    }

    /// Sends a blob, and verifies it in the same way as for a client. If the blob is damaged, the connection ends
    /// early.
    pub(crate) async fn send_blob(
        &self,
        stream: &mut PeerStream,
        digest: &Digest,
        mut offset: u64,
    ) -> io::Result<()> {
        let Some(content) = self.member.content.get() else {
            return message::send(stream, &Answer::from(MemberError::STARTING), &[]).await;
        };
        let blob = content.blobs.open(digest).await.map_err(io::Error::other)?;
        let size = blob.as_ref().map(|blob| blob.size);
        message::send(stream, &Answer::Blob { size }, &[]).await?;
        let Some(blob) = blob else { return Ok(()) };
        let stalled = |_| io::Error::new(io::ErrorKind::TimedOut, "sending the blob timed out");
        while offset < blob.size {
            let piece = blob.read(offset, READ_BYTES_MAX).await.map_err(io::Error::other)?;
            if piece.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            timeout(&*self.member.runtime.clock, STALL_MAX, stream.write_all(&piece))
                .await
                .map_err(stalled)??;
            offset += piece.len() as u64;
        }
        stream.flush().await
    }

    /// Refuses entries that this node could not apply, before they get into its log.
    pub(crate) fn check_entries(
        &self,
        previous: Option<LogId>,
        entries: &[RaftEntry],
    ) -> Result<(), MemberError> {
        let applied = self.member.raft.metrics().borrow_watched().last_applied;
        // If a later leader has a different entry at an index that this node has applied, the two histories have
        // diverged.
        let replaces_applied = |id: LogId| {
            applied.is_some_and(|applied| id.index <= applied.index && id.leader_id > applied.leader_id)
        };
        if previous.into_iter().chain(entries.iter().map(|entry| entry.log_id)).any(replaces_applied) {
            self.member.exclude(Exclusion::Diverged);
            return Err(Exclusion::Diverged.into());
        }
        let is_newer = |entry: &RaftEntry| match &entry.payload {
            // The first byte of a record is its version.
            EntryPayload::Normal(proposal) => proposal.record.first() > Some(&Versions::OWN.records),
            _ => false,
        };
        if entries.iter().any(is_newer) {
            self.survey.is_outdated.store(true, Ordering::Relaxed);
            return Err(MemberError::NotAllowed("this node needs a newer release"));
        }
        Ok(())
    }
}

impl RaftMember {
    /// Waits until this node has applied the entries up to `index`.
    pub(crate) async fn wait_applied(&self, index: u64, limit: Duration) -> Result<(), MemberError> {
        let mut applied = self.replica.applied();
        let reached = applied.wait_for(|applied| *applied >= index);
        let reached = timeout(&*self.runtime.clock, limit, reached).await;
        reached.map_err(|_| MemberError::BEHIND)?.map_err(|_| MemberError::STOPPING)?;
        Ok(())
    }
}
