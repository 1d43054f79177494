//! Stores Kademlia provider records, each of which says that a member has the content for a key.
//!
//! If the store is full, the member with the most records loses one. So a member that floods the store cannot displace
//! the records of others.

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::{BTreeSet, HashMap, hash_map};
use std::time::Instant;

use libp2p::PeerId;
use libp2p::kad::store::{Error, RecordStore, Result};
use libp2p::kad::{ProviderRecord, Record, RecordKey};

/// The maximum number of keys that this node announces; 100 bytes each.
const OWN_MAX: usize = 1_000_000;
/// The maximum number of records of other members; 200 bytes each.
const FOREIGN_MAX: usize = 200_000;
/// The maximum number of members for one key. It is enough for all members of a large swarm, so that false records
/// cannot crowd out true ones.
const OF_KEY_MAX: usize = 1_000;
/// The maximum number of members in one answer. Each answer has a different selection.
pub(crate) const NAMED_MAX: usize = 64;

/// The records that a node keeps for the swarm.
pub(crate) struct Records {
    own_id: PeerId,
    own: HashMap<RecordKey, ProviderRecord>,
    /// The records of other members.
    foreign: HashMap<RecordKey, Vec<ProviderRecord>>,
    /// The keys of each member in `foreign`.
    keys_of: HashMap<PeerId, BTreeSet<Vec<u8>>>,
    /// The number of records in `foreign`.
    count: usize,
    foreign_max: usize,
    /// The number of answers so far, which determines where the next selection begins.
    answers: Cell<usize>,
}

impl Records {
    pub(crate) fn new(own_id: PeerId) -> Self {
        Self {
            own_id,
            own: HashMap::new(),
            foreign: HashMap::new(),
            keys_of: HashMap::new(),
            count: 0,
            foreign_max: FOREIGN_MAX,
            answers: Cell::new(0),
        }
    }

    /// Makes space for a record of `provider`: drops a record of the member with the most records, if that member has
    /// at least two more than `provider`. Returns whether a record was dropped.
    fn make_room(&mut self, provider: &PeerId) -> bool {
        let own_share = self.keys_of.get(provider).map_or(0, BTreeSet::len);
        let Some((greediest, keys)) = self.keys_of.iter().max_by_key(|(_, keys)| keys.len()) else {
            return false;
        };
        if keys.len() <= own_share + 1 {
            return false;
        }
        let Some(key) = keys.first().cloned() else { return false };
        let greediest = *greediest;
        self.remove_provider(&RecordKey::new(&key), &greediest);
        true
    }

    /// Deletes expired records. libp2p itself does so only for keys that are requested.
    pub(crate) fn sweep(&mut self, now: Instant) {
        let keys_of = &mut self.keys_of;
        let count = &mut self.count;
        self.foreign.retain(|key, records| {
            records.retain(|record| {
                let expired = record.is_expired(now);
                if expired {
                    *count -= 1;
                    forget_key(keys_of, &record.provider, key);
                }
                !expired
            });
            !records.is_empty()
        });
    }
}

fn forget_key(keys_of: &mut HashMap<PeerId, BTreeSet<Vec<u8>>>, provider: &PeerId, key: &RecordKey) {
    if let hash_map::Entry::Occupied(mut entry) = keys_of.entry(*provider) {
        entry.get_mut().remove(key.as_ref());
        if entry.get().is_empty() {
            entry.remove();
        }
    }
}

impl RecordStore for Records {
    type RecordsIter<'a> = std::iter::Empty<Cow<'a, Record>>;
    type ProvidedIter<'a> = std::iter::Map<
        hash_map::Values<'a, RecordKey, ProviderRecord>,
        fn(&'a ProviderRecord) -> Cow<'a, ProviderRecord>,
    >;

    fn get(&self, _: &RecordKey) -> Option<Cow<'_, Record>> {
        None
    }

    /// Kademlia values are not used: data of the swarm is signed and requested from its members.
    fn put(&mut self, _: Record) -> Result<()> {
        Err(Error::MaxRecords)
    }

    fn remove(&mut self, _: &RecordKey) {}

    fn records(&self) -> Self::RecordsIter<'_> {
        std::iter::empty()
    }

    fn add_provider(&mut self, record: ProviderRecord) -> Result<()> {
        if record.provider == self.own_id {
            if self.own.len() >= OWN_MAX && !self.own.contains_key(&record.key) {
                return Err(Error::MaxProvidedKeys);
            }
            self.own.insert(record.key.clone(), record);
            return Ok(());
        }
        if let Some(records) = self.foreign.get_mut(&record.key)
            && let Some(known) = records.iter_mut().find(|known| known.provider == record.provider)
        {
            *known = record;
            return Ok(());
        }
        let providers_of_key = self.foreign.get(&record.key).map_or(0, Vec::len);
        if providers_of_key >= OF_KEY_MAX {
            return Err(Error::MaxProvidedKeys);
        }
        if self.count >= self.foreign_max && !self.make_room(&record.provider) {
            return Err(Error::MaxProvidedKeys);
        }
        self.keys_of.entry(record.provider).or_default().insert(record.key.to_vec());
        self.count += 1;
        self.foreign.entry(record.key.clone()).or_default().push(record);
        Ok(())
    }

    fn providers(&self, key: &RecordKey) -> Vec<ProviderRecord> {
        let foreign = self.foreign.get(key).map(Vec::as_slice).unwrap_or_default();
        let begin = self.answers.get().checked_rem(foreign.len()).unwrap_or_default();
        self.answers.set(self.answers.get().wrapping_add(NAMED_MAX));
        let after = &foreign[begin..];
        let before = &foreign[..begin];
        let selection = after.iter().chain(before).take(NAMED_MAX);
        self.own.get(key).into_iter().chain(selection).cloned().collect()
    }

    fn provided(&self) -> Self::ProvidedIter<'_> {
        self.own.values().map(Cow::Borrowed)
    }

    fn remove_provider(&mut self, key: &RecordKey, provider: &PeerId) {
        if *provider == self.own_id {
            self.own.remove(key);
            return;
        }
        let Some(records) = self.foreign.get_mut(key) else { return };
        if let Some(at) = records.iter().position(|record| record.provider == *provider) {
            records.swap_remove(at);
            self.count -= 1;
            forget_key(&mut self.keys_of, provider, key);
        }
        if records.is_empty() {
            self.foreign.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(key: usize, provider: PeerId) -> ProviderRecord {
        ProviderRecord::new(key.to_be_bytes().to_vec(), provider, Vec::new())
    }

    #[test]
    fn floods_of_records_do_not_displace_other_members() {
        let mut records = Records::new(PeerId::random());
        records.foreign_max = 1_000;
        let flooding: Vec<PeerId> = (0..200).map(|_| PeerId::random()).collect();
        for key in 0..20 {
            for provider in &flooding {
                // Fails when the limit is reached.
                let _ = records.add_provider(record(key, *provider));
            }
        }
        assert_eq!(records.count, 1_000);
        let honest = PeerId::random();
        for key in 0..4 {
            records.add_provider(record(key, honest)).unwrap();
        }
        assert_eq!((records.count, records.keys_of[&honest].len()), (1_000, 4));
        assert!(records.add_provider(record(100, flooding[0])).is_err(), "this member has reached its limit");
    }

    #[test]
    fn many_providers_of_a_key_do_not_hide_a_later_one() {
        let own = PeerId::random();
        let mut records = Records::new(own);
        let honest = PeerId::random();
        for _ in 0..200 {
            records.add_provider(record(1, PeerId::random())).unwrap();
        }
        records.add_provider(record(1, honest)).unwrap();
        records.add_provider(record(1, own)).unwrap();
        let key = record(1, own).key;
        let answers: Vec<Vec<ProviderRecord>> = (0..4).map(|_| records.providers(&key)).collect();
        assert!(answers.iter().all(|answer| answer.len() == NAMED_MAX + 1 && answer[0].provider == own));
        assert!(answers.iter().flatten().any(|record| record.provider == honest));
        assert_eq!(records.provided().count(), 1);
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the library uses this clock for expiry")]
    fn expired_records_are_removed_by_the_next_sweep() {
        let mut records = Records::new(PeerId::random());
        let mut old = record(1, PeerId::random());
        old.expires = Some(Instant::now());
        records.add_provider(old).unwrap();
        records.add_provider(record(2, PeerId::random())).unwrap();
        records.sweep(Instant::now());
        assert_eq!((records.count, records.foreign.len(), records.keys_of.len()), (1, 1, 1));
    }
}
