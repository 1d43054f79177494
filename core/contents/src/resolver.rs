//! Resolves tags and checks whether content exists: the steps of a pull that return no content.
//!
//! A *source* is a place outside this node that has images: an upstream registry, a container engine or another member.
//! Members are the nodes that form one registry, as a cluster or as a swarm.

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
    /// Blobs that were reported to a client as existing while only a source had them. A pushing client does not upload
    /// such a blob.
    pub(crate) promised: Arc<Lru<(RepositoryName, Digest), ()>>,
}

impl Resolver {
    /// Updates a tag from other nodes, or from the upstream registry that the repository mirrors.
    ///
    /// Fails with [`Error::ManifestUnknown`] or [`Error::Denied`] if the upstream registry lacks the tag or denies
    /// access.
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
            // The tag is unconfirmed if this node may lack changes that its cluster has acknowledged.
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

    /// The size of a blob.
    ///
    /// A blob whose file was found missing or damaged counts as unknown, so that clients push it again. A blob also
    /// counts as unknown if the sources that may have it do not answer.
    pub fn blob_size<'a>(
        &'a self,
        context: &'a RequestContext,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<u64, Error>> {
        Box::pin(async move {
            // Return the local result, except in two cases in which the sources must be asked.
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

    /// Whether an uploaded blob may exist only on the other member of the cluster that received the upload.
    ///
    /// An upload does not wait for the blob to be copied to further members. Only the push of a manifest that
    /// references the blob does.
    async fn may_be_only_on_receiver(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<bool, Error> {
        let is_unreferenced = self.local.ledger.is_replicated()
            && self.local.view()?.referenced_by(repository, digest)?.is_none();
        Ok(is_unreferenced && !self.local.has_file(digest).await?)
    }

    /// After a failed lookup, confirms that the tag or digest `name` really does not exist. If `name` is `None`,
    /// confirms that the lists of the repository are complete.
    ///
    /// Fails with [`Error::Unavailable`] if unreachable members of the swarm may have what is missing.
    pub fn confirm_absent<'a>(
        &'a self,
        repository: &'a RepositoryName,
        name: Option<&'a Reference>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.fetcher.confirm_absent(repository, name).await })
    }
}
