//! Interests that wait for an answer.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use bytes::Bytes;

use super::FaceId;
use crate::protocol::data::Data;
use crate::protocol::interest::Interest;
use crate::protocol::link::NackReason;
use crate::protocol::name::{Name, kind};

/// The longest time that an Interest waits. Those that ask for more are repeated by their programs anyway.
pub(super) const LIFETIME_MAX: Duration = Duration::from_secs(60);

/// The most names that are waited for, about 50 MB.
const NAMES_MAX: usize = 1 << 16;

/// The most faces that wait for one name.
const WAITING_MAX: usize = 256;

/// Nonces of answered Interests that are remembered, to recognise those that return late. At 50,000 Interests a second
/// this is one second, longer than a loop takes.
const NONCES_MAX: usize = 1 << 16;

/// How soon a repeated Interest is sent again. An earlier one is answered by the first.
const REPEAT_MIN: Duration = Duration::from_millis(10);

/// Pending Interests by name.
#[derive(Debug, Default)]
pub(super) struct Pending {
    by_name: HashMap<Name, PendingInterest>,
    /// When each of them ends.
    ends: BTreeSet<(Duration, Name)>,
    /// How many accept longer names, and how many name an implicit digest. Most often there are none.
    prefixes: usize,
    digests: usize,
    nonces: Nonces,
}

/// Interests that were here before.
#[derive(Debug, Default)]
struct Nonces {
    /// Hashes of name and nonce.
    known: HashSet<u64>,
    by_age: VecDeque<u64>,
    hasher: RandomState,
}

impl Nonces {
    fn has(&self, name: &Name, nonce: [u8; 4]) -> bool {
        self.known.contains(&self.hasher.hash_one((name, nonce)))
    }

    fn add(&mut self, name: &Name, nonce: [u8; 4]) {
        let hash = self.hasher.hash_one((name, nonce));
        if self.known.insert(hash) {
            self.by_age.push_back(hash);
        }
        if self.by_age.len() > NONCES_MAX
            && let Some(oldest) = self.by_age.pop_front()
        {
            self.known.remove(&oldest);
        }
    }
}

/// A name that is waited for.
#[derive(Debug)]
pub(super) struct PendingInterest {
    /// The first Interest.
    pub(super) interest: Interest,
    pub(super) waiting: Vec<Waiting>,
    pub(super) sent: Vec<Sent>,
    /// Whether several next hops were possible.
    pub(super) has_choice: bool,
    until: Duration,
}

/// A face that waits.
#[derive(Clone, Debug)]
pub(super) struct Waiting {
    pub(super) face: FaceId,
    pub(super) nonce: [u8; 4],
    pub(super) token: Bytes,
    pub(super) until: Duration,
}

/// A face that was asked.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub(super) face: FaceId,
    pub(super) refused: Option<NackReason>,
    at: Duration,
}

/// What to do with an Interest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Added {
    /// Send it.
    Send,
    /// It waits for the answer to an earlier one.
    Joined,
    /// It was here before.
    Loop,
    /// Too many are waiting.
    Full,
}

impl PendingInterest {
    pub(super) fn sent_to(&mut self, now: Duration, face: FaceId) {
        self.sent.retain(|sent| sent.face != face);
        self.sent.push(Sent { face, refused: None, at: now });
    }
}

impl Pending {
    pub(super) fn get_mut(&mut self, name: &Name) -> Option<&mut PendingInterest> {
        self.by_name.get_mut(name)
    }

    /// Notes that a face waits for an answer.
    pub(super) fn add(&mut self, now: Duration, interest: &Interest, waiting: Waiting) -> Added {
        if self.nonces.has(&interest.name, waiting.nonce) {
            return Added::Loop;
        }
        let Some(entry) = self.by_name.get_mut(&interest.name) else {
            if self.by_name.len() >= NAMES_MAX {
                return Added::Full;
            }
            self.prefixes += usize::from(interest.can_be_prefix);
            self.digests += usize::from(has_digest(&interest.name));
            self.ends.insert((waiting.until, interest.name.clone()));
            let entry = PendingInterest {
                interest: interest.clone(),
                until: waiting.until,
                waiting: vec![waiting],
                sent: Vec::new(),
                has_choice: false,
            };
            self.by_name.insert(interest.name.clone(), entry);
            return Added::Send;
        };
        if entry.waiting.iter().any(|other| other.nonce == waiting.nonce && other.face != waiting.face) {
            return Added::Loop;
        }
        if waiting.until > entry.until {
            self.ends.remove(&(entry.until, interest.name.clone()));
            self.ends.insert((waiting.until, interest.name.clone()));
            entry.until = waiting.until;
        }
        if interest.can_be_prefix && !entry.interest.can_be_prefix {
            self.prefixes += 1;
            entry.interest = interest.clone();
        }
        if let Some(same) = entry.waiting.iter_mut().find(|other| other.face == waiting.face) {
            if same.nonce != waiting.nonce {
                self.nonces.add(&interest.name, same.nonce);
            }
            *same = waiting;
            let last = entry.sent.iter().map(|sent| sent.at).max();
            // The program repeats its Interest because the first was lost.
            return if last.is_none_or(|last| now >= last + REPEAT_MIN) {
                Added::Send
            } else {
                Added::Joined
            };
        }
        if entry.waiting.len() >= WAITING_MAX {
            return Added::Full;
        }
        entry.waiting.push(waiting);
        Added::Joined
    }

    /// Who waits for this Data, if it was asked for. `face` is where it came from.
    pub(super) fn satisfy(&mut self, face: FaceId, data: &Data) -> Option<Vec<Waiting>> {
        let mut names = vec![data.name.clone()];
        if self.digests > 0 {
            names.push(data.full_name());
        }
        if self.prefixes > 0 {
            let lengths = data.name.prefix_lengths();
            let shorter = lengths.iter().map(|length| &data.name.value()[..*length]);
            let found = shorter.filter_map(|prefix| self.by_name.get_key_value(prefix));
            names.extend(
                found.filter(|(_, entry)| entry.interest.can_be_prefix).map(|(name, _)| name.clone()),
            );
        }
        let mut waiting = Vec::new();
        let mut solicited = false;
        for name in names {
            if self.by_name.get(&name).is_none_or(|entry| !entry.sent.iter().any(|sent| sent.face == face)) {
                continue;
            }
            solicited = true;
            waiting.extend(self.remove(&name).into_iter().map(|(waiting, _)| waiting));
        }
        waiting.retain(|waiting| waiting.face != face);
        solicited.then_some(waiting)
    }

    /// Ends an entry. Returns who waited, with the packet to refuse.
    pub(super) fn remove(&mut self, name: &Name) -> Vec<(Waiting, Bytes)> {
        let Some(entry) = self.by_name.remove(name) else { return Vec::new() };
        self.ends.remove(&(entry.until, name.clone()));
        self.prefixes -= usize::from(entry.interest.can_be_prefix);
        self.digests -= usize::from(has_digest(name));
        for waiting in &entry.waiting {
            self.nonces.add(name, waiting.nonce);
        }
        let wire = entry.interest.wire;
        entry.waiting.into_iter().map(|waiting| (waiting, wire.clone())).collect()
    }

    /// Forgets a face. Returns the names that were asked for there.
    pub(super) fn remove_face(&mut self, face: FaceId) -> Vec<Name> {
        self.by_name.values_mut().for_each(|entry| entry.waiting.retain(|waiting| waiting.face != face));
        let asked = |entry: &PendingInterest| {
            entry.sent.iter().any(|sent| sent.face == face && sent.refused.is_none())
        };
        self.by_name.iter().filter(|(_, entry)| asked(entry)).map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn expire(&mut self, now: Duration) {
        while let Some((until, name)) = self.ends.first() {
            if *until > now {
                break;
            }
            let name = name.clone();
            self.remove(&name);
        }
    }
}

fn has_digest(name: &Name) -> bool {
    name.split_last().is_some_and(|(_, last)| last.kind == kind::IMPLICIT_DIGEST)
}
