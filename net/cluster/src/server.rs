//! Answers the other nodes of the cluster.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::{Listener, timeout};
use dockless_store::READ_BYTES_MAX;
use dockless_store::shared_uploads::UploadRequest;
use dockless_transport::{PeerStream, Secret, SecureChannel};
use futures_util::future::join_all;
use openraft::EntryPayload;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, TransferLeaderRequest, VoteRequest};
use openraft::storage::RaftStateMachine;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::Semaphore;

use crate::confirmation::lacking;
use crate::copies::BlobCopies;
use crate::entry::{LeaderId, LogId, Proposal, RaftEntry, Types, decode_entry};
use crate::member::Member;
use crate::member_error::MemberError;
use crate::membership::MemberChanges;
use crate::message::{self, APPLIED_WITHIN, Answer, Appended, Greeting, Request};
use crate::profile::Versions;
use crate::protection::Protection;
use crate::raft_member::RaftMember;
use crate::rollback::ElectionFloor;
use crate::roster::Exclusion;
use crate::survey::Survey;
use crate::visible::SHOWN_WITHIN;

/// Connections of other nodes at the same time: those of the raft, and some hundred transfers.
const CONNECTIONS_MAX: usize = 1_024;

/// How long a node may take no bytes of a blob.
const STALL_MAX: Duration = Duration::from_secs(20);

/// Accepts connections until the node leaves the cluster or stops.
pub(crate) async fn run(member: Arc<Member>, listener: Box<dyn Listener>) {
    let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(permit) = connections.clone().acquire_owned().await else { return };
        let accepted = tokio::select! {
            () = member.stopping.requested() => return,
            accepted = listener.accept() => accepted,
        };
        let (socket, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // Such as too many open files: others may be closed in a moment.
                tracing::warn!(%error, "cannot accept a connection from another member; retrying");
                member.pause(Duration::from_millis(100)).await;
                continue;
            }
        };
        let member = member.clone();
        member.runtime.clone().spawn("cluster connection", async move {
            let _permit = permit;
            let stopping = member.stopping.clone();
            let served = serve(&member, socket, from);
            tokio::select! {
                () = stopping.requested() => {}
                served = served => match served {
                    Ok(()) => {}
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
                    Err(error) => tracing::debug!(%error, "the connection of another node ended"),
                },
            }
        });
    }
}

async fn serve(member: &Member, socket: PeerStream, from: SocketAddr) -> io::Result<()> {
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, "the handshake took too long");
    let accepted =
        timeout(&*member.runtime.clock, SecureChannel::HANDSHAKE_MAX, member.keyring.accept(socket, from));
    let Some((key, secret, stream)) = accepted.await.map_err(late)?? else { return Ok(()) };
    answer_all(member, &key, &secret, stream).await
}

/// Answers the node with `key` until it closes the connection, or the secret of its handshake is replaced.
pub(crate) async fn answer_all(
    member: &Member,
    key: &str,
    secret: &Secret,
    mut stream: PeerStream,
) -> io::Result<()> {
    loop {
        let (request, parts) = message::receive(&mut stream).await?;
        if !member.keyring.accepts(secret) {
            return Ok(());
        }
        match request {
            Request::Read { digest, offset } => {
                member.responder.send_blob(&mut stream, &digest, offset).await?
            }
            Request::ReadUpload { id } => {
                member.copies.serve_upload(&mut stream, UploadRequest::Read { id }).await?
            }
            Request::WriteUpload { id, at } => {
                member.copies.serve_upload(&mut stream, UploadRequest::Write { id, at }).await?
            }
            Request::CancelUpload { id } => {
                member.copies.serve_upload(&mut stream, UploadRequest::Cancel { id }).await?
            }
            Request::LayerPart(request) => {
                message::send(
                    &mut stream,
                    &Answer::Done,
                    &Box::pin(member.copies.answer_layer_part(&request)).await,
                )
                .await?;
            }
            Request::Volumes(request) => {
                let answered = Box::pin(member.volume_raft.answer_volumes(request, parts)).await;
                let (answer, parts) = answered.unwrap_or_else(|error| (error.into(), Vec::new()));
                message::send(&mut stream, &answer, &parts).await?;
            }
            request => {
                let answer = member
                    .responder
                    .answer(key, &mut stream, request, parts)
                    .await
                    .unwrap_or_else(Answer::from);
                message::send(&mut stream, &answer, &[]).await?;
            }
        }
    }
}

/// Passes a request to the raft of the ledger or of volumes. `entries` are those of [`Request::Append`].
pub(crate) async fn answer_raft<M: RaftStateMachine<Types>>(
    raft: &openraft::Raft<Types, M>,
    election_floor: &ElectionFloor,
    request: Request,
    entries: Vec<RaftEntry>,
) -> Result<Answer, MemberError> {
    Ok(match request {
        Request::Append { vote, previous, committed } => {
            let request = AppendEntriesRequest {
                vote: vote.into(),
                prev_log_id: previous.map(Into::into),
                leader_commit: committed.map(Into::into),
                entries,
            };
            Answer::Appended(match raft.append_entries(request).await.map_err(MemberError::raft)? {
                AppendEntriesResponse::Success => Appended::All,
                AppendEntriesResponse::PartialSuccess(last) => Appended::UpTo(last.map(Into::into)),
                AppendEntriesResponse::Conflict => Appended::Conflict,
                AppendEntriesResponse::HigherVote(vote) => Appended::HigherVote(vote.into()),
            })
        }
        Request::Vote { vote, last, transfer, only_asked } => {
            election_floor.check(last.map(Into::into))?;
            let request = VoteRequest {
                vote: vote.into(),
                last_log_id: last.map(Into::into),
                leadership_transfer: transfer,
            };
            let asked = match only_asked {
                true => raft.pre_vote(request).await,
                false => raft.vote(request).await,
            };
            let answer = asked.map_err(MemberError::raft)?;
            Answer::Voted {
                vote: answer.vote.into(),
                granted: answer.vote_granted,
                last: answer.last_log_id.map(Into::into),
            }
        }
        Request::Lead { vote, node, last } => {
            let request = TransferLeaderRequest::new(vote.into(), node, last.map(Into::into));
            raft.handle_transfer_leader(request)
                .await
                .map_err(MemberError::raft)?
                .map_err(MemberError::raft)?;
            Answer::Done
        }
        _ => return Err(MemberError::Protocol("the request is not a raft message")),
    })
}

/// Answers the requests of other members.
pub(crate) struct Responder {
    pub(crate) member: Arc<RaftMember>,
    pub(crate) survey: Arc<Survey>,
    pub(crate) copies: Arc<BlobCopies>,
    pub(crate) protection: Arc<Protection>,
    pub(crate) changes: Arc<MemberChanges>,
    /// One snapshot at a time is received.
    pub(crate) installing: tokio::sync::Mutex<()>,
    pub(crate) snapshots: PathBuf,
}

impl Responder {
    async fn answer(
        &self,
        key: &str,
        stream: &mut PeerStream,
        request: Request,
        parts: Vec<Bytes>,
    ) -> Result<Answer, MemberError> {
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
            Request::Install { vote, progress, bytes, reports, transfer } => {
                let installed =
                    Box::pin(self.install(stream, vote.into(), &progress, bytes, reports, transfer)).await;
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
            Request::Remove { id, force, reports } => {
                self.copies
                    .reporting(reports.then_some(stream), Box::pin(self.changes.remove(id, force)))
                    .await?;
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
                self.changes.check_joiner(versions)?;
                self.member
                    .peers
                    .connect(&node)
                    .await
                    .map_err(|_| MemberError::JoinerUnreachable(node.addresses.clone()))?;
                Answer::Done
            }
            Request::HoldAll { applied, reports } => {
                self.member.reach(applied, APPLIED_WITHIN).await?;
                self.copies.reporting(reports.then_some(stream), Box::pin(self.copies.hold_all())).await?;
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
                self.member.reach(applied, SHOWN_WITHIN).await?;
                Answer::Done
            }
            Request::Hold { repository, digests, applied } => {
                let repository = RepositoryName::parse(&repository)
                    .map_err(|_| MemberError::Protocol("the request has an invalid repository name"))?;
                self.member.reach(applied, APPLIED_WITHIN).await?;
                self.copies.hold(&repository, &digests).await?;
                Answer::Done
            }
            Request::Has { digests, applied } => {
                self.member.reach(applied, APPLIED_WITHIN).await?;
                Answer::Lacks(lacking(&self.member.content, digests).await)
            }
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

    /// Sends a blob, verified as it is for clients. A connection that ends early tells that it is damaged.
    async fn send_blob(&self, stream: &mut PeerStream, digest: &Digest, mut offset: u64) -> io::Result<()> {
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
        let replaces_applied = |id: LogId| {
            applied.is_some_and(|applied| id.index <= applied.index && id.leader_id > applied.leader_id)
        };
        if previous.into_iter().chain(entries.iter().map(|entry| entry.log_id)).any(replaces_applied) {
            self.member.exclude(Exclusion::Diverged);
            return Err(Exclusion::Diverged.into());
        }
        let is_newer = |entry: &RaftEntry| match &entry.payload {
            EntryPayload::Normal(proposal) => proposal.record.first() > Some(&Versions::OWN.records),
            _ => false,
        };
        if entries.iter().any(is_newer) {
            self.member.is_outdated.store(true, Ordering::Relaxed);
            return Err(MemberError::NotAllowed("this node needs a newer release"));
        }
        Ok(())
    }
}

impl RaftMember {
    /// Waits until this node has applied the entries up to `index`.
    pub(crate) async fn reach(&self, index: u64, limit: Duration) -> Result<(), MemberError> {
        let mut applied = self.replica.applied();
        let reached = applied.wait_for(|applied| *applied >= index);
        let reached = timeout(&*self.runtime.clock, limit, reached).await;
        reached.map_err(|_| MemberError::BEHIND)?.map_err(|_| MemberError::STOPPING)?;
        Ok(())
    }
}
