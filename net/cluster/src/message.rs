//! Messages between the nodes of a cluster.
//!
//! ```text
//! length u32 | length of the header u32 | header, JSON | parts: length u32 | bytes
//! ```
//! Integers are little-endian. Releases ignore fields of the header that they do not know. A request that the receiver
//! does not know gets [`Answer::Unsupported`].
//!
//! Terms: the *parts* are the binary attachments of a message. The *ledger* is the registry's metadata. The ledger and
//! the volumes each have a raft group, and `applied` is the index of an entry in a raft log. A *ticket* is a random
//! number that identifies a proposed command.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use dockless_oci::{Digest, RepositoryName};
use dockless_registry::PartRequest;
use dockless_registry::gc::uses::Uses;
use dockless_store::shared_uploads::HeldUpload;
use dockless_transport::SECRET_BYTES;
use dockless_volume::{ChunkId, VolumeName};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::entry::{AppliedLog, Ballot, Node, Position, from_json, to_json};
use crate::profile::{Announcement, Profile, Versions};
use crate::roster::Exclusion;

/// The name of the protocol between the nodes (ALPN).
pub(crate) const PROTOCOL: &[u8] = b"dockless-cluster/1";

/// How long this node may take to apply what another one has applied already.
pub(crate) const APPLIED_WITHIN: Duration = Duration::from_secs(10);

/// How often the sender of a long request gets a progress report.
pub(crate) const REPORT_EVERY: Duration = Duration::from_secs(5);

/// The maximum length of a message: a few MiB of entries plus one command of the maximum length.
const MESSAGE_BYTES_MAX: usize = 32 << 20;

/// A request of one node to another.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// Raft: append the entries in the parts.
    Append { vote: Ballot, previous: Option<Position>, committed: Option<Position> },
    /// Raft: vote for a node. With `only_asked`, only say whether the receiver would (pre-vote).
    Vote { vote: Ballot, last: Option<Position>, transfer: bool, only_asked: bool },
    /// Raft: install the leader's snapshot, which is `bytes` long.
    ///
    /// The snapshot follows the message, beginning at the offset in `transfer` if there is one. Without
    /// `reports`, 0.4.0 sends no [`Answer::Installing`].
    Install {
        vote: Ballot,
        progress: AppliedLog,
        bytes: u64,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        reports: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        transfer: Option<Transfer>,
    },
    /// Return how many bytes of the snapshot with this id arrived before a [`Request::Install`] was interrupted.
    Received { id: u64 },
    /// Raft: become the leader.
    Lead { vote: Ballot, node: u64, last: Option<Position> },
    /// Append the command in the parts to the log, if the receiver is still the leader of this term. A repeated ticket
    /// is appended only once.
    Propose { term: u64, leader: u64, ticket: u64 },
    /// As [`Request::Propose`] for each of the parts.
    ProposeAll { term: u64, leader: u64, tickets: Vec<u64> },
    /// Make a node a member. `returns` says that the node was a member when it stopped; it is refused if it was removed
    /// meanwhile.
    Join { id: u64, node: Node, returns: bool },
    /// Remove a node from the cluster; with `force`, even if the other members lack blobs. Without `reports`, 0.4.0
    /// sends no [`Answer::Checking`].
    Remove {
        id: u64,
        force: bool,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        reports: bool,
    },
    /// The cluster has committed the removal of the receiver.
    Leave,
    /// Return whether the receiver is in the cluster yet.
    Greet,
    /// Return the status of the receiver, and whether the sender is a member.
    Look {
        from: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        announcement: Option<Box<Announcement>>,
    },
    /// Say whether a node could join, which includes dialling it.
    Probe { node: Node, versions: Versions },
    /// Answer once the disk holds every blob of the entries up to `applied`. `reports` is as for
    /// [`Request::Remove`].
    HoldAll {
        applied: u64,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        reports: bool,
    },
    /// Take a step in replacing the secret.
    Rotate { phase: Phase, secret: [u8; SECRET_BYTES] },
    /// Answer once the entries up to `applied` are applied.
    Follow { applied: u64 },
    /// Copy these blobs of a repository, once the entries up to `applied` are applied; answered when they are on the disk.
    Hold { repository: String, digests: Vec<Digest>, applied: u64 },
    /// Return which of these blobs are not on the disk, once the entries up to `applied` are applied.
    Has { digests: Vec<Digest>, applied: u64 },
    /// Return when the images of a repository were last used.
    Uses { repository: RepositoryName },
    /// The sender is about to remove these blobs and manifests. Return those that a push relies on, so that they stay.
    Wanted { content: Vec<(RepositoryName, Digest)> },
    /// Send a blob from `offset` on. It follows the answer.
    Read { digest: Digest, offset: u64 },
    /// Return the status of an upload, if the receiver has it.
    FindUpload { id: String },
    /// Append to an upload. [`dockless_store::shared_uploads`] answers this request and the next two.
    WriteUpload { id: String, at: Option<u64> },
    /// Send the bytes of an upload.
    ReadUpload { id: String },
    /// Delete an upload.
    CancelUpload { id: String },
    /// A request about volumes.
    Volumes(VolumeRequest),
    /// Send a piece of a layer, such as its index or a byte range. The piece is the only attachment of the answer.
    LayerPart(PartRequest),
    /// Answer a query of [`dockless_registry::jobs::Queries`].
    Query { kind: String, body: serde_json::Value },
}

/// A request about volumes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum VolumeRequest {
    /// A raft message for the group of volumes. For [`Request::Install`], the snapshot is in the parts.
    Raft(Box<Request>),
    /// For the leader of the ledger: create the raft group of volumes.
    Found,
    /// For the leader of the group: make these nodes its voters.
    SetMembers(Vec<(u64, Node)>),
    /// For the leader of the group: remove this node.
    RemoveMember(u64),
    /// For the leader of the group: put the command in the parts into the log, and answer once it is applied.
    Propose { ticket: u64 },
    /// Copy these files, once the entries up to `applied` are applied; answered when they are on the disk.
    Hold { files: Vec<ChunkId>, applied: u64 },
    /// Send a file in the parts.
    Fetch(ChunkId),
    /// Pass the request in the parts to the node that holds the volume's lease (the right to write it). Send that
    /// node's response in the parts.
    Call { name: VolumeName, token: u64 },
}

/// Lets the transfer of a snapshot resume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Transfer {
    /// A random number that identifies the snapshot file. Two transfers have the same id only if they send the same
    /// bytes.
    pub(crate) id: u64,
    /// Where the bytes begin: 0, or the result of [`Request::Received`].
    pub(crate) offset: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Answer {
    Appended(Appended),
    Voted {
        vote: Ballot,
        granted: bool,
        last: Option<Position>,
    },
    /// The installation of a snapshot has advanced. Another answer follows.
    Installing,
    Installed {
        vote: Ballot,
    },
    /// The number of bytes that [`Request::Received`] asked about.
    Received(u64),
    /// The check before a removal continues, and has checked this many blobs. Another answer follows.
    Checking(u64),
    /// The content of [`Request::Wanted`] that must stay.
    Wanted(Vec<(RepositoryName, Digest)>),
    Proposed(Proposed),
    ProposedAll(Vec<Proposed>),
    /// The blobs of [`Request::Has`] that are not here.
    Lacks(Vec<Digest>),
    Seen(Seen),
    /// The size of the blob; `None` if it is not here.
    Blob {
        size: Option<u64>,
    },
    Greeting(Greeting),
    /// An upload; `None` if it is not here.
    Upload(Option<HeldUpload>),
    Uses(Uses),
    /// The answer to [`Request::Query`]; `None` if its kind is unknown.
    Query(Option<serde_json::Value>),
    /// The log entry of a command for volumes, and its outcome.
    Applied {
        index: u64,
        outcome: dockless_volume::Outcome,
    },
    /// The lease of a volume has ended.
    LeaseLost,
    /// The request is done.
    Done,
    /// The receiver does not know the request.
    Unsupported,
    /// The request failed, for this reason.
    Refused {
        why: String,
        /// Whether the reason is a full disk; `None` from a member of 0.4.0.
        #[serde(default)]
        is_disk_full: Option<bool>,
    },
}

/// The answer to `Request::Append`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Appended {
    All,
    UpTo(Option<Position>),
    Conflict,
    HigherVote(Ballot),
}

/// The outcome of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Proposed {
    /// The command is in the log.
    Taken,
    /// The command is not in the log, and will not get there.
    Refused,
    /// The outcome is unknown. Once an entry of a later term is applied, the command either is in the log or never will
    /// be.
    Unknown,
}

/// The status of a node: its answer to [`Request::Look`]. That of any release can be read, so that its refusal can
/// name it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Seen {
    /// The leader that a majority follows, as far as the node knows.
    pub(crate) leader: Option<u64>,
    /// Whether the node is that leader, and a majority answered it a moment ago.
    pub(crate) leads: bool,
    /// The number of the last entry that it applied.
    pub(crate) applied: u64,
    /// The number of the last entry that the node knows to be committed. A leader whose disk hangs has not applied it.
    pub(crate) committed: u64,
    /// The number of blobs and volume chunks that the node still has to copy.
    pub(crate) missing: u64,
    /// Whether it accepts changes.
    pub(crate) writable: bool,
    /// False only if the node is sure that the sender of the request is not a member.
    pub(crate) knows_you: bool,
    /// Why the sender of the request is excluded from the cluster, if it is.
    pub(crate) excludes_you: Option<Exclusion>,
    /// Whether the node itself is excluded from the cluster.
    pub(crate) excluded: bool,
    /// The end of its log.
    pub(crate) last: Option<Position>,
    /// The number of the last entry that it applied in the raft of volumes.
    pub(crate) volumes_applied: u64,
    /// The node's leader, if the node reaches a quorum but not the leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unreachable_leader: Option<u64>,
    pub(crate) announcement: Option<Box<Announcement>>,
}

impl Seen {
    pub(crate) fn profile(&self) -> Option<&Profile> {
        self.announcement.as_ref().map(|announcement| &announcement.profile)
    }
}

/// Sends a message.
pub(crate) async fn send(
    stream: &mut (impl AsyncWrite + Unpin + ?Sized),
    header: &impl Serialize,
    parts: &[Bytes],
) -> io::Result<()> {
    let header = to_json(header);
    let length = 4 + header.len() + parts.iter().map(|part| 4 + part.len()).sum::<usize>();
    if length > MESSAGE_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the message is too long"));
    }
    let mut bytes = Vec::with_capacity(4 + length);
    put_length(&mut bytes, length);
    put_length(&mut bytes, header.len());
    bytes.extend(header);
    for part in parts {
        put_length(&mut bytes, part.len());
        bytes.extend_from_slice(part);
    }
    stream.write_all(&bytes).await?;
    stream.flush().await
}

/// Receives a message. `UnexpectedEof` if the other end has closed the connection.
pub(crate) async fn receive<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin + ?Sized),
) -> io::Result<(T, Vec<Bytes>)> {
    let (header, parts) = receive_undecoded(stream).await?;
    Ok((from_json(&header, "message")?, parts))
}

/// Receives the header and the parts of a message.
pub(crate) async fn receive_undecoded(
    stream: &mut (impl AsyncRead + Unpin + ?Sized),
) -> io::Result<(Bytes, Vec<Bytes>)> {
    let length = stream.read_u32_le().await? as usize;
    if length > MESSAGE_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the message is too long"));
    }
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await?;
    let mut bytes = Bytes::from(bytes);
    let header = take_part(&mut bytes)?;
    let mut parts = Vec::new();
    while !bytes.is_empty() {
        parts.push(take_part(&mut bytes)?);
    }
    Ok((header, parts))
}

fn put_length(bytes: &mut Vec<u8>, length: usize) {
    // The length always fits, because `send` has checked it against `MESSAGE_BYTES_MAX`.
    bytes.extend_from_slice(&u32::try_from(length).unwrap_or(u32::MAX).to_le_bytes());
}

fn take_part(bytes: &mut Bytes) -> io::Result<Bytes> {
    let bad = || io::Error::new(io::ErrorKind::InvalidData, "a part of the message is longer than the whole");
    let length = u32::from_le_bytes(*bytes.first_chunk().ok_or_else(bad)?) as usize;
    if length > bytes.len() - 4 {
        return Err(bad());
    }
    let part = bytes.slice(4..4 + length);
    *bytes = bytes.slice(4 + length..);
    Ok(part)
}

/// The answer to `Request::Greet`. The founders (the first nodes of a cluster) use it to decide which of them creates
/// the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Greeting {
    /// Whether it is in the cluster.
    pub(crate) joined: bool,
    /// Whether it has images, which it would lose by joining.
    pub(crate) has_images: bool,
}

/// What the receiver of [`Request::Rotate`] does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Phase {
    /// Lead all members through the other phases.
    Coordinate,
    /// Accept the new secret in addition to the current one.
    Stage,
    /// Accept only the new secret.
    Commit,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_message_arrives_as_it_was_sent() {
        let (mut a, mut b) = tokio::io::duplex(64);
        let request = Request::Hold {
            repository: "a/b".to_owned(),
            digests: vec![Digest::sha256(b"x")],
            applied: u64::MAX,
        };
        let parts = [Bytes::new(), Bytes::from(vec![7; 1000])];
        let (sent, received) = tokio::join!(send(&mut a, &request, &parts), receive::<Request>(&mut b));
        sent.unwrap();
        assert_eq!(received.unwrap(), (request, parts.to_vec()));
        drop(a);
        assert_eq!(receive::<Request>(&mut b).await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }

    #[tokio::test]
    async fn nonsense_is_refused_before_it_costs_memory() {
        for bytes in [
            &[255, 255, 255, 255][..],
            &[4, 0, 0, 0, 9, 0, 0, 0],
            &[2, 0, 0, 0, 1, 2],
            &[6, 0, 0, 0, 2, 0, 0, 0, b'{', b'}'],
        ] {
            let error = receive::<Request>(&mut &*bytes).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{bytes:?}");
        }
    }
}
