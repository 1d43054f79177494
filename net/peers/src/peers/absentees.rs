//! The *absentees*: members that are away, and that no operator has removed from the swarm.
//!
//! An absentee may return with images that were deleted meanwhile, so the deletions are kept for it. The table of
//! members lists only some of the absentees. It lacks those that went before this node joined, those that it had no
//! room for, and those whose name and address a new member has taken. This module keeps these, and heartbeats pass them
//! on.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use dockless_meta::NodeId;
use dockless_overlay::table::MEMBERS_MAX;
use dockless_transport::Member;
use parking_lot::Mutex;

use super::Peers;
use crate::state::State;
use crate::wire::Absentee;

/// The number of absentees in one heartbeat, about 2 kB. Further ones follow in the next heartbeats.
const TOLD_MAX: usize = 16;

impl Absentee {
    fn of(member: &Member) -> Self {
        Self { name: member.name.clone(), member_ms: member.session_ms.min(member.seen_ms) }
    }
}

/// The absentees that the table of members may lack, by id.
pub struct Absentees {
    kept: Mutex<BTreeMap<String, Absentee>>,
    is_unsaved: AtomicBool,
}

impl Absentees {
    /// Begins with stored absentees.
    pub fn new(stored: BTreeMap<String, Absentee>) -> Self {
        Self { kept: Mutex::new(stored), is_unsaved: AtomicBool::new(false) }
    }

    /// Stores the absentees in a file of `state`, if they have changed.
    pub async fn save(&self, state: &State) -> std::io::Result<()> {
        if !self.is_unsaved.swap(false, Ordering::SeqCst) {
            return Ok(());
        }
        let kept = self.kept.lock().clone();
        state.save("absent", &kept).await.inspect_err(|_| self.is_unsaved.store(true, Ordering::SeqCst))
    }

    pub(super) fn member_ms(&self, node: &NodeId) -> u64 {
        self.kept.lock().get(&node.to_string()).map_or(0, |absentee| absentee.member_ms)
    }

    /// Ignores a new absentee beyond the limit. No deletion is forgotten with that many, and heartbeats repeat it.
    fn add(&self, id: String, absentee: Absentee) {
        let mut kept = self.kept.lock();
        let is_news = match kept.get(&id) {
            Some(known) => known.member_ms < absentee.member_ms,
            None => kept.len() < MEMBERS_MAX,
        };
        if is_news {
            kept.insert(id, absentee);
            self.is_unsaved.store(true, Ordering::SeqCst);
        }
    }
}

impl Peers {
    /// The absentees that the table of members lacks. Only their ids and names are known.
    pub fn unlisted_absentees(&self) -> Vec<Member> {
        let mut members = Vec::new();
        for (id, absentee) in self.kept_absentees() {
            if let Ok(node) = id.parse()
                && self.discovery.member(&node).is_none()
            {
                members.push(Member::named(node, &absentee.name));
            }
        }
        members
    }

    /// Some of the absentees, for a heartbeat. Successive values of `turn` give all of them.
    pub fn absentees_to_tell(&self, turn: u64) -> BTreeMap<String, Absentee> {
        let mut all = self.kept_absentees();
        let lost = self.discovery.select(|member| {
            (!member.is_reachable()).then(|| (member.node.to_string(), Absentee::of(member)))
        });
        // The next new member would displace a lost one from a full table.
        if self.discovery.select(|_| Some(())).len() >= MEMBERS_MAX {
            lost.iter().for_each(|(id, absentee)| self.absentees.add(id.clone(), absentee.clone()));
        }
        all.extend(lost);
        let page = turn.checked_rem(all.len().div_ceil(TOLD_MAX) as u64).unwrap_or(0);
        all.into_iter().skip(page as usize * TOLD_MAX).take(TOLD_MAX).collect()
    }

    /// Records the absentees that another member has named.
    pub fn merge_absentees(&self, told: &BTreeMap<String, Absentee>) {
        for (id, absentee) in told.iter().take(TOLD_MAX) {
            let Ok(node) = id.parse::<NodeId>() else { continue };
            let is_known = node == self.discovery.id() || self.discovery.member(&node).is_some();
            if !is_known && self.departures.left_ms(id) < Some(absentee.member_ms) {
                let name = Member::named(node, &absentee.name).name;
                self.absentees.add(id.clone(), Absentee { name, member_ms: absentee.member_ms });
            }
        }
    }

    /// Removes a lost member whose name and address a new member has. It stays an absentee, because its disk may still
    /// exist.
    pub fn note_replacement(&self, old: &Member) {
        self.note_departure(old.node);
        let id = old.node.to_string();
        let member_ms = self.departures.left_ms(&id).unwrap_or(0) + 1;
        self.absentees.add(id, Absentee { name: old.name.clone(), member_ms });
    }

    /// The kept absentees, after dropping those that are back or have left.
    fn kept_absentees(&self) -> BTreeMap<String, Absentee> {
        let before = self.absentees.kept.lock().clone();
        let mut left = BTreeMap::new();
        for (id, absentee) in before {
            let member = id.parse().ok().and_then(|node| self.discovery.member(&node));
            let is_back = member.is_some_and(|member| member.is_reachable());
            if is_back || self.departures.left_ms(&id) >= Some(absentee.member_ms) {
                let mut kept = self.absentees.kept.lock();
                if kept.get(&id) == Some(&absentee) {
                    kept.remove(&id);
                    self.absentees.is_unsaved.store(true, Ordering::SeqCst);
                }
            } else {
                left.insert(id, absentee);
            }
        }
        left
    }
}
