//! Detects storage members (members that keep replicas) that have joined, left or restarted.

use std::collections::BTreeMap;

use dockless_meta::NodeId;
use dockless_overlay::Position;
use dockless_transport::Member;

/// The storage members as they were at the last call of `changed`.
#[derive(Default)]
pub struct Sessions(BTreeMap<NodeId, MemberState>);

/// The facts that are compared. A member is reported if one of them changes.
#[derive(PartialEq, Eq)]
struct MemberState {
    position: Position,
    /// When the member last restarted or returned, in milliseconds since 1970.
    session_ms: u64,
    is_reachable: bool,
    protocol: u32,
}

impl MemberState {
    fn of(member: &Member) -> Self {
        Self {
            position: member.position,
            session_ms: member.session_ms,
            is_reachable: member.is_reachable(),
            protocol: member.protocol,
        }
    }
}

impl Sessions {
    /// The storage members that have come, gone or changed since the last call.
    pub fn changed<'a>(&mut self, members: impl Iterator<Item = &'a Member>) -> Vec<(NodeId, Position)> {
        let storage_members = members.filter(|member| !member.is_cache);
        let current = storage_members.map(|member| (member.node, MemberState::of(member))).collect();
        let before = std::mem::replace(&mut self.0, current);
        let new = self.0.iter().filter(|(node, state)| before.get(node) != Some(state));
        let gone = before.iter().filter(|(node, _)| !self.0.contains_key(node));
        new.chain(gone).map(|(node, state)| (*node, state.position)).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
