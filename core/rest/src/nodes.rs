//! The REST API's requests and responses for the swarm or cluster of a node.
//!
//! Both are groups of nodes, which are called *members*. The members of a *cluster* elect a leader, which orders all
//! changes. The members of a *swarm* each accept changes, and exchange them afterwards.
//!
//! An *agent* is a node that caches images for one machine. A *guest* is a node that pulls through the members of a
//! swarm without being a member. A member is *away* while it does not answer.

use std::collections::BTreeMap;

use dockless_oci::{Digest, RepositoryName};
use dockless_registry::ReplacedTag;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The token of a swarm or cluster, and the request to join with it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct JoinToken {
    /// The secret, with addresses of members.
    pub token: String,
}

/// The request to join a swarm, or to become a guest or an agent.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Join {
    /// What a member has printed.
    pub token: String,
    /// For a guest or an agent, the new value of `agent.keep`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<Vec<String>>,
    /// For a guest, the new value of `agent.pull_token`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pull_token: Option<String>,
}

/// The nodes that have a repository, manifest or blob.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Providers {
    /// Without those that do not answer.
    pub providers: Vec<Provider>,
}

/// A node that has the content.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum Provider {
    /// This node, or a member of its cluster.
    Node {
        /// Its id.
        id: String,
        /// Its name.
        name: String,
        /// Whether it is the node that was asked.
        own: bool,
    },
    /// Another member of its swarm.
    Member(SwarmMember),
}

/// The state of a cluster, as one node sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClusterStatus {
    /// Whether this node is in a cluster.
    pub joined: bool,
    /// Whether the cluster takes changes.
    pub writable: bool,
    /// Its nodes.
    pub members: Vec<ClusterMember>,
    /// What the operator should correct, as sentences.
    pub problems: Vec<String>,
}

/// A member of a cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClusterMember {
    /// Its id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Whether it is the node that was asked.
    pub own: bool,
    /// Whether it answers.
    pub connected: bool,
    /// `leader`, `follower`, or `joining` until it has the state of the cluster.
    pub role: String,
    /// The number of the last change that it has.
    pub applied: Option<u64>,
    /// Blobs, and chunks of volumes, that it still has to replicate.
    pub missing_blobs: Option<u64>,
    /// Whether it keeps up with a leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub following: Option<bool>,
    /// Its release, if it answers and announces one.
    pub release: Option<String>,
    /// Where it listens.
    pub addresses: Vec<String>,
}

/// A request to remove a member from the cluster.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RemoveNode {
    /// Its name, or a prefix of its id.
    pub node: String,
    /// Even if some images have no replica on the other members.
    #[serde(default)]
    pub force: bool,
}

/// The state of a swarm, as one node sees it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SwarmStatus {
    /// Whether this node is in a swarm. Otherwise there are no other fields.
    pub joined: bool,
    /// Its part in the swarm.
    #[serde(flatten)]
    pub membership: Option<Membership>,
}

/// The part of a node in its swarm.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Membership {
    /// The version of its protocol between members.
    pub protocol: u32,
    /// Its id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// `storage` or `cache`; `guest` if the swarm is that of the guests.
    pub role: String,
    /// Whether the directories of the swarm list everything that it has.
    pub established: bool,
    /// Whether it is short of disk space.
    pub crowded: bool,
    /// Its zone; empty if it has none.
    pub zone: String,
    /// Where it listens.
    pub addresses: Vec<String>,
    /// The other members that it knows.
    pub members: Vec<SwarmMember>,
    /// Whether it is an agent, which has no accounts to share.
    pub agent: bool,
    /// Whether it has the accounts and settings of the swarm, and not its own.
    pub shares_accounts: bool,
    /// Whether clients wait until it has the latest changes of these.
    pub catching_up: bool,
    /// Why it refuses clients, if it does.
    pub accounts_problem: Option<String>,
    /// The accounts that are disabled because another one had their name first.
    pub name_conflicts: Vec<NameConflict>,
    /// The number of replicas that each repository should have.
    pub copies: usize,
    /// The number of under-replicated repositories.
    pub too_few_copies: usize,
    /// The number of repositories that are private or not shared, and so are never replicated.
    pub unshared: usize,
    /// The number of repositories that rely on replicas on members that are away.
    pub copies_away: usize,
    /// The first hundred under-replicated repositories.
    pub repositories: Vec<ReplicaCount>,
    /// Whether all that it shares, including deletions and accounts, has its replicas on members that answer now: `copies`
    /// of them, or one on each storage member if there are fewer.
    pub copied: bool,
    /// Whether it is a new member that has yet to get its share of the replicas.
    pub filling: bool,
    /// Whether the other members have excluded it.
    pub excluded: bool,
    /// The number of repositories that it has brought, and not yet compared with those of the swarm.
    pub uncompared: usize,
    /// The number of tags that its join has changed, for a week.
    pub replaced: usize,
    /// The first thousand of them.
    pub replaced_tags: Vec<ReplacedTag>,
    /// The latest hundred immutable tags that another member has changed within 30 days.
    pub tag_conflicts: Vec<ContestedTag>,
}

/// Whether the machine of a member may be switched off.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SwarmSafety {
    /// Whether members that answer now have all that it has, with all replicas but its own.
    pub safe: bool,
    /// The number of repositories that lack replicas on them.
    pub waiting: usize,
    /// The first hundred, each with its replicas on other members.
    pub repositories: Vec<ReplicaCount>,
    /// Whether enough of them have its accounts and settings.
    pub accounts_copied: bool,
    /// The number of repositories that never get a replica, because they are private or `swarm.copies` is 1.
    pub unreplicated: usize,
    /// The number of those that `swarm.share` leaves out. Only this machine has them.
    pub unshared: usize,
    /// The repositories of its volumes, which only this machine has.
    pub volumes: Vec<RepositoryName>,
}

/// The new token of a swarm.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Rotated {
    /// The secret, with addresses of members.
    pub token: String,
    /// The members that do not get it.
    pub excluded: Vec<ExcludedMember>,
}

/// A member that was excluded.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ExcludedMember {
    /// Its id.
    pub id: String,
    /// Its name; empty if the node has not met it.
    pub name: String,
}

/// An immutable tag that was pushed twice, or that a member without the rule has deleted.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ContestedTag {
    /// The repository.
    pub repository: RepositoryName,
    /// The tag.
    pub tag: String,
    /// The image that has the tag.
    pub kept: Digest,
    /// The other images that were pushed to it; none if it was deleted.
    pub rejected: Vec<Digest>,
}

/// The other members that a node knows.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SwarmMembers {
    /// Null outside a swarm.
    pub members: Option<Vec<SwarmMember>>,
}

/// Another member of the swarm.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct SwarmMember {
    /// Its id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Whether users log in to it.
    pub accounts: bool,
    /// Whether it has the accounts and settings of the swarm, and not its own.
    pub shares_accounts: bool,
    /// `storage` or `cache`.
    pub role: String,
    /// Its zone; empty if it has none.
    pub zone: String,
    /// The version of its protocol, if that is known.
    pub protocol: Option<u32>,
    /// Where it listens.
    pub addresses: Vec<String>,
    /// Whether there is a connection on which it answers.
    pub connected: bool,
    /// Whether it counts as running, although there is no connection.
    pub idle: bool,
    /// Whether the connection passes a relay.
    pub relayed: bool,
    /// When it was last seen, in milliseconds since 1970.
    pub seen_ms: u64,
    /// The latest round-trip time.
    pub round_trip_ms: Option<f64>,
}

/// A repository with too few replicas.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaCount {
    /// Its name.
    pub name: RepositoryName,
    /// The number of its replicas.
    pub copies: usize,
    /// Why replication fails.
    pub problem: Option<String>,
}

/// The repositories of all reachable members.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SwarmRepositories {
    /// Sorted by name.
    pub repositories: Vec<RepositoryName>,
    /// Those of them of which this node has no whole replica.
    pub elsewhere: Vec<RepositoryName>,
    /// The `after` of the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// The large layers that the node exchanges with other members now.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Transfers {
    /// One for each layer.
    pub transfers: Vec<Transfer>,
}

/// A layer that is exchanged in pieces.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Transfer {
    /// The layer.
    pub digest: Digest,
    /// The repository.
    pub repository: RepositoryName,
    /// In bytes.
    pub size: u64,
    /// The bytes that this node has.
    pub held: u64,
    /// Bytes by the member that sent them: its name and the beginning of its id.
    pub received: BTreeMap<String, u64>,
    /// Bytes by the member that received them.
    pub sent: BTreeMap<String, u64>,
}

/// The large layers that a node and the members near it exchange now.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Rollout {
    /// The nodes that answered, the one that was asked first.
    pub nodes: Vec<NodeProgress>,
    /// The members that were asked and did not answer in time.
    pub silent: Vec<String>,
    /// The number of reachable members that were not asked.
    pub unasked: usize,
}

/// The part of one node in a rollout. Members send it to each other, so only optional fields may be added.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct NodeProgress {
    /// Its name and the beginning of its id.
    pub node: String,
    /// The layers that it sends or receives.
    pub transfers: Vec<Transfer>,
    /// The layers of the rollout that it has stored.
    pub stored: Vec<Digest>,
    /// The bytes that it has received in the last 30 to 60 minutes, by the member that sent them.
    pub received: BTreeMap<String, u64>,
    /// The number of its repositories that have lacked replicas for some seconds.
    pub lacking_replicas: Option<usize>,
}

/// A request to leave the swarm.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Leave {
    /// Even if some content has no replica on other members.
    pub force: bool,
}

/// The confirmation that the node has left the swarm.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Left {
    /// Always true.
    pub left: bool,
    /// The number of its repositories that were never replicated.
    pub unshared: usize,
    /// The repositories of its volumes, which stay on its machine.
    pub volumes: Vec<RepositoryName>,
}

/// An account that is disabled because another one had its name first.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NameConflict {
    /// The name; for a team, `ORGANISATION/TEAM`.
    pub name: String,
    /// `user`, `organisation` or `team`.
    pub kind: String,
    /// When it was created, in milliseconds since 1970.
    pub created_ms: u64,
    /// Its repositories, which only administrators reach; `NAME/**` for all.
    pub repositories: Vec<String>,
}

/// A request to remove the accounts that have lost these names, and its confirmation.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Resolve {
    /// The names.
    pub names: Vec<String>,
}

/// A request to merge the accounts of members.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Merge {
    /// The id of the plan to carry out. Without it, nothing is changed.
    pub plan: Option<String>,
}

/// What a merge of accounts does, or has done.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct MergePlan {
    /// Changes whenever `members` does.
    pub id: String,
    /// Whether it was carried out.
    pub merged: bool,
    /// The members whose accounts are added, in this order.
    pub members: Vec<MergedMember>,
    /// The members that keep separate accounts, each with the reason.
    pub left_out: Vec<String>,
    /// What follows for the repositories of each side; empty once it is carried out.
    pub effects: Vec<crate::settings::Effect>,
}

/// A member whose accounts are added to those of its swarm.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MergedMember {
    /// Its id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// What is disabled, dropped, opened or handed over, as sentences.
    pub conflicts: Vec<String>,
    /// The accounts, settings and public repositories that the swarm gains.
    pub additions: Vec<String>,
    /// Why merging it failed.
    pub problem: Option<String>,
}

/// A request to remove a lost member from all member lists.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Forget {
    /// Its name, or at least eight digits of its id.
    pub member: String,
}

/// The confirmation that a member was removed.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Forgotten {
    /// Its id.
    pub forgotten: String,
}

/// A request to replace the secret of the swarm.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Rotate {
    /// Members that do not get the new one, by name or by at least eight digits of the id.
    pub without: Vec<String>,
}
