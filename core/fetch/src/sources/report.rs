//! Reports the status of this node's sources: the container engines, other nodes and registries that it fetches content
//! from.

use std::time::Duration;

use dockless_runtime::timeout;
use futures_util::future::join_all;

use super::health::Availability;
use super::tracked::TrackedSource;
use crate::source::{SourceKind, SourceStatus, SourceTraits};
use crate::sources::Sources;

/// How long to wait for the status of a source.
pub const STATUS_MAX: Duration = Duration::from_secs(10);

/// The status of a source, and what this node has observed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceReport {
    /// The fixed properties of the source.
    pub traits: SourceTraits,
    /// The status that the source reports; a timeout is reported as a problem.
    pub status: SourceStatus,
    /// The number of failures since the last answer.
    pub failures: u32,
    /// The latest error, unless the source has answered since.
    pub last_problem: Option<String>,
    /// Whether the source is paused after failures.
    pub rests: bool,
    /// The 95th percentile of its latest response times; `None` before the first answer.
    pub answers_within: Option<Duration>,
}

impl Sources {
    /// The status of the sources whose kind `is_asked` accepts, in the configured order. `limit` is the timeout for
    /// each source.
    pub async fn report(
        &self,
        limit: Duration,
        is_asked: &(dyn Fn(SourceKind) -> bool + Sync),
    ) -> Vec<SourceReport> {
        let sources = self.all();
        let in_use = sources.iter().filter(|tracked| !tracked.is_removed() && is_asked(tracked.traits.kind));
        join_all(in_use.map(|tracked| self.report_source(tracked, limit))).await
    }

    async fn report_source(&self, tracked: &TrackedSource, limit: Duration) -> SourceReport {
        let clock = &*self.clock;
        let status = timeout(clock, limit, tracked.source.status()).await;
        let status = status.unwrap_or_else(|_| SourceStatus {
            description: tracked.traits.label.clone(),
            images: None,
            problem: Some(format!("it did not report its status within {limit:?}")),
            note: None,
        });
        let health = tracked.health.lock();
        SourceReport {
            traits: tracked.traits.clone(),
            status,
            failures: health.failures(),
            last_problem: health.problem().map(str::to_owned),
            rests: health.availability(clock.monotonic()) == Availability::Paused,
            answers_within: health.usual(),
        }
    }
}
