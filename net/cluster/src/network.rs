//! Sends the raft's messages and snapshots to the other nodes, on connections that only the raft uses.
//!
//! There are two raft groups: one for the ledger (the registry's metadata), and one for volumes.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_meta::{Replica, View, snapshot};
use dockless_runtime::disk::remove_durable;
use dockless_runtime::{Job, OpenMode, Runtime, timeout};
use dockless_transport::PeerStream;
use openraft::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt as _;

use crate::entry::{AppliedLog, Node, Types, Vote, encode_entry};
use crate::log_hold::{LogHold, WrittenState};
use crate::machine::State;
use crate::member_error::MemberError;
use crate::message::{self, Answer, Appended, Request, Transfer, VolumeRequest};
use crate::peers::{Peers, exchange};
use crate::rollback::ElectionFloor;

/// How long a node may take to store entries.
const APPEND_MAX: Duration = Duration::from_secs(10);

/// The slowest supported link, in bytes per second. The time limit for appending entries grows with their size at this
/// rate.
const SLOWEST_RATE: usize = 128 << 10;

/// How long a node may take to answer a heartbeat, a vote request or a leadership transfer.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// How long a node may stay silent while it installs a snapshot.
const INSTALL_MAX: Duration = Duration::from_secs(600);

/// How long a write of snapshot bytes may block.
const STALL_MAX: Duration = Duration::from_secs(20);

/// The number of snapshot bytes that are read at once.
const PIECE_BYTES: usize = 1 << 20;

/// Makes a [`Link`] to each node.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) runtime: Runtime,
    pub(crate) peers: Arc<Peers>,
    /// The log entry that this node must have before it may ask for votes.
    pub(crate) election_floor: Arc<ElectionFloor>,
    /// `None` for the raft of volumes.
    pub(crate) ledger: Option<LedgerSnapshots>,
}

/// What the raft of the ledger needs to send snapshots.
#[derive(Clone)]
pub(crate) struct LedgerSnapshots {
    pub(crate) replica: Arc<Replica>,
    /// The directory in which snapshots are written before they are sent.
    pub(crate) outgoing: PathBuf,
    /// Keeps the log from being purged while a snapshot is transferred.
    pub(crate) log_hold: Arc<LogHold>,
}

/// The raft's connection to one node.
pub(crate) struct Link {
    network: Network,
    node: Node,
    /// Taken out while a request is in flight, so that a cancelled request closes the connection.
    stream: Mutex<Option<PeerStream>>,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Link;

    async fn new_client(&mut self, _: u64, node: &Node) -> Link {
        Link { network: self.clone(), node: node.clone(), stream: Mutex::default() }
    }
}

fn unreachable(error: impl Into<io::Error>) -> Unreachable<Types> {
    Unreachable::new(&AnyError::new(&error.into()))
}

fn unexpected_response() -> Unreachable<Types> {
    unreachable(io::Error::new(io::ErrorKind::InvalidData, "the node sent an unexpected response"))
}

fn foreign_snapshot() -> io::Error {
    io::Error::other("only a snapshot of this node can be sent")
}

impl Link {
    async fn ask(
        &mut self,
        request: &Request,
        parts: &[Bytes],
        limit: Duration,
    ) -> Result<Answer, Unreachable<Types>> {
        let clock = self.network.runtime.clock.clone();
        // The raft of volumes wraps its requests, so that the receiver can tell the two groups apart.
        let is_for_volumes = self.network.ledger.is_none();
        let wrapped = is_for_volumes.then(|| Request::Volumes(VolumeRequest::Raft(request.clone().into())));
        let request = wrapped.as_ref().unwrap_or(request);
        let asked = async {
            self.network.peers.check_release(&self.node.key)?;
            let idle_stream = self.stream.get_mut().take();
            let mut stream = match idle_stream {
                Some(stream) => stream,
                None => self.network.peers.connect(&self.node).await?,
            };
            let answer = exchange(&mut stream, request, parts).await?;
            *self.stream.get_mut() = Some(stream);
            match answer {
                Answer::Refused { why, .. } => Err(io::Error::other(why)),
                answer => Ok(answer),
            }
        };
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {limit:?}"));
        let answer = timeout(&*clock, limit, asked).await.map_err(timed_out).map_err(unreachable)?;
        answer.map_err(unreachable)
    }

    /// With `only_asked`, this is a pre-vote: the node only says whether it would grant its vote.
    async fn ask_for_vote(
        &mut self,
        request: VoteRequest<Types>,
        only_asked: bool,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.network
            .election_floor
            .check(request.last_log_id)
            .map_err(|why| unreachable(io::Error::other(why)))?;
        let request = Request::Vote {
            vote: request.vote.into(),
            last: request.last_log_id.map(Into::into),
            transfer: request.leadership_transfer,
            only_asked,
        };
        let Answer::Voted { vote, granted, last } = self.ask(&request, &[], ANSWER_MAX).await? else {
            return Err(unexpected_response().into());
        };
        Ok(VoteResponse { vote: vote.into(), vote_granted: granted, last_log_id: last.map(Into::into) })
    }

    /// Writes a snapshot of the ledger to a file.
    async fn write_state(
        &self,
        meta: SnapshotMetaOf<Types>,
        view: View,
        job: &Job,
    ) -> io::Result<WrittenState> {
        let runtime = &self.network.runtime;
        let LedgerSnapshots { replica, outgoing, .. } =
            self.network.ledger.clone().ok_or_else(foreign_snapshot)?;
        let mut id = [0; 8];
        runtime.entropy.fill(&mut id);
        let id = u64::from_le_bytes(id);
        let disk = runtime.disk.clone();
        let view = view.for_job(job);
        let write = move || -> io::Result<_> {
            // Use a directory for each transfer: two nodes may get the same state at the same time.
            let directory = outgoing.join(id.to_string());
            let index = replica.write_snapshot(&view, &directory).map_err(io::Error::other)?;
            let path = snapshot::path_of(&directory, index);
            let file = disk.open(&path, OpenMode::Read)?;
            // Unlink the file now; it stays readable until it is closed.
            remove_durable(&*disk, &path)?;
            disk.remove(&directory)?;
            Ok(WrittenState { id, meta, bytes: file.stat()?.size, file })
        };
        runtime.blocking("raft-send", write).await.map_err(io::Error::other)?
    }

    /// Asks the node how many bytes of the snapshot `id` it already has.
    async fn received(&self, id: u64) -> io::Result<u64> {
        // Allow extra time: the node may still be waiting for bytes of the last attempt.
        match self.network.peers.ask(&self.node, &Request::Received { id }, &[], 2 * STALL_MAX).await? {
            Answer::Received(bytes) => Ok(bytes),
            other => Err(io::Error::other(MemberError::unexpected(other))),
        }
    }

    /// Sends a snapshot of the ledger. After an interrupted transfer, sends only the remaining bytes.
    async fn send_state(&self, vote: Vote, snapshot: SnapshotOf<Types, State>) -> io::Result<Vote> {
        let runtime = &self.network.runtime;
        let LedgerSnapshots { log_hold, .. } = self.network.ledger.as_ref().ok_or_else(foreign_snapshot)?;
        // Check first that the member is reachable. Otherwise the state would be written again and again for a member
        // that is down.
        drop(self.network.peers.connect(&self.node).await?);

        // Write the state to a file, unless an interrupted transfer has done that.
        let mut hold = log_hold.for_snapshot();
        let job = runtime.job("sending the state of the cluster");
        let (state, is_resumed) = match snapshot.snapshot {
            State::View(view) => (Arc::new(self.write_state(snapshot.meta, view, &job).await?), false),
            State::Written(state) => (state, true),
            State::File(_) | State::Volumes(_) => return Err(foreign_snapshot()),
        };
        hold.sending(state.clone());

        // Send the bytes that the member lacks.
        let id = state.id;
        let file = &state.file;
        let bytes = state.bytes;
        let mut sent = if is_resumed { self.received(id).await? } else { 0 };
        let progress = AppliedLog::new(state.meta.last_log_id, &state.meta.last_membership);
        let clock = &*runtime.clock;
        let stalled = |_| io::Error::new(io::ErrorKind::TimedOut, "sending the snapshot timed out");
        let mut stream = self.network.peers.connect(&self.node).await?;
        let transfer = Some(Transfer { id, offset: sent });
        let request = Request::Install { vote: vote.into(), progress, bytes, reports: true, transfer };
        message::send(&mut stream, &request, &[]).await?;
        job.begin_step("bytes sent", Some(bytes));
        job.advance(usize::try_from(sent).unwrap_or(usize::MAX));
        while sent < bytes {
            let file = file.clone();
            let read = move || -> io::Result<Vec<u8>> {
                let mut piece = vec![0; PIECE_BYTES];
                let length = file.read_at(&mut piece, sent)?;
                piece.truncate(length);
                Ok(piece)
            };
            let piece = runtime.blocking("raft-send", read).await.map_err(io::Error::other)??;
            if piece.is_empty() {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the snapshot was cut off"));
            }
            timeout(clock, STALL_MAX, stream.write_all(&piece)).await.map_err(stalled)??;
            sent += piece.len() as u64;
            job.advance(piece.len());
        }
        timeout(clock, STALL_MAX, stream.flush()).await.map_err(stalled)??;

        // Wait until the member has installed it.
        loop {
            let (answer, _) =
                timeout(clock, INSTALL_MAX, message::receive(&mut stream)).await.map_err(stalled)??;
            match answer {
                Answer::Installing => job.advance(0),
                Answer::Installed { vote } => {
                    hold.installed(clock.monotonic());
                    return Ok(vote.into());
                }
                Answer::Refused { why, .. } => return Err(io::Error::other(why)),
                _ => return Err(io::Error::other("the node sent an unexpected response")),
            }
        }
    }
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = State;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        let entries: Vec<Bytes> = request.entries.iter().map(|entry| encode_entry(entry).into()).collect();
        let bytes: usize = entries.iter().map(Bytes::len).sum();
        let transfer_time = Duration::from_secs((bytes / SLOWEST_RATE) as u64);
        let limit = if entries.is_empty() { ANSWER_MAX } else { APPEND_MAX + transfer_time };
        let request = Request::Append {
            vote: request.vote.into(),
            previous: request.prev_log_id.map(Into::into),
            committed: request.leader_commit.map(Into::into),
        };
        let Answer::Appended(appended) = self.ask(&request, &entries, limit).await? else {
            return Err(unexpected_response().into());
        };
        Ok(match appended {
            Appended::All => AppendEntriesResponse::Success,
            Appended::UpTo(last) => AppendEntriesResponse::PartialSuccess(last.map(Into::into)),
            Appended::Conflict => AppendEntriesResponse::Conflict,
            Appended::HigherVote(vote) => AppendEntriesResponse::HigherVote(vote.into()),
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_for_vote(request, false).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_for_vote(request, true).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<Types, State>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        // A snapshot of the volumes is sent inside the request, so no bytes follow it.
        if let State::Volumes(state) = snapshot.snapshot {
            let progress = AppliedLog::new(snapshot.meta.last_log_id, &snapshot.meta.last_membership);
            let request =
                Request::Install { vote: vote.into(), progress, bytes: 0, reports: false, transfer: None };
            return match self.ask(&request, &[state], APPEND_MAX).await? {
                Answer::Installed { vote } => Ok(SnapshotResponse::new(vote.into())),
                _ => Err(unexpected_response().into()),
            };
        }
        tokio::select! {
            closed = cancel => Err(closed.into()),
            sent = self.send_state(vote, snapshot) => match sent {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(error) => {
                    tracing::warn!(node = self.node.name, %error, "cannot send a snapshot to a member; retrying");
                    Err(unreachable(error).into())
                }
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let request = Request::Lead {
            vote: (*request.from_leader()).into(),
            node: *request.to_node_id(),
            last: request.last_log_id().copied().map(Into::into),
        };
        match self.ask(&request, &[], ANSWER_MAX).await? {
            Answer::Done => Ok(Ok(())),
            _ => Err(unexpected_response().into()),
        }
    }
}
