//! The trait [`Fetch`]: what garbage collection and scrubbing need to know about content elsewhere.
//!
//! Such content is at the sources of this node: container engines, upstream registries, and the other members of its
//! swarm (a group of nodes that share images). Scrubbing is the check of stored blobs for damage.

use std::sync::Arc;

use dockless_oci::{Digest, ImageWalk, RepositoryName};
use dockless_runtime::async_trait;

use crate::error::Error;
use crate::names::NameSync;
use crate::storage::LocalStorage;

/// Access to the sources of a node. All requests are made with the permissions of the node's owner.
#[async_trait]
pub trait Fetch: Send + Sync {
    /// The handle through which this node exchanges changes of tags and manifests with the other members of the swarm.
    fn names(&self) -> &NameSync;

    /// Whether the repository mirrors an upstream registry.
    fn is_mirrored(&self, repository: &RepositoryName) -> bool;

    /// Whether a member would take the name for one of docker.io, if it knew of no push to it.
    fn may_mean_docker_hub(&self, repository: &RepositoryName) -> bool;

    /// The blobs that are being downloaded.
    fn running_downloads(&self) -> Vec<(RepositoryName, Digest)>;

    /// Whether the sources have answered that none of them has the manifest.
    async fn lacks_manifest(&self, repository: &RepositoryName, digest: &Digest) -> bool;

    /// Fetches a manifest, and stores it if it comes from another member.
    async fn fetch_manifest(
        self: Arc<Self>,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<(), Error>;

    /// Copies a blob from a source into the repository.
    async fn fetch_blob(&self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error>;
}

impl LocalStorage {
    /// Fetches and stores those manifests of an image that only other members have. Call this before a decision that
    /// depends on the manifests.
    ///
    /// Returns `false` if the image itself does not exist. A missing platform is not an error.
    pub async fn fetch_manifests_of(
        &self,
        fetcher: &Arc<dyn Fetch>,
        repository: &RepositoryName,
        image: &Digest,
    ) -> Result<bool, Error> {
        let mut walk = ImageWalk::new(image.clone());
        while let Some(digest) = walk.next() {
            if self.view()?.manifest_head(repository, &digest)?.is_none() {
                match fetcher.clone().fetch_manifest(repository, &digest).await {
                    Err(Error::ManifestUnknown) if digest == *image => return Ok(false),
                    Err(Error::ManifestUnknown) => continue,
                    fetched => fetched?,
                }
            }
            let Some(facts) = self.view()?.facts(repository, &digest)? else {
                return Err(Error::Unavailable(format!(
                    "this member cannot store {repository}@{digest}: try again"
                )));
            };
            walk.add_entries(&facts.references);
            walk.check()?;
        }
        Ok(true)
    }
}
