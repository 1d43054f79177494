//! The types of the cluster's raft group, and the formats in which they are stored and sent. The formats are this
//! project's own, so that they do not depend on the release of the raft library.
//!
//! The raft log carries the commands that change the ledger, which is the registry's metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use openraft::alias::{EntryOf, LeaderIdOf, LogIdOf, StoredMembershipOf, VoteOf};
use openraft::{EntryPayload, Membership};
use serde::{Deserialize, Serialize};

openraft::declare_raft_types!(
    pub(crate) Types:
        D = Proposal,
        R = (),
        NodeId = u64,
        Node = Node,
        AsyncRuntime = crate::raft_runtime::RaftRuntime,
);

pub(crate) type RaftEntry = EntryOf<Types>;
pub(crate) type LogId = LogIdOf<Types>;
pub(crate) type LeaderId = LeaderIdOf<Types>;
pub(crate) type Vote = VoteOf<Types>;
pub(crate) type StoredMembership = StoredMembershipOf<Types>;

/// A command of the ledger on its way into the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Proposal {
    /// A random number by which the proposing node finds the outcome of its command.
    pub(crate) ticket: u64,
    /// The command, encoded in the ledger's record format.
    pub(crate) record: Bytes,
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a command of {} bytes", self.record.len())
    }
}

/// A node as the other members know it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Node {
    /// The public key of the node's certificate, in hexadecimal.
    pub(crate) key: String,
    /// Its host name, for messages and the status.
    pub(crate) name: String,
    /// Where it listens: addresses or host names, with ports.
    pub(crate) addresses: Vec<String>,
}

impl Node {
    /// A node at these addresses whose key is not known yet.
    pub(crate) fn at(addresses: Vec<String>) -> Self {
        Self { addresses, ..Self::default() }
    }

    /// Names the node in a message for the operator. The id is included because host names need not be unique.
    pub(crate) fn label(&self, id: u64) -> String {
        format!("node {} ({id})", self.name)
    }
}

/// The id of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) term: u64,
    pub(crate) leader: u64,
    pub(crate) index: u64,
}

impl From<LogId> for Position {
    fn from(id: LogId) -> Self {
        Self { term: id.leader_id.term, leader: id.leader_id.node_id, index: id.index }
    }
}

impl From<Position> for LogId {
    fn from(position: Position) -> Self {
        let leader_id = LeaderId { term: position.term, node_id: position.leader };
        Self { leader_id, index: position.index }
    }
}

/// A node's vote in a leader election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ballot {
    term: u64,
    node: u64,
    committed: bool,
}

impl From<Vote> for Ballot {
    fn from(vote: Vote) -> Self {
        Self { term: vote.leader_id.term, node: vote.leader_id.node_id, committed: vote.committed }
    }
}

impl From<Ballot> for Vote {
    fn from(ballot: Ballot) -> Self {
        let leader_id = LeaderId { term: ballot.term, node_id: ballot.node };
        Self { leader_id, committed: ballot.committed }
    }
}

/// The nodes of the cluster. There are two sets of voters while the membership changes (joint consensus).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Members {
    pub(crate) voters: Vec<BTreeSet<u64>>,
    pub(crate) nodes: BTreeMap<u64, Node>,
}

impl Members {
    /// A cluster of one.
    pub(crate) fn only(id: u64, node: Node) -> Self {
        Self { voters: vec![BTreeSet::from([id])], nodes: BTreeMap::from([(id, node)]) }
    }

    pub(crate) fn is_voter(&self, id: u64) -> bool {
        !self.voters.is_empty() && self.voters.iter().all(|voters| voters.contains(&id))
    }

    /// Whether these nodes are a majority of each set of voters.
    pub(crate) fn is_quorum(&self, ids: &BTreeSet<u64>) -> bool {
        let is_majority = |voters: &BTreeSet<u64>| voters.intersection(ids).count() > voters.len() / 2;
        !self.voters.is_empty() && self.voters.iter().all(is_majority)
    }
}

impl From<&Membership<u64, Node>> for Members {
    fn from(membership: &Membership<u64, Node>) -> Self {
        let nodes = membership.nodes().map(|(id, node)| (*id, node.clone()));
        Self { voters: membership.get_joint_config().clone(), nodes: nodes.collect() }
    }
}

impl TryFrom<Members> for Membership<u64, Node> {
    type Error = FormatError;

    fn try_from(members: Members) -> Result<Self, FormatError> {
        // A node that has not applied any membership yet has an empty list.
        if members == Members::default() {
            return Ok(Self::default());
        }
        Self::new(members.voters, members.nodes).map_err(|_| FormatError("list of members"))
    }
}

/// How far a node has applied the log, and the members at that point. Stored in the ledger's database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AppliedLog {
    pub(crate) applied: Option<Position>,
    /// The entry that made these nodes the members.
    pub(crate) members_since: Option<Position>,
    pub(crate) members: Members,
}

impl AppliedLog {
    pub(crate) fn new(applied: Option<LogId>, membership: &StoredMembership) -> Self {
        Self {
            applied: applied.map(Into::into),
            members_since: membership.log_id().map(Into::into),
            members: membership.membership().into(),
        }
    }

    pub(crate) fn membership(&self) -> Result<StoredMembership, FormatError> {
        let membership = self.members.clone().try_into()?;
        Ok(StoredMembership::new(self.members_since.map(Into::into), membership))
    }
}

/// Bytes that cannot be decoded: they are damaged, or a later release wrote them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a bad {0}: it is damaged, or a later release wrote it")]
pub struct FormatError(pub(crate) &'static str);

impl From<FormatError> for std::io::Error {
    fn from(error: FormatError) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

/// The version of the format that [`encode_entry`] writes.
const ENTRY_VERSION: u8 = 1;

// The values of an entry's `kind` byte.
const BLANK: u8 = 0;
const COMMAND: u8 = 1;
const MEMBERS: u8 = 2;

/// Encodes an entry for storing and sending.
///
/// The entry begins with `version | term u64 | leader u64 | index u64 | kind`. A command continues with `ticket u64 |
/// record`, and a membership continues with JSON. Integers are little-endian.
pub(crate) fn encode_entry(entry: &RaftEntry) -> Vec<u8> {
    let LogId { leader_id, index } = entry.log_id;
    let mut bytes = vec![ENTRY_VERSION];
    for number in [leader_id.term, leader_id.node_id, index] {
        bytes.extend_from_slice(&number.to_le_bytes());
    }
    match &entry.payload {
        EntryPayload::Blank => bytes.push(BLANK),
        EntryPayload::Normal(Proposal { ticket, record }) => {
            bytes.push(COMMAND);
            bytes.extend_from_slice(&ticket.to_le_bytes());
            bytes.extend_from_slice(record);
        }
        EntryPayload::Membership(membership) => {
            bytes.push(MEMBERS);
            bytes.extend(to_json(&Members::from(membership)));
        }
    }
    bytes
}

/// Decodes an entry.
///
/// # Errors
/// If the bytes are not an entry of a known version.
pub(crate) fn decode_entry(bytes: &Bytes) -> Result<RaftEntry, FormatError> {
    let bad = FormatError("entry of the log");
    let (version, mut rest) = bytes.split_first().ok_or(bad)?;
    if *version != ENTRY_VERSION {
        return Err(bad);
    }
    let mut number = || -> Result<u64, FormatError> {
        let (number, after) = rest.split_first_chunk().ok_or(bad)?;
        rest = after;
        Ok(u64::from_le_bytes(*number))
    };
    let position = Position { term: number()?, leader: number()?, index: number()? };
    let (kind, body) = rest.split_first().ok_or(bad)?;
    let payload = match *kind {
        BLANK => EntryPayload::Blank,
        COMMAND => {
            let (ticket, record) = body.split_first_chunk().ok_or(bad)?;
            let record = bytes.slice(bytes.len() - record.len()..);
            EntryPayload::Normal(Proposal { ticket: u64::from_le_bytes(*ticket), record })
        }
        MEMBERS => EntryPayload::Membership(from_json::<Members>(body, "list of members")?.try_into()?),
        _ => return Err(bad),
    };
    Ok(RaftEntry { log_id: position.into(), payload })
}

pub(crate) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("these types have string keys and no failing serializer")
}

pub(crate) fn from_json<'a, T: Deserialize<'a>>(
    bytes: &'a [u8],
    what: &'static str,
) -> Result<T, FormatError> {
    serde_json::from_slice(bytes).map_err(|_| FormatError(what))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(payload: EntryPayload<Proposal, u64, Node>) -> RaftEntry {
        RaftEntry { log_id: Position { term: 3, leader: u64::MAX, index: 7 }.into(), payload }
    }

    fn members() -> Members {
        let node = Node { key: "ab".to_owned(), name: "a".to_owned(), addresses: vec!["a:1".to_owned()] };
        Members { voters: vec![BTreeSet::from([u64::MAX])], nodes: BTreeMap::from([(u64::MAX, node)]) }
    }

    #[test]
    fn entries_are_read_as_they_were_written() {
        let proposal = Proposal { ticket: 5, record: Bytes::from_static(b"record") };
        let membership = members().try_into().unwrap();
        for payload in
            [EntryPayload::Blank, EntryPayload::Normal(proposal), EntryPayload::Membership(membership)]
        {
            let entry = entry(payload);
            assert_eq!(decode_entry(&encode_entry(&entry).into()), Ok(entry));
        }
    }

    #[test]
    fn the_stored_form_of_an_entry_does_not_change() {
        let proposal = Proposal { ticket: 5, record: Bytes::from_static(b"r") };
        let bytes = encode_entry(&entry(EntryPayload::Normal(proposal)));
        let expected = [
            &[1, 3, 0, 0, 0, 0, 0, 0, 0][..],
            &[255; 8],
            &[7, 0, 0, 0, 0, 0, 0, 0, 1, 5, 0, 0, 0, 0, 0, 0, 0, b'r'],
        ];
        assert_eq!(bytes, expected.concat());
        let progress = AppliedLog {
            applied: Some(Position { term: 3, leader: 2, index: 7 }),
            members_since: None,
            members: members(),
        };
        let text = r#"{"applied":{"term":3,"leader":2,"index":7},"members_since":null,"members":{"voters":[[18446744073709551615]],"nodes":{"18446744073709551615":{"key":"ab","name":"a","addresses":["a:1"]}}}}"#;
        assert_eq!(String::from_utf8(to_json(&progress)).unwrap(), text);
        assert_eq!(from_json(text.as_bytes(), "progress"), Ok(progress));
    }

    #[test]
    fn cut_and_unknown_entries_are_refused() {
        let bytes = encode_entry(&entry(EntryPayload::Membership(members().try_into().unwrap())));
        for length in 0..bytes.len() {
            assert!(decode_entry(&Bytes::copy_from_slice(&bytes[..length])).is_err(), "{length}");
        }
        for (at, value) in [(0, 2), (25, 9)] {
            let mut bytes = bytes.clone();
            bytes[at] = value;
            assert!(decode_entry(&bytes.into()).is_err());
        }
    }
}
