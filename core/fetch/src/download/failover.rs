//! Chooses another sender for a blob download when the current sender has failed or is slow.
//!
//! A *source* is a place that has content, such as a swarm or an upstream registry. It is identified by its position in
//! `sources`. A *sender* is one node of a source.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dockless_oci::Digest;
use dockless_runtime::Clock;

use crate::attempts::Attempts;
use crate::lookup::LookupKey;
use crate::source::{BlobSender, RequestContext, SourceError};
use crate::sources::selection::Selection;
use crate::sources::tracked::TrackedSource;

/// The pause before all senders of a source are asked again.
pub(super) const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The number of senders of one source that are tried as replacements for a slow sender.
const SENDERS_TRIED: usize = 2;

/// What a download needs to find another sender for its blob.
pub(crate) struct Failover {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) sources: Arc<[Arc<TrackedSource>]>,
    pub(crate) context: RequestContext,
    pub(crate) digest: Digest,
    pub(crate) size: u64,
    pub(crate) attempts: Attempts,
}

impl Failover {
    /// The sources to try, in order, when a sender of the source `current` is slow. Each source is listed once for each
    /// sender to try.
    pub(super) fn candidates(&self, current: usize, is_exchange: bool) -> VecDeque<usize> {
        let key = LookupKey::blob(&self.context, &self.digest);
        let selection = Selection::of(&self.sources, &key, self.clock.monotonic());
        let sources = selection.candidates.iter().map(|candidate| candidate.source);
        let mut sources: Vec<usize> =
            sources.filter(|source| !self.sources[*source].source.is_private()).collect();
        // If the download is an exchange of pieces among swarm members, it has asked these members already, so its
        // source goes last. Otherwise keep the usual order of the sources, which spares the upstream registry.
        sources.sort_by_key(|source| is_exchange && *source == current);
        sources.into_iter().flat_map(|source| [source; SENDERS_TRIED]).collect()
    }

    /// Finds a sender for the blob from `offset` on, after a sender of the source `failed` has stopped. Returns the
    /// position of its source too.
    ///
    /// The other senders of the failed source come first, then the later sources. If the failure `may_be_temporary`,
    /// the failed source is retried for a while. `tried` lists its senders that have failed in this round.
    pub(super) async fn next_sender(
        &self,
        failed: usize,
        offset: u64,
        may_be_temporary: bool,
        tried: &mut Vec<Arc<str>>,
    ) -> Option<(usize, BlobSender)> {
        if offset >= self.size {
            return None;
        }
        let key = LookupKey::blob(&self.context, &self.digest);
        let mut is_first_round = true;
        let mut asks_failed_source = may_be_temporary;
        let mut has_time_left = self.attempts.retries(self.clock.monotonic());
        loop {
            if asks_failed_source {
                match self.ask(failed, offset, tried).await {
                    Ok(Some(sender)) => return Some((failed, sender)),
                    Err(SourceError::Refused(_)) => asks_failed_source = false,
                    Ok(None) | Err(_) => {}
                }
            }
            // Ask only later sources: the earlier ones lacked the blob, and a swarm member among them may now be
            // receiving it from this node.
            if is_first_round {
                is_first_round = false;
                let rank = |source: usize| (self.sources[source].traits.kind, source);
                let selection = Selection::of(&self.sources, &key, self.clock.monotonic());
                for source in selection.candidates.iter().map(|candidate| candidate.source) {
                    if rank(source) > rank(failed)
                        && !self.sources[source].source.is_private()
                        && let Ok(Some(sender)) = self.ask(source, offset, &[]).await
                    {
                        return Some((source, sender));
                    }
                }
            } else {
                has_time_left = self.attempts.retries(self.clock.monotonic());
            }
            if !asks_failed_source || !has_time_left {
                return None;
            }
            self.clock.sleep(RETRY_AFTER).await;
            tried.clear();
        }
    }

    async fn ask(
        &self,
        source: usize,
        offset: u64,
        tried: &[Arc<str>],
    ) -> Result<Option<BlobSender>, SourceError> {
        let tracked = &self.sources[source];
        let began = self.clock.monotonic();
        let found = tracked
            .source
            .sender(&self.context, &self.digest, offset..self.size, tried, &self.attempts)
            .await;
        match &found {
            Ok(Some(_)) => tracked.delivered(),
            Ok(None) => {}
            Err(error) => {
                let key = LookupKey::blob(&self.context, &self.digest);
                let now = self.clock.monotonic();
                tracked.failed(&key, now, now.saturating_sub(began), error);
            }
        }
        found
    }
}
