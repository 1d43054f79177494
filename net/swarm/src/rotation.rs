//! Spreads a new secret of the swarm (a rotation) by gossip. No node knows all members, so each node vouches for the
//! members that it knew before.
//!
//! A rotation may exclude members, which then do not get the new secret. A member that the gossip has missed asks for
//! the secret (see the `watch` module). Each secret has a [`Generation`], which lists the excluded members and decides
//! between concurrent rotations.

pub(crate) mod late;
mod watch;

use std::collections::BTreeSet;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_peers::calls;
use dockless_peers::wire::{Gossip, Rotation};
use dockless_peers::{Peers, State, fingerprint, label};
use dockless_transport::Member;
use serde::{Deserialize, Serialize};

use crate::Token;

pub(crate) use self::late::LateExclusion;
pub(crate) use self::watch::{News, Note, SecretWatch, note};
pub(crate) use dockless_peers::Generation;
/// How long a member waits before it follows a rotation, because its response to the sender still needs the old
/// connection.
pub(crate) const ROTATION_DELAY: Duration = Duration::from_millis(200);

/// How long a rotation may take to arrive, including the clock skew between the nodes.
const OVERDUE_AFTER_MS: u64 = 3_000;

/// The maximum number of members that a rotation lists as already informed.
const TOLD_MAX: usize = 256;

/// Whether a rotation may have been delayed for a long time, for example by a partition.
///
/// This node may then have accepted changes from an excluded machine, so it must ask for the secret like a member that
/// was offline.
pub(crate) fn is_overdue(peers: &Peers, sender: &NodeId, rotation: &Rotation) -> bool {
    let Gossip { generation: Some(generation), age_ms, .. } = &rotation.gossip else { return false };
    let due_ms = generation.issued_ms.saturating_add(*age_ms).saturating_add(OVERDUE_AFTER_MS);
    peers.runtime.clock.unix_ms() > due_ms || !peers.member(sender).connected
}

/// The members that may get a new secret from this node: those that it first met no later than `until_ms`, and the
/// `vouched` ones.
///
/// A member that was met later could be an excluded machine with a new key. This function also records the excluded
/// members as departed.
pub(crate) fn trusted_members(
    peers: &Peers,
    generation: &Generation,
    until_ms: u64,
    vouched: &[String],
) -> Vec<Member> {
    for node in generation.excluded.keys().filter_map(|id| id.parse::<NodeId>().ok()) {
        if peers.discovery.member(&node).is_some() || !peers.departures.has_left(&node) {
            peers.note_departure(node);
        }
    }
    // The range ends now, because a meeting time in the future was recorded before the clock was set back.
    let doubtful = until_ms.saturating_add(1)..=peers.runtime.clock.unix_ms();
    let mut known = peers.discovery.members();
    known.retain(|member| {
        !generation.excludes(&member.node)
            && (!doubtful.contains(&member.met_ms) || vouched.contains(&member.node.to_string()))
    });
    known
}

/// Passes a rotation on to the connected members. Returns the ids of all members that may get the new secret from this
/// node.
pub(crate) async fn spread_rotation(
    peers: &Peers,
    rotation: Rotation,
    generation: &Generation,
) -> Vec<String> {
    let Rotation { token, mut members, gossip } = rotation;
    members.retain(|id| !generation.excluded.contains_key(id));
    let Gossip { age_ms, without, told, replaces_keys, replaces, .. } = gossip;
    let issued_ms = peers.runtime.clock.unix_ms().saturating_sub(age_ms);
    let mut known = trusted_members(peers, generation, issued_ms, &members);
    let ids = known.iter().map(|member| member.node).chain([peers.discovery.id()]);
    let vouched: Vec<String> = ids.map(|node| node.to_string()).collect();
    known.retain(|member| member.connected && !told.contains(&member.node.to_string()));
    let is_origin = told.is_empty();
    let now_told = known.iter().map(|member| member.node).chain([peers.discovery.id()]);
    let told = now_told.map(|node| node.to_string()).chain(told).take(TOLD_MAX).collect();
    let gossip = Gossip {
        age_ms: age_ms.saturating_add(ROTATION_DELAY.as_millis() as u64),
        without,
        told,
        replaces_keys,
        replaces,
        generation: Some(generation.clone()),
    };
    let passed = Rotation { token, members: vouched.clone(), gossip };
    let receivers = Vec::from_iter(known.iter().map(|member| member.node));
    let replies = peers.client.ask_all(&receivers, calls::Rotate::request(&passed)).await;
    // Only the origin of the rotation warns. On later hops, failures are normal: many members already have the new
    // secret and refuse the old one.
    if is_origin {
        for (node, error) in replies.silent {
            let member = known.iter().find(|member| member.node == node).map(label).unwrap_or_default();
            tracing::warn!(%member, %error, "sending the new secret to a member failed; it can fetch it when it reconnects");
        }
    }
    members.extend(vouched);
    members.into_iter().collect::<BTreeSet<_>>().into_iter().collect()
}

/// The file with a [`StoredGeneration`].
pub(crate) const GENERATION_FILE: &str = "generation";

/// The file that maps the ids of excluded machines to their [`LateExclusion`]. It is emptied once the changes from
/// these machines have been taken back.
pub(crate) const LATE_FILE: &str = "late_exclusions";

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct StoredGeneration {
    /// The fingerprint (hash) of the secret that the generation belongs to. The generation is ignored if the node has
    /// another secret, because the node may then be in another swarm.
    pub(crate) secret: String,
    pub(crate) generation: Generation,
}

impl StoredGeneration {
    /// What this node has stored about the secret of a token.
    pub(crate) async fn load(state: &State, token: &Token) -> Generation {
        let stored: Self = state.load(GENERATION_FILE).await;
        if stored.secret == fingerprint(token) { stored.generation } else { Generation::default() }
    }
}
