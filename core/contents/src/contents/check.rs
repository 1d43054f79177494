//! Decides whether a list is complete, or may lack the entries of members that did not answer.
//!
//! Members are the nodes that together form a registry, as a cluster (with a leader) or as a swarm (without one).

use dockless_local::{Checked, Completeness, Error, Freshness, NamesError, Page};
use dockless_oci::RepositoryName;
use dockless_runtime::BoxFuture;

use super::Contents;
use super::lookup::{TagUse, Unknown, needs_mark};
use crate::unconfirmed::Doubt;

impl Contents {
    /// Returns a list for a reader that sees no mark, under the rule for a [lookup](Contents::lookup).
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the list may be outdated, or lack entries.
    pub fn confirmed<T>(&self, list: Checked<T>, tag_use: TagUse) -> Result<T, Error> {
        let (found, freshness) = list.complete()?;
        let doubt = match freshness {
            Freshness::Current => return Ok(found),
            Freshness::Stale => Doubt::Upstream,
            Freshness::Unconfirmed if self.local.ledger.is_replicated() => Doubt::Cluster,
            Freshness::Unconfirmed => Doubt::Members,
        };
        if needs_mark(doubt, tag_use, self.goes_on_alone()) {
            return Err(Unknown::Unconfirmed(doubt).into());
        }
        Ok(found)
    }

    /// Updates the tags of a repository from the other members, and then calls `read`. While tags may be missing, an
    /// unknown repository is reported as unavailable instead.
    pub(super) fn list_of_tags<'a, T: Send + 'a>(
        &'a self,
        repository: &'a RepositoryName,
        read: BoxFuture<'a, Checked<Result<T, Error>>>,
    ) -> BoxFuture<'a, Result<Checked<T>, Error>> {
        Box::pin(async move {
            // The upstream registry decides what exists in a mirrored repository.
            if self.fetcher.sources.is_mirrored(repository) {
                self.fetcher.names.refresh_list(repository).await?;
                return read.await.with_gap().0.map(Checked::current);
            }
            let of_cluster = self.catch_up_with_cluster().await;
            let of_swarm = match self.fetcher.names.look_up_tags(repository).await {
                Err(error @ NamesError::ListIncomplete) => return Err(error.into()),
                completeness => completeness.map_err(Error::from),
            };
            let is_behind = of_cluster != Ok(Freshness::Current);
            match read.await.and(of_swarm).and(of_cluster).with_gap() {
                (Err(Error::NameUnknown), _) if is_behind => Err(Error::Unavailable(
                    "this node is behind its cluster: try another node, or again later".to_owned(),
                )),
                (Err(Error::NameUnknown), Ok(Freshness::Unconfirmed)) => Err(NamesError::NotConnected.into()),
                (Err(Error::NameUnknown | Error::Unavailable(_)), Err(gap)) => Err(gap),
                (found, completeness) => Ok(Checked::new(found?, completeness)),
            }
        })
    }

    /// Calls `read` for a list of tags that a client gets, which must not be the part that a rename has moved so far.
    pub(super) fn unless_renaming<'a, T: Send + 'a>(
        &'a self,
        repository: &'a RepositoryName,
        read: BoxFuture<'a, Result<T, Error>>,
    ) -> BoxFuture<'a, Result<T, Error>> {
        Box::pin(async move {
            // A phase may end or begin during the read.
            let before = self.local.require_all_tags(repository);
            let list = read.await;
            before.and(self.local.require_all_tags(repository)).and(list)
        })
    }

    /// Leaves the repositories out of a page that a rename is filling or emptying.
    pub(super) fn without_partial<'a, T: Send + 'a>(
        &'a self,
        name: fn(&T) -> &RepositoryName,
        read: BoxFuture<'a, Result<Checked<Page<T>>, Error>>,
    ) -> BoxFuture<'a, Result<Checked<Page<T>>, Error>> {
        Box::pin(async move {
            let list = read.await?;
            let partial = self.local.partial_repositories()?;
            Ok(list.map(|mut page| {
                page.items.retain(|item| !partial.contains(name(item)));
                page
            }))
        })
    }

    /// Calls `read` for a list of repositories, which also depends on the members that it has not asked.
    pub(super) fn list_of_repositories<'a, T: Send + 'a>(
        &'a self,
        read: BoxFuture<'a, Result<Checked<T>, Error>>,
    ) -> BoxFuture<'a, Result<Checked<T>, Error>> {
        Box::pin(async move {
            let of_cluster = self.catch_up_with_cluster().await;
            let list = read.await?.and(of_cluster);
            Ok(match &self.fetcher.names.0 {
                Some(names) => list.and(names.confirm_catalog().map_err(Error::from)),
                None => list,
            })
        })
    }

    /// Must precede the reading of a list, because a cluster acknowledges changes without waiting for a member that is
    /// slow or has just come back.
    pub(super) async fn catch_up_with_cluster(&self) -> Completeness {
        if let Some(cluster) = self.local.membership()
            && (cluster.catch_up().await.is_err() || self.local.follows_cluster().is_err())
        {
            return Ok(Freshness::Unconfirmed);
        }
        Ok(Freshness::Current)
    }
}
