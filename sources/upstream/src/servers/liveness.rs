//! Tells servers that are away from servers that are slow.
//!
//! A late response proves nothing: a server may be hashing a password, or waiting for another member. So all servers
//! get a request that needs no work, and they count as away only if none answers it.

use std::time::Duration;

use dockless_runtime::timeout;
use futures_util::FutureExt as _;
use futures_util::future::select_ok;
use http::Method;

use super::Servers;
use crate::error::RequestError;

/// How long a request may go unanswered before the first probe, and the pause between later ones.
const PROBE_AFTER: Duration = Duration::from_millis(150);
const PROBE_EVERY: Duration = Duration::from_secs(1);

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

    /// Ends when no server answers a probe within `patience`, or within the longer time that the link needs.
    pub async fn until_away(&self, patience: Duration) -> RequestError {
        let clock = &*self.runtime.clock;
        let mut pause = PROBE_AFTER;
        loop {
            let since = clock.monotonic();
            clock.sleep(pause).await;
            pause = PROBE_EVERY;
            let is_silent = || self.liveness.lock().answered_at.is_none_or(|at| at <= since);
            if !is_silent() {
                continue;
            }
            let usual = self.liveness.lock().response_time.unwrap_or_default();
            let limit = patience.max((usual * RESPONSE_TIMES).min(PROBE_MAX));
            let probed = timeout(clock, limit, self.probe()).await;
            if let Err(why) = probed.unwrap_or(Err(RequestError::Timeout(limit)))
                && is_silent()
            {
                self.note_failure(&why);
                return why;
            }
        }
    }

    async fn probe(&self) -> Result<(), RequestError> {
        self.check_token()?;
        let (clock, client) = (&*self.runtime.clock, &self.clients().pooled);
        let origins = self.origins.lock().clone();
        let sent_at = clock.monotonic();
        let mut probes = Vec::new();
        for origin in origins {
            // A server that was removed from its cluster answers 503 to this header.
            let request = client.request(Method::GET, format!("{origin}/v2/")).header("dockless-agent", "1");
            let probe = async move {
                let status = client.send(request).await?.status();
                if status.is_server_error() { Err(RequestError::Status(status)) } else { Ok(()) }
            };
            probes.push(probe.boxed());
        }
        select_ok(probes).await?;
        self.liveness.lock().note_response(sent_at, clock.monotonic());
        Ok(())
    }
}
