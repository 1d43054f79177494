//! The content store: Data that answers later Interests.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;

use crate::protocol::data::Data;
use crate::protocol::interest::Interest;
use crate::protocol::name::{Name, kind};

/// Bytes that an entry takes besides its packet: names, links, the tree.
const ENTRY_BYTES: usize = 400;

/// Entries that are looked at for one Interest that accepts longer names.
const CANDIDATES_MAX: usize = 64;

/// Packets by name; those that were not used lately are evicted first (CLOCK).
#[derive(Debug)]
pub(super) struct Store {
    by_name: BTreeMap<Name, CachedData>,
    queue: VecDeque<Name>,
    bytes: usize,
    bytes_max: usize,
}

#[derive(Debug)]
struct CachedData {
    wire: Bytes,
    fresh_until: Duration,
    used: bool,
}

impl Store {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { by_name: BTreeMap::new(), queue: VecDeque::new(), bytes: 0, bytes_max }
    }

    pub(super) fn size(&self) -> (usize, usize) {
        (self.by_name.len(), self.bytes)
    }

    /// The packet that answers an Interest.
    pub(super) fn find(&mut self, now: Duration, interest: &Interest) -> Option<Bytes> {
        let matches = |entry: &CachedData| !interest.must_be_fresh || entry.fresh_until > now;
        if let Some((parent, last)) = interest.name.split_last()
            && last.kind == kind::IMPLICIT_DIGEST
        {
            let entry = self.by_name.get_mut(&parent).filter(|entry| matches(entry))?;
            let right = Data::decode(&entry.wire).is_ok_and(|data| data.full_name() == interest.name);
            return right.then(|| entry.take());
        }
        if !interest.can_be_prefix {
            return self.by_name.get_mut(&interest.name).filter(|entry| matches(entry)).map(CachedData::take);
        }
        let from = (Bound::Included(&interest.name), Bound::Unbounded);
        let longer =
            self.by_name.range_mut::<Name, _>(from).take_while(|(name, _)| name.starts_with(&interest.name));
        longer.take(CANDIDATES_MAX).map(|(_, entry)| entry).find(|entry| matches(entry)).map(CachedData::take)
    }

    /// Keeps a packet.
    pub(super) fn insert(&mut self, now: Duration, data: &Data) {
        let cost = data.wire.len() + ENTRY_BYTES;
        if cost > self.bytes_max {
            return;
        }
        // The packet may be a small part of a large buffer, which would stay with it.
        let wire = Bytes::copy_from_slice(&data.wire);
        let name = Name::decode(wire.slice_ref(&wire[name_range(data)])).unwrap_or_default();
        let entry = CachedData { wire, fresh_until: now.saturating_add(data.freshness), used: false };
        self.bytes += cost;
        match self.by_name.insert(name.clone(), entry) {
            Some(replaced) => self.bytes -= replaced.wire.len() + ENTRY_BYTES,
            None => self.queue.push_back(name),
        }
        while self.bytes > self.bytes_max {
            let Some(oldest) = self.queue.pop_front() else { break };
            match self.by_name.get_mut(&oldest) {
                Some(entry) if entry.used => {
                    entry.used = false;
                    self.queue.push_back(oldest);
                }
                Some(entry) => {
                    self.bytes -= entry.wire.len() + ENTRY_BYTES;
                    self.by_name.remove(&oldest);
                }
                None => {}
            }
        }
    }
}

/// Where the name is in the packet, so that its copy needs no memory of its own.
fn name_range(data: &Data) -> std::ops::Range<usize> {
    let start = crate::protocol::interest::offset(&data.wire, data.name.value());
    start..start + data.name.value().len()
}

impl CachedData {
    fn take(&mut self) -> Bytes {
        self.used = true;
        self.wire.clone()
    }
}
