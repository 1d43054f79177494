//! Downloads a blob once for all repositories of an upstream registry that have it.
//!
//! The registry must confirm that the repository has the blob. Otherwise anybody who can publish a manifest there could
//! read the private layers of other repositories through this node.

use std::sync::Arc;

use dockless_meta::Command;
use dockless_oci::{Digest, RepositoryName};
use dockless_store::Blob;

use super::answer::SourceRequest;
use super::arrival::Arrival;
use crate::error::Error;
use crate::inner::Inner;

/// The maximum number of repositories with a blob that are searched. Finding none costs a download.
const HOLDERS_MAX: usize = 1_000;

/// A blob that was downloaded for another repository.
pub(super) enum Reused {
    /// It is stored, and was added to the repository.
    Stored(Blob),
    /// It is being downloaded, and will be added.
    Arriving(Arc<Arrival>),
}

impl SourceRequest {
    /// The blob from another repository of the same upstream registry; `None` if it must be downloaded.
    pub(super) async fn reuse(&self, digest: &Digest) -> Option<Reused> {
        let (upstream, repository) = (self.tracked.source.upstream()?, &self.context.repository);
        let holder = || {
            let holders = self.inner.view().ok()?.blob_holders(digest, None, HOLDERS_MAX).ok()?;
            holders.into_iter().find(|holder| upstream.owns(holder) && !self.inner.is_missing(digest))
        };
        let is_arriving = self.inner.arrivals.find_among(digest, |other| upstream.owns(other)).is_some();
        if !(is_arriving || holder().is_some()) || !upstream.has_blob(repository, digest).await {
            return None;
        }
        if let Some(arrival) = self.join_download(digest) {
            return Some(Reused::Arriving(arrival));
        }
        let from = holder()?;
        let blob = self.inner.blobs.open(digest).await.ok()??;
        mount(&self.inner, &from, repository.clone(), digest).await.ok()?;
        Some(Reused::Stored(blob))
    }

    /// Joins a running download from the same upstream registry, which has confirmed the blob for this repository.
    pub(super) fn join_download(&self, digest: &Digest) -> Option<Arc<Arrival>> {
        let upstream = self.tracked.source.upstream()?;
        let arrival = self.inner.arrivals.find_among(digest, |other| upstream.owns(other))?;
        arrival.join(&self.context.repository).then_some(arrival)
    }
}

/// Adds a blob that has arrived in `from` to the repositories that joined its download.
pub(super) async fn link_joined(
    inner: &Inner,
    arrival: &Arrival,
    from: &RepositoryName,
    digest: &Digest,
) -> Result<(), Error> {
    for repository in arrival.close_joining() {
        if repository != *from {
            mount(inner, from, repository, digest).await?;
        }
    }
    Ok(())
}

async fn mount(
    inner: &Inner,
    from: &RepositoryName,
    repository: RepositoryName,
    digest: &Digest,
) -> Result<(), Error> {
    inner.submit(Command::MountBlob { from: from.clone(), repository, digest: digest.clone() }).await??;
    Ok(())
}
