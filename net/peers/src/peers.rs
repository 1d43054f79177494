//! This node among the members of its swarm: its identity, its connections and what it knows of each member.
//!
//! A *storage member* keeps replicas, and a *cache* does not. A *guest* pulls through a swarm without being a member.

pub(crate) mod absentees;
mod brought;
pub(crate) mod changes;
pub(crate) mod clocks;
pub(crate) mod dangling;
pub(crate) mod departures;
pub(crate) mod guest;
mod hung_disk;
pub(crate) mod lists;
pub(crate) mod liveness;
mod ownership;
pub(crate) mod redial;
pub(crate) mod senders;
pub(crate) mod stamps;
pub(crate) mod status;

use std::sync::Arc;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_overlay::Position;
use dockless_registry::{InternalRegistry, Source, TagGuard};
use dockless_runtime::metric::{Counter, Family};
use dockless_runtime::{Runtime, Shutdown};
use dockless_transport::{Discovery, LookupCounters, Member, NodeKey};

use crate::client::MemberClient;
use crate::join_state::JoinState;
use crate::peers::guest::Guest;
use crate::settings::Role;
use crate::sharing::Sharing;

pub(crate) use self::absentees::Absentees;
pub(crate) use self::changes::{ChangesQuery, MemberChanges};
pub(crate) use self::clocks::Clocks;
pub(crate) use self::dangling::DanglingTags;
pub(crate) use self::departures::Departures;
pub(crate) use self::departures::NOTICED_WITHIN;
pub(crate) use self::liveness::Asked;
pub(crate) use self::liveness::GONE_AFTER;
pub(crate) use self::liveness::Liveness;
pub(crate) use self::redial::Redials;
pub(crate) use self::senders::RecentSenders;
pub(crate) use self::stamps::Stamps;
pub(crate) use self::status::NodeStatuses;
/// Bytes that were received from other members, by the member's name.
pub type Received = Family<[(&'static str, String); 1], Counter>;

/// The state that all components of a member share. Mutable state is encapsulated in fields such as [`Departures`],
/// [`Clocks`], [`NodeStatuses`] and [`Liveness`].
pub struct Peers {
    pub runtime: Runtime,
    pub key: NodeKey,
    /// The keys that this node had before.
    pub retired_keys: Vec<NodeKey>,
    /// The Kademlia key of this node's id.
    pub position: Position,
    /// When the node began to look for members; `None` if it has just created the swarm.
    pub joined_at: Option<Duration>,
    /// Signalled when the node leaves or reconnects.
    pub stopping: Shutdown,
    pub discovery: Discovery,
    pub client: MemberClient,
    pub sharing: Sharing,
    /// Set if this node is a guest. All nodes that it is connected to are then guests too.
    pub guest: Option<Arc<Guest>>,
    pub registry: InternalRegistry,
    /// Merges the changes of other members, except those that break a rule for immutable tags.
    pub tags: Arc<TagGuard>,
    /// Deleted manifests that tags still point to.
    pub dangling: DanglingTags,
    /// The sources whose images other members may pull: this machine's container engines, and another registry that
    /// runs beside this node.
    pub engines: Vec<Arc<dyn Source>>,
    pub departures: Departures,
    pub absentees: Absentees,
    pub clocks: Clocks,
    /// The state for correcting timestamps that lie in the future.
    pub stamps: Stamps,
    pub join: Arc<JoinState>,
    pub statuses: NodeStatuses,
    pub liveness: Liveness,
    pub redials: Redials,
    pub received: Received,
    /// The sum of `received`.
    pub received_total: Counter,
    pub recent_senders: RecentSenders,
    pub lookups: LookupCounters,
}

impl Peers {
    /// Whether this node keeps no replicas.
    pub fn is_cache(&self) -> bool {
        self.sharing.settings.role == Role::Cache
    }

    /// Runs `work` to its end; `None` if the node leaves the swarm or reconnects first.
    pub async fn until_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            () = self.stopping.requested() => None,
            result = work => Some(result),
        }
    }

    /// Starts a task that is cancelled when the node leaves the swarm or reconnects.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let stopping = self.stopping.clone();
        let task = Box::pin(task);
        self.runtime.spawn(name, async move {
            tokio::select! {
                () = stopping.requested() => {}
                () = task => {}
            }
        });
    }

    /// A member by its id, even if nothing else is known of it.
    pub fn member(&self, node: &NodeId) -> Member {
        self.discovery.member_or_introduced(node)
    }

    /// The reachable members: those in this node's zone first. Connected members precede idle ones, whose unused
    /// connection was closed.
    pub fn connected(&self) -> Vec<Member> {
        let mut members = self.discovery.select(|member| member.is_reachable().then(|| member.clone()));
        self.sort_by_nearness(&mut members);
        members
    }

    /// Orders members by zone, then by connection and round trip.
    pub fn sort_by_nearness(&self, members: &mut [Member]) {
        members.sort_by_key(|member| {
            (!self.is_near(member), !member.connected, member.round_trip.unwrap_or(Duration::MAX))
        });
    }

    /// Whether a member is in the zone of this node. If this node has no zone, all members count as near.
    pub fn is_near(&self, member: &Member) -> bool {
        let own_zone = &self.sharing.settings.zone;
        own_zone.is_empty() || member.zone == *own_zone
    }

    /// The number of storage members that this node reaches.
    pub fn storage_members(&self) -> usize {
        self.discovery.select(|member| (member.is_reachable() && !member.is_cache).then_some(())).len()
    }

    /// The number of storage members, including this node and unreachable members that are still remembered.
    pub fn known_storage_members(&self) -> usize {
        self.discovery.select(|member| (!member.is_cache).then_some(())).len() + usize::from(!self.is_cache())
    }

    /// Counts bytes that were received from a member.
    pub fn received(&self, from: &Member, bytes: u64) {
        // Guests share one label, because they have a new id after each start.
        let member = if self.guest.is_some() { "guests".to_owned() } else { label(from) };
        self.received.get_or_create(&[("member", member)]).inc_by(bytes);
        self.received_total.inc_by(bytes);
        self.recent_senders.add(self.runtime.clock.monotonic(), from.node, bytes);
    }

    /// Like [`Peers::received`], by the id of the member.
    pub fn received_from(&self, node: &NodeId, bytes: u64) {
        self.received(&self.member(node), bytes);
    }
}

/// The ids of members.
pub fn ids(members: &[Member]) -> Vec<NodeId> {
    members.iter().map(|member| member.node).collect()
}

/// The name of a member in logs and lists.
pub fn label(member: &Member) -> String {
    let id = member.node.to_string();
    let name = if member.name.is_empty() { "node" } else { &member.name };
    format!("{name} {}", &id[..8])
}
