//! Tells agents and guests which of their copies were purged. Both are *caches* here.
//!
//! A cache names what it has, so it learns no name and no digest. A copy counts as purged in two cases:
//!
//! - A purge has removed it from its repository, which has not got it back. Only a cache that may read the repository
//!   is told so.
//! - A purge has removed it from any repository, and none has it now. This says nothing about a repository. It covers
//!   renamed repositories, and files that belong to none.
//!
//! Other content that some purge has named is *undecided*: it was pushed again, or a member has yet to do its part. The
//! cache asks about it in each round. About all the rest, it asks again only when the version changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dockless_local::Error;
use dockless_meta::RowKind;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::{BoxFuture, Lru};
use serde::{Deserialize, Serialize};

use super::Bin;
use super::purge_reports::CacheReport;
use super::purged_content::PurgeList;

/// How long the list of purged content is used without a look at its rows, whose revision also changes with other jobs.
const LIST_HOLDS: Duration = Duration::from_secs(2);

/// How long the members' word on a digest is used, so that a fleet of caches causes few questions among them.
const HOLDERS_HOLD: Duration = Duration::from_secs(10);

/// The number of digests for which that word is remembered.
const DIGESTS_MAX: usize = 10_000;

/// The copies that a cache has of one repository.
#[derive(Debug, Serialize, Deserialize)]
pub struct CachedContent {
    /// Its name at the servers; `None` for files that belong to no repository.
    pub repository: Option<RepositoryName>,
    /// A guest's proof that it was allowed to pull from the repository.
    pub receipt: Option<String>,
    /// Manifests and blobs.
    pub digests: Vec<Digest>,
}

/// The request of a cache.
#[derive(Debug, Serialize, Deserialize)]
pub struct PurgeQuery {
    /// The copies that it asks about.
    pub cached: Vec<CachedContent>,
    /// How far it is.
    pub report: CacheReport,
}

/// The answer to a [`PurgeQuery`].
#[derive(Debug, Serialize, Deserialize)]
pub struct PurgeNotice {
    /// Changes when a purge names new content; empty before the first purge.
    pub version: String,
    /// The copies to delete.
    pub purged: BTreeSet<(Option<RepositoryName>, Digest)>,
    /// The content that may come to count as purged under the same version.
    pub undecided: BTreeSet<Digest>,
    /// Whether all of that content is known to be in the registry.
    pub is_complete: bool,
    /// Whether a purge waits for the cache, which should then ask again soon.
    pub is_awaited: bool,
}

/// The repositories that have a manifest or blob.
#[derive(Clone)]
struct Holders {
    repositories: BTreeSet<RepositoryName>,
    /// Whether all storage members have answered.
    is_complete: bool,
    /// When they were asked, on the monotonic clock.
    at: Duration,
}

struct LoadedList {
    list: Arc<PurgeList>,
    revision: u64,
    checked_at: Duration,
}

/// What a server remembers between the requests of caches.
pub(super) struct Notices {
    list: tokio::sync::Mutex<Option<LoadedList>>,
    holders: Lru<Digest, Holders>,
}

impl Notices {
    pub(super) fn new() -> Self {
        Self { list: tokio::sync::Mutex::default(), holders: Lru::new(DIGESTS_MAX) }
    }
}

impl Bin {
    /// Answers a cache. `may_read` says whether the cache may know about the repository that it names.
    pub fn purge_notice<'a>(
        &'a self,
        cached: &'a [CachedContent],
        may_read: &'a (dyn Fn(&CachedContent) -> bool + Sync),
    ) -> BoxFuture<'a, Result<PurgeNotice, Error>> {
        Box::pin(async move {
            let list = self.purge_list().await?;
            let mut undecided = BTreeSet::new();
            let mut candidates = Vec::new();
            for content in cached {
                let listed = |digest: &&Digest| list.repositories.contains_key(*digest);
                let digests = Vec::from_iter(content.digests.iter().filter(listed));
                let repository = content.repository.as_ref();
                // The images of a mirrored registry exist there, whatever the members have cached.
                if digests.is_empty() || repository.is_some_and(|name| self.fetcher.sources.is_mirrored(name))
                {
                    continue;
                }
                let readable = if may_read(content) { repository } else { None };
                for digest in digests {
                    if self.is_in_use_here(readable, digest)? {
                        undecided.insert(digest.clone());
                    } else {
                        candidates.push((repository, readable, digest));
                    }
                }
            }

            let digests = BTreeSet::from_iter(candidates.iter().map(|&(_, _, digest)| digest.clone()));
            let holders = self.holders_of(digests).await;
            let mut purged = BTreeSet::new();
            let mut is_complete = true;
            for (repository, readable, digest) in candidates {
                let purged_from = |name: &RepositoryName| {
                    list.repositories.get(digest).into_iter().flatten().any(|(from, _)| from == name)
                };
                let is_purged = holders.get(digest).is_some_and(|holders| match readable {
                    Some(name) if purged_from(name) => !holders.repositories.contains(name),
                    _ => holders.is_complete && holders.repositories.is_empty(),
                });
                if is_purged {
                    purged.insert((repository.cloned(), digest.clone()));
                } else {
                    is_complete &=
                        holders.get(digest).is_some_and(|holders| !holders.repositories.is_empty());
                    undecided.insert(digest.clone());
                }
            }
            let is_awaited = self.purges.caches.awaited_since(self.local.runtime.clock.monotonic()).is_some();
            Ok(PurgeNotice { version: list.version.clone(), purged, undecided, is_complete, is_awaited })
        })
    }

    /// Whether this node's ledger has content in a repository. A reference counts, because a member of a swarm may have
    /// only the manifest of an image whose layers the guests pass among themselves.
    fn is_in_use_here(&self, repository: Option<&RepositoryName>, digest: &Digest) -> Result<bool, Error> {
        let Some(repository) = repository else { return Ok(false) };
        let view = self.local.view()?;
        Ok(view.manifest_head(repository, digest)?.is_some()
            || view.blob(repository, digest)?.is_some()
            || view.referenced_by(repository, digest)?.is_some())
    }

    /// The holders of those digests about which the members could be asked.
    async fn holders_of(&self, digests: BTreeSet<Digest>) -> BTreeMap<Digest, Holders> {
        let remembered = &self.purges.notices.holders;
        let now = self.local.runtime.clock.monotonic();
        // What the members said before the latest purge is outdated.
        let purged_at = self.purges.caches.awaited_since(now).unwrap_or_default();
        let is_current = |holders: &Holders| purged_at <= holders.at && now < holders.at + HOLDERS_HOLD;
        let mut known = BTreeMap::new();
        let mut unknown = BTreeSet::new();
        for digest in digests {
            if let Some(holders) = remembered.get(&digest).filter(is_current) {
                known.insert(digest, holders);
            } else {
                unknown.insert(digest);
            }
        }
        if unknown.is_empty() {
            return known;
        }
        match self.members.holders(&unknown).await {
            Ok((mut found, is_complete)) => {
                for digest in unknown {
                    let repositories = found.remove(&digest).unwrap_or_default();
                    let holders = Holders { repositories, is_complete, at: now };
                    remembered.insert(digest.clone(), holders.clone());
                    known.insert(digest, holders);
                }
            }
            Err(error) => tracing::debug!(%error, "looking for purged content failed; the cache asks again"),
        }
        known
    }

    pub(super) async fn purge_list(&self) -> Result<Arc<PurgeList>, Error> {
        let mut loaded = self.purges.notices.list.lock().await;
        let now = self.local.runtime.clock.monotonic();
        let view = self.local.view()?;
        let revision = view.revision(&[RowKind::Job])?;
        if let Some(loaded) = &*loaded
            && (loaded.revision == revision || now < loaded.checked_at + LIST_HOLDS)
        {
            return Ok(loaded.list.clone());
        }
        let earlier = loaded.as_ref().map(|loaded| loaded.list.clone());
        let read = move || PurgeList::read(&view, earlier);
        let list = self.local.runtime.blocking("read what was purged", read).await??;
        *loaded = Some(LoadedList { list: list.clone(), revision, checked_at: now });
        Ok(list)
    }
}
