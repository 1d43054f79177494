//! The registry as a replica in a swarm: what it holds durably, and when missing content counts as absent.

use std::collections::BTreeSet;

use dockless_oci::manifest::{ManifestFacts, ReferenceKind};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::Lru;

use crate::error::Error;
use crate::registry::Registry;
use crate::source::RequestContext;

/// The number of promised blobs that are remembered: those of about a thousand pushes.
const PROMISED_MAX: usize = 20_000;

/// The maximum number of blobs that a pushed image may lack, because each costs a request to all members.
const MISSING_MAX: usize = 1_000;

/// Blobs that only a source had when a client was told that they exist. The client does not upload them.
pub(crate) struct PromisedBlobs(Lru<(RepositoryName, Digest), ()>);

impl Default for PromisedBlobs {
    fn default() -> Self {
        Self(Lru::new(PROMISED_MAX))
    }
}

impl PromisedBlobs {
    pub(crate) fn note(&self, repository: &RepositoryName, digest: &Digest) {
        self.0.insert((repository.clone(), digest.clone()), ());
    }

    fn contains(&self, repository: &RepositoryName, digest: &Digest) -> bool {
        self.0.get(&(repository.clone(), digest.clone())).is_some()
    }
}

impl Registry {
    /// Whether the repository links a blob and its file is in the store of this node.
    pub async fn stores_blob(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        let is_linked = self.inner.view()?.blob(repository, digest)?.is_some();
        Ok(is_linked && self.has_file(digest).await?)
    }

    /// Copies a blob from a source unless this node [stores](Registry::stores_blob) it.
    pub async fn replicate_blob(&self, context: &RequestContext, digest: &Digest) -> Result<(), Error> {
        if !self.stores_blob(&context.repository, digest).await? {
            self.mirror.copy(context, digest).await?;
        }
        Ok(())
    }

    /// Before a member of a swarm accepts a manifest, stores the layers that the client did not upload, also those of
    /// the platforms of an index. Fails if the client had reason to rely on a layer that cannot be copied.
    pub(crate) async fn secure_layers(
        &self,
        context: &RequestContext,
        facts: &ManifestFacts,
    ) -> Result<(), Error> {
        if self.inner.view()?.member()?.is_none() {
            return Ok(());
        }
        let repository = &context.repository;
        let (mut open, mut seen, mut missing) = (facts.references.clone(), BTreeSet::new(), 0);
        while let Some(reference) = open.pop() {
            let digest = reference.digest;
            if reference.foreign || !seen.insert(digest.clone()) {
                continue;
            }
            if reference.kind == ReferenceKind::Manifest {
                open.extend(self.inner.view()?.facts(repository, &digest)?.unwrap_or_default().references);
                continue;
            }
            match self.replicate_blob(context, &digest).await {
                Ok(()) => continue,
                Err(Error::BlobUnknown | Error::Denied(_)) => missing += 1,
                Err(error) => return Err(error),
            }
            let is_linked = self.inner.view()?.blob(repository, &digest)?.is_some();
            if is_linked {
                // The next attempt of the client then uploads it.
                self.inner.note_missing(&digest);
            }
            self.confirm_absent(repository, Some(&Reference::Digest(digest.clone()))).await?;
            if is_linked || self.inner.promised.contains(repository, &digest) || missing > MISSING_MAX {
                return Err(Error::ManifestBlobUnknown(vec![digest]));
            }
        }
        Ok(())
    }

    /// Tells other nodes of a change, and waits until enough of them have confirmed a copy.
    pub(crate) async fn replicated(&self, repository: &RepositoryName) -> Result<(), Error> {
        let Some(others) = &self.names else { return Ok(()) };
        others.changed(repository).await.map_err(Error::Unavailable)
    }

    /// Confirms that a tag or digest that was not found does not exist; without a name, that the lists of the
    /// repository are complete.
    ///
    /// [`Error::Unavailable`] if members of the swarm that may have it are unreachable.
    pub async fn confirm_absent(
        &self,
        repository: &RepositoryName,
        name: Option<&Reference>,
    ) -> Result<(), Error> {
        // An upstream registry decides what exists in its repositories.
        if self.is_mirrored(repository) {
            return Ok(());
        }
        self.inner.follows_cluster()?;
        match &self.names {
            Some(others) => others.confirm_absent(repository, name).await.map_err(Error::Unavailable),
            None => Ok(()),
        }
    }

    /// Passes on the result of a lookup, but "unknown" only after [`Registry::confirm_absent`].
    pub(crate) async fn unless_unreachable<T>(
        &self,
        repository: &RepositoryName,
        name: Option<&Reference>,
        found: Result<T, Error>,
    ) -> Result<T, Error> {
        if matches!(found, Err(Error::ManifestUnknown | Error::BlobUnknown | Error::NameUnknown)) {
            self.confirm_absent(repository, name).await?;
        }
        found
    }
}
