//! Wraps a source of content (a container engine, other nodes or a registry) with its health and its negative caches.

use std::sync::Arc;
use std::time::Duration;

use dockless_oci::RepositoryName;
use dockless_runtime::Lru;
use dockless_runtime::metric::{Counter, Family};
use parking_lot::Mutex;

use super::absence::Absences;
use super::health::{Availability, Health};
use crate::lookup::LookupKey;
use crate::source::{Source, SourceError, SourceKind, SourceTraits};

/// How long a failed read of a blob is remembered. Clients try again within this time.
///
/// During this time, the source is skipped for a blob that was damaged, and is asked last for a blob that was
/// unreadable.
const DAMAGE_HOLDS: Duration = Duration::from_secs(60);

/// The number of answers, by source and kind of answer.
pub(super) type Answers = Family<[(&'static str, String); 2], Counter>;

/// The maximum number of repositories in `served`.
const SERVED_MAX: usize = 10_000;

/// A source of a node.
pub(crate) struct TrackedSource {
    pub(crate) source: Arc<dyn Source>,
    pub(crate) traits: SourceTraits,
    pub(crate) health: Mutex<Health>,
    /// The health of the source for list requests, such as tag lists. A source can be slow with lists and quick with
    /// content.
    lists: Mutex<Health>,
    absences: Mutex<Absences>,
    /// Content that was damaged.
    damages: Mutex<Absences>,
    /// Content that could not be read.
    unreadable: Mutex<Absences>,
    answers: Answers,
    /// The repositories that this source has served. Only recorded if the source is another registry on this machine.
    served: Lru<RepositoryName, ()>,
}

/// The permission to check whether a source is back. One request has it at a time.
pub(crate) struct Probe(Arc<TrackedSource>);

impl Drop for Probe {
    fn drop(&mut self) {
        self.0.health.lock().probe(false);
    }
}

impl TrackedSource {
    pub(super) fn new(source: Arc<dyn Source>, answers: Answers) -> Arc<Self> {
        let traits = source.traits().clone();
        Arc::new(Self {
            source,
            health: Mutex::new(Health::of(traits.kind)),
            lists: Mutex::new(Health::of(traits.kind)),
            traits,
            absences: Mutex::default(),
            damages: Mutex::default(),
            unreadable: Mutex::default(),
            answers,
            served: Lru::new(SERVED_MAX),
        })
    }

    /// Whether the source may have content of this repository.
    pub(crate) fn is_asked_about(&self, repository: &RepositoryName) -> bool {
        self.source.is_present() && self.source.upstream().is_none_or(|upstream| upstream.owns(repository))
    }

    pub(crate) fn note_served(&self, repository: &RepositoryName) {
        if self.traits.kind == SourceKind::Beside {
            self.served.insert(repository.clone(), ());
        }
    }

    /// Whether this source is another registry on this machine that has served the repository.
    ///
    /// If so, only this source can say that a tag of the repository does not exist. Other repositories stay usable
    /// while the source is down.
    pub(crate) fn may_have_tags_of(&self, repository: &RepositoryName) -> bool {
        self.served.get(repository).is_some()
    }

    /// Whether the source may be asked now, with the [`Probe`] if only one request may ask it.
    pub(crate) fn admit(self: &Arc<Self>, now: Duration) -> (Availability, Option<Probe>) {
        let mut health = self.health.lock();
        let availability = health.availability(now);
        let probe = (availability == Availability::Probe).then(|| Probe(self.clone()));
        if probe.is_some() {
            health.probe(true);
        }
        (availability, probe)
    }

    /// The error of a source that is paused.
    pub(crate) fn paused_error(&self) -> (String, SourceError) {
        let problem = self.health.lock().problem().unwrap_or_default().to_owned();
        let why = format!("{problem} (retrying in a moment)");
        (self.traits.label.clone(), SourceError::Unavailable(why))
    }

    /// Whether the source said recently that it does not have this content.
    pub(super) fn is_known_to_lack(&self, key: &LookupKey, now: Duration) -> bool {
        !self.traits.absence_holds.is_zero() && self.absences.lock().holds(&self.cache_key(key), now)
    }

    /// Whether this content was damaged at the source recently.
    pub(super) fn is_known_to_be_damaged(&self, key: &LookupKey, now: Duration) -> bool {
        self.damages.lock().holds(&self.cache_key(key), now)
    }

    /// Whether this content could not be read at the source recently.
    pub(super) fn is_known_to_be_unreadable(&self, key: &LookupKey, now: Duration) -> bool {
        self.unreadable.lock().holds(&self.cache_key(key), now)
    }

    /// Records that reading a blob directly from the source, without a local copy, has failed.
    ///
    /// Clients that try again get the blob from other sources. This source remains a last resort, unless the blob was
    /// damaged.
    pub(crate) fn failed_in_place(&self, key: &LookupKey, now: Duration, error: &SourceError) {
        if matches!(error, SourceError::Damaged(_)) {
            self.damages.lock().note(self.cache_key(key), now, DAMAGE_HOLDS);
            return self.failed(key, now, Duration::ZERO, error);
        }
        // An unreadable blob does not count against the health of the source.
        self.unreadable.lock().note(self.cache_key(key), now, DAMAGE_HOLDS);
        self.count("unreadable");
        let label = &self.traits.label;
        let repository = &key.context.repository;
        tracing::warn!(source = %label, %repository, digest = %key.reference, %error, "reading a blob from a source failed; other sources are tried first for it");
    }

    /// Records an answer; `answer` is its label in the metrics.
    pub(crate) fn answered(&self, took: Duration, answer: &str) {
        self.count(answer);
        self.record_success(|health| health.answered(took));
    }

    /// Whether list requests skip this source at present, because its earlier lists timed out.
    pub(crate) fn is_left_out_of_lists(&self, now: Duration) -> bool {
        self.lists.lock().availability(now) == Availability::Paused
    }

    /// Records that the source returned a list. The time for a list does not count as a response time.
    pub(crate) fn listed(&self) {
        self.count("list");
        self.lists.lock().worked();
        self.record_success(Health::worked);
    }

    /// Records that the source returned no list within `limit`; returns the error.
    pub(crate) fn took_too_long_to_list(&self, now: Duration, limit: Duration) -> SourceError {
        self.count("list too late");
        let error = SourceError::Unavailable(format!("no list within {limit:?}"));
        self.lists.lock().failed(now, limit, &error);
        tracing::warn!(source = %self.traits.label, %error, "listing a source timed out; its entries are missing");
        error
    }

    /// Records that content was delivered completely.
    pub(crate) fn delivered(&self) {
        self.record_success(Health::worked);
    }

    /// Records that a download switched from a machine of this source to a faster machine.
    pub(crate) fn was_overtaken(&self) {
        self.count("overtaken");
    }

    /// Records that the source does not have this content.
    pub(crate) fn lacks(&self, key: &LookupKey, now: Duration, took: Duration) {
        self.answered(took, "no");
        if !self.traits.absence_holds.is_zero() {
            self.absences.lock().note(self.cache_key(key), now, self.traits.absence_holds);
        }
    }

    /// Records an error for this content.
    pub(crate) fn failed(&self, key: &LookupKey, now: Duration, took: Duration, error: &SourceError) {
        let repository = &key.context.repository;
        self.failed_at(now, took, error, &format!("{repository} {}", key.reference));
    }

    /// Records an error for `what`.
    pub(crate) fn failed_at(&self, now: Duration, took: Duration, error: &SourceError, what: &str) {
        let (availability, failures) = {
            let mut health = self.health.lock();
            health.failed(now, took, error);
            (health.availability(now), health.failures())
        };
        let label = &self.traits.label;
        match error {
            SourceError::Denied(_) | SourceError::Blocked(_) => {
                self.count("denied");
                tracing::debug!(source = %label, object = %what, %error, "a source denied access; trying the next source, if any");
            }
            SourceError::Refused(_) | SourceError::Superseded(_) => {
                self.count("refused");
                tracing::info!(source = %label, object = %what, %error, "fetching from a source failed; trying the next source, if any");
            }
            SourceError::Damaged(_) | SourceError::BlobMissing { .. } => {
                self.count("damaged");
                tracing::warn!(source = %label, object = %what, %error, "a source returned damaged content; trying the next source, if any");
            }
            SourceError::Unavailable(_) => {
                self.count("unavailable");
                // Only the first failure is a warning, or each request would repeat it.
                if failures == 1 {
                    tracing::warn!(source = %label, object = %what, %error, "a source is unavailable; trying the next source, if any");
                } else {
                    tracing::debug!(source = %label, object = %what, %error, ?availability, "a source is unavailable; trying the next source, if any");
                }
            }
        }
    }

    fn record_success(&self, update: impl FnOnce(&mut Health)) {
        let failed_before = {
            let mut health = self.health.lock();
            let failures = health.failures();
            update(&mut health);
            failures > 0
        };
        if failed_before {
            tracing::info!(source = %self.traits.label, "a source is available again");
        }
    }

    fn count(&self, answer: &str) {
        let labels = [("source", self.traits.label.clone()), ("answer", answer.to_owned())];
        self.answers.get_or_create(&labels).inc();
    }

    /// The key for the negative caches. It includes the user only if the source restricts access.
    fn cache_key(&self, key: &LookupKey) -> LookupKey {
        if self.source.is_private() { key.clone() } else { key.without_user() }
    }
}
