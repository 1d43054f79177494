//! Runs a lookup at the sources: sends the requests that [`Decision`] asks for, and records how the sources answer.
//!
//! A *source* is a place that may have the wanted content: a container engine, the swarm of other members, or an
//! upstream registry. It is identified by its position in `sources`.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use dockless_local::{Error, LocalStorage};
use dockless_oci::Reference;
use dockless_runtime::{BoxFuture, Priority, TRACES, timeout};
use futures_util::FutureExt as _;
use futures_util::future::poll_fn;
use tracing::field::Empty;
use tracing::{Instrument as _, Span};

use super::decision::{Answer, Decision, Input, Outcome, Output};
use super::request::SourceRequest;
use crate::download::Downloads;
use crate::lookup::{Kind, LookupError, LookupKey, Response, Won, unanswered};
use crate::source::{SourceError, SourceKind};
use crate::sources::selection::Selection;
use crate::sources::tracked::{Probe, TrackedSource};

/// The maximum time without an answer. This is a last resort, because sources have shorter timeouts of their own.
///
/// It is long because an engine's export may wait ten minutes for a permit and 15 minutes for its first byte.
const ANSWER_MAX: Duration = Duration::from_secs(2 * 3600);

/// How long to wait for the upstream registry before the swarm is asked a second time. This applies after the swarm has
/// given up in favour of that registry.
const UPSTREAM_ALONE_FOR: Duration = Duration::from_secs(3);

/// Asks one source and verifies its answer.
pub(super) type Ask<T> = Arc<dyn Fn(SourceRequest) -> BoxFuture<'static, Response<T>> + Send + Sync>;

pub(super) struct RunningLookup<T> {
    local: Arc<LocalStorage>,
    downloads: Arc<Downloads>,
    sources: Arc<[Arc<TrackedSource>]>,
    key: LookupKey,
    ask: Ask<T>,
    decision: Decision,
    /// The requests, by the position of the source.
    slots: Vec<Option<Slot<T>>>,
    /// The label and error of each source that failed or was left out.
    problems: Vec<(String, SourceError)>,
    won: Option<T>,
    /// The position of a reliable upstream registry for this content. If there is such a registry, the swarm gives up
    /// instead of waiting for slow members.
    reliable_upstream: Option<usize>,
    /// The position of the swarm, once it has given up in favour of that registry.
    swarm_that_gave_up: Option<usize>,
    /// Permissions to check whether a failed source is back. They are held until the lookup ends.
    _probes: Vec<Probe>,
}

struct Slot<T> {
    /// The trace span of the request, for an OpenTelemetry collector.
    span: Span,
    asked_at: Duration,
    /// Whether the source has said that it has the content, which is now being copied.
    has_promised: bool,
    response: BoxFuture<'static, Response<T>>,
}

impl<T: Send + 'static> RunningLookup<T> {
    /// Asks the available sources.
    pub(super) async fn run(
        local: Arc<LocalStorage>,
        downloads: Arc<Downloads>,
        sources: Arc<[Arc<TrackedSource>]>,
        key: LookupKey,
        ask: Ask<T>,
    ) -> Result<Won<T>, LookupError> {
        let selection = Selection::of(&sources, &key, local.runtime.clock.monotonic());
        let is_reliable_upstream = |tracked: &Arc<TrackedSource>| {
            tracked.source.upstream().is_some_and(|upstream| upstream.owns(&key.context.repository))
                && matches!(key.reference, Reference::Digest(_))
                && tracked.health.lock().is_reliable(local.runtime.clock.monotonic())
        };
        let reliable_upstream = sources.iter().position(is_reliable_upstream);
        let slots = sources.iter().map(|_| None).collect();
        let mut lookup = Self {
            decision: Decision::new(selection.candidates, selection.is_known_absent),
            key,
            ask,
            slots,
            problems: selection.left_out,
            won: None,
            reliable_upstream,
            swarm_that_gave_up: None,
            _probes: selection.probes,
            local,
            downloads,
            sources,
        };
        lookup.drive().await
    }

    async fn drive(&mut self) -> Result<Won<T>, LookupError> {
        let mut input = Input::Start;
        loop {
            let mut wait_until = None;
            for output in self.decision.handle(self.now(), input) {
                match output {
                    Output::Ask(source) => self.start(source),
                    Output::Cancel(source) => self.slots[source] = None,
                    Output::WaitUntil(at) => wait_until = Some(at),
                    Output::Done(outcome) => return self.end(outcome),
                }
            }
            input = self.next_input(wait_until).await.map_err(|error| LookupError { error, denied: None })?;
        }
    }

    fn start(&mut self, source: usize) {
        // The swarm is being asked a second time, so record that the upstream registry did not deliver in time.
        if let Some(upstream) = self.reliable_upstream
            && self.swarm_that_gave_up == Some(source)
        {
            self.sources[upstream].health.lock().was_late(self.now());
        }
        let tracked = self.sources[source].clone();
        let clock = self.local.runtime.clock.clone();
        let context = self.key.context.clone();
        let span = tracing::info_span!(
            target: TRACES,
            "ask source",
            otel.kind = "client",
            source = %tracked.traits.label,
            answer = Empty,
        );
        let local = self.local.clone();
        let downloads = self.downloads.clone();
        let response = (self.ask)(SourceRequest {
            local,
            downloads,
            sources: self.sources.clone(),
            tracked,
            source,
            context,
            priority: Priority::Cache,
        });
        let response = async move {
            timeout(&*clock, ANSWER_MAX, response).await.unwrap_or_else(|_| {
                let silence = format!("no response within {} seconds", ANSWER_MAX.as_secs());
                Response::Failed(SourceError::Unavailable(silence))
            })
        };
        let response = Box::pin(response.instrument(span.clone()));
        self.slots[source] = Some(Slot { span, asked_at: self.now(), has_promised: false, response });
    }

    /// Waits for the next event. An internal error ends the lookup.
    async fn next_input(&mut self, wait_until: Option<Duration>) -> Result<Input, Error> {
        let clock = &self.local.runtime.clock;
        let mut timer = wait_until.map(|at| clock.sleep(at.saturating_sub(clock.monotonic())));
        let slots = &mut self.slots;
        let happened = poll_fn(|context| {
            for (source, slot) in slots.iter_mut().enumerate() {
                let Some(slot) = slot else { continue };
                if let Poll::Ready(response) = slot.response.poll_unpin(context) {
                    return Poll::Ready(Some((source, response)));
                }
            }
            let Some(timer) = &mut timer else { return Poll::Pending };
            timer.poll_unpin(context).map(|()| None)
        });
        match happened.await {
            Some((source, response)) => Ok(Input::Answer(source, self.record_answer(source, response)?)),
            None => Ok(Input::Time),
        }
    }

    /// Records the answer of a source.
    fn record_answer(&mut self, source: usize, response: Response<T>) -> Result<Answer, Error> {
        let now = self.now();
        let tracked = self.sources[source].clone();
        let slot = self.slots[source].take();
        let (took, has_promised) = slot
            .as_ref()
            .map_or((Duration::ZERO, false), |slot| (now.saturating_sub(slot.asked_at), slot.has_promised));
        let span = slot.map_or_else(Span::none, |slot| slot.span);
        span.record("answer", response.name());
        self.plan_second_request(source, &response);
        match response {
            Response::Good(content) => {
                if has_promised {
                    tracked.delivered()
                } else {
                    tracked.answered(took, "yes")
                }
                tracked.note_served(&self.key.context.repository);
                self.won = Some(content);
                Ok(Answer::Good)
            }
            Response::Promise(response) => {
                tracked.answered(took, "yes");
                self.slots[source] = Some(Slot { span, asked_at: now, has_promised: true, response });
                Ok(Answer::Promise)
            }
            Response::No => {
                tracked.lacks(&self.key, now, took);
                Ok(Answer::No)
            }
            Response::Failed(error) => {
                tracked.failed(&self.key, now, took, &error);
                self.problems.push((tracked.traits.label.clone(), error));
                Ok(Answer::Nothing)
            }
            Response::Broken(error) => Err(error),
        }
    }

    /// If the swarm gave up in favour of the upstream registry, queues a second request that waits for slow members.
    /// Withdraws the request if that registry lacks the content or denies access.
    fn plan_second_request(&mut self, source: usize, response: &Response<T>) {
        let Some(upstream) = self.reliable_upstream else { return };
        let is_swarm = self.sources[source].traits.kind == SourceKind::Member;
        match (response, self.swarm_that_gave_up) {
            (Response::No | Response::Failed(SourceError::Unavailable(_)), None) if is_swarm => {
                self.swarm_that_gave_up = Some(source);
                self.decision.repeat_after(source, upstream, UPSTREAM_ALONE_FOR);
            }
            (Response::No | Response::Failed(SourceError::Denied(_)), Some(swarm)) if source == upstream => {
                self.decision.skip(swarm);
            }
            _ => {}
        }
    }

    fn end(&mut self, outcome: Outcome) -> Result<Won<T>, LookupError> {
        let was_denied = self.problems.iter().any(|(_, error)| matches!(error, SourceError::Denied(_)));
        let denied = was_denied.then(|| self.key.context.principal.clone());
        let is_absence_in_doubt = self.has_authority_failed() || self.has_engine_refused_tag();
        match (outcome, self.won.take()) {
            (Outcome::Won(source), Some(content)) => Ok(Won { content, source, from: None }),
            (Outcome::Absent, _) if !is_absence_in_doubt => {
                let error = match self.key.kind {
                    Kind::Manifest => Error::ManifestUnknown,
                    Kind::Blob => Error::BlobUnknown,
                };
                Err(LookupError { error, denied })
            }
            _ => Err(LookupError { error: unanswered(&self.problems), denied }),
        }
    }

    /// Whether an authoritative source, such as the upstream registry, has failed. The other sources then cannot prove
    /// an absence.
    fn has_authority_failed(&self) -> bool {
        let is_tag = matches!(self.key.reference, Reference::Tag(_));
        let mut authorities = self.sources.iter().filter(|tracked| {
            let is_original_registry = tracked.source.upstream().is_some() || tracked.is_moved_in();
            is_original_registry || (is_tag && tracked.may_have_tags_of(&self.key.context.repository))
        });
        authorities.any(|tracked| self.problems.iter().any(|(label, _)| *label == tracked.traits.label))
    }

    /// Whether an engine has refused the tag. An engine refuses only an image that it has, so the tag is not absent.
    fn has_engine_refused_tag(&self) -> bool {
        if !matches!(self.key.reference, Reference::Tag(_)) {
            return false;
        }
        self.problems.iter().any(|(label, error)| {
            let mut engines = self.sources.iter().filter(|tracked| tracked.traits.kind == SourceKind::Engine);
            matches!(error, SourceError::Refused(_)) && engines.any(|engine| engine.traits.label == *label)
        })
    }

    fn now(&self) -> Duration {
        self.local.runtime.clock.monotonic()
    }
}
