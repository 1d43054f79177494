//! The trait [`Names`]: other nodes that may know newer changes of tags.

use async_trait::async_trait;
use dockless_meta::NodeId;
use dockless_oci::{Digest, Reference, RepositoryName};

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
    async fn gather_referrers(&self, repository: &RepositoryName, subject: &Digest);
}
