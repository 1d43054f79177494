//! The reports in memory, with an index of their digests. No I/O.
//!
//! Of two reports of a machine, the one that a member heard later wins. A report without containers stays as a
//! tombstone, so that another member does not bring back an earlier one.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use dockless_oci::{Digest, RepositoryName};
use serde::{Deserialize, Serialize};

use super::report::{Machine, MachineId, short_hash};
use crate::error::Error;

/// How long the report of a silent machine holds.
const HOLDS_MS: u64 = 30 * 24 * 3_600_000;

/// A report that has not changed is written again after this time.
const SAVED_EVERY_MS: u64 = 3_600_000;

/// The number of machines. Their versions must fit into one request between members, which has 1 MiB.
const MACHINES_MAX: usize = 10_000;

/// The size of all reports in JSON, which is about their size in memory. That is enough for 400,000 groups.
const BYTES_MAX: usize = 128 << 20;

/// The latest report of a machine.
#[derive(Clone, Debug)]
pub struct Reported {
    pub machine: Arc<Machine>,
    /// When a member last heard from the machine, in milliseconds since 1970.
    pub heard_ms: u64,
}

/// Orders the reports of one machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Version {
    heard_ms: u64,
    checksum: u64,
}

/// A report in a file, or on its way to another member.
#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    heard_ms: u64,
    machine: Machine,
}

impl From<&Reported> for Record {
    fn from(reported: &Reported) -> Self {
        Self { heard_ms: reported.heard_ms, machine: Machine::clone(&reported.machine) }
    }
}

/// What another member lacks.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Newer {
    records: Vec<Record>,
    /// The machines that were heard again, with the same containers.
    heard: Vec<(MachineId, Version)>,
    pub(super) has_more: bool,
}

/// A file to write, or to remove.
pub(super) type Unsaved = (MachineId, Option<Reported>);

struct Entry {
    machine: Arc<Machine>,
    version: Version,
    bytes: usize,
    /// The `heard_ms` in its file.
    saved_ms: u64,
}

impl Entry {
    fn reported(&self) -> Reported {
        Reported { machine: self.machine.clone(), heard_ms: self.version.heard_ms }
    }

    fn holds(&self, now_ms: u64) -> bool {
        holds(self.version.heard_ms, now_ms)
    }
}

/// After a restart, the time of a report may be up to [`SAVED_EVERY_MS`] too early.
fn holds(heard_ms: u64, now_ms: u64) -> bool {
    now_ms.saturating_sub(heard_ms) < HOLDS_MS + SAVED_EVERY_MS
}

#[derive(Default)]
pub(super) struct Table {
    entries: BTreeMap<MachineId, Entry>,
    by_digest: HashMap<Digest, Vec<MachineId>>,
    bytes: usize,
    unsaved: BTreeSet<MachineId>,
}

impl Table {
    pub(super) fn has_entries(&self) -> bool {
        !self.entries.is_empty()
    }

    pub(super) fn has_containers(&self) -> bool {
        !self.by_digest.is_empty()
    }

    pub(super) fn machines(&self, now_ms: u64) -> Vec<Reported> {
        let entries =
            self.entries.values().filter(|entry| entry.holds(now_ms) && !entry.machine.groups.is_empty());
        entries.map(Entry::reported).collect()
    }

    pub(super) fn machines_with(
        &self,
        repository: &RepositoryName,
        digests: &BTreeSet<Digest>,
        now_ms: u64,
    ) -> Vec<Reported> {
        let ids =
            BTreeSet::from_iter(digests.iter().filter_map(|digest| self.by_digest.get(digest)).flatten());
        let entries = ids.into_iter().filter_map(|id| self.entries.get(id));
        entries
            .filter(|entry| entry.holds(now_ms) && entry.machine.may_keep(repository))
            .map(Entry::reported)
            .collect()
    }

    /// Takes a report from its machine. Returns whether the containers have changed.
    pub(super) fn note(&mut self, machine: Machine, now_ms: u64) -> Result<bool, Error> {
        let known = self.entries.get(&machine.id);
        if machine.groups.is_empty() && known.is_none_or(|known| known.machine.groups.is_empty()) {
            return Ok(false);
        }
        // The member that took the last report may have a clock that is ahead.
        let heard_ms = known.map_or(now_ms, |known| now_ms.max(known.version.heard_ms.saturating_add(1)));
        self.insert(Record { heard_ms, machine })
    }

    /// Takes the content of a file.
    pub(super) fn load(&mut self, record: Record) {
        let Record { heard_ms, machine } = record;
        let id = machine.id;
        let text = serde_json::to_vec(&machine).unwrap_or_default();
        self.replace(machine, Version { heard_ms, checksum: short_hash(&text) }, text.len());
        self.unsaved.remove(&id);
    }

    /// Stores a report unless a newer one is known. Returns whether the containers have changed.
    fn insert(&mut self, Record { heard_ms, machine }: Record) -> Result<bool, Error> {
        let text = serde_json::to_vec(&machine).map_err(|error| Error::Internal(error.to_string()))?;
        let version = Version { heard_ms, checksum: short_hash(&text) };
        if !self.lacks(machine.id, version) {
            return Ok(false);
        }
        self.make_room(&machine, text.len())?;
        self.replace(machine, version, text.len());
        Ok(true)
    }

    /// Whether a version has other containers than the known report, and is newer. If it has the same, takes its time.
    fn lacks(&mut self, id: MachineId, version: Version) -> bool {
        let Some(known) = self.entries.get_mut(&id) else { return true };
        if version <= known.version {
            return false;
        }
        if version.checksum != known.version.checksum {
            return true;
        }
        known.version = version;
        if version.heard_ms.saturating_sub(known.saved_ms) >= SAVED_EVERY_MS {
            self.unsaved.insert(id);
        }
        false
    }

    /// No report gives way to another, but a tombstone does. Guests get half of the room, so that agents have the rest.
    fn make_room(&mut self, machine: &Machine, bytes: usize) -> Result<(), Error> {
        let parts = if machine.repositories.is_some() { 2 } else { 1 };
        let known_bytes = self.entries.get(&machine.id).map(|known| known.bytes);
        let mut fits =
            known_bytes >= Some(bytes) || self.bytes - known_bytes.unwrap_or(0) + bytes <= BYTES_MAX / parts;
        if fits && known_bytes.is_none() && self.entries.len() >= MACHINES_MAX / parts {
            let tombstones = self.entries.values().filter(|entry| entry.machine.groups.is_empty());
            match tombstones.min_by_key(|entry| entry.version).map(|entry| entry.machine.id) {
                Some(oldest) => self.remove(oldest),
                None => fits = false,
            }
        }
        if fits {
            return Ok(());
        }
        Err(Error::Denied(
            "the registry has no room for more reports of containers: forget the machines that are gone with `dockless \
             running --forget`"
                .to_owned(),
        ))
    }

    fn replace(&mut self, mut machine: Machine, version: Version, bytes: usize) {
        let id = machine.id;
        self.remove(id);
        for digest in machine.groups.iter_mut().flat_map(|group| &mut group.digests) {
            // Machines run the same images, so they share the text of each digest.
            if let Some((shared, _)) = self.by_digest.get_key_value(digest) {
                *digest = shared.clone();
            }
            let ids = self.by_digest.entry(digest.clone()).or_default();
            if ids.last() != Some(&id) {
                ids.push(id);
            }
        }
        self.bytes += bytes;
        self.unsaved.insert(id);
        self.entries
            .insert(id, Entry { machine: Arc::new(machine), version, bytes, saved_ms: version.heard_ms });
    }

    fn remove(&mut self, id: MachineId) {
        let Some(entry) = self.entries.remove(&id) else { return };
        self.bytes -= entry.bytes;
        self.unsaved.insert(id);
        for digest in entry.machine.groups.iter().flat_map(|group| &group.digests) {
            let Some(ids) = self.by_digest.get_mut(digest) else { continue };
            ids.retain(|other| *other != id);
            if ids.is_empty() {
                self.by_digest.remove(digest);
            }
        }
    }

    pub(super) fn drop_expired(&mut self, now_ms: u64) {
        let expired = self.entries.values().filter(|entry| !entry.holds(now_ms));
        for id in Vec::from_iter(expired.map(|entry| entry.machine.id)) {
            self.remove(id);
        }
    }

    pub(super) fn unsaved(&self) -> Vec<Unsaved> {
        self.unsaved.iter().map(|id| (*id, self.entries.get(id).map(Entry::reported))).collect()
    }

    /// A report that has changed meanwhile remains unsaved.
    pub(super) fn note_saved(&mut self, saved: &[Unsaved]) {
        for (id, reported) in saved {
            match (self.entries.get_mut(id), reported) {
                (None, None) => {}
                (Some(entry), Some(reported)) if Arc::ptr_eq(&entry.machine, &reported.machine) => {
                    entry.saved_ms = reported.heard_ms;
                }
                _ => continue,
            }
            self.unsaved.remove(id);
        }
    }

    pub(super) fn versions(&self) -> Vec<(MachineId, Version)> {
        self.entries.iter().map(|(id, entry)| (*id, entry.version)).collect()
    }

    /// Takes the times from the versions of another member. Returns whether that member has newer containers.
    pub(super) fn compare(&mut self, versions: &[(MachineId, Version)], now_ms: u64) -> bool {
        let mut is_behind = false;
        for (id, version) in versions {
            is_behind |= holds(version.heard_ms, now_ms) && self.lacks(*id, *version);
        }
        is_behind
    }

    /// What a member with these versions lacks, up to about `bytes_max`.
    pub(super) fn newer_than(&self, versions: Vec<(MachineId, Version)>, bytes_max: usize) -> Newer {
        let theirs = BTreeMap::from_iter(versions);
        let mut newer = Newer::default();
        let mut bytes = 0;
        for (id, entry) in &self.entries {
            match theirs.get(id) {
                Some(version) if *version >= entry.version => {}
                Some(version) if version.checksum == entry.version.checksum => {
                    newer.heard.push((*id, entry.version))
                }
                _ if bytes >= bytes_max => newer.has_more = true,
                _ => {
                    bytes += entry.bytes;
                    newer.records.push(Record::from(&entry.reported()));
                }
            }
        }
        newer
    }

    /// Takes the answer of another member. Returns whether any containers have changed.
    pub(super) fn merge(&mut self, newer: Newer, now_ms: u64) -> bool {
        self.compare(&newer.heard, now_ms);
        let mut has_changed = false;
        for record in newer.records.into_iter().filter(|record| holds(record.heard_ms, now_ms)) {
            // Without room, the member that has the report refuses the next ones of other machines.
            has_changed |= self.insert(record) == Ok(true);
        }
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use super::super::report::{ContainerGroup, Report};
    use super::*;

    fn machine(name: &str, images: &[&str]) -> Machine {
        let group = |image: &&str| ContainerGroup {
            image: (*image).into(),
            digests: [Digest::sha256(image.as_bytes())].into(),
            namespace: None,
            workload: None,
            running: 1,
            stopped: 0,
            since_ms: 1,
        };
        Machine::new(
            Report { name: name.to_owned(), groups: images.iter().map(group).collect(), ..Report::default() },
            None,
        )
    }

    fn runs(table: &Table, image: &str, now_ms: u64) -> usize {
        table.machines_with(&"a".parse().unwrap(), &[Digest::sha256(image.as_bytes())].into(), now_ms).len()
    }

    /// Lets `to` fetch from `from`, one report at a time.
    fn fetch(to: &mut Table, from: &Table, now_ms: u64) {
        while to.merge(from.newer_than(to.versions(), 1), now_ms) {}
    }

    #[test]
    fn the_later_report_wins_whatever_the_clocks_say() {
        let [mut ahead, mut behind] = [(); 2].map(|()| Table::default());
        ahead.note(machine("m", &["old"]), 9_000).unwrap();
        ahead.note(machine("n", &["old"]), 9_000).unwrap();
        assert!(behind.compare(&ahead.versions(), 1_000));
        fetch(&mut behind, &ahead, 1_000);
        behind.note(machine("m", &["new"]), 1_000).unwrap();
        behind.note(machine("n", &[]), 1_000).unwrap();
        fetch(&mut behind, &ahead, 1_000);
        fetch(&mut ahead, &behind, 9_000);
        for table in [&ahead, &behind] {
            assert_eq!((runs(table, "old", 9_000), runs(table, "new", 9_000)), (0, 1));
        }
    }

    #[test]
    fn an_unchanged_report_holds_longer_and_is_not_sent_again() {
        let [mut first, mut second] = [(); 2].map(|()| Table::default());
        first.note(machine("m", &["app"]), 0).unwrap();
        fetch(&mut second, &first, 0);
        assert_eq!(first.note(machine("m", &["app"]), HOLDS_MS), Ok(false));
        assert!(first.newer_than(second.versions(), 1).records.is_empty());
        assert!(!second.compare(&first.versions(), HOLDS_MS));
        assert_eq!(runs(&second, "app", 2 * HOLDS_MS), 1);
        second.drop_expired(2 * HOLDS_MS + SAVED_EVERY_MS);
        assert!(!second.has_entries() && !second.has_containers() && second.bytes == 0);
    }

    #[test]
    fn a_full_table_refuses_guests_first_and_drops_no_report() {
        let mut table = Table::default();
        for number in 0..MACHINES_MAX / 2 {
            table.note(machine(&number.to_string(), &["app"]), 0).unwrap();
        }
        let guest = Machine { repositories: Some(BTreeSet::new()), ..machine("guest", &["app"]) };
        assert!(matches!(table.note(guest.clone(), 0), Err(Error::Denied(_))));
        table.note(machine("agent", &["app"]), 0).unwrap();
        table.note(machine("agent", &[]), 0).unwrap();
        assert_eq!(table.note(guest, 0), Ok(true));
        assert_eq!(runs(&table, "app", 0), MACHINES_MAX / 2);
    }
}
