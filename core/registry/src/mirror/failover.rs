//! Continues a blob download at the next source, from the byte that it has reached.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_oci::Digest;
use dockless_runtime::Clock;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::lookup::LookupKey;
use super::selection::Selection;
use super::tracked_source::TrackedSource;
use crate::source::{BlobStream, RequestContext, SourceError, SourceKind};

/// How long after the last bytes the members are asked again: a short network fault should not break a download.
const MEMBERS_RETRIED_WITHIN: Duration = Duration::from_secs(20);

/// The pause between these attempts.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// A download that outlasts its source.
pub(super) struct Failover {
    pub(super) clock: Arc<dyn Clock>,
    pub(super) sources: Arc<[Arc<TrackedSource>]>,
    pub(super) context: RequestContext,
    pub(super) digest: Digest,
    pub(super) size: u64,
}

/// How far a download has come.
struct Progress {
    /// The position of the source that sends `bytes`.
    source: usize,
    bytes: BlobStream,
    offset: u64,
    received_at: Duration,
}

impl Failover {
    /// All bytes of the blob: `bytes` from the source at this position, and after an error the rest from another one.
    pub(super) fn begin(self, source: usize, bytes: BlobStream) -> BlobStream {
        let progress = Progress { source, bytes, offset: 0, received_at: self.clock.monotonic() };
        let bytes = stream::try_unfold((self, progress), |(failover, mut progress)| async move {
            let next = failover.next(&mut progress).await?;
            Ok(next.map(|bytes| (bytes, (failover, progress))))
        });
        bytes.boxed()
    }

    async fn next(&self, progress: &mut Progress) -> Result<Option<Bytes>, SourceError> {
        loop {
            let error = match progress.bytes.try_next().await {
                Ok(bytes) => {
                    progress.offset += bytes.as_ref().map_or(0, |bytes| bytes.len() as u64);
                    progress.received_at = self.clock.monotonic();
                    return Ok(bytes);
                }
                Err(error) => error,
            };
            let Progress { source: failed, offset, received_at, .. } = *progress;
            let Some((source, bytes)) = self.next_source(failed, offset, received_at).await else {
                return Err(error);
            };
            tracing::info!(
                repository = %self.context.repository,
                digest = %self.digest,
                offset,
                source = %self.sources[failed].traits.label,
                next = %self.sources[source].traits.label,
                %error,
                "a blob download broke off; resuming it from the next source"
            );
            (progress.source, progress.bytes) = (source, bytes);
        }
    }

    /// The source that sends the blob from `offset` on, after the source `failed` has stopped.
    async fn next_source(
        &self,
        failed: usize,
        offset: u64,
        received_at: Duration,
    ) -> Option<(usize, BlobStream)> {
        if offset >= self.size {
            return None;
        }
        let key = LookupKey::blob(&self.context, &self.digest);
        let rank = |source: usize| (self.sources[source].traits.kind, source);
        // Earlier sources lacked the blob, and a member may be receiving it from this node.
        let selection = Selection::of(&self.sources, &key, self.clock.monotonic());
        for source in selection.candidates.iter().map(|candidate| candidate.source) {
            if rank(source) > rank(failed)
                && !self.sources[source].traits.private
                && let Some(bytes) = self.resume(source, offset).await
            {
                return Some((source, bytes));
            }
        }
        drop(selection);
        // The swarm gives up early on a mirrored repository, in favour of the upstream registry that has now failed too.
        let is_mirrored = self.sources.iter().any(|tracked| {
            tracked.source.upstream().is_some_and(|upstream| upstream.owns(&self.context.repository))
        });
        let retries = is_mirrored && self.sources[failed].traits.kind == SourceKind::Member;
        while retries && self.clock.monotonic() < received_at + MEMBERS_RETRIED_WITHIN {
            self.clock.sleep(RETRY_AFTER).await;
            if let Some(bytes) = self.resume(failed, offset).await {
                return Some((failed, bytes));
            }
        }
        None
    }

    async fn resume(&self, source: usize, offset: u64) -> Option<BlobStream> {
        let (tracked, began) = (&self.sources[source], self.clock.monotonic());
        match tracked.source.resume_blob(&self.context, &self.digest, offset..self.size).await {
            Ok(bytes) => bytes.inspect(|_| tracked.delivered()),
            Err(error) => {
                let (key, now) = (LookupKey::blob(&self.context, &self.digest), self.clock.monotonic());
                tracked.failed(&key, now, now.saturating_sub(began), &error);
                None
            }
        }
    }
}
