//! Selects and orders the sources (container engines, other nodes and registries) to ask for a manifest or blob.
//!
//! A source that keeps failing is paused. After the pause, a single request, the probe, checks whether the source is
//! back.

use std::sync::Arc;
use std::time::Duration;

use super::health::{ALONE_MAX, Availability};
use super::tracked::{Probe, TrackedSource};
use crate::lookup::{Kind, LookupKey};
use crate::source::{SourceError, SourceKind};

/// How long the preceding source has to deliver a blob before an upstream registry is asked as well. With a shorter
/// delay than this, many busy nodes would each fetch a copy from that registry.
const UPSTREAM_BLOB_AFTER: Duration = Duration::from_secs(10);

/// The sources for a lookup.
pub(crate) struct Selection {
    /// The sources that may be asked.
    pub(crate) candidates: Vec<Candidate>,
    /// Whether a source was skipped because it is known to lack the content, or the repository has no sources at all.
    pub(crate) is_known_absent: bool,
    /// The sources that are not asked, with the reasons.
    pub(crate) left_out: Vec<(String, SourceError)>,
    /// The permissions to probe paused sources. Keep them until the lookup has ended.
    pub(crate) probes: Vec<Probe>,
}

impl Selection {
    /// The sources that may be asked at `now`, ordered by health, then by kind, then as configured.
    pub(crate) fn of(sources: &[Arc<TrackedSource>], key: &LookupKey, now: Duration) -> Self {
        let repository = &key.context.repository;
        let is_known_absent = !sources.iter().any(|tracked| tracked.is_asked_about(repository));
        let mut selection =
            Self { candidates: Vec::new(), is_known_absent, left_out: Vec::new(), probes: Vec::new() };
        let mut order = Vec::with_capacity(sources.len());
        let present = sources.iter().enumerate().filter(|(_, tracked)| tracked.is_asked_about(repository));
        for (source, tracked) in present {
            if tracked.is_known_to_lack(key, now) {
                selection.is_known_absent = true;
            } else if tracked.is_known_to_be_damaged(key, now) {
                let what =
                    format!("{} was damaged there, so the source is skipped for a minute", key.reference);
                selection.left_out.push((tracked.traits.label.clone(), SourceError::Damaged(what)));
            } else {
                match tracked.admit(now) {
                    (Availability::Paused, _) => selection.left_out.push(tracked.paused_error()),
                    (availability, probe) => {
                        // Release the probe at once for a blob of an upstream registry. The registry may buffer (spool)
                        // the blob for minutes before it answers, and the probe would block all other requests for that
                        // long.
                        let may_spool = key.kind == Kind::Blob && tracked.traits.kind == SourceKind::Upstream;
                        if !may_spool {
                            selection.probes.extend(probe);
                        }
                        // If the source recently failed to read this content, ask it after the healthy sources.
                        let is_unreadable = tracked.is_known_to_be_unreadable(key, now);
                        let availability = if is_unreadable {
                            availability.max(Availability::Doubtful)
                        } else {
                            availability
                        };
                        order.push((availability, tracked.traits.kind, source));
                    }
                }
            }
        }
        order.sort_unstable();
        for (index, (_, _, source)) in order.iter().enumerate() {
            // An upstream registry may count pulls, so it is asked only if the sources before it take really long.
            let is_next_remote_registry =
                order.get(index + 1).is_some_and(|(_, kind, _)| kind.is_replaceable());
            let alone_for = match key.kind {
                Kind::Blob if is_next_remote_registry => UPSTREAM_BLOB_AFTER,
                Kind::Manifest if is_next_remote_registry => ALONE_MAX,
                _ => sources[*source].health.lock().alone_for(),
            };
            selection.candidates.push(Candidate { source: *source, alone_for });
        }
        selection
    }
}

/// A source that may be asked. The order of the candidates is the order of the requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    /// Its position in the list of sources.
    pub(crate) source: usize,
    /// How long to wait for it before the next source is asked as well.
    pub(crate) alone_for: Duration,
}
