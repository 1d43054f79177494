//! The JSON that members exchange, and the keys of repositories.
//!
//! A *name* is a tag or the digest of a manifest. A *lookup* finds a repository in the *directories*, the distributed
//! index that the storage members keep. A directory lists the *holders*, which have some of the repository, each with a
//! *claim* that says what it has. A member is *lost* if it is unreachable without having left. A large repository is
//! *spread*: its blobs are divided into parts that different members store.

pub mod accounts;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use dockless_meta::{NameChange, SIGNATURE_BYTES, Stamp};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_overlay::spread::Parts;
use dockless_overlay::{Claim, Position};
use dockless_registry::Attestation;
use dockless_registry::jobs::Offers;
use dockless_transport::{Contact, Member, position_of};
use serde::{Deserialize, Serialize};

/// Blobs of at least this size are exchanged in pieces. For smaller blobs, the messages to all neighbours would be a
/// notable part of the traffic.
pub const EXCHANGED_BYTES_MIN: u64 = (64 << 10) + 1;

/// The maximum number of names in a page.
pub const PAGE_MAX: usize = 5_000;

/// The Kademlia key of a repository.
pub fn key_of(repository: &RepositoryName) -> Vec<u8> {
    format!("repository:{repository}").into_bytes()
}

/// The position of a repository among the ids of the members.
pub fn position(repository: &RepositoryName) -> Position {
    position_of(&key_of(repository))
}

/// The response to `calls::ListChanges`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Changes {
    /// The clock of the responding node, in milliseconds since 1970.
    pub now_ms: u64,
    /// The latest change of each name.
    pub changes: Vec<Change>,
    /// A later request can pass this value as `since`, to get only newer changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<u64>,
    /// The value of `after` for the next page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Members that are changing the repository, and may be the only ones that know the result so far.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub writers: Vec<String>,
    /// Whether the responding node has lost members that may be the only holders.
    #[serde(default)]
    pub holders_away: bool,
    /// The number of storage members that the responding node reaches.
    #[serde(default)]
    pub connected: usize,
    /// The answer to the parameter `lookup`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entry: Option<LookupAnswer>,
}

/// What a member tells a lookup about a repository and about itself.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LookupAnswer {
    #[serde(rename = "standing")]
    pub(crate) status: NodeStatus,
    /// What the responding member itself has of the repository.
    pub(crate) claim: Option<Claim>,
    pub(crate) holders: Vec<(Hint, Claim)>,
    pub(crate) writers: Vec<Hint>,
    pub(crate) readers: Vec<Hint>,
    /// Storage members close to the repository.
    pub(crate) closer: Vec<Hint>,
    /// The replica holders that the responding member has lost.
    pub(crate) away: Vec<String>,
    /// The member that last announced a change of the first requested name.
    pub announced_by: Option<String>,
    /// The member that last announced a change of the tag to the responding member, and when, in milliseconds
    /// since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub announcement: Option<(Hint, u64)>,
    /// For a change, whether leases may be running. Otherwise, whether the responding member grants a lease.
    pub(crate) is_hot: bool,
    /// The remaining lease: how much longer the member's answer for the name counts as current.
    pub lease_ms: Option<u64>,
}

/// The status that a member reports.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct NodeStatus {
    /// Whether the node has been a storage member for long enough to have received its directory entries.
    pub(crate) is_established: bool,
    /// Whether the directories know everything that the node has, so that it is asked only if they list it.
    pub is_registered: bool,
    /// Whether it offers images of container engines. Such images can appear without the directories knowing.
    pub(crate) has_engines: bool,
    /// Whether it is short of space.
    pub is_crowded: bool,
    /// A hash of the settings of the registry in its configuration.
    pub rules: u64,
}

/// How to reach a member.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Hint {
    id: String,
    addresses: Vec<SocketAddr>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    uses_relay: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    zone: String,
}

impl Hint {
    /// How to reach a member.
    pub fn of(member: &Member) -> Self {
        let Contact { node, addresses, uses_relay, zone } = member.contact();
        Self { id: node.to_string(), addresses, uses_relay, zone }
    }

    /// `None` if the id is invalid.
    pub fn contact(self) -> Option<Contact> {
        let Self { id, addresses, uses_relay, zone } = self;
        Some(Contact { node: id.parse().ok()?, addresses, uses_relay, zone })
    }
}

/// A claim that one directory hands over to another. The body of `calls::HandOverClaims` is a list of these.
#[derive(Debug, Serialize, Deserialize)]
pub struct HandedClaim {
    pub(crate) repository: RepositoryName,
    pub(crate) holder: String,
    pub(crate) claim: Claim,
    /// How much longer the claim is valid.
    pub(crate) left_ms: u64,
}

/// A change of a tag or manifest, signed by the node that made it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    pub(crate) repository: RepositoryName,
    pub(crate) name: String,
    /// The manifest; `None` for a deletion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<Digest>,
    pub(crate) time_ms: u64,
    pub(crate) node: String,
    /// Whether the node that made the change has access control.
    pub(crate) accounts: bool,
    pub(crate) signature: String,
    /// Extra information about an immutable tag. The sender adds it, and it is not signed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) immutable: Option<Attestation>,
    /// See [`NameChange::last_target`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_target: Option<Digest>,
}

impl Change {
    /// Prepares a change for sending. `sign` is called for changes of this node, which are not signed yet.
    pub fn of(change: NameChange, sign: impl FnOnce(&[u8]) -> [u8; SIGNATURE_BYTES]) -> Self {
        let signature = change.signature.unwrap_or_else(|| sign(&change.signed_bytes()));
        Self {
            name: change.name.to_string(),
            repository: change.repository,
            target: change.target,
            time_ms: change.stamp.time_ms,
            node: change.stamp.node.to_string(),
            accounts: change.accounts,
            signature: hex::encode(signature),
            immutable: None,
            last_target: change.last_target,
        }
    }

    /// The change, if its signature is valid.
    pub fn verified(self) -> Option<NameChange> {
        self.verified_unless(|_| false)
    }

    /// Like `verified`, but skips the signature check if `is_stored` finds the same change with the same signature.
    pub(crate) fn verified_unless(self, is_stored: impl FnOnce(&NameChange) -> bool) -> Option<NameChange> {
        let signature: [u8; SIGNATURE_BYTES] = hex::decode(&self.signature).ok()?.try_into().ok()?;
        let name = Reference::parse(&self.name).ok()?;
        // A manifest can only be deleted, or point to itself.
        if let (Reference::Digest(digest), Some(target)) = (&name, &self.target)
            && digest != target
        {
            return None;
        }
        let change = NameChange {
            repository: self.repository,
            name,
            target: self.target,
            stamp: Stamp { time_ms: self.time_ms, node: self.node.parse().ok()? },
            accounts: self.accounts,
            signature: Some(signature),
            last_target: self.last_target,
        };
        let is_valid = is_stored(&change)
            || dockless_transport::verify(&change.stamp.node, &change.signed_bytes(), &signature);
        is_valid.then_some(change)
    }
}

/// The response to `calls::ListRepositories` and `calls::ListManifests`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Names {
    pub names: Vec<String>,
    /// Where the next page begins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Only in a list of repositories.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub surroundings: Option<Surroundings>,
}

/// The storage members around the responding member, which the asking node may not know.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Surroundings {
    /// The closest storage members that the responding member reaches.
    pub(crate) neighbours: Vec<Hint>,
    /// The ids of the storage members that it has lost, and when it last saw them, in milliseconds since 1970.
    pub(crate) lost: Vec<(String, u64)>,
}

/// The body of `calls::OfferReplica`: the receiver merges the changes, then stores the manifests with their blobs.
/// It responds with a [`Receipt`], or with 202 while it is copying; the sender then repeats the request.
#[derive(Debug, Serialize, Deserialize)]
pub struct Offer {
    pub repository: RepositoryName,
    /// The clock of the sender, in milliseconds since 1970.
    pub now_ms: u64,
    pub changes: Vec<Change>,
    pub manifests: Vec<OfferedManifest>,
    /// The deleted tags among the changes, each with the image that was removed along with the tag. The receiver may
    /// have copied that image without ever seeing the tag.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub released: Vec<(Tag, Digest)>,
    /// For a repository whose blobs are spread over many members, the parts whose blobs the receiver stores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parts: Option<Parts>,
}

/// A manifest that the sender serves at `calls::ReadManifest`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OfferedManifest {
    pub digest: Digest,
    pub media_type: String,
    /// How much longer it needs replicas; `None` for no limit.
    pub expires_in_ms: Option<u64>,
}

/// The response to an [`Offer`], sent once the receiver has stored the changes durably.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Receipt {
    /// The offered manifests and targets of tags that the receiver holds durably.
    pub manifests: BTreeSet<Digest>,
    /// The blobs of the offered manifests that it holds durably.
    pub blobs: BTreeSet<Digest>,
    /// Why something could not be stored.
    pub problem: Option<String>,
    /// Whether nothing was stored, because the repository is spread and the offer names no parts.
    pub is_spread: bool,
}

/// The body of `calls::CompareReplica`. The names of the repository are divided into buckets. The response lists the
/// buckets that are equal on the receiver, or has status 202.
#[derive(Debug, Serialize, Deserialize)]
pub struct Summary {
    pub repository: RepositoryName,
    /// One checksum for each bucket, in hexadecimal.
    pub checksums: Vec<String>,
    /// As in an [`Offer`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parts: Option<Parts>,
}

/// The body of `calls::SendHeartbeat`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Heartbeat {
    /// Identifies the sender's process.
    pub instance: u64,
    /// The last [`HeartbeatReply::sequence`] that the sender got from the receiver.
    pub echo: u64,
    /// A checksum of the sender's list of members that have left.
    pub departed: u64,
    /// The checksum of the shared accounts and settings, if the sender has them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rows: Option<u64>,
    /// How often the role of the primary has changed hands, if the sender is one of only two storage members. 0.4.0
    /// sends none.
    #[serde(default)]
    pub handovers: u64,
}

/// The response to a [`Heartbeat`].
#[derive(Debug, Serialize, Deserialize)]
pub struct HeartbeatReply {
    /// A number that the heartbeat's sender echoes in its next heartbeat. This reveals clones: two nodes with one key.
    pub sequence: u64,
    /// Whether another running node had the key of the sender first.
    pub is_clone: bool,
    /// When members left, by id; empty if both nodes have the same checksum of departures.
    pub departed: BTreeMap<String, u64>,
    /// Some of the members that are away, by id. 0.4.0 sends none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub absentees: BTreeMap<String, Absentee>,
    /// What the responding node says about itself.
    #[serde(rename = "standing")]
    pub status: NodeStatus,
    /// Whether both nodes share the accounts and settings, and their checksums differ.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rows_differ: bool,
    /// Identifies the responding node's process.
    pub instance: u64,
    /// The responding node's clock, in milliseconds since 1970.
    pub now_ms: u64,
}

/// What a member tells of another that is away.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Absentee {
    pub(crate) name: String,
    /// When it was still a member, in milliseconds since 1970. Only a departure from then on removes it.
    pub(crate) member_ms: u64,
}

/// The body of `calls::FetchBlob`: fetch a blob from the upstream registry that the repository mirrors.
#[derive(Debug, Serialize, Deserialize)]
pub struct FetchRequest {
    pub repository: RepositoryName,
    /// A manifest that references the blob.
    pub manifest: Digest,
    pub digest: Digest,
}

/// The body of `calls::TakeTicket`: asks for the last place in the chain, a line of nodes that pull from a
/// repository and pass its pieces on.
#[derive(Debug, Serialize, Deserialize)]
pub struct TicketRequest {
    pub repository: RepositoryName,
}

/// The body of `calls::TakeImageTicket`: asks for the last place in the chain of caches that pull an image.
#[derive(Debug, Serialize, Deserialize)]
pub struct ImageTicketRequest {
    /// The hash of the manifest's digest, because guests must not tell each other which images they pull.
    pub image: Digest,
}

/// The response to a request for a ticket: a place in the chain. The fields are those of `Ticket` in `net/pieces`.
#[derive(Debug, Serialize, Deserialize)]
pub struct TicketAnswer {
    pub queue: u32,
    pub number: u32,
    pub predecessors: Vec<String>,
    pub is_late: bool,
    pub head: Option<String>,
}

/// The body of `calls::Rotate`: the secret of the swarm is replaced.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Rotation {
    /// The new token.
    pub token: String,
    /// The members that may still get the new token with the old secret.
    pub members: Vec<String>,
    /// What the receiver needs to pass the rotation on.
    pub gossip: Gossip,
}

/// The state that travels with a [`Rotation`] as members pass it on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Gossip {
    /// The time since the secret was replaced.
    pub age_ms: u64,
    /// The members that are shut out.
    pub without: Vec<String>,
    /// Members that need not be told again.
    pub told: Vec<String>,
    /// Whether the member that began the rotation shares the accounts. If so, it also replaces the keys that sign login
    /// tokens when it shuts members out.
    pub replaces_keys: bool,
    /// A hash that identifies the replaced secret.
    pub replaces: String,
    /// What the sender knows about the new secret. `None` only before the origin sends it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<crate::generation::Generation>,
}

/// The request with a permit.
#[derive(Serialize, Deserialize)]
pub struct PermitRequest {
    /// The permit of the sender.
    pub permit: String,
}

/// The response to a valid permit.
#[derive(Serialize, Deserialize)]
pub struct PermitResponse {
    /// Whether the guest has the blob, or is receiving it.
    pub has: bool,
    /// The responding guest's permit for the blob, which it needs to get pieces of the blob from the requesting guest.
    pub permit: Option<String>,
}

/// The image that a container engine has under a tag.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Build {
    /// The id of the member whose engine has the image.
    pub builder: String,
    /// The image's digest in the engine.
    pub image: Digest,
    /// The creation time in the image's config, in milliseconds since 1970.
    pub built_ms: u64,
    /// When the builder first saw the image under the tag. Reproducible builds differ only in this time.
    pub seen_ms: u64,
    /// The digest under which the image is served, once the builder has compressed it.
    pub manifest: Option<Digest>,
}

/// The response to `calls::ShowBuilds`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct BuildAnswer {
    /// The build that the member's engines have now.
    pub own: Option<Build>,
    /// Set if an engine that offers the repository does not answer.
    pub failure: Option<String>,
    /// The build that the member served last, if it is still in the member's store.
    pub stored: Option<Build>,
}

/// Asks which member sends a delta. The response is the id of the sender, or null if the holder sends the delta itself.
#[derive(Deserialize, Serialize)]
pub struct SenderRequest {
    pub repository: RepositoryName,
    pub digest: Digest,
    pub base: Digest,
}

/// The body of `calls::ExchangeOffers`, and of its response.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Announcement {
    pub offers: Offers,
}

/// The body of `calls::Vote`.
#[derive(Serialize, Deserialize)]
pub struct VoteRequest {
    pub tag: Tag,
    pub image: Digest,
    pub attempt: u64,
}

/// The response to a [`VoteRequest`].
#[derive(Serialize, Deserialize)]
pub struct VoteResponse {
    /// The member whose attempt has the vote instead; `None` if the vote is granted.
    pub taken_by: Option<String>,
    /// The latest change of the tag.
    pub change: Option<Change>,
    /// The quorums as the voter sees them, each as the voters and the number of needed votes.
    pub quorums: Vec<(Vec<Hint>, usize)>,
}

/// The end of an attempt: the body of `calls::EndAttempt`, and the response to its `GET`. That response is `null`
/// while the attempt is open.
#[derive(Serialize, Deserialize)]
pub struct Ended {
    pub tag: Tag,
    pub attempt: u64,
    /// The latest change of the tag afterwards.
    pub change: Option<Change>,
}

/// The body of `calls::Withdraw`.
#[derive(Deserialize, Serialize)]
pub struct Withdrawal {
    pub repository: RepositoryName,
    /// The names of the announcement, in its order.
    pub names: Vec<String>,
}

impl Withdrawal {
    pub fn names(&self) -> Vec<Reference> {
        self.names.iter().filter_map(|name| Reference::parse(name).ok()).collect()
    }
}

/// The response to `calls::ShowShare`.
#[derive(Serialize, Deserialize)]
pub struct ShareProgress {
    /// The number of repositories that the responding member is still copying; `None` until it has planned them.
    pub pending: Option<usize>,
    /// One of these repositories, with its last error.
    pub example: Option<String>,
    /// The number of storage members that answer the responding member, including the one that asks.
    pub members: usize,
}

/// The response to `calls::ListInventory`: a page of what a member has. Caches of upstream registries are left out.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    /// The repositories that the asking member may read.
    pub repositories: Vec<RepositoryName>,
    /// Those with pushes that no login has protected, if the asking member has logins and this one has none.
    pub pushed_without_login: Vec<RepositoryName>,
    /// The number of further repositories and volumes, whose names the asking member may not see.
    pub withheld: usize,
    /// The names of the volumes that it may read. Only on the first page.
    pub volumes: Vec<String>,
    /// The members that this one knows, also those that are away, with their labels. Only on the first page.
    pub members: Vec<(Hint, String)>,
    /// The value of `after` for the next page.
    pub next: Option<String>,
}

/// The response to `calls::ListMembers`.
#[derive(Serialize, Deserialize)]
pub struct Roll {
    /// The table of members.
    pub members: Vec<Hint>,
    /// The ids and names of the absent members that the table lacks.
    pub absentees: Vec<(String, String)>,
}

#[cfg(test)]
mod tests {
    use dockless_transport::NodeKey;

    use super::*;

    #[test]
    fn only_changes_signed_by_their_node_are_accepted() {
        let writer = NodeKey::from_seed([1; 32]);
        let other = NodeKey::from_seed([2; 32]);
        let change = NameChange {
            repository: RepositoryName::parse("a/b").unwrap(),
            name: Reference::parse("v1").unwrap(),
            target: Some(Digest::sha256(b"x")),
            stamp: Stamp { time_ms: 5, node: writer.id() },
            accounts: false,
            signature: None,
            last_target: None,
        };
        let sent = Change::of(change.clone(), |bytes| writer.sign(bytes));
        let read: Change = serde_json::from_str(&serde_json::to_string(&sent).unwrap()).unwrap();
        let verified = read.verified().unwrap();
        assert_eq!((verified.target.clone(), verified.stamp), (change.target.clone(), change.stamp));
        assert_eq!(Change::of(change.clone(), |bytes| other.sign(bytes)).verified(), None);
        for forged in [
            Change { target: Some(Digest::sha256(b"y")), ..sent.clone() },
            Change { target: None, ..sent.clone() },
            Change { time_ms: 6, ..sent.clone() },
            Change { name: "v2".to_owned(), ..sent.clone() },
            Change { repository: RepositoryName::parse("a/c").unwrap(), ..sent.clone() },
            Change { accounts: true, ..sent.clone() },
            Change { node: other.id().to_string(), ..sent.clone() },
            Change { signature: String::new(), ..sent.clone() },
        ] {
            assert_eq!(forged.clone().verified(), None, "{forged:?}");
        }
    }
}
