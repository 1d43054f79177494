//! Caches the names of all repositories in memory, for searches in a large registry. Repositories that are newer than
//! the cache are found in the event log of the ledger (the metadata database).

use std::collections::BTreeSet;
use std::sync::Arc;

use dockless_local::{Error, Page, scan};
use dockless_meta::{Event, EventFollower, View};
use dockless_oci::RepositoryName;
use parking_lot::Mutex;

/// The cache is used if the number of repositories is in this range. Fewer names can be read within milliseconds
/// without a cache. At the upper limit, the cache takes about 60 MB.
pub(crate) const REPOSITORIES: std::ops::RangeInclusive<u64> = 1_000..=1_000_000;

/// If more than this many events have happened since the cache was filled, all names are read again.
const EVENTS_MAX: usize = 2_000;

/// The names in byte order, with the log index of the ledger at the time when they were read.
#[derive(Default)]
pub(crate) struct NameCache(Mutex<Option<(u64, Arc<[RepositoryName]>)>>);

impl NameCache {
    /// One page of at most `limit` names after `last`. Lists only repositories that have a manifest and are `wanted`.
    /// This call blocks.
    pub(crate) fn search(
        &self,
        view: &View,
        wanted: impl Fn(&RepositoryName) -> bool,
        limit: usize,
        last: &str,
    ) -> Result<Page<RepositoryName>, Error> {
        let (known, newer) = self.names(view)?;
        let mut found = BTreeSet::new();
        for names in [&known[..], &newer[..]] {
            let rest = &names[names.partition_point(|name| name.as_str() <= last)..];
            // Take up to `limit + 1` names from each list. The extra name shows whether there is a next page.
            let enough = found.len() + limit + 1;
            for name in rest.iter().filter(|name| wanted(name)) {
                let is_deleted = view.usage(name)?.manifests == 0;
                if is_deleted {
                    continue;
                }
                let is_new = found.insert(name);
                if is_new && found.len() == enough {
                    break;
                }
            }
        }
        let items: Vec<RepositoryName> = found.iter().take(limit).map(|name| (*name).clone()).collect();
        let next = if found.len() > limit { items.last().map(RepositoryName::to_string) } else { None };
        Ok(Page { items, next })
    }

    /// The cached names, and the names of the repositories pushed to since. Both lists are sorted. Together they have
    /// all names, but they may include deleted repositories.
    fn names(&self, view: &View) -> Result<(Arc<[RepositoryName]>, Vec<RepositoryName>), Error> {
        let cached = self.0.lock().clone();
        if let Some((index, known)) = cached
            && let Some(newer) = pushed_since(view, index)?
        {
            return Ok((known, newer.into_iter().collect()));
        }
        let all = scan(|after, limit| view.repositories(after.map(RepositoryName::as_str), limit));
        let all: Arc<[RepositoryName]> = all.collect::<Result<Vec<_>, _>>()?.into();
        *self.0.lock() = Some((view.index(), all.clone()));
        Ok((all, Vec::new()))
    }
}

/// The repositories that got a manifest after the log index `after`; `None` if the events since then are not known, or
/// are too many.
fn pushed_since(view: &View, after: u64) -> Result<Option<BTreeSet<RepositoryName>>, Error> {
    let mut names = BTreeSet::new();
    let is_complete = EventFollower::after(after).visit_rest(view, EVENTS_MAX, |event| {
        if let Event::ManifestPut { repository, .. } = event {
            names.insert(repository);
        }
        Ok::<_, Error>(())
    })?;
    Ok(is_complete.then_some(names))
}
