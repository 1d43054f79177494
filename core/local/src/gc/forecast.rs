//! Predicts what garbage collection will remove, and when, assuming that nothing is used again until then.
//!
//! The ledger (the metadata database) has a list of content that may be unused. A *keeper* is a tag or manifest that
//! keeps other content from being removed, as an index keeps the manifests that it lists.

use std::collections::{BTreeMap, HashMap, HashSet};

use dockless_meta::{Keeper, OrphanBlob, Unused, View};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, RepositoryName};

use super::due_ms;
use super::use_log::UseLog;
use crate::error::Error;
use crate::fetch::Fetch;
use crate::fleet::Fleet;
use crate::page::scan;
use crate::settings::StorageSettings;
use crate::storage::LocalStorage;

/// The maximum number of referrers that are read for one manifest.
const PAGE: usize = 1_000;

/// The maximum number of manifests and repositories that are checked for a blob. A blob with more of them counts as
/// used.
const USERS_MAX: usize = 1_000;

/// Times are rounded to minutes, which keeps the result small.
const MINUTE_MS: u64 = 60_000;

/// The disk space that will become free.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// The number of bytes that are freed in each minute. The key is the end of the minute, in milliseconds since 1970.
    pub bytes: BTreeMap<u64, u64>,
    /// The number of files.
    pub files: u64,
}

impl Space {
    pub(super) fn add(&mut self, at_ms: u64, bytes: u64) {
        *self.bytes.entry(at_ms.next_multiple_of(MINUTE_MS)).or_default() += bytes;
        self.files += 1;
    }
}

/// Since when something is unused, and when it is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Removal {
    pub(crate) since_ms: u64,
    pub(crate) at_ms: u64,
}

impl Removal {
    /// Takes the later of each of the two times, because content is removed with the last manifest that keeps it.
    fn later(self, other: Self) -> Self {
        Self { since_ms: self.since_ms.max(other.since_ms), at_ms: self.at_ms.max(other.at_ms) }
    }
}

type ContentKey = (RepositoryName, Digest);

/// Follows the references from unused content to everything that is removed with it.
pub(crate) struct Forecast<'a> {
    view: &'a View,
    settings: &'a StorageSettings,
    fetcher: &'a dyn Fetch,
    uses: &'a UseLog,
    fleet: &'a Fleet,
    /// The results for manifests; `None` for those that stay.
    manifests: HashMap<ContentKey, Option<Removal>>,
}

impl<'a> Forecast<'a> {
    pub(crate) fn new(
        view: &'a View,
        settings: &'a StorageSettings,
        fetcher: &'a dyn Fetch,
        uses: &'a UseLog,
        fleet: &'a Fleet,
    ) -> Self {
        Self { view, settings, fetcher, uses, fleet, manifests: HashMap::new() }
    }

    /// Returns the space that will become free, and separately the blobs that no repository has. These blobs are not
    /// counted in the space, because the ledger does not know their sizes.
    pub(crate) fn space(mut self, local: &LocalStorage) -> Result<(Space, Vec<OrphanBlob>), Error> {
        let mut blobs = HashSet::new();
        let mut manifests: Vec<ContentKey> = self.all_unused(ReferenceKind::Manifest)?;
        let mut seen: HashSet<ContentKey> = manifests.iter().cloned().collect();
        while let Some((repository, digest)) = manifests.pop() {
            if self.manifest(&repository, &digest)?.is_none() {
                continue;
            }
            let facts = self.view.facts(&repository, &digest)?.unwrap_or_default();
            let mut dependents = Vec::new();
            for reference in facts.references {
                match reference.kind {
                    ReferenceKind::Blob => {
                        blobs.insert(reference.digest);
                    }
                    ReferenceKind::Manifest => dependents.push(reference.digest),
                }
            }
            let referrers = self.view.referrers(&repository, &digest, None, PAGE)?;
            dependents.extend(referrers.into_iter().map(|referrer| referrer.digest));
            for dependent in dependents {
                let key = (repository.clone(), dependent);
                if seen.insert(key.clone()) {
                    manifests.push(key);
                }
            }
        }
        blobs.extend(self.all_unused(ReferenceKind::Blob)?.into_iter().map(|(_, digest)| digest));
        let mut space = Space::default();
        for digest in blobs {
            if let Some((removal, size)) = self.file(&digest)? {
                space.add(removal.at_ms, local.freed_by_deleting(&digest, size)?);
            }
        }
        let orphans = scan(|after: Option<&OrphanBlob>, limit| {
            self.view.orphans(after.map(|last| &last.digest), limit)
        });
        Ok((space, orphans.collect::<Result<_, _>>()?))
    }

    fn all_unused(&self, kind: ReferenceKind) -> Result<Vec<ContentKey>, Error> {
        let rows = scan(|after: Option<&Unused>, limit| {
            self.view.unused(kind, after.map(|last| (&last.repository, &last.digest)), limit)
        });
        rows.map(|unused| Ok(unused.map(|unused| (unused.repository, unused.digest))?)).collect()
    }

    /// When a manifest is removed; `None` if it stays.
    pub(crate) fn manifest(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<Removal>, Error> {
        let key = (repository.clone(), digest.clone());
        if let Some(known) = self.manifests.get(&key) {
            return Ok(*known);
        }
        let entry = self.unused_entry(ReferenceKind::Manifest, repository, digest)?;
        let removal = match self.view.keeper(repository, digest)? {
            Some(Keeper::Tag { .. }) => None,
            Some(Keeper::Untagged(other)) => match self.manifest(repository, &other)? {
                Some(keeper) => self.removal_with_keeper(entry.as_ref(), keeper)?,
                None => None,
            },
            None if self.fleet.runs(self.view, repository, digest)? => None,
            None => self.removal_of(entry.as_ref())?,
        };
        self.manifests.insert(key, removal);
        Ok(removal)
    }

    /// When the file of a blob is removed, and its size; `None` if any repository keeps the blob.
    fn file(&mut self, digest: &Digest) -> Result<Option<(Removal, u64)>, Error> {
        let holders = self.view.blob_holders(digest, None, USERS_MAX)?;
        let mut last = None::<Removal>;
        let mut size = 0;
        for holder in &holders {
            let Some(removal) = self.blob(holder, digest)? else { return Ok(None) };
            last = Some(last.map_or(removal, |last| last.later(removal)));
            size = self.view.blob(holder, digest)?.unwrap_or(0);
        }
        if holders.len() >= USERS_MAX {
            return Ok(None);
        }
        Ok(last.map(|last| (last, size)))
    }

    /// When a blob is removed from a repository; `None` if it stays.
    fn blob(&mut self, repository: &RepositoryName, digest: &Digest) -> Result<Option<Removal>, Error> {
        let users = self.view.referencing(repository, digest, USERS_MAX)?;
        if users.len() == USERS_MAX {
            return Ok(None);
        }
        let entry = self.unused_entry(ReferenceKind::Blob, repository, digest)?;
        let mut keeper = None::<Removal>;
        for user in users {
            let Some(removal) = self.manifest(repository, &user)? else { return Ok(None) };
            keeper = Some(keeper.map_or(removal, |keeper| keeper.later(removal)));
        }
        match keeper {
            Some(keeper) => self.removal_with_keeper(entry.as_ref(), keeper),
            None => self.removal_of(entry.as_ref()),
        }
    }

    /// The content's own entry in the list of unused content, and when the content was last pulled. That time is 0 for
    /// a blob, whose pulls are not recorded.
    fn unused_entry(
        &self,
        kind: ReferenceKind,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<(Unused, u64)>, Error> {
        let Some(unused) = self.view.unused_since(kind, repository, digest)? else { return Ok(None) };
        let pulled_ms = match kind {
            ReferenceKind::Manifest => self.uses.last_pull(self.view, repository, digest)?,
            ReferenceKind::Blob => 0,
        };
        Ok(Some((unused, pulled_ms)))
    }

    /// The removal of content that a manifest keeps. `keeper` is the removal of that manifest. If the content was
    /// listed as unused later than the manifest, the later of their two removals applies.
    fn removal_with_keeper(
        &self,
        entry: Option<&(Unused, u64)>,
        keeper: Removal,
    ) -> Result<Option<Removal>, Error> {
        if entry.is_some_and(|(unused, _)| unused.since_ms > keeper.since_ms) {
            return Ok(self.removal_of(entry)?.map(|removal| removal.later(keeper)));
        }
        Ok(Some(keeper))
    }

    /// The removal of content that has no keeper; `None` if it is not listed, or the settings keep it for ever.
    fn removal_of(&self, entry: Option<&(Unused, u64)>) -> Result<Option<Removal>, Error> {
        let Some((unused, pulled_ms)) = entry else { return Ok(None) };
        let at_ms = due_ms(self.view, self.settings, self.fetcher, unused, *pulled_ms)?;
        Ok(at_ms.map(|at_ms| Removal { since_ms: unused.since_ms, at_ms }))
    }
}
