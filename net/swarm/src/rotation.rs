//! Spreads a new secret by gossip. No node knows all members, so each vouches for those that it knew before.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;

use crate::client::post;
use crate::peers::{Peers, label};
use crate::wire::{Gossip, Rotation};

/// The time limit for a member to take a new secret.
const ROTATED_WITHIN: Duration = Duration::from_secs(10);

/// How long a member waits before it follows a rotation, because its response uses the old connection.
pub(crate) const ROTATION_DELAY: Duration = Duration::from_millis(200);

/// The number of members that a rotation lists as told already.
const TOLD_MAX: usize = 256;

/// Passes a rotation on to the connected members. Returns the ids of all that may get the new secret from this node.
pub(crate) async fn spread_rotation(peers: &Peers, rotation: Rotation) -> Vec<String> {
    let Rotation { token, mut members, gossip } = rotation;
    // An earlier release has told all members itself, and does not say which ones it has shut out.
    let Some(Gossip { age_ms, without, told, replaces_keys }) = gossip else { return members };
    without.iter().filter_map(|id| id.parse().ok()).for_each(|node| peers.note_departure(node));
    peers.forget_departed();
    // A member that is shut out could return under a new key while the rotation spreads.
    let issued_ms = peers.runtime.clock.unix_ms().saturating_sub(age_ms);
    let mut known = peers.discovery.members();
    known.retain(|member| {
        let id = member.node.to_string();
        !without.contains(&id) && (member.met_ms <= issued_ms || members.contains(&id))
    });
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
    };
    let passed = Rotation { token, members: vouched.clone(), gossip: Some(gossip) };
    let telling = known
        .iter()
        .map(|member| peers.client.ask(&member.node, post("/peer/v1/rotate", &passed), ROTATED_WITHIN));
    for (member, told) in known.iter().zip(join_all(telling).await) {
        // Later on, many members refuse the old secret because they have the new one.
        if let (Err(error), true) = (told, is_origin) {
            tracing::warn!(member = %label(member), %error, "sending the new secret to a member failed; it can fetch it when it reconnects");
        }
    }
    members.extend(vouched);
    members.into_iter().collect::<BTreeSet<_>>().into_iter().collect()
}
