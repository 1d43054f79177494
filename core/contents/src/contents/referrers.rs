//! Lists the referrers of a manifest, whichever members and sources have them.

use dockless_local::{Error, Freshness, ListOf};
use dockless_oci::{Descriptor, Digest, RepositoryName};
use dockless_runtime::BoxFuture;

use super::Contents;
use crate::reader::referrers::ReferrersPage;

impl Contents {
    /// One page of the referrers of a digest; neither the digest nor the repository needs to exist. `artifact_types`
    /// filters by type, unless it is empty.
    ///
    /// [`Error::Unavailable`] if members that may have referrers do not answer.
    pub fn referrers<'a>(
        &'a self,
        repository: &'a RepositoryName,
        subject: &'a Digest,
        artifact_types: &'a [String],
        after: Option<&'a Digest>,
    ) -> BoxFuture<'a, Result<(ReferrersPage, Freshness), Error>> {
        Box::pin(async move {
            let list = ListOf::Referrers(repository.clone(), subject.clone());
            let (gathered, mut freshness) =
                self.check(list, self.reader.gather_referrers(repository, subject)).await.complete()?;
            let page = self.reader.referrers(repository, subject, artifact_types, after)?;
            if page.descriptors.is_empty() {
                gathered?;
                self.fetcher.confirm_absent(repository, None).await?;
            } else if gathered.is_err() {
                // During an outage of another registry, the referrers that are here are served.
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

    /// The referrers from all members and sources that answer, without annotations. Meant for a copier, which must not
    /// wait for an absent member, and compares again later.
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
