//! Predicts what garbage collection will remove, and when, if nothing is used again before.

use std::collections::{BTreeMap, HashMap, HashSet};

use dockless_meta::{Keeper, OrphanBlob, Unused, View};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, RepositoryName};

use super::due_ms;
use super::use_log::UseLog;
use crate::error::Error;
use crate::fetch::Fetch;
use crate::page::scan;
use crate::settings::StorageSettings;

/// Entries that are read at once.
const PAGE: usize = 1_000;

/// The maximum number of manifests and repositories that are checked for a blob. A blob with more of them counts as
/// used.
const USERS_MAX: usize = 1_000;

/// Times are rounded to minutes, which keeps the result small.
const MINUTE_MS: u64 = 60_000;

/// The disk space that will become free.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// Bytes by the minute when they are removed, in milliseconds since 1970.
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
pub(crate) struct End {
    pub(crate) since_ms: u64,
    pub(crate) at_ms: u64,
}

impl End {
    /// The later of two ends: content is removed with the last manifest that keeps it.
    fn later(self, other: Self) -> Self {
        Self { since_ms: self.since_ms.max(other.since_ms), at_ms: self.at_ms.max(other.at_ms) }
    }
}

type Place = (RepositoryName, Digest);

/// Follows the references from unused content to everything that is removed with it.
pub(crate) struct Forecast<'a> {
    view: &'a View,
    settings: &'a StorageSettings,
    fetcher: &'a dyn Fetch,
    uses: &'a UseLog,
    /// The results for manifests; `None` for those that stay.
    manifests: HashMap<Place, Option<End>>,
}

impl<'a> Forecast<'a> {
    pub(crate) fn new(
        view: &'a View,
        settings: &'a StorageSettings,
        fetcher: &'a dyn Fetch,
        uses: &'a UseLog,
    ) -> Self {
        Self { view, settings, fetcher, uses, manifests: HashMap::new() }
    }

    /// What will be removed from the disk, and the blobs that no repository has, whose sizes are not in the ledger.
    pub(crate) fn space(mut self) -> Result<(Space, Vec<OrphanBlob>), Error> {
        let mut blobs = HashSet::new();
        let mut manifests: Vec<Place> = self.listed(ReferenceKind::Manifest)?;
        let mut seen: HashSet<Place> = manifests.iter().cloned().collect();
        while let Some((repository, digest)) = manifests.pop() {
            if self.manifest(&repository, &digest)?.is_none() {
                continue;
            }
            let facts = self.view.facts(&repository, &digest)?.unwrap_or_default();
            let mut with_it = Vec::new();
            for reference in facts.references {
                match reference.kind {
                    ReferenceKind::Blob => drop(blobs.insert(reference.digest)),
                    ReferenceKind::Manifest => with_it.push(reference.digest),
                }
            }
            let referrers = self.view.referrers(&repository, &digest, None, PAGE)?;
            with_it.extend(referrers.into_iter().map(|referrer| referrer.digest));
            let places = with_it.into_iter().map(|digest| (repository.clone(), digest));
            manifests.extend(places.filter(|place| seen.insert(place.clone())));
        }
        blobs.extend(self.listed(ReferenceKind::Blob)?.into_iter().map(|(_, digest)| digest));
        let mut space = Space::default();
        for digest in blobs {
            if let Some((end, size)) = self.file(&digest)? {
                space.add(end.at_ms, size);
            }
        }
        let orphans = scan(|after: Option<&OrphanBlob>, limit| {
            self.view.orphans(after.map(|last| &last.digest), limit)
        });
        Ok((space, orphans.collect::<Result<_, _>>()?))
    }

    fn listed(&self, kind: ReferenceKind) -> Result<Vec<Place>, Error> {
        let rows = scan(|after: Option<&Unused>, limit| {
            self.view.unused(kind, after.map(|last| (&last.repository, &last.digest)), limit)
        });
        rows.map(|unused| Ok(unused.map(|unused| (unused.repository, unused.digest))?)).collect()
    }

    /// When a manifest is removed.
    pub(crate) fn manifest(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<End>, Error> {
        let place = (repository.clone(), digest.clone());
        if let Some(known) = self.manifests.get(&place) {
            return Ok(*known);
        }
        let own = self.own(ReferenceKind::Manifest, repository, digest)?;
        let end = match self.view.keeper(repository, digest)? {
            Some(Keeper::Tag { .. }) => None,
            Some(Keeper::Untagged(other)) => {
                self.manifest(repository, &other)?.and_then(|with| self.released(own.as_ref(), with))
            }
            None => own.as_ref().and_then(|(unused, pulled_ms)| self.end_of(unused, *pulled_ms)),
        };
        self.manifests.insert(place, end);
        Ok(end)
    }

    /// When the file of a blob is removed, and its size.
    fn file(&mut self, digest: &Digest) -> Result<Option<(End, u64)>, Error> {
        let holders = self.view.blob_holders(digest, None, USERS_MAX)?;
        let mut last = None::<End>;
        let mut size = 0;
        for holder in &holders {
            let Some(end) = self.blob(holder, digest)? else { return Ok(None) };
            last = Some(last.map_or(end, |last| last.later(end)));
            size = self.view.blob(holder, digest)?.unwrap_or(0);
        }
        if holders.len() >= USERS_MAX {
            return Ok(None);
        }
        Ok(last.map(|last| (last, size)))
    }

    /// When a blob is removed from a repository.
    fn blob(&mut self, repository: &RepositoryName, digest: &Digest) -> Result<Option<End>, Error> {
        let users = self.view.referencing(repository, digest, USERS_MAX)?;
        if users.len() == USERS_MAX {
            return Ok(None);
        }
        let own = self.own(ReferenceKind::Blob, repository, digest)?;
        let mut with = None::<End>;
        for user in users {
            let Some(end) = self.manifest(repository, &user)? else { return Ok(None) };
            with = Some(with.map_or(end, |with| with.later(end)));
        }
        Ok(match with {
            Some(with) => self.released(own.as_ref(), with),
            None => own.as_ref().and_then(|(unused, _)| self.end_of(unused, 0)),
        })
    }

    /// The content's own entry in the list of unused content, and when the content was last pulled.
    fn own(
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

    /// The end of content that is kept by a manifest whose end is `with`. If the content was listed as unused later
    /// than that manifest, its own end counts too.
    fn released(&self, own: Option<&(Unused, u64)>, with: End) -> Option<End> {
        match own {
            Some((unused, pulled_ms)) if unused.since_ms > with.since_ms => {
                self.end_of(unused, *pulled_ms).map(|own| own.later(with))
            }
            _ => Some(with),
        }
    }

    fn end_of(&self, unused: &Unused, pulled_ms: u64) -> Option<End> {
        due_ms(self.settings, self.fetcher, unused, pulled_ms)
            .map(|at_ms| End { since_ms: unused.since_ms, at_ms })
    }
}
