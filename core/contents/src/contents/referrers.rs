//! Lists the referrers of a manifest. They may be on this node, on other member nodes of the registry, or at other
//! sources such as an upstream registry.

use dockless_local::{Error, Freshness, Missing};
use dockless_oci::{Descriptor, Digest, RepositoryName};
use dockless_runtime::BoxFuture;

use super::Contents;
use crate::reader::referrers::ReferrersPage;

impl Contents {
    /// One page of the referrers of a digest; neither the digest nor the repository needs to exist. `artifact_types`
    /// filters by type, unless it is empty.
    ///
    /// Fails with [`Error::Unavailable`] if members that may have referrers do not answer.
    pub fn referrers<'a>(
        &'a self,
        repository: &'a RepositoryName,
        subject: &'a Digest,
        artifact_types: &'a [String],
        after: Option<&'a Digest>,
    ) -> BoxFuture<'a, Result<(ReferrersPage, Freshness), Error>> {
        Box::pin(async move {
            // The upstream registry decides what exists in a mirrored repository.
            let (gathered, mut freshness) = if self.fetcher.sources.is_mirrored(repository) {
                (self.reader.gather_referrers(repository, subject).await, Freshness::Current)
            } else {
                let of_cluster = self.catch_up_with_cluster().await;
                self.reader.gather_checked_referrers(repository, subject).await.and(of_cluster).complete()?
            };
            let page = self.reader.referrers(repository, subject, artifact_types, after)?;
            if page.descriptors.is_empty() {
                // Report an empty list only if it is certain: gathering has succeeded, and no unreachable member may
                // have the repository.
                gathered?;
                self.fetcher.confirm_absent(repository, Missing::Repository).await?;
            } else if gathered.is_err() {
                // Gathering failed, for example during an outage of another registry. Serve the referrers that this
                // node has, marked as stale.
                freshness = Freshness::Stale;
            }
            Ok((page, freshness))
        })
    }

    /// A page of the referrers that this node has, without asking anybody.
    pub fn stored_referrers(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
        after: Option<&Digest>,
    ) -> Result<ReferrersPage, Error> {
        self.reader.referrers(repository, subject, &[], after)
    }

    /// The referrers from all members and sources that answer, without annotations.
    ///
    /// This is meant for a task that copies images. Such a task must not wait for an absent member, and it picks up
    /// missing referrers in a later run.
    pub fn available_referrers<'a>(
        &'a self,
        repository: &'a RepositoryName,
        subject: &'a Digest,
    ) -> BoxFuture<'a, Result<Vec<Descriptor>, Error>> {
        Box::pin(async move {
            self.reader.gather_referrers(repository, subject).await?;
            let mut all = Vec::new();
            let mut after = None;
            loop {
                let page = self.reader.referrers(repository, subject, &[], after.as_ref())?;
                all.extend(
                    page.descriptors.into_iter().map(|referrer| Descriptor { annotations: None, ..referrer }),
                );
                let Some(next) = page.next else { return Ok(all) };
                after = Some(next);
            }
        })
    }
}
