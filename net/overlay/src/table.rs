//! Limits how many members a node remembers in its Kademlia routing table, and how many connections it keeps to them.

use std::time::Duration;

use dockless_meta::NodeId;

use crate::Position;

/// The number of members that a node remembers, besides those in use. A swarm of 100,000 members fills 17 buckets, and
/// this limit allows 30 members in each.
pub const MEMBERS_MAX: usize = 512;

/// The number of libp2p connections above which unused ones are closed. With 16 idle HTTP connections, the total is
/// then 64.
pub const LINKS_MAX: usize = 48;

/// A storage member stays connected to this many of its closest storage members. It shares most of its repositories
/// with them, so it must notice when they fail.
pub const NEIGHBOURS: usize = 20;

/// How long a connection stays after its last use, so that a request and its follow-ups share one handshake.
const LINGER: Duration = Duration::from_secs(5);

/// A member in the table of a node.
#[derive(Clone, Copy, Debug)]
pub struct Known {
    pub node: NodeId,
    pub position: Position,
    /// Whether the member is a cache, which keeps no replicas.
    pub is_cache: bool,
    /// Whether it is connected, or has replicas on which this node relies.
    pub is_in_use: bool,
    /// When it was last connected.
    pub seen_ms: u64,
}

/// The member to forget when the table is full. Members in use are never forgotten.
///
/// Caches are forgotten first, and then the least recently seen member of the fullest bucket. So a node knows all
/// members near itself, including lost ones, and some members in every other part of the key space.
#[must_use]
pub fn evictee(own: Position, members: &[Known]) -> Option<NodeId> {
    let mut sizes = [0_usize; 65];
    for member in members.iter().filter(|member| !member.is_cache) {
        sizes[own.bucket(member.position)] += 1;
    }
    let unused = members.iter().filter(|member| !member.is_in_use);
    let order = |member: &&Known| {
        let size = if member.is_cache { usize::MAX } else { sizes[own.bucket(member.position)] };
        (std::cmp::Reverse(size), member.seen_ms)
    };
    unused.min_by_key(order).map(|member| member.node)
}

/// The `count` members closest to a position, closest first.
pub fn closest(
    key: Position,
    members: impl Iterator<Item = (NodeId, Position)>,
    count: usize,
) -> Vec<NodeId> {
    let mut members: Vec<_> = members.map(|(node, position)| (key.distance(position), node)).collect();
    if count < members.len() {
        members.select_nth_unstable(count);
        members.truncate(count);
    }
    members.sort_unstable();
    members.into_iter().map(|(_, node)| node).collect()
}

/// Chooses the connections to close. `count` is the number of open connections. `closable` lists the connections that
/// may be closed, each with the time of its last use.
#[must_use]
pub fn surplus_links(count: usize, mut closable: Vec<(Duration, NodeId)>, now: Duration) -> Vec<NodeId> {
    closable.retain(|(used, _)| *used + LINGER <= now);
    closable.sort_unstable();
    closable.into_iter().take(count.saturating_sub(LINKS_MAX)).map(|(_, node)| node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(number: u8, position: u64) -> Known {
        let node = NodeId([number; 32]);
        let position = Position(position);
        Known { node, position, is_cache: false, is_in_use: false, seen_ms: number.into() }
    }

    #[test]
    fn caches_are_forgotten_first_then_members_of_the_fullest_bucket() {
        let mut members = vec![known(1, 1), known(2, u64::MAX), known(3, u64::MAX - 1)];
        assert_eq!(evictee(Position(0), &members), Some(members[1].node));
        members[1].is_in_use = true;
        assert_eq!(evictee(Position(0), &members), Some(members[2].node));
        members.push(Known { is_cache: true, ..known(4, 2) });
        assert_eq!(evictee(Position(0), &members), Some(members[3].node));
    }

    #[test]
    fn only_unused_connections_above_the_limit_are_closed() {
        let links: Vec<_> =
            [99, 3, 1].map(|used| (Duration::from_secs(used.into()), NodeId([used; 32]))).into();
        let closed = |count| surplus_links(count, links.clone(), Duration::from_secs(100));
        assert_eq!(closed(LINKS_MAX), []);
        assert_eq!(closed(LINKS_MAX + 1), [NodeId([1; 32])]);
        assert_eq!(closed(LINKS_MAX + 9).len(), 2);
    }
}
