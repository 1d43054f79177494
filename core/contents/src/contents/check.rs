//! Decides whether a list is complete, or may lack the entries of members that did not answer.
//!
//! Members are the nodes that together form a registry, as a cluster (with a leader) or as a swarm (without one).

use dockless_local::{Error, Freshness, ListOf};
use dockless_runtime::BoxFuture;

use super::Contents;

/// Whether a result is complete, or why it may not be.
pub type Completeness = Result<Freshness, Error>;

/// A result that may depend on the answers of other members, together with its completeness.
#[derive(Debug)]
#[must_use]
pub struct Checked<T> {
    pub(super) found: T,
    pub(super) completeness: Completeness,
}

impl<T> Checked<T> {
    /// Returns the result if it is complete.
    ///
    /// The freshness is [`Freshness::Unconfirmed`] if the result comes from this node's own replica while the node
    /// reaches no other member, or no leader.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if entries may be missing.
    pub fn complete(self) -> Result<(T, Freshness), Error> {
        Ok((self.found, self.completeness?))
    }

    /// Marks the result as incomplete if an `earlier` step failed.
    pub(super) fn after(self, earlier: Result<(), Error>) -> Self {
        Self { completeness: earlier.and(self.completeness), ..self }
    }

    /// Returns the result even if entries may be missing, together with its completeness. The caller should tell its
    /// user about missing entries.
    pub fn with_gap(self) -> (T, Completeness) {
        (self.found, self.completeness)
    }
}

impl Contents {
    /// Reads a list, and tells whether members that may have entries were left out.
    pub async fn check<T>(&self, list: ListOf, read: impl Future<Output = T>) -> Checked<T> {
        self.check_in_cluster(list, read).await.0
    }

    /// Whether this node is one of a pair of servers, each of which has everything that the other has confirmed. See
    /// [`Names::is_one_of_two`](dockless_local::Names::is_one_of_two).
    pub fn is_one_of_two(&self) -> bool {
        self.fetcher.names.0.as_ref().is_some_and(|names| names.is_one_of_two())
    }

    /// Like [`Contents::check`]. While entries may be missing, an unknown repository is reported as unavailable
    /// instead.
    pub(super) fn checked<'a, T: Send + 'a>(
        &'a self,
        list: ListOf,
        read: BoxFuture<'a, Result<T, Error>>,
    ) -> BoxFuture<'a, Result<Checked<T>, Error>> {
        Box::pin(async move {
            let (Checked { found, completeness }, is_behind) = self.check_in_cluster(list, read).await;
            match (found, completeness) {
                (Err(Error::NameUnknown), _) if is_behind => Err(Error::Unavailable(
                    "this node is behind its cluster: try another node, or again later".to_owned(),
                )),
                (Err(Error::NameUnknown | Error::Unavailable(_)), Err(gap)) => Err(gap),
                (found, completeness) => Ok(Checked { found: found?, completeness }),
            }
        })
    }

    /// Like `check`, but also returns whether this node may lack changes that its cluster has acknowledged.
    async fn check_in_cluster<T>(&self, list: ListOf, read: impl Future<Output = T>) -> (Checked<T>, bool) {
        // Skip the checks below for a mirrored repository, because the upstream registry decides what exists in it.
        let is_mirrored = match &list {
            ListOf::Tags(repository) | ListOf::Referrers(repository, _) => {
                self.fetcher.sources.is_mirrored(repository)
            }
            ListOf::Repositories => false,
        };
        // Catch up before reading, because a cluster acknowledges changes without waiting for a member that is slow or
        // has just come back.
        let is_behind = match self.local.membership() {
            Some(cluster) if !is_mirrored => {
                cluster.catch_up().await.is_err() || self.local.follows_cluster().is_err()
            }
            _ => false,
        };
        let begun = self.local.runtime.clock.monotonic();
        let found = read.await;
        // `names` exchanges tags with the other members of a swarm, so it knows which members have answered.
        let completeness = match &self.fetcher.names.0 {
            _ if is_behind => Ok(Freshness::Unconfirmed),
            Some(names) if !is_mirrored => names.confirm_list(&list, begun).map_err(Error::from),
            _ => Ok(Freshness::Current),
        };
        (Checked { found, completeness }, is_behind)
    }
}
