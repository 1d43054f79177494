//! The names of all repositories in memory, for searches in a large registry. Repositories that were created since are
//! read from the ledger's events.

use std::collections::BTreeSet;
use std::sync::Arc;

use dockless_local::{Error, Page, scan};
use dockless_meta::{Event, EventFollower, View};
use dockless_oci::RepositoryName;
use parking_lot::Mutex;

/// The cache is used for registries with this many repositories. Fewer names are read within milliseconds; the maximum
/// takes some 60 MB.
pub(crate) const REPOSITORIES: std::ops::RangeInclusive<u64> = 1_000..=1_000_000;

/// After more events, the names are read again.
const EVENTS_MAX: usize = 2_000;

/// The names in byte order, with the number of the newest command that they reflect.
#[derive(Default)]
pub(crate) struct NameCache(Mutex<Option<(u64, Arc<[RepositoryName]>)>>);

impl NameCache {
    /// One page of at most `limit` repositories with a manifest that are `wanted`, after `last`. Blocks.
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

    /// Two sorted lists that together have all names, and may have deleted ones.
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

/// The repositories that got a manifest after a command; `None` if that is not known, or would take long.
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
