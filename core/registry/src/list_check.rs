//! Decides whether a list may be given to a client: it is complete, or an error.

use std::sync::Arc;
use std::time::Duration;

use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::BoxFuture;

use crate::access::Caller;
use crate::error::Error;
use crate::names::{Freshness, Names};
use crate::registry::Registry;
use crate::source::Principal;

/// A list to which other members of a swarm contribute.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ListOf {
    /// The repositories or buckets.
    Repositories,
    /// The tags of a repository, or the objects of a bucket.
    Tags(RepositoryName),
    /// The referrers of a manifest.
    Referrers(RepositoryName, Digest),
}

/// Begins before a list is read, and tells afterwards whether members that may have entries were left out.
#[must_use]
pub struct ListCheck {
    /// `None` if no other member contributes.
    names: Option<Arc<dyn Names>>,
    list: ListOf,
    begun: Duration,
    /// Whether this is a member of a cluster that may lack acknowledged changes.
    is_behind: bool,
}

impl ListCheck {
    /// [`Freshness::Current`] for a complete list, and [`Freshness::Unconfirmed`] for the replica of a node that
    /// reaches no other member, or no leader.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if entries may be missing.
    pub fn finish(self) -> Result<Freshness, Error> {
        if self.is_behind {
            return Ok(Freshness::Unconfirmed);
        }
        let Some(names) = &self.names else { return Ok(Freshness::Current) };
        names.confirm_list(&self.list, self.begun).map_err(Error::from)
    }

    /// The list of a repository, unless it is unknown only because this node is behind.
    ///
    /// # Errors
    /// That of `list`, or [`Error::Unavailable`].
    pub fn unless_behind<T>(&self, list: Result<T, Error>) -> Result<T, Error> {
        match list {
            Err(Error::NameUnknown) if self.is_behind => Err(Error::Unavailable(
                "this node is behind its cluster: try another node, or again later".to_owned(),
            )),
            list => list,
        }
    }
}

impl Registry {
    /// Begins the check of a list that is about to be read.
    pub fn check_list(&self, list: ListOf) -> BoxFuture<'_, ListCheck> {
        Box::pin(async move {
            // An upstream registry decides what exists in its repositories.
            let is_mirrored = match &list {
                ListOf::Tags(repository) | ListOf::Referrers(repository, _) => self.is_mirrored(repository),
                ListOf::Repositories => false,
            };
            let names = self.mirror.names.0.clone().filter(|_| !is_mirrored);
            // Acknowledgements do not wait for a member that is slow or has just returned.
            let is_behind = match self.local.membership().filter(|_| !is_mirrored) {
                Some(cluster) => cluster.catch_up().await.is_err() || self.local.follows_cluster().is_err(),
                None => false,
            };
            ListCheck { names, list, begun: self.local.runtime.clock.monotonic(), is_behind }
        })
    }

    /// The same for the catalog of a caller. In a swarm, that of the node's owner covers only this node.
    pub async fn check_catalog(&self, caller: &Caller) -> ListCheck {
        let check = self.check_list(ListOf::Repositories).await;
        ListCheck { names: check.names.filter(|_| caller.principal() != Principal::Owner), ..check }
    }
}
