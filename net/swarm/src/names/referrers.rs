//! Fetches the referrers of a manifest from other members.
//!
//! Referrers are the manifests, such as signatures, that name another manifest as their *subject*.

use std::collections::BTreeSet;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::{Digest, Index, Reference, RepositoryName};
use dockless_overlay::ANSWERS_REUSED_FOR;
use dockless_peers::calls::{self, Reply};
use dockless_peers::{PeerError, ledger};
use dockless_registry::{Checked, Error, Freshness, NamesError};
use dockless_runtime::timeout;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use http::{StatusCode, header};

use super::{NameLookup, NameResolver};

/// The maximum number of pages in the list of one member. Each page has a few thousand referrers.
const PAGES_MAX: usize = 10;

/// The number of referrers that are copied at the same time.
const AT_ONCE: usize = 8;

/// How long a request for the list waits for the referrers to be copied. The next request copies the rest.
const REFERRERS_WITHIN: Duration = Duration::from_secs(5);

impl NameResolver {
    /// See [`dockless_registry::Names::gather_referrers`].
    pub(crate) async fn gather_referrers(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
    ) -> Checked<Result<(), Error>> {
        let key = (repository.clone(), subject.clone());
        let begun = self.peers.runtime.clock.monotonic();
        let is_recent = self.referrers_listed.get(&key).is_some_and(|at| begun < at + ANSWERS_REUSED_FOR);
        if is_recent && self.locator.writers(repository).is_empty() {
            return Checked::current(Ok(()));
        }

        // List the referrers on the members, and copy them.
        let lookup = self.read_names(repository, Some(&[Reference::Digest(subject.clone())])).await;
        let members = self.locator.sources_of_names(repository).await;
        let asking: Vec<_> =
            members.iter().map(|member| self.referrers_on(member.node, repository, subject)).collect();
        let mut found = BTreeSet::new();
        let mut failed = BTreeSet::new();
        // Whether a member has answered 503, because a registry from which it gets referrers is down.
        let mut is_source_down = false;
        for (member, listed) in members.iter().zip(join_all(asking).await) {
            match listed {
                Ok(listed) => found.extend(listed),
                Err(PeerError::Status(StatusCode::SERVICE_UNAVAILABLE)) => is_source_down = true,
                Err(_) => failed.extend([member.node]),
            }
        }
        let copied =
            timeout(&*self.peers.runtime.clock, REFERRERS_WITHIN, self.copy_referrers(repository, found))
                .await;
        let copied = copied.unwrap_or(Err(NamesError::ReferrersIncomplete));

        // Decide whether the list may be incomplete.
        let may_be_hidden =
            !self.peers.registry.is_mirrored(repository) && self.may_hide_referrers(&lookup, &failed);
        let completeness = match &copied {
            Err(error) => Err(error.clone()),
            Ok(()) if may_be_hidden => Err(NamesError::ListersUnreachable),
            // Check again with a lookup of the whole repository. The doubt may concern only the subject, because
            // members without a replica do not know that the push of the subject has ended.
            Ok(()) if lookup.coverage.holders_away => {
                self.completeness(repository, &Box::pin(self.read_names(repository, None)).await, &failed)
            }
            Ok(()) => self.completeness(repository, &lookup, &failed),
        };
        if lookup.is_reusable
            && completeness == Ok(Freshness::Current)
            && failed.is_empty()
            && !is_source_down
        {
            self.referrers_listed.insert(key, begun);
        }
        let gathered = copied.and_then(|()| {
            // A registry that is down causes an error only if the subject was not pushed to the swarm, because the
            // subject may then come from that registry.
            let lacks_source =
                is_source_down && ledger::is_only_cached(&self.peers.registry, repository, subject)?;
            if may_be_hidden || lacks_source { Err(NamesError::ReferrersIncomplete) } else { Ok(()) }
        });
        // In a swarm of two storage members, either one may list referrers without the other. Lists of tags stay
        // unconfirmed, because retention rules delete images based on them.
        let completeness = match completeness {
            Ok(Freshness::Unconfirmed) if self.peers.only_partner().is_some() => Ok(Freshness::Current),
            completeness => completeness.map_err(Error::from),
        };
        Checked::new(gathered.map_err(Error::from), completeness)
    }

    /// Whether connected members that did not respond may have the only replicas of a referrer.
    fn may_hide_referrers(&self, lookup: &NameLookup, failed: &BTreeSet<NodeId>) -> bool {
        let is_missing = |node: &NodeId| self.has_not_answered(lookup, failed, node);
        self.silent_holders(lookup, failed).len() >= self.peers.sharing.settings.copies
            || lookup.found.writers.iter().any(is_missing)
    }

    async fn referrers_on(
        &self,
        node: NodeId,
        repository: &RepositoryName,
        subject: &Digest,
    ) -> Result<Vec<Digest>, PeerError> {
        let mut listed = Vec::new();
        let first = calls::ListReferrers::request(repository, subject);
        let mut request = first.clone();
        for _ in 0..PAGES_MAX {
            let Some(Reply { head, body, .. }) = self.peers.client.ask(&node, request).await? else {
                return Ok(listed);
            };
            let page: Index = serde_json::from_slice(&body)?;
            listed.extend(page.manifests.into_iter().map(|referrer| referrer.digest));
            match listed.last() {
                Some(last) if head.headers().contains_key(header::LINK) => {
                    request = first.clone().with("last", last)
                }
                _ => return Ok(listed),
            }
        }
        Err(PeerError::Status(StatusCode::PAYLOAD_TOO_LARGE))
    }

    /// Copies the referrers that this node does not have.
    async fn copy_referrers(
        &self,
        repository: &RepositoryName,
        found: BTreeSet<Digest>,
    ) -> Result<(), NamesError> {
        let copy = |digest: Digest| async move {
            let is_here = self.peers.registry.stored().view()?.manifest_head(repository, &digest)?.is_some();
            if is_here { Ok(()) } else { self.peers.registry.copy_image(repository, &digest).await }
        };
        let mut copying = futures_util::stream::iter(found).map(copy).buffer_unordered(AT_ONCE);
        let mut copied = Ok(());
        while let Some(result) = copying.next().await {
            match result {
                // An unknown manifest was deleted meanwhile.
                Ok(()) | Err(Error::ManifestUnknown) => {}
                Err(error) => copied = Err(error.into()),
            }
        }
        copied
    }
}
