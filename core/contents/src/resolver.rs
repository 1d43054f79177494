//! Resolves tags and checks whether content exists: the steps of a pull that return no content.

use std::sync::Arc;

use dockless_fetch::{Fetcher, Mirror, RequestContext};
use dockless_local::{Error, Freshness, LocalStorage};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::{BoxFuture, Lru};

/// Finds out what the tags and digests of a repository point to, and whether they exist.
pub struct Resolver {
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) mirror: Arc<Mirror>,
    /// Blobs that only a source had when a client was told that they exist. The client does not upload them.
    pub(crate) promised: Arc<Lru<(RepositoryName, Digest), ()>>,
}

impl Resolver {
    /// Updates a tag from other nodes, or from the upstream registry that the repository mirrors.
    ///
    /// [`Error::ManifestUnknown`] or [`Error::Denied`] if that registry says so.
    pub fn refresh<'a>(
        &'a self,
        repository: &'a RepositoryName,
        reference: &'a Reference,
    ) -> BoxFuture<'a, Result<Freshness, Error>> {
        Box::pin(async move {
            // A digest cannot be outdated.
            let Reference::Tag(tag) = reference else { return Ok(Freshness::Current) };
            let freshness =
                self.fetcher.names.refresh(repository, Some(std::slice::from_ref(reference))).await;
            if self.fetcher.sources.is_mirrored(repository) {
                return self.mirror.refresh_tag(repository, tag).await;
            }
            if self.local.follows_cluster().is_err() {
                return Ok(Freshness::Unconfirmed);
            }
            Ok(freshness)
        })
    }

    /// Asks the other members for a repository, and returns whether this node knows it now.
    pub fn discover<'a>(&'a self, repository: &'a RepositoryName) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            self.fetcher.names.refresh(repository, None).await;
            self.local.view().is_ok_and(|view| view.repository_exists(repository) == Ok(true))
        })
    }

    /// The size of a blob. Blobs whose files were found missing or damaged count as unknown, so that clients push them
    /// again; so does a blob whose possible sources do not answer.
    pub fn blob_size<'a>(
        &'a self,
        context: &'a RequestContext,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<u64, Error>> {
        Box::pin(async move {
            match self.local.confirmed_size(&context.repository, digest).await {
                Err(Error::BlobUnknown) if !self.fetcher.sources.is_empty() => {}
                Ok(_) if self.may_be_only_on_receiver(&context.repository, digest).await? => {}
                here => return here,
            }
            match self.fetcher.size(context, digest).await {
                Err(error @ (Error::Unavailable(_) | Error::Denied(_))) => {
                    tracing::debug!(repository = %context.repository, %digest, %error, "asking the sources for a blob failed; reporting it as unknown, so that a pusher uploads it");
                    Err(Error::BlobUnknown)
                }
                Err(error) => Err(error),
                Ok(size) => {
                    self.promised.insert((context.repository.clone(), digest.clone()), ());
                    Ok(size)
                }
            }
        })
    }

    /// Whether a linked blob may exist only on the member of a cluster that received it. Only the push of a manifest
    /// waits for further copies.
    async fn may_be_only_on_receiver(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<bool, Error> {
        let is_unreferenced = self.local.ledger.is_replicated()
            && self.local.view()?.referenced_by(repository, digest)?.is_none();
        Ok(is_unreferenced && !self.local.has_file(digest).await?)
    }

    /// Confirms that a tag or digest that was not found does not exist; without a name, that the lists of the
    /// repository are complete.
    ///
    /// [`Error::Unavailable`] if members of the swarm that may have it are unreachable.
    pub fn confirm_absent<'a>(
        &'a self,
        repository: &'a RepositoryName,
        name: Option<&'a Reference>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.fetcher.confirm_absent(repository, name).await })
    }
}
