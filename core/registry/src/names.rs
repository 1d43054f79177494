//! The trait [`Names`]: other nodes that may know newer changes of tags.

use std::sync::Arc;

use async_trait::async_trait;
use dockless_meta::NodeId;
use dockless_oci::{Digest, Reference, RepositoryName};

use crate::error::Error;

/// Whether a tag in the ledger is current.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// It is, according to the nodes that answered.
    Current,
    /// No other node answered, so there may be a newer one.
    Unconfirmed,
    /// The upstream registry did not answer, so there may be a newer one.
    Stale,
}

/// Exchanges changes of tags and manifests with other nodes, and merges them into the ledger.
#[async_trait]
pub trait Names: Send + Sync {
    /// Asks the nodes that have a repository for the latest changes of some names, or of all. Has a timeout.
    async fn refresh(&self, repository: &RepositoryName, names: Option<&[Reference]>) -> Freshness;

    /// Like [`Names::refresh`], before this node changes the names, so that its change becomes the latest.
    ///
    /// # Errors
    /// Why this node must not change them now, as a message for the user.
    async fn before_change(&self, repository: &RepositoryName, names: &[Reference]) -> Result<(), String>;

    /// Announces that this node changed names or received content. Returns when the required number of nodes have
    /// copies.
    ///
    /// # Errors
    /// Too few nodes confirmed a copy in time, as a message for the user.
    async fn changed(&self, repository: &RepositoryName) -> Result<(), String>;

    /// Confirms that a tag or digest that was not found does not exist; without a name, that the lists of the
    /// repository are complete.
    ///
    /// # Errors
    /// Nodes that may have it are unreachable, as a message for the user.
    async fn confirm_absent(
        &self,
        repository: &RepositoryName,
        name: Option<&Reference>,
    ) -> Result<(), String>;

    /// The other nodes that mirror the upstream registry of a repository, and whose tags this node trusts.
    fn mirrors_of(&self, repository: &RepositoryName) -> Vec<NodeId>;

    /// Copies the referrers of `subject` from other nodes.
    ///
    /// # Errors
    /// One that a node lists could not be copied, as a message for the user.
    async fn gather_referrers(&self, repository: &RepositoryName, subject: &Digest) -> Result<(), String>;
}

/// The [`Names`] of a swarm. Without one, every name is current and nobody is told of changes.
#[derive(Clone, Default)]
pub(crate) struct NameSync(pub(crate) Option<Arc<dyn Names>>);

impl NameSync {
    pub(crate) async fn refresh(
        &self,
        repository: &RepositoryName,
        names: Option<&[Reference]>,
    ) -> Freshness {
        let Some(others) = &self.0 else { return Freshness::Current };
        others.refresh(repository, names).await
    }

    /// Gets the latest changes of some names from other nodes, so that a change here becomes the latest one.
    pub(crate) async fn before_change(
        &self,
        repository: &RepositoryName,
        mut names: Vec<Reference>,
        manifest: Option<&Digest>,
    ) -> Result<(), Error> {
        let Some(others) = &self.0 else { return Ok(()) };
        names.extend(manifest.cloned().map(Reference::Digest));
        others.before_change(repository, &names).await.map_err(Error::Unavailable)
    }

    /// Tells other nodes of a change, and waits until enough of them have confirmed a copy.
    pub(crate) async fn replicated(&self, repository: &RepositoryName) -> Result<(), Error> {
        let Some(others) = &self.0 else { return Ok(()) };
        others.changed(repository).await.map_err(Error::Unavailable)
    }

    /// Tells other nodes of a deletion. Too few copies are no error, because a client cannot repeat it.
    pub(crate) async fn deleted(&self, repository: &RepositoryName) {
        if let Err(error) = self.replicated(repository).await {
            tracing::warn!(%repository, %error, "replicating a deletion failed; some members may serve the content until it reaches them");
        }
    }
}
