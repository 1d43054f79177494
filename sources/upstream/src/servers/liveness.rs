//! Tells servers that are away from servers that are slow.
//!
//! A late response proves nothing: a server may be hashing a password, or waiting for another member. So all servers
//! get a request that needs no work, and they count as away only if none answers it.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dockless_runtime::timeout;
use futures_util::FutureExt as _;
use futures_util::future::{Either, select, select_ok};
use http::{Method, Request, Response};

use super::{Chunks, Servers};
use crate::error::RequestError;

/// How long a request may go unanswered before the first probe, and the pause between later ones.
const PROBE_AFTER: Duration = Duration::from_millis(150);
const PROBE_EVERY: Duration = Duration::from_secs(1);

/// How long the servers may take for a probe if the cache can answer instead. With the delay before the probe and the
/// hash of a password, the client has its answer within a second.
const PATIENCE_FOR_CACHED: Duration = Duration::from_millis(500);

/// The same if it cannot: while the servers have answered so far, and after they have failed.
const PATIENCE_FOR_UNCACHED: Duration = Duration::from_secs(10);
const PATIENCE_AFTER_FAILURE: Duration = Duration::from_secs(1);

/// How long such a read is repeated before the first probe, which covers the restart of a server.
const RETRIED_FOR: Duration = Duration::from_secs(2);

/// A probe may take this many usual response times. A new connection with TLS needs three round trips.
const RESPONSE_TIMES: u32 = 4;

/// The most that slow responses add up to in the time limit of a probe.
const PROBE_MAX: Duration = Duration::from_secs(5);

/// When and how fast the servers have answered.
#[derive(Clone, Copy, Default)]
pub(super) struct Liveness {
    answered_at: Option<Duration>,
    /// Falls at once and rises gradually, because a single slow response says little about the link.
    response_time: Option<Duration>,
}

impl Liveness {
    pub(super) fn note_response(&mut self, sent_at: Duration, now: Duration) {
        let took = now.saturating_sub(sent_at).min(PROBE_MAX);
        self.response_time = Some(self.response_time.map_or(took, |usual| took.min((usual * 7 + took) / 8)));
        self.answered_at = Some(now);
    }
}

impl Servers {
    /// Whether the last request to the servers has failed.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        self.contact.problem().is_some()
    }

    /// As [`Servers::forward`], for a request that may be repeated. A machine that was switched off does not refuse it.
    /// So after a short silence it goes to another server that answers a probe, and fails if none does.
    ///
    /// # Errors
    /// Why no server answered.
    pub async fn forward_briefly(&self, request: Request<Bytes>) -> Result<Response<Chunks>, RequestError> {
        let patience = if self.is_failing() { PATIENCE_AFTER_FAILURE } else { PATIENCE_FOR_UNCACHED };
        let send = || Box::pin(self.forward(request.clone().map(Either::Left)));
        let asked = self.preferred();
        let replaced = async {
            self.runtime.clock.sleep(RETRIED_FOR).await;
            self.until_replaced(&asked, patience).await
        };
        let other = match select(send(), Box::pin(replaced)).await {
            Either::Left((answer, _)) => return answer,
            Either::Right((other, _)) => other?,
        };
        self.prefer(other);
        match select(send(), Box::pin(self.until_away(patience))).await {
            Either::Left((answer, _)) => answer,
            Either::Right((why, _)) => Err(why),
        }
    }

    /// As [`Servers::forward_briefly`], for a request of the cache itself, which it repeats in its next round.
    ///
    /// # Errors
    /// Why no server answered in time.
    pub async fn forward_optional(&self, request: Request<Bytes>) -> Result<Response<Chunks>, RequestError> {
        let limit = self.read_limits.attempt;
        let answer = timeout(&*self.runtime.clock, limit, self.forward_briefly(request)).await;
        answer.unwrap_or_else(|_| Err(self.note_timeout(limit)))
    }

    /// Ends when a client that the cache can serve should no longer wait for the servers.
    pub async fn until_given_up(&self) {
        let limit = self.read_limits.cached;
        if timeout(&*self.runtime.clock, limit, self.until_away(PATIENCE_FOR_CACHED)).await.is_err() {
            self.note_timeout(limit);
        }
    }

    fn note_timeout(&self, limit: Duration) -> RequestError {
        let why = RequestError::Timeout(limit);
        self.note_failure(&why);
        why
    }

    /// Ends when no server answers a probe within `patience`, or within the longer time that the link needs.
    async fn until_away(&self, patience: Duration) -> RequestError {
        let clock = &*self.runtime.clock;
        let mut pause = PROBE_AFTER;
        loop {
            let since = clock.monotonic();
            clock.sleep(pause).await;
            pause = PROBE_EVERY;
            if self.is_silent_since(since)
                && let Err(why) = self.probe(None, patience).await
                && self.is_silent_since(since)
            {
                self.note_failure(&why);
                return why;
            }
        }
    }

    /// Like [`Servers::until_away`], but also ends with the address of a server that answers while `asked` does not.
    async fn until_replaced(&self, asked: &str, patience: Duration) -> Result<String, RequestError> {
        let clock = &*self.runtime.clock;
        loop {
            let since = clock.monotonic();
            match self.probe(Some(asked), patience).await {
                Ok(origin) if origin != asked => return Ok(origin),
                Err(why) if self.is_silent_since(since) => {
                    self.note_failure(&why);
                    return Err(why);
                }
                _ => clock.sleep(PROBE_EVERY).await,
            }
        }
    }

    fn is_silent_since(&self, since: Duration) -> bool {
        self.liveness.lock().answered_at.is_none_or(|at| at <= since)
    }

    /// The first address that answers. With a `favoured` one, the others are asked only once that is overdue.
    async fn probe(&self, favoured: Option<&str>, patience: Duration) -> Result<String, RequestError> {
        self.check_token()?;
        let (clock, client) = (&*self.runtime.clock, &self.clients().pooled);
        let usual = self.liveness.lock().response_time.unwrap_or_default();
        let of_link = (usual * RESPONSE_TIMES).min(PROBE_MAX);
        let mut origins = BTreeSet::from_iter(self.origins.lock().clone());
        origins.extend(self.spare.lock().clone());
        let has_rival = favoured.is_some_and(|favoured| origins.iter().any(|origin| origin != favoured));
        let head_start = if has_rival { PATIENCE_FOR_CACHED.max(of_link) } else { Duration::ZERO };
        let mut probes = Vec::new();
        for origin in origins {
            // A server that was removed from its cluster answers 503 to this header.
            let request = client.request(Method::GET, format!("{origin}/v2/")).header("dockless-agent", "1");
            let probe = async move {
                if has_rival && favoured != Some(origin.as_str()) {
                    clock.sleep(head_start).await;
                }
                let sent_at = clock.monotonic();
                let status = client.send(request).await?.status();
                if status.is_server_error() {
                    return Err(RequestError::Status(status));
                }
                self.liveness.lock().note_response(sent_at, clock.monotonic());
                Ok(origin)
            };
            probes.push(probe.boxed());
        }
        let limit = head_start + patience.max(of_link);
        let first = timeout(clock, limit, select_ok(probes)).await;
        Ok(first.map_err(|_| RequestError::Timeout(limit))??.0)
    }
}
