//! Keeps deleted and replaced files open while a host's kernel may still name them.
//!
//! A kernel looks a name up and then opens the id that it got, and a bind mount uses its id for months. A rename over
//! the file must break neither. So a deleted file begins with all clients as its holders. Each client regularly gets
//! its list, and reports the ids that its kernel has forgotten; the file is closed after the last report.
//!
//! A kernel also remembers files that nobody uses. Their number and size are therefore limited, and their space is
//! freed as soon as a write needs it.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use crate::message::ClientId;

/// For so many ticks, the reply to a lookup may still be on its way to the kernel.
pub(crate) const GRACE_TICKS: u64 = 2;

/// Each has a descriptor.
pub(crate) const FILES_MAX: usize = 4096;

/// The space of all files after their grace time.
const BYTES_MAX: u64 = 256 << 20;

/// Files to close outside of any lock, because freeing a large one takes time.
pub(crate) type Released = Vec<Arc<OwnedFd>>;

#[derive(Default)]
pub(crate) struct DeletedFiles {
    files: HashMap<u64, DeletedFile>,
    /// The clients that have reported in their session.
    clients: BTreeSet<ClientId>,
    ticks: u64,
    /// Counts deletions and uses.
    uses: u64,
}

struct DeletedFile {
    file: Arc<OwnedFd>,
    bytes: u64,
    holders: BTreeSet<ClientId>,
    grace_until: u64,
    last_use: u64,
}

impl DeletedFiles {
    pub(crate) fn insert(&mut self, id: u64, file: Arc<OwnedFd>, bytes: u64) -> Released {
        self.uses += 1;
        let holders = self.clients.clone();
        self.files.insert(
            id,
            DeletedFile { file, bytes, holders, grace_until: self.ticks + GRACE_TICKS, last_use: self.uses },
        );
        if self.files.len() <= FILES_MAX {
            return Vec::new();
        }
        // A flood of deletions displaces its own files, and not those that a kernel has kept for longer.
        let is_recent = |file: &DeletedFile| self.ticks < file.grace_until + GRACE_TICKS;
        let is_flood = self.files.values().filter(|file| is_recent(file)).count() > FILES_MAX / 2;
        let candidates = self.files.iter().filter(|(_, file)| is_recent(file) == is_flood);
        let oldest = BTreeSet::from_iter(candidates.map(|(id, file)| (file.last_use, *id)));
        oldest
            .into_iter()
            .take(FILES_MAX / 8)
            .filter_map(|(_, id)| Some(self.files.remove(&id)?.file))
            .collect()
    }

    pub(crate) fn get(&mut self, id: u64) -> Option<Arc<OwnedFd>> {
        let deleted = self.files.get_mut(&id)?;
        self.uses += 1;
        deleted.last_use = self.uses;
        Some(deleted.file.clone())
    }

    /// Takes a client's report, and returns the ids that it should check next.
    pub(crate) fn report(&mut self, client: ClientId, forgotten: &[u64]) -> Vec<u64> {
        if self.clients.insert(client) {
            for file in self.files.values_mut() {
                file.holders.insert(client);
            }
        }
        for id in forgotten {
            if let Some(file) = self.files.get_mut(id) {
                file.holders.remove(&client);
            }
        }
        let held = self
            .files
            .iter()
            .filter(|(_, file)| self.ticks >= file.grace_until && file.holders.contains(&client));
        held.map(|(id, _)| *id).collect()
    }

    pub(crate) fn end_session(&mut self, client: ClientId) {
        self.clients.remove(&client);
        for file in self.files.values_mut() {
            file.holders.remove(&client);
        }
    }

    pub(crate) fn tick(&mut self) -> Released {
        self.ticks += 1;
        let past_grace = self.files.iter().filter(|(_, file)| self.ticks >= file.grace_until);
        let mut order =
            Vec::from_iter(past_grace.map(|(id, file)| (!file.holders.is_empty(), Reverse(file.bytes), *id)));
        order.sort_unstable();
        let mut total: u64 = order.iter().map(|(_, Reverse(bytes), _)| bytes).sum();
        let mut released = Vec::new();
        // Those without a holder, and then the largest.
        for (is_held, Reverse(bytes), id) in order {
            if is_held && total <= BYTES_MAX {
                break;
            }
            total -= bytes;
            released.extend(self.files.remove(&id).map(|deleted| deleted.file));
        }
        released
    }

    pub(crate) fn release_all(&mut self) -> Released {
        self.files.drain().map(|(_, deleted)| deleted.file).collect()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.files.values().map(|file| file.bytes).sum()
    }
}
