//! Fetches the referrers of a manifest from other members.

use std::time::Duration;

use dockless_oci::{Digest, Index, Reference, RepositoryName};
use dockless_registry::{Error, Freshness, NamesError};
use dockless_runtime::timeout;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http::StatusCode;

use super::NameResolver;
use crate::client::PeerError;
use crate::ledger;
use crate::locator::ANSWER_MAX;

/// The maximum number of referrers of a manifest that are copied when a client lists them; images have a few signatures
/// and SBOMs.
const REFERRERS_MAX: usize = 100;

/// How long listing referrers waits for them to be copied.
const REFERRERS_WITHIN: Duration = Duration::from_secs(5);

impl NameResolver {
    /// See [`dockless_registry::Names::gather_referrers`].
    pub(crate) async fn gather_referrers(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
    ) -> Result<(), NamesError> {
        let name = [Reference::Digest(subject.clone())];
        let now = self.peers.runtime.clock.monotonic();
        if self.reusable(repository, Some(&name)).is_some() {
            return Ok(());
        }
        let path = format!("/v2/{repository}/referrers/{subject}");
        let members = self.locator.sources_of_names(repository).await;
        let asking = members.iter().map(|member| self.peers.client.json(&member.node, &path, ANSWER_MAX));
        let mut asking: FuturesUnordered<_> = asking.collect();
        let mut found: Vec<Digest> = Vec::new();
        let mut is_source_down = false;
        while let Some(answer) = asking.next().await {
            is_source_down |= matches!(answer, Err(PeerError::Status(StatusCode::SERVICE_UNAVAILABLE)));
            let index: Option<Index> = answer.ok().flatten();
            let listed = index.into_iter().flat_map(|index| index.manifests);
            found.extend(listed.map(|referrer| referrer.digest).take(REFERRERS_MAX));
        }
        found.sort_unstable();
        found.dedup();
        let copy = async {
            let mut copied = Ok(());
            for digest in found.iter().take(REFERRERS_MAX) {
                match self.peers.registry.copy_image(repository, digest).await {
                    Err(error @ Error::Unavailable(_)) => copied = Err(error),
                    Err(error) => {
                        tracing::debug!(%repository, %digest, %error, "fetching a referrer from another member failed; it is not listed")
                    }
                    Ok(()) => {}
                }
            }
            copied
        };
        // If copying takes longer, the referrers are listed the next time.
        let copied = timeout(&*self.peers.runtime.clock, REFERRERS_WITHIN, copy).await;
        copied.map_err(|_| NamesError::ReferrersIncomplete)??;
        // An image that was not pushed to the swarm may come from the registry beside that member.
        if is_source_down && ledger::is_only_cached(&self.peers.registry, repository, subject)? {
            return Err(NamesError::ReferrersIncomplete);
        }
        if let Some(at) = self.locator.reusable_since(repository).filter(|_| !is_source_down) {
            self.asked.note(repository, Some(&name), at.min(now), Freshness::Current);
        }
        Ok(())
    }
}
