//! The tables of a forwarder: routes (FIB), pending Interests (PIT) and the content store, and what happens to a packet.

mod pending;
mod routes;
mod store;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use super::command::{self, Command, Scope, Verb};
use super::data::{DATA, Data};
use super::interest::{INTEREST, Interest};
use super::link::{LpPacket, NackReason};
use super::name::{Name, kind};
use pending::{Pending, Waiting};
use routes::Routes;
use store::Store;

/// A link to another program.
pub type FaceId = u64;

/// The most components of a prefix that is registered, as in NFD.
const PREFIX_COMPONENTS_MAX: usize = 32;

/// Objects of which is known who delivers them. When there are more, learning begins again.
const SUPPLIERS_MAX: usize = 4096;

/// The properties of a face.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FaceTraits {
    /// Whether the other program is on this machine.
    pub local: bool,
    /// Whether it may register prefixes.
    pub registers: bool,
}

/// A forwarder. The caller passes packets in and sends what comes out.
#[derive(Debug)]
pub struct Forwarder {
    faces: HashMap<FaceId, FaceTraits>,
    routes: Routes,
    pending: Pending,
    store: Store,
    /// Faces that left an Interest unanswered and sent nothing since. A program that ended is noticed only so over UDP.
    silent: HashSet<FaceId>,
    /// The face that delivered segments of an object for which there are several next hops.
    suppliers: HashMap<Name, FaceId>,
    random: u64,
    counters: Counters,
}

/// What a forwarder did since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Interests that arrived.
    pub interests: u64,
    /// Interests that the content store answered.
    pub hits: u64,
    /// Interests that waited for the answer to an earlier one.
    pub aggregated: u64,
    /// Packets that were malformed, unsolicited or not allowed.
    pub dropped: u64,
}

/// Packets to send, each with its face.
pub type Output = Vec<(FaceId, LpPacket)>;

/// A packet, and the face on which it arrived.
#[derive(Clone, Copy)]
struct Ingress<'a> {
    face: FaceId,
    traits: FaceTraits,
    packet: &'a LpPacket,
}

impl Forwarder {
    /// A forwarder whose content store has `store_bytes`. `seed` is random.
    #[must_use]
    pub fn new(store_bytes: usize, seed: u64) -> Self {
        Self {
            faces: HashMap::new(),
            routes: Routes::default(),
            pending: Pending::default(),
            store: Store::new(store_bytes),
            silent: HashSet::new(),
            suppliers: HashMap::new(),
            random: seed | 1,
            counters: Counters::default(),
        }
    }

    /// What it did since it started.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// The number of packets and bytes in the content store.
    #[must_use]
    pub fn stored(&self) -> (usize, usize) {
        self.store.size()
    }

    /// Adds a face. Ids are not reused.
    pub fn add_face(&mut self, face: FaceId, traits: FaceTraits) {
        self.faces.insert(face, traits);
    }

    /// Removes a face and its routes. Interests that waited for it are sent elsewhere or refused.
    pub fn remove_face(&mut self, now: Duration, face: FaceId, out: &mut Output) {
        self.faces.remove(&face);
        self.silent.remove(&face);
        self.routes.remove_face(face);
        for name in self.pending.remove_face(face) {
            self.refused(now, face, &name, NackReason::NoRoute, out);
        }
    }

    /// Sends Interests below `prefix` to `face`, until `expires` if given.
    pub fn add_route(&mut self, prefix: Name, face: FaceId, cost: u64, expires: Option<Duration>) -> bool {
        self.routes.add(prefix, face, cost, expires)
    }

    /// Takes a packet from `face`.
    pub fn receive(&mut self, now: Duration, face: FaceId, packet: &LpPacket, out: &mut Output) {
        let Some(traits) = self.faces.get(&face).copied() else { return };
        if !self.silent.is_empty() {
            self.silent.remove(&face);
        }
        let done = match packet.payload.first().map(|kind| u32::from(*kind)) {
            // Keeps the link alive.
            None => Some(()),
            Some(INTEREST) => Interest::decode(&packet.payload).ok().and_then(|interest| match packet.nack {
                Some(reason) => {
                    self.refused(now, face, &interest.name, reason, out);
                    Some(())
                }
                None => self.interest(now, Ingress { face, traits, packet }, &interest, out),
            }),
            Some(DATA) => Data::decode(&packet.payload)
                .ok()
                .and_then(|data| self.data(now, Ingress { face, traits, packet }, &data, out)),
            Some(_) => None,
        };
        if done.is_none() {
            self.counters.dropped += 1;
        }
    }

    /// Forgets what expired. To be called every 100 ms or so.
    pub fn expire(&mut self, now: Duration) {
        self.pending.expire(now);
        self.routes.expire(now);
    }

    fn interest(
        &mut self,
        now: Duration,
        ingress: Ingress<'_>,
        interest: &Interest,
        out: &mut Output,
    ) -> Option<()> {
        let Ingress { face, traits, packet } = ingress;
        self.counters.interests += 1;
        if interest.hop_limit == Some(0) || (is_local_name(&interest.name) && !traits.local) {
            return None;
        }
        if let Ok(Some((command, scope))) = Command::read(&interest.name) {
            return self.command(now, ingress, &command, scope, interest, out);
        }
        if interest.can_be_prefix && command::asks_for_routes(&interest.name) {
            let version = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
            out.push((face, packet.answer(command::list_routes(&interest.name, version, self.routes.all()))));
            return Some(());
        }
        if let Some(data) = self.store.find(now, interest) {
            self.counters.hits += 1;
            out.push((face, packet.answer(data)));
            return Some(());
        }
        let nonce = interest.nonce.unwrap_or_else(|| self.nonce());
        let waiting = Waiting {
            face,
            nonce,
            token: packet.pit_token.clone(),
            until: now + interest.lifetime.min(pending::LIFETIME_MAX),
        };
        match self.pending.add(now, interest, waiting) {
            pending::Added::Loop => out.push((face, packet.refusal(NackReason::Duplicate))),
            pending::Added::Full => out.push((face, packet.refusal(NackReason::Congestion))),
            pending::Added::Joined => self.counters.aggregated += 1,
            pending::Added::Send => {
                if !self.forward(now, &interest.name, out) {
                    self.pending.remove(&interest.name);
                    out.push((face, packet.refusal(NackReason::NoRoute)));
                }
            }
        }
        Some(())
    }

    /// Sends a pending Interest to the best next hop that was not tried; `false` if there is none.
    fn forward(&mut self, now: Duration, name: &Name, out: &mut Output) -> bool {
        let new_nonce = self.nonce();
        let Some(entry) = self.pending.get_mut(name) else { return true };
        let local_only = is_local_name(name) || entry.interest.hop_limit == Some(1);
        let faces = &self.faces;
        let usable = |hop: FaceId| {
            let other = entry.waiting.iter().any(|waiting| waiting.face != hop);
            other && faces.get(&hop).is_some_and(|traits| traits.local || !local_only)
        };
        let mut hops = self.routes.find(name, usable);
        self.silent.extend(entry.sent.iter().filter(|sent| sent.refused.is_none()).map(|sent| sent.face));
        if hops.len() > 1 {
            entry.has_choice = true;
            let supplier = name.split_last().and_then(|(object, _)| self.suppliers.get(&object));
            // Stable, so that the cheapest comes first among equals.
            hops.sort_by_key(|hop| (supplier != Some(hop), self.silent.contains(hop)));
        }
        // When all were tried, the first one gets the repeated Interest.
        let untried = hops.iter().find(|hop| !entry.sent.iter().any(|sent| sent.face == **hop));
        let all_refused = entry.sent.iter().all(|sent| sent.refused.is_some());
        let again = hops
            .iter()
            .find(|hop| entry.sent.iter().any(|sent| sent.face == **hop && sent.refused.is_none()));
        let Some(hop) = untried.or(again.filter(|_| !all_refused)).copied() else { return false };
        entry.sent_to(now, hop);
        let hop_limit = entry.interest.hop_limit.map(|limit| limit.saturating_sub(1));
        out.push((hop, LpPacket::new(entry.interest.forwarded(new_nonce, hop_limit))));
        true
    }

    /// Takes the refusal of an Interest that was sent to `face`: tries the next hop, or refuses it downstream.
    fn refused(&mut self, now: Duration, face: FaceId, name: &Name, reason: NackReason, out: &mut Output) {
        let Some(entry) = self.pending.get_mut(name) else { return };
        let Some(sent) = entry.sent.iter_mut().find(|sent| sent.face == face) else { return };
        sent.refused = Some(reason);
        if entry.sent.iter().any(|sent| sent.refused.is_none()) {
            return;
        }
        // The least severe reason leaves most hope.
        let reason = entry.sent.iter().filter_map(|sent| sent.refused).min().unwrap_or(reason);
        if reason != NackReason::Congestion && self.forward(now, name, out) {
            return;
        }
        for (waiting, wire) in self.pending.remove(name) {
            let refused = LpPacket { pit_token: waiting.token, ..LpPacket::new(wire) };
            out.push((waiting.face, refused.refusal(reason)));
        }
    }

    fn data(
        &mut self,
        now: Duration,
        Ingress { face, traits, packet }: Ingress<'_>,
        data: &Data,
        out: &mut Output,
    ) -> Option<()> {
        if is_local_name(&data.name) && !traits.local {
            return None;
        }
        let has_choice = self.pending.get_mut(&data.name).is_some_and(|entry| entry.has_choice);
        let waiting = self.pending.satisfy(face, data)?;
        if has_choice && let Some((object, _)) = data.name.split_last() {
            if self.suppliers.len() >= SUPPLIERS_MAX {
                self.suppliers.clear();
            }
            self.suppliers.insert(object, face);
        }
        if !packet.no_cache && !is_local_name(&data.name) {
            self.store.insert(now, data);
        }
        for waiting in waiting.into_iter().filter(|waiting| waiting.until >= now) {
            let answer = LpPacket {
                pit_token: waiting.token,
                congested: packet.congested,
                ..LpPacket::new(data.wire.clone())
            };
            out.push((waiting.face, answer));
        }
        Some(())
    }

    /// Does what a program asks for with a management command.
    fn command(
        &mut self,
        now: Duration,
        Ingress { face, traits, packet }: Ingress<'_>,
        command: &Command,
        scope: Scope,
        interest: &Interest,
        out: &mut Output,
    ) -> Option<()> {
        if scope == Scope::Local && !traits.local {
            return None;
        }
        let mut done = Command { face: Some(command.face.unwrap_or(face)), ..command.clone() };
        let (code, text) = if !traits.registers || is_local_name(&command.prefix) {
            (403, "not authorized")
        } else if command.prefix.len() > PREFIX_COMPONENTS_MAX {
            (414, "the prefix is too deep")
        } else if done
            .face
            .is_none_or(|target| target != face && (!traits.local || !self.faces.contains_key(&target)))
        {
            done.face = None;
            (410, "face not found")
        } else {
            let prefix = command.prefix.clone();
            let face = done.face.unwrap_or(face);
            let added = match command.verb {
                Verb::Register => {
                    let expires = command.expires.map(|expires| now.saturating_add(expires));
                    self.routes.add(prefix, face, command.cost, expires)
                }
                Verb::Unregister => {
                    self.routes.remove(&prefix, face);
                    true
                }
            };
            if added { (200, "OK") } else { (503, "too many routes") }
        };
        out.push((face, packet.answer(done.answer(&interest.name, code, text))));
        Some(())
    }

    fn nonce(&mut self) -> [u8; 4] {
        // xorshift64: nonces have to differ, not to be secret.
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        let [a, b, c, d, ..] = self.random.to_be_bytes();
        [a, b, c, d]
    }
}

/// Whether the name is only for programs on one machine.
fn is_local_name(name: &Name) -> bool {
    let first = name.components().next();
    first.is_some_and(|first| first.kind == kind::GENERIC && first.value == b"localhost")
}
