//! Keeps the tags of mirrored registries current. A tag is requested again when the last answer is older than the
//! upstream registry's `fresh_for` setting.
//!
//! When a tag moves upstream, the new image is called its successor. A handover downloads the successor in the
//! background, and only then moves the stored tag. To withdraw a successor means to serve the previous image again.

pub(crate) mod handover;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use dockless_local::{Error, Freshness};
use dockless_meta::command::{Command, Rejection};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::{BoxFuture, Lru, timeout};

use crate::fetcher::Fetcher;
use crate::lookup::{LookupKey, SharedLookups, TransferError, look_up};
use crate::source::{RequestContext, Source, SourceError};
use crate::sources::health::Availability;
use crate::successors::Handover;

/// How long a failure is remembered. A pull asks for a tag two or three times and should wait only once.
const FAILURE_HOLDS: Duration = Duration::from_secs(2);

/// How long an answer is used while the image of a moved tag is incomplete. Each pull asks again, so that it gets the
/// previous image if the registry is down by then.
const MOVING_HOLDS: Duration = Duration::from_secs(1);

/// How long a pull of a cached tag waits for a registry whose last request failed. A registry that has recovered
/// answers within this time.
const RECOVERED_WITHIN: Duration = Duration::from_millis(500);

/// The maximum number of remembered answers, about 300 bytes each.
const CHECKS_MAX: usize = 20_000;

/// The maximum number of referrers that are copied for a manifest.
const REFERRERS_MAX: usize = 100;

/// How long a request for referrers waits until they are copied.
const REFERRERS_WITHIN: Duration = Duration::from_secs(5);

/// Keeps the tags of mirrored repositories as their upstream registries have them.
pub struct Mirror {
    fetcher: Arc<Fetcher>,
    /// The latest answers about tags, and about the referrers of manifests.
    known: ArcSwap<Lru<LookupKey, Check>>,
    /// The running checks. Each returns its outcome and the time at which it began.
    under_way: SharedLookups<(Outcome, Duration)>,
}

#[derive(Clone)]
struct Check {
    outcome: Outcome,
    holds_until: Duration,
}

/// The result of asking for a tag.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Outcome {
    /// The stored tag is current.
    Current,
    /// The tag has moved to an image that is not complete here yet.
    Moving,
    /// The tag does not exist upstream.
    Absent,
    /// The upstream registry denied access and there is no copy, or its trust policy refuses the image.
    Denied(String),
    /// The tag has moved to an image that the upstream registry cannot deliver yet.
    Superseded(String),
    /// The upstream registry did not answer.
    Unanswered,
}

impl Outcome {
    fn freshness(self) -> Result<Freshness, Error> {
        match self {
            Self::Current | Self::Moving => Ok(Freshness::Current),
            Self::Absent => Err(Error::ManifestUnknown),
            Self::Denied(why) => Err(Error::Denied(why)),
            Self::Superseded(why) => Err(Error::Unavailable(why)),
            Self::Unanswered => Ok(Freshness::Stale),
        }
    }
}

impl Mirror {
    /// Creates a mirror of the upstream registries among the sources of `fetcher`.
    pub fn new(fetcher: Arc<Fetcher>) -> Self {
        Self {
            fetcher,
            known: ArcSwap::from_pointee(Lru::new(CHECKS_MAX)),
            under_way: SharedLookups::default(),
        }
    }

    /// Mirrors these registries from now on. Calls must not overlap.
    ///
    /// If the list changes, `announce` is called with the names of all sources before any new source is used.
    pub fn replace_upstreams(&self, upstreams: &[Arc<dyn Source>], announce: impl FnOnce(&[String])) {
        let have_changed = self.fetcher.sources.replace(upstreams, announce);
        if have_changed {
            // Forget the cached answers: they came from another address, or were given for other credentials.
            self.known.store(Arc::new(Lru::new(CHECKS_MAX)));
        }
        self.fetcher.visibilities.on_upstreams(have_changed);
    }

    /// The cached outcome for `key`, unless it has expired.
    fn find(&self, key: &LookupKey, now: Duration) -> Option<Outcome> {
        self.known.load().get(key).filter(|check| now < check.holds_until).map(|check| check.outcome)
    }

    /// Updates a tag of a mirrored repository, unless the last answer is fresh.
    ///
    /// [`Error::ManifestUnknown`] if the tag does not exist upstream, [`Error::Denied`] if this node may not read it
    /// and has no copy or if the upstream's trust policy refuses it, [`Error::Unavailable`] if the copy is known to be
    /// outdated. After any other failure, the copy here is [`Freshness::Stale`].
    pub async fn refresh_tag(
        self: &Arc<Self>,
        repository: &RepositoryName,
        tag: &Tag,
        is_prefetch: bool,
    ) -> Result<Freshness, Error> {
        let reference = Reference::Tag(tag.clone());
        let key = LookupKey::manifest(&RequestContext::anonymous(repository), &reference);
        let runtime = &self.fetcher.local.runtime;
        let has_copy = self.fetcher.local.view()?.tag(repository, tag)?.is_some();
        // Use a cached `Current` only if the tag is still stored here, because it may have been deleted since the
        // check.
        let known = self.find(&key, runtime.clock.monotonic());
        if let Some(outcome) = known.filter(|outcome| *outcome != Outcome::Current || has_copy) {
            return outcome.freshness();
        }
        let mut checking = self.clone().shared_check(key, tag.clone(), is_prefetch);
        let is_down = || {
            let upstream = self.fetcher.sources.upstream_of(repository);
            upstream.is_some_and(|tracked| tracked.health.lock().failures() > 0)
        };
        // Wait only briefly for a failing registry. Then serve the stored tag, and let the check finish in the
        // background.
        if has_copy && is_down() {
            match timeout(&*runtime.clock, RECOVERED_WITHIN, &mut checking).await {
                Ok(outcome) => return outcome?.freshness(),
                Err(_) if is_down() => {
                    runtime.spawn("check of a mirrored tag", async move { drop(checking.await) });
                    self.fetcher.successors.withdraw(repository, tag);
                    return Ok(Freshness::Stale);
                }
                Err(_) => {}
            }
        }
        checking.await?.freshness()
    }

    /// Checks a tag. Concurrent requests for the tag share one check.
    fn shared_check(
        self: Arc<Self>,
        key: LookupKey,
        tag: Tag,
        is_prefetch: bool,
    ) -> BoxFuture<'static, Result<Outcome, Error>> {
        Box::pin(async move {
            let clock = &self.fetcher.local.runtime.clock;
            let begin = || {
                let this = self.clone();
                let context =
                    RequestContext { is_prefetch, ..RequestContext::by_owner(&key.context.repository) };
                let tag = tag.clone();
                let began = clock.monotonic();
                Box::pin(async move { Ok((this.check_tag(&context, &tag).await, began)) }) as _
            };
            let arrived = clock.monotonic();
            let is_shared_by_users = true;
            let (outcome, began) = look_up(&self.under_way, &key, is_shared_by_users, begin).await?;
            // A check that began before this request may have missed a push. Unless its answer is still fresh, the
            // requests that joined it share a second check.
            if began >= arrived || self.find(&key, clock.monotonic()).is_some() {
                return Ok(outcome);
            }
            let (outcome, _) = look_up(&self.under_way, &key, is_shared_by_users, begin).await?;
            Ok(outcome)
        })
    }

    /// Copies the referrers that the upstream registry of a repository lists, unless that was done recently.
    pub async fn gather_referrers(&self, repository: &RepositoryName, subject: &Digest) -> Result<(), Error> {
        let tracked = self.fetcher.sources.upstream_of(repository);
        let Some(upstream) = tracked.as_ref().and_then(|tracked| tracked.source.upstream()) else {
            return Ok(());
        };
        let clock = &*self.fetcher.local.runtime.clock;
        // The answer about referrers is cached under a blob key, which cannot collide with the key of a tag.
        let key = LookupKey::blob(&RequestContext::anonymous(repository), subject);
        let gather = async {
            let mut problem = None;
            let listed = match upstream.referrers(repository, subject).await {
                // Treat a denial as an empty list, because some registries deny access to content that does not exist.
                Err(SourceError::Denied(_)) => Vec::new(),
                listed => listed.map_err(TransferError::Source)?,
            };
            for digest in listed.into_iter().take(REFERRERS_MAX) {
                match self
                    .fetcher
                    .find_manifest(&RequestContext::by_owner(repository), &Reference::Digest(digest))
                    .await
                {
                    Err(error @ Error::Unavailable(_)) => problem = Some(TransferError::Ours(error)),
                    Err(error) => {
                        tracing::debug!(%repository, %subject, %error, "fetching a referrer from the upstream registry failed; it is not listed")
                    }
                    Ok(_) => {}
                }
            }
            problem.map_or(Ok(()), Err)
        };
        let outcome = match self.find(&key, clock.monotonic()) {
            Some(known) => known,
            None => {
                // Referrers that take longer are listed next time.
                let gathered = timeout(clock, REFERRERS_WITHIN, gather).await;
                let late = |_| {
                    Err(TransferError::Source(SourceError::Unavailable(format!(
                        "no list within {REFERRERS_WITHIN:?}"
                    ))))
                };
                let (outcome, valid_for) = match gathered.unwrap_or_else(late) {
                    Ok(()) => (Outcome::Current, upstream.fresh_for()),
                    Err(error) => {
                        tracing::debug!(%repository, %subject, %error, "fetching referrers from the upstream registry failed; listing the cached ones");
                        (Outcome::Unanswered, FAILURE_HOLDS)
                    }
                };
                self.known.load().insert(
                    key,
                    Check { outcome: outcome.clone(), holds_until: clock.monotonic() + valid_for },
                );
                outcome
            }
        };
        match outcome {
            Outcome::Current => Ok(()),
            _ => Err(Error::Unavailable(
                "the upstream registry does not list the referrers at present".to_owned(),
            )),
        }
    }

    /// Asks the upstream registry for the manifest of a tag, and stores the result.
    async fn check_tag(self: &Arc<Self>, context: &RequestContext, tag: &Tag) -> Outcome {
        let repository = &context.repository;
        let clock = &*self.fetcher.local.runtime.clock;
        let began = clock.monotonic();
        let Some(tracked) = self.fetcher.sources.upstream_of(repository) else { return Outcome::Current };
        let Some(upstream) = tracked.source.upstream() else { return Outcome::Current };
        let (availability, _probe) = tracked.admit(began);
        if availability == Availability::Paused {
            self.fetcher.successors.withdraw(repository, tag);
            return Outcome::Unanswered;
        }
        let has_copy =
            self.fetcher.local.view().is_ok_and(|view| matches!(view.tag(repository, tag), Ok(Some(_))));
        let answer = match upstream.resolve(context, tag).await {
            Ok(None) if has_copy => upstream.confirm_deletion(repository, tag).await.map(|()| None),
            answer => answer,
        };
        let now = clock.monotonic();
        let took = now.saturating_sub(began);
        let key = LookupKey::manifest(&RequestContext::anonymous(repository), &Reference::Tag(tag.clone()));
        let (outcome, valid_for) = match answer {
            Ok(Some(digest)) => {
                tracked.answered(took, "yes");
                match self.update_tag(context, tag, digest).await {
                    Ok(Outcome::Current) => (Outcome::Current, upstream.fresh_for()),
                    Ok(outcome) => (outcome, MOVING_HOLDS.min(upstream.fresh_for())),
                    Err(error) => {
                        tracing::warn!(%repository, %tag, %error, "fetching the new manifest of a tag failed; the cached tag is unchanged");
                        (Outcome::Unanswered, FAILURE_HOLDS)
                    }
                }
            }
            Ok(None) => {
                tracked.lacks(&key, now, took);
                if has_copy && let Err(error) = self.delete_tag(repository, tag).await {
                    tracing::warn!(%repository, %tag, %error, "removing a tag that was deleted upstream failed; it stays in the cache");
                }
                (Outcome::Absent, tracked.traits.absence_holds)
            }
            Err(error) => {
                tracked.failed(&key, now, took, &error);
                match error {
                    SourceError::Denied(why) if has_copy => {
                        tracing::warn!(%repository, %tag, error = %why, "the upstream registry denied access to a tag; serving the cached image");
                        (Outcome::Unanswered, tracked.traits.absence_holds)
                    }
                    SourceError::Denied(why) => (Outcome::Denied(why), tracked.traits.absence_holds),
                    // Ask again soon, because the image may be about to get its signature.
                    SourceError::Blocked(why) => (Outcome::Denied(why), FAILURE_HOLDS),
                    SourceError::Superseded(why) => (Outcome::Superseded(why), FAILURE_HOLDS),
                    _ => (Outcome::Unanswered, FAILURE_HOLDS),
                }
            }
        };
        if outcome != Outcome::Moving {
            self.fetcher.successors.withdraw(repository, tag);
        }
        self.known.load().insert(key, Check { outcome: outcome.clone(), holds_until: now + valid_for });
        outcome
    }

    /// Copies a manifest if necessary, and points the tag to it. If that would replace a complete image with an
    /// incomplete one, starts a handover instead.
    async fn update_tag(
        self: &Arc<Self>,
        context: &RequestContext,
        tag: &Tag,
        digest: Digest,
    ) -> Result<Outcome, Error> {
        let repository = &context.repository;
        self.fetcher.find_manifest(context, &Reference::Digest(digest.clone())).await?;
        let previous = self.fetcher.local.view()?.tag(repository, tag)?;
        if let Some(previous) = previous.filter(|previous| *previous != digest)
            && let Some(handover) = self.plan_handover(repository, tag, previous, &digest).await?
        {
            return Ok(if self.begin_handover(handover) { Outcome::Moving } else { Outcome::Unanswered });
        }
        let _changing = self.fetcher.local.lock_repository(repository).await;
        self.set_mirrored(repository, tag, digest).await
    }

    /// Stores a tag and ends its handover. On a full disk, clients get the image as a successor instead. The caller has
    /// locked the repository.
    async fn set_mirrored(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        digest: Digest,
    ) -> Result<Outcome, Error> {
        let previous = self.fetcher.local.view()?.tag(repository, tag)?;
        if previous.as_ref() != Some(&digest) {
            // The tag is never immutable here, because only the upstream registry decides whether its tags move.
            let command = Command::SetTag {
                repository: repository.clone(),
                tag: tag.clone(),
                digest: digest.clone(),
                immutable: false,
            };
            match self.fetcher.local.submit(command).await {
                Err(Error::DiskFull) => {
                    let handover = Handover::new(repository, tag, previous, digest, Vec::new());
                    self.fetcher.successors.insert(Arc::new(handover));
                    return Ok(Outcome::Moving);
                }
                submitted => drop(submitted??),
            }
        }
        self.fetcher.successors.remove(repository, tag);
        Ok(Outcome::Current)
    }

    /// Deletes the copy of a tag that no longer exists upstream.
    async fn delete_tag(&self, repository: &RepositoryName, tag: &Tag) -> Result<(), Error> {
        let _changing = self.fetcher.local.lock_repository(repository).await;
        self.fetcher.successors.remove(repository, tag);
        let command = Command::DeleteTag { repository: repository.clone(), tag: tag.clone(), only_if: None };
        match self.fetcher.local.submit(command).await? {
            Ok(_) | Err(Rejection::TagUnknown) => Ok(()),
            Err(rejection) => Err(rejection.into()),
        }
    }
}
