//! Compares the *brought* repositories, which this node had before it joined, with the repositories of its swarm. The
//! join can then report each tag that changes.

use std::sync::Arc;
use std::time::Duration;

use dockless_oci::RepositoryName;
use dockless_peers::{JOINED_WITHIN, Uncompared};
use dockless_runtime::{Backoff, timeout};
use futures_util::stream::{self, StreamExt as _};

use super::NameResolver;

/// The number of repositories that are compared at the same time.
const AT_ONCE: usize = 8;

/// The pauses between two rounds.
const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(60));

/// How long the lookup of another member waits for a comparison.
const COMPARED_WITHIN: Duration = Duration::from_millis(400);

/// The maximum number of uncompared repositories whose names are saved. With more, a restart compares all again.
const SAVED_MAX: usize = 10_000;

impl NameResolver {
    /// Runs until all brought repositories are compared. An unshared repository is compared once this node shares it.
    pub(crate) async fn compare_brought(self: Arc<Self>) {
        let peers = &self.peers;
        let join = &self.peers.join;
        let mut backoff = RETRY;
        let clock = &*peers.runtime.clock;
        let mut met_at = None;
        while join.record().uncompared != Uncompared::Nothing {
            let mut membership = peers.discovery.changes();
            if peers.connected().iter().any(|member| member.is_ready()) {
                let met_at = *met_at.get_or_insert(clock.monotonic());
                // A new member knows only some of the others, so its first comparisons are not final.
                let is_final = clock.monotonic() >= met_at + JOINED_WITHIN;
                self.compare_all(is_final).await;
                if !is_final {
                    backoff = RETRY;
                    clock.sleep(JOINED_WITHIN / 20).await;
                }
            }
            // Start the next round when the membership changes or the back-off expires.
            let _ = timeout(clock, backoff.next_delay(&*peers.runtime.entropy), membership.changed()).await;
        }
    }

    /// Runs one round, and saves what remains. Only a final round removes repositories from the list.
    async fn compare_all(&self, is_final: bool) {
        let join = &self.peers.join;
        let sharing = &self.peers.sharing;
        let is_due = |(name, was_asked): &(&RepositoryName, &bool)| {
            (is_final || !**was_asked) && sharing.is_shared(name)
        };
        let due = Vec::from_iter(join.brought().iter().filter(is_due).map(|(name, _)| name.clone()));
        let replaced_before = join.record().replaced_count;
        let compare = |repository: RepositoryName| async move {
            if self.compare(&repository).await && is_final {
                join.brought().remove(&repository);
            }
        };
        stream::iter(due).for_each_concurrent(AT_ONCE, compare).await;
        let remaining = Vec::from_iter(join.brought().keys().cloned());
        let uncompared = match remaining.len() {
            0 => Uncompared::Nothing,
            ..=SAVED_MAX if is_final => Uncompared::Only(remaining),
            _ => Uncompared::All,
        };
        let uncompared_before = std::mem::replace(&mut join.record().uncompared, uncompared.clone());
        let is_changed = uncompared_before != uncompared || join.record().replaced_count != replaced_before;
        if is_changed && let Err(error) = join.save().await {
            tracing::debug!(%error, "saving the state of the join failed; the next start compares again");
        }
    }

    /// Merges the swarm's tags, which records the tags that change. Returns whether all members that may have tags or
    /// digests of a repository have answered.
    async fn compare(&self, repository: &RepositoryName) -> bool {
        let lookup = self.read_names(repository, None).await;
        if lookup.is_confirmed
            && !lookup.is_partial
            && let Some(was_asked) = self.peers.join.brought().get_mut(repository)
        {
            *was_asked = true;
        }
        lookup.is_complete()
    }

    /// Compares a brought repository before this node answers a lookup of it. Otherwise the asking member could adopt
    /// this node's tag first, which would hide that the swarm had another image under the tag.
    pub(crate) async fn compare_before_answering(&self, repository: &RepositoryName) {
        // `false` means that no member has been asked about the repository yet.
        if self.peers.join.brought().get(repository) == Some(&false) {
            // Limit the wait: the member may be waiting for this node in the same way.
            let _ = timeout(&*self.peers.runtime.clock, COMPARED_WITHIN, self.compare(repository)).await;
        }
    }

    /// The number of shared repositories about which no member has been asked.
    pub(crate) fn uncompared(&self) -> usize {
        let brought = self.peers.join.brought();
        brought.iter().filter(|(name, was_asked)| !**was_asked && self.peers.sharing.is_shared(name)).count()
    }
}
