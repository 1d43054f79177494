//! The locks of `fcntl` and `flock`.

use std::collections::HashMap;

use dockless_fuse::Errno;

use crate::message::ClientId;

/// Locked ranges of one file, which each request searches.
const RANGES_MAX: usize = 4096;

/// The values of `F_RDLCK`, `F_WRLCK` and `F_UNLCK`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Read = 0,
    Write = 1,
    Unlock = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lock {
    pub(crate) client: ClientId,
    /// The client kernel's id of the process, or of the open file.
    pub(crate) owner: u64,
    /// The handle through which it was taken.
    pub(crate) handle: u64,
    /// Locks of `flock` and of `fcntl` do not conflict with each other.
    pub(crate) flock: bool,
    pub(crate) kind: Kind,
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) pid: u32,
}

impl Lock {
    fn has_owner_of(&self, other: &Self) -> bool {
        (self.client, self.owner, self.flock) == (other.client, other.owner, other.flock)
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.flock == other.flock && self.first <= other.last && other.first <= self.last
    }
}

/// The locks of all files, by inode.
#[derive(Debug, Default)]
pub(crate) struct Locks(HashMap<u64, Vec<Lock>>);

impl Locks {
    /// A lock of another owner that excludes `wanted`.
    pub(crate) fn conflict(&self, inode: u64, wanted: &Lock) -> Option<Lock> {
        let excludes = |held: &&Lock| {
            held.overlaps(wanted)
                && !held.has_owner_of(wanted)
                && matches!((held.kind, wanted.kind), (Kind::Write, Kind::Read) | (_, Kind::Write))
        };
        self.0.get(&inode)?.iter().find(excludes).copied()
    }

    /// Locks or unlocks a range, in place of what its owner had there.
    pub(crate) fn set(&mut self, inode: u64, wanted: Lock) -> Result<(), Errno> {
        if self.conflict(inode, &wanted).is_some() {
            if wanted.flock {
                // As in Linux, a conversion gives up the old lock first. Else two of them would wait for each other.
                self.release(inode, |held| held.has_owner_of(&wanted));
            }
            return Err(Errno::AGAIN);
        }
        let mut kept = Vec::new();
        for held in self.0.get(&inode).into_iter().flatten() {
            if !held.has_owner_of(&wanted) || !held.overlaps(&wanted) {
                kept.push(*held);
                continue;
            }
            if held.first < wanted.first {
                kept.push(Lock { last: wanted.first - 1, ..*held });
            }
            if wanted.last < held.last {
                kept.push(Lock { first: wanted.last + 1, ..*held });
            }
        }
        kept.extend((wanted.kind != Kind::Unlock).then_some(wanted));
        match kept.len() {
            0 => self.0.remove(&inode),
            1..=RANGES_MAX => self.0.insert(inode, kept),
            _ => return Err(Errno::NOLCK),
        };
        Ok(())
    }

    /// Removes those locks of a file that match.
    pub(crate) fn release(&mut self, inode: u64, matches: impl Fn(&Lock) -> bool) {
        let Some(locks) = self.0.get_mut(&inode) else { return };
        locks.retain(|held| !matches(held));
        if locks.is_empty() {
            self.0.remove(&inode);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn ranges_behave_like_a_lock_for_each_byte(
            steps in prop::collection::vec((0_usize..3, 0_usize..3, 0_usize..8, 0_usize..8), 0..60),
        ) {
            let (mut locks, mut bytes) = (Locks::default(), [[Kind::Unlock; 8]; 3]);
            for (client, kind, one, other) in steps {
                let (first, last) = (one.min(other), one.max(other));
                let kind = [Kind::Read, Kind::Write, Kind::Unlock][kind];
                let others = (0..3).filter(|other| *other != client).flat_map(|other| &bytes[other][first..=last]);
                let refused = others.into_iter().any(|held| {
                    ![*held, kind].contains(&Kind::Unlock) && [*held, kind].contains(&Kind::Write)
                });
                let (client_id, range) = (client as u64, (first as u64, last as u64));
                let lock = Lock {
                    client: client_id, owner: 1, handle: 1, flock: false, kind, first: range.0, last: range.1, pid: 0,
                };
                prop_assert_eq!(locks.set(7, lock), if refused { Err(Errno::AGAIN) } else { Ok(()) });
                if !refused {
                    bytes[client][first..=last].fill(kind);
                }
            }
        }
    }
}
