//! What members of earlier releases lack, so that a swarm can be upgraded one node at a time.
//!
//! | protocol | lacks | instead |
//! |---|---|---|
//! | 1 | offers, receipts, heartbeats | `protocol1.rs` of the swarm |
//! | 1 and 2 | directories | `locator/provider_records.rs` |
//! | 1 to 3 | parts of spread repositories | no further repository is spread |
//! | 4 | literal names: release 0.3.0 answers a short name from the full one | `leftovers.rs` of the swarm |
//! | 1 to 4 | tickets for chains | all members of its zone make trials |
//! | any, if it refuses a link | links for pieces | `handshake.rs` of the exchange |
//!
//! The last column of the table says how newer members cope with the lack, or which file handles it.

use dockless_transport::{DIRECTORIES, LITERAL_NAMES, Member, PARTS};

/// The protocol version from which members understand offers and heartbeats.
const OFFERS_AND_HEARTBEATS: u32 = 2;

/// Whether a member understands the offer of a replica, and confirms its copy with a receipt.
pub fn takes_offers(member: &Member) -> bool {
    member.protocol >= OFFERS_AND_HEARTBEATS
}

/// Whether a member answers heartbeats.
pub fn takes_heartbeats(member: &Member) -> bool {
    member.protocol >= OFFERS_AND_HEARTBEATS
}

/// Whether the release of a member has directories, which list the members that have each repository.
///
/// Such a member also compares checksums of replicas, reports its status, and takes requests within the libp2p
/// connection.
pub fn has_directories(member: &Member) -> bool {
    member.protocol >= DIRECTORIES
}

/// Whether a member can store a part of a spread repository, whose blobs are divided among many members.
pub fn stores_parts(member: &Member) -> bool {
    member.protocol >= PARTS
}

/// Whether a member may answer a request for `you/app` with the content of `docker.io/you/app`. True also while the
/// member's protocol is unknown.
pub fn may_resolve_short_names(member: &Member) -> bool {
    // Protocol 0 stands for unknown. `PARTS` is protocol 4, which release 0.3.0 speaks.
    member.protocol == 0 || member.protocol == PARTS
}

/// Whether a member tells which manifests it has under the full name of a repository.
///
/// Its answer identifies leftovers, which are the copies that release 0.3.0 wrongly stored under the short name.
pub fn proves_leftovers(member: &Member) -> bool {
    member.protocol >= LITERAL_NAMES
}

/// Whether a member is known not to support tickets.
///
/// A ticket assigns a node its place in a chain, a line of nodes that pass the pieces of blobs on. Without tickets, a
/// node must find its place by trial.
pub fn lacks_tickets(member: &Member) -> bool {
    (1..LITERAL_NAMES).contains(&member.protocol)
}
