//! A node's view of the other members of its swarm (a peer-to-peer group of nodes), and its communication with them.
//!
//! [`Peers`] has the node's identity, its connections and what it knows of each member. The [`Locator`] finds the
//! members that have a repository, or should have it. The module [`calls`] declares the calls between members, and
//! [`wire`] their messages.
//!
//! A *name* is a tag or the digest of a manifest. Members exchange signed *changes* of names, and the latest change
//! wins. A *holder* is a member that has content of a repository, and a *writer* is one that changes its names.

pub mod calls;
mod client;
mod expiring;
mod generation;
mod join_state;
pub mod ledger;
mod locator;
mod message;
mod peers;
mod sessions;
mod settings;
mod sharing;
mod state;
pub mod wire;

pub use calls::{GUEST_ANSWER_MAX, LOOKUP_ANSWER_MAX};
pub use client::{MemberClient, PeerError, Replies, Sent};
pub use expiring::ExpiringStream;
pub use generation::{Generation, Relation, Step};
pub use join_state::{JoinRecord, JoinState, Uncompared};
pub use locator::holders::{ASKED_ALONE_FOR, Answers, MANY_MEMBERS, Search, asked_alone_for};
pub use locator::lookup::LookupRequest;
pub use locator::placement::{Members, Placement};
pub use locator::positions::Positions;
pub use locator::{LocalReplicas, Locator, ReplicaRole};
pub use message::{Request, Response};
pub use peers::absentees::Absentees;
pub use peers::changes::ChangesQuery;
pub use peers::clocks::Clocks;
pub use peers::dangling::DanglingTags;
pub use peers::departures::{DOUBTED_FOR_MS, Departures};
pub use peers::guest::{Guest, Host};
pub use peers::lists::LISTED_MAX;
pub use peers::liveness::{Asked, DOWN_AFTER, GONE_AFTER, Liveness, SILENT_AFTER};
pub use peers::redial::Redials;
pub use peers::senders::RecentSenders;
pub use peers::stamps::Stamps;
pub use peers::status::{JOINED_WITHIN, NodeStatuses};
pub use peers::{Peers, Received, ids, label};
pub use sessions::Sessions;
pub use settings::{Private, Role, Settings};
pub use sharing::Sharing;
pub use state::{FormerToken, State, fingerprint, parse_members};
