//! The exchange of a node that has a place in the [`Chain`]: a line of nodes that pass on the pieces of a blob. The
//! node asks only its *parent*, the nearest node before it. It asks for all pieces at once, including those that the
//! parent has yet to get. The first node asks as if there were no chain.
//!
//! A blob of an upstream registry enters the chain at any node, its *origin*. The last node then passes it on to the
//! first, which closes a *ring*, so that each node still sends to only one other. In a chain from tickets, the first
//! node does not know the last, so it is usually the origin itself.
//!
//! A *source* had the whole blob from the beginning. A node *lags* if it is much slower than the others, and is
//! *timely* otherwise.

use std::time::Duration;

use super::{Due, Exchange, Neighbour};
use crate::chain::{Chain, Survey};
use crate::place::{Place, Role};
use crate::traffic::{Demand, Room};

/// The number of earlier nodes, beginning with the parent, that are probed when they fall quiet.
const PARENTS_PROBED: usize = 4;

/// How long the exchange of a new blob waits for the node that was the parent for earlier blobs. That node begins the
/// new blob at about the same time.
const PARENT_AWAITED_FOR: Duration = Duration::from_secs(1);

/// How long the wait for the parent may be extended. Waiting is better than asking an earlier node, which would have to
/// feed two others.
const EXTENDED_FOR: Duration = Duration::from_secs(5);

/// How often the neighbours get a status that they need only if the chain breaks.
const STATUS_EVERY: Duration = Duration::from_secs(1);

/// From where a blob comes to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BlobOrigin {
    Neighbours,
    Upstream,
    OtherZone,
}

/// Whom a node asks for the pieces of a blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Supply<P> {
    /// The node asks the neighbour that is chosen for each piece.
    Chosen,
    Parent(P),
    /// The node asks nobody, until the awaited parent joins or the deadline passes.
    Awaited(P, Duration),
}

impl<P> Supply<P> {
    pub(super) fn parent(self) -> Option<P> {
        if let Self::Parent(parent) = self { Some(parent) } else { None }
    }
}

impl<P: Copy + Ord> Exchange<P> {
    /// Records that this node brings the blob from an upstream registry, so it is the blob's [`Role::Origin`].
    pub fn bring_from_upstream(&mut self) {
        self.blob_origin = BlobOrigin::Upstream;
    }

    /// Records that this node brings the blob from another zone. It announces no place, because nodes of the other zone
    /// would mistake it for a place in their own chain.
    pub fn bring_from_other_zone(&mut self) {
        self.blob_origin = BlobOrigin::OtherZone;
    }

    /// The role that this node announces to its neighbours.
    #[must_use]
    pub fn role(&self) -> Role {
        self.role
    }

    /// Records the role of a neighbour, or of a future one.
    pub fn on_role(&mut self, from: P, role: Role) {
        self.has_no_chain |= role == Role::NoChain;
        if role == Role::Aside {
            self.aside.insert(from);
        } else {
            self.aside.remove(&from);
        }
        let before = match role.place() {
            Some(place) => self.places.insert(from, place),
            None => self.places.remove(&from),
        };
        let is_new_origin = matches!(role, Role::Origin(_)) && self.origins.insert(from);
        if before == role.place() && !is_new_origin {
            return;
        }
        if role.place().is_none() && self.neighbours.contains_key(&from) && self.has_unsent_status {
            self.due.entry(from).or_default().status = true;
        }
        self.choose_parent();
    }

    /// Adds this blob's state to the `survey` for [`Chain::update`]. `piece_bytes` is the size of a piece.
    pub fn survey(&self, piece_bytes: u64, survey: &mut Survey<P>) {
        let own_pieces = self.have.count() + self.arriving.len();
        // With an origin, a lead in pieces says nothing about speed: the origin claims to have all pieces, and the nodes
        // behind it get them first. Nodes with tickets compare speeds instead, so only the origin must keep its place.
        let may_move = |own_place: Place| {
            if own_place.is_from_queue() {
                self.blob_origin != BlobOrigin::Upstream
            } else {
                !self.has_origin()
            }
        };
        for (place, node, neighbour) in self.placed() {
            survey.has_laggard |= neighbour.lags;
            survey.last_number = survey.last_number.max(place.number);
            // The speed of an origin is that of its download, which it may count in bursts. If the node behind it
            // compared itself with that, it would move to the end, and so would each next one.
            if !place.is_from_queue() || !self.origins.contains(&node) {
                survey.best_speed = survey.best_speed.max(place.speed);
            }
            let is_later = self.role.place().is_none_or(|own_place| place > own_place && may_move(own_place));
            if is_later && !neighbour.lags && !self.origins.contains(&node) {
                let held = self.have.length() - neighbour.status.lacks.count();
                let (_, lead) = survey.later.entry(node).or_insert((place, 0));
                *lead += held.cast_signed() - own_pieces.cast_signed();
            }
        }
        if self.is_complete() || self.is_paused {
            return;
        }
        survey.piece_bytes = survey.piece_bytes.max(piece_bytes);
        let receivers = self.neighbours.values().filter(|neighbour| !neighbour.is_source).count();
        survey.receivers = survey.receivers.max(receivers);
        survey.has_no_chain |= self.has_no_chain;
        survey.owed += self.owed().map_or(0, |(_, pieces)| pieces);
        // Do not report an origin as the parent: it may fetch this blob only for others, and want no further blobs.
        if let Some(parent) = self.supply.parent().filter(|parent| !self.origins.contains(parent)) {
            let place = self.places.get(&parent).filter(|place| self.is_behind(**place));
            survey.parent = survey.parent.max(place.map(|place| (*place, parent)));
        }
    }

    /// Adopts the node's current role in the chain. Call this after each [`Chain::update`].
    pub fn follow(&mut self, now: Duration, chain: &Chain<P>) {
        let role = match (chain.role(), self.blob_origin) {
            (_, BlobOrigin::OtherZone) => Role::Unplaced,
            // A source does not announce `NoChain`, because that role stems from its last pull and not from this blob.
            (Role::NoChain, _) if self.is_source => Role::Unplaced,
            (Role::Placed(place), BlobOrigin::Upstream) => Role::Origin(place),
            (role, _) => role,
        };
        self.was_skipped = chain.was_skipped();
        let is_new = self.role == Role::Unplaced && !self.is_complete();
        if let Some(parent) = chain.parent()
            && is_new
            && !self.neighbours.contains_key(&parent)
            && self.blob_origin == BlobOrigin::Neighbours
        {
            self.supply = Supply::Awaited(parent, now + PARENT_AWAITED_FOR);
            self.awaited_since = now;
        }
        let has_moved = std::mem::replace(&mut self.role, role) != role;
        if has_moved {
            self.neighbours.keys().for_each(|node| self.due.entry(*node).or_default().role = true);
        }
        if self.has_unsent_status && (has_moved || now >= self.status_sent_at + STATUS_EVERY) {
            self.status_sent_at = now;
            self.notify_all();
        }
        if let Some(parent) = chain.busy_parent() {
            self.extend_wait_for(now, parent);
        }
        if matches!(self.supply, Supply::Awaited(_, until) if now >= until) {
            self.set_supply(self.best_supply());
        }
        self.choose_parent();
    }

    /// Gives `node` more time if it is the awaited parent. Call this while `node` is being connected or is sending
    /// other blobs.
    pub fn extend_wait_for(&mut self, now: Duration, node: P) {
        if let Supply::Awaited(parent, until) = &mut self.supply
            && *parent == node
            && now < self.awaited_since + EXTENDED_FOR
        {
            *until = now + PARENT_AWAITED_FOR;
        }
    }

    /// The neighbour that has announced `place`.
    #[must_use]
    pub fn node_at(&self, place: Place) -> Option<P> {
        self.places.iter().find(|(_, announced)| announced.is_at(place)).map(|(node, _)| *node)
    }

    /// The other receivers that have a place.
    pub(super) fn placed(&self) -> impl Iterator<Item = (Place, P, &Neighbour)> {
        let placed =
            self.places.iter().filter_map(|(node, place)| Some((*place, *node, self.neighbours.get(node)?)));
        placed.filter(|(place, node, neighbour)| {
            let is_receiver = !neighbour.is_source || self.origins.contains(node);
            let is_same_chain = self.role.place().is_none_or(|own_place| own_place.is_in_chain_of(*place));
            is_receiver && (self.is_source || is_same_chain)
        })
    }

    /// Whether this node comes after `place` in the chain.
    fn is_behind(&self, place: Place) -> bool {
        self.role.place().is_some_and(|own_place| place < own_place)
    }

    /// Whether the blob enters the chain at one of its nodes.
    fn has_origin(&self) -> bool {
        self.blob_origin == BlobOrigin::Upstream
            || self.placed().any(|(_, node, neighbour)| self.origins.contains(&node) && !neighbour.lags)
    }

    /// Chooses as parent the nearest earlier node that does not lag. In a ring, the parent of the first node is the
    /// last node.
    fn best_supply(&self) -> Supply<P> {
        if !matches!(self.role, Role::Placed(_)) {
            return Supply::Chosen;
        }
        let is_ring = self.has_origin();
        let timely = self.placed().filter(|(.., neighbour)| !neighbour.lags);
        let ranked = timely.map(|(place, node, _)| (self.is_behind(place), place, node));
        let nearest = ranked.max().filter(|(is_earlier, ..)| *is_earlier || is_ring);
        nearest.map_or(Supply::Chosen, |(.., node)| Supply::Parent(node))
    }

    pub(super) fn choose_parent(&mut self) {
        let is_waiting =
            matches!(self.supply, Supply::Awaited(node, _) if !self.neighbours.contains_key(&node));
        if !is_waiting || self.role.place().is_none() {
            self.set_supply(self.best_supply());
        }
    }

    fn set_supply(&mut self, supply: Supply<P>) {
        let before = std::mem::replace(&mut self.supply, supply);
        if before == supply || self.is_complete() {
            return;
        }
        // This node tells all neighbours of the skip, because the messages of the skipped parent may take many seconds.
        let skipped = before.parent().filter(|parent| self.lags(*parent));
        if !self.was_skipped
            && let Some(place) = skipped.and_then(|parent| self.places.get(&parent))
        {
            self.neighbours.keys().for_each(|node| self.due.entry(*node).or_default().skip = Some(*place));
        }
        let may_ask = |from: Supply<P>, node: P| from == Supply::Chosen || from == Supply::Parent(node);
        for node in self.neighbours.keys().filter(|node| may_ask(before, **node) || may_ask(supply, **node)) {
            let due = self.due.entry(*node).or_default();
            *due = Due { status: true, asks: true, ..*due };
        }
    }

    /// The nodes that would be the next parents. If they are probed together with the present one, several lost nodes in a
    /// row cost the chain only one pause.
    #[must_use]
    pub fn next_parents(&self) -> Vec<P> {
        // Probe nobody before the first piece: all nodes are quiet until the first piece has come down the chain.
        if self.is_complete() || self.have.is_empty() {
            return Vec::new();
        }
        let timely = self.placed().filter(|(place, _, neighbour)| self.is_behind(*place) && !neighbour.lags);
        let mut earlier = Vec::from_iter(timely.map(|(place, node, _)| (place, node)));
        earlier.sort_unstable();
        earlier.into_iter().rev().take(PARENTS_PROBED).map(|(_, node)| node).collect()
    }

    /// The most urgent demand among the nodes of the chain that do not lag.
    pub(super) fn demand_of_chain(&self) -> Demand {
        let demand = |neighbour: &Neighbour| {
            let wanted = || neighbour.asks.iter().filter(|piece| !neighbour.holds(*piece));
            if neighbour.unwritten > 0 || wanted().any(|piece| self.have.contains(piece)) {
                Demand::Now
            } else if wanted().next().is_some() {
                Demand::Later
            } else {
                Demand::Nothing
            }
        };
        let timely = self.placed().filter(|(.., neighbour)| !neighbour.lags);
        timely.map(|(.., neighbour)| demand(neighbour)).max().unwrap_or(Demand::Nothing)
    }

    pub(super) fn has_room_for(&self, node: P) -> bool {
        match self.room {
            Room::Chain => self.places.contains_key(&node) && !self.gives_way(node),
            Room::Timely => !self.gives_way(node),
            Room::All => true,
        }
    }

    /// Whether a neighbour gets only the bandwidth that the chain leaves unused.
    ///
    /// The last node of the chain has time to serve such a neighbour. That does not hold if the chain does not carry
    /// this blob, so a source then serves the neighbour normally.
    pub(super) fn gives_way(&self, node: P) -> bool {
        let is_outside_chain = self.is_source && self.placed().all(|(.., neighbour)| neighbour.lags);
        (self.lags(node) || self.aside.contains(&node)) && !is_outside_chain
    }

    /// The parent, and the number of its pieces that this node lacks. `None` if there are no such pieces.
    pub(super) fn owed(&self) -> Option<(P, usize)> {
        let parent =
            self.supply.parent().filter(|parent| !self.is_paused && !self.origins.contains(parent))?;
        let neighbour = self.neighbours.get(&parent)?;
        let held =
            (0..self.have.length()).filter(|piece| !self.have.contains(*piece) && neighbour.holds(*piece));
        // Subtract the pieces that the parent is still receiving, because its status shows them as held.
        let pieces = held.count().saturating_sub(neighbour.status.inbound);
        (pieces > 0).then_some((parent, pieces))
    }

    /// Whether only the parent is asked.
    #[must_use]
    pub fn is_following(&self) -> bool {
        self.supply != Supply::Chosen && !self.asks_all
    }

    /// Whether this node is in a chain and no client waits for the blob, so that senders prefer other blobs.
    #[must_use]
    pub fn is_deferred_in_chain(&self) -> bool {
        self.role.place().is_some() && !self.is_awaited
    }

    /// Whether a neighbour must learn of each piece at once. In a chain, that is true only of adjacent nodes.
    pub(super) fn needs_each_status(&self, node: P, neighbour: &Neighbour) -> bool {
        let can_wait_for_status =
            if neighbour.is_source { self.is_following() } else { self.places.contains_key(&node) };
        let is_adjacent = self.supply == Supply::Parent(node) || !neighbour.asks.is_empty();
        self.role.place().is_none() || self.asks_all || !can_wait_for_status || is_adjacent
    }
}
