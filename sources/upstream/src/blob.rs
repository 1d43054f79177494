//! Downloads a blob from a registry. After an interruption, continues at the same offset.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_http::{DownloadError, ResumedBody, range_from};
use dockless_registry::SourceError;
use dockless_runtime::Backoff;
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use http::Method;
use reqwest::{Body, Response};

use crate::client::{Request, SPOOL_MAX, STALL_MAX, UpstreamClient};

/// The maximum number of consecutive interruptions without progress.
const BREAKS_MAX: u32 = 4;

/// The delays after consecutive interruptions.
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(2));

/// Until this many bytes have arrived, silence means spooling. Virus scanners send the headers and a few bytes early.
const TRICKLED_BYTES_MAX: u64 = 64 << 10;

/// A download with a known size.
pub(crate) struct Download {
    client: Arc<UpstreamClient>,
    repository: String,
    /// The part of the path after the repository.
    rest: String,
    size: u64,
    /// The number of received bytes.
    offset: u64,
    /// The current response.
    body: Option<ResumedBody<Body>>,
    breaks: u32,
    backoff: Backoff,
}

impl Download {
    /// Starts a download with the response to its first request.
    pub(crate) fn begin(
        client: Arc<UpstreamClient>,
        (repository, rest): (String, String),
        size: u64,
        answer: Response,
    ) -> BoxStream<'static, Result<Bytes, SourceError>> {
        let body = ResumedBody::new(answer.into(), 0, size).ok();
        let download = Self { client, repository, rest, size, offset: 0, body, breaks: 0, backoff: RETRY };
        let bytes = stream::try_unfold(download, |mut download| async move {
            Ok(download.next().await?.map(|bytes| (bytes, download)))
        });
        bytes.boxed()
    }

    async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        while self.offset < self.size {
            let why = match self.receive().await {
                Ok(bytes) => {
                    self.offset += bytes.len() as u64;
                    (self.breaks, self.backoff) = (0, RETRY);
                    return Ok(Some(bytes));
                }
                Err(why) => why,
            };
            self.body = None;
            self.breaks += 1;
            let (upstream, at, size) = (self.client.address.name(), self.offset, self.size);
            tracing::info!(%upstream, blob = %self.rest, at, size, %why, "a transfer was interrupted");
            if self.breaks > BREAKS_MAX {
                return Err(self.client.unavailable(&why));
            }
            let runtime = &self.client.runtime;
            runtime.clock.sleep(self.backoff.next_delay(&*runtime.entropy)).await;
        }
        Ok(None)
    }

    /// The next new bytes.
    async fn receive(&mut self) -> Result<Bytes, String> {
        let body = match &mut self.body {
            Some(body) => body,
            None => {
                let (repository, rest, headers) = (&*self.repository, &*self.rest, range_from(self.offset));
                let response =
                    self.client.send(Request { method: Method::GET, repository, rest, headers }).await;
                let response = response.map_err(|error| error.to_string())?.ok_or("has deleted the blob")?;
                let body = ResumedBody::new(response.into(), self.offset, self.size);
                self.body.insert(body.map_err(|error| error.to_string())?)
            }
        };
        // If a new connection is silent too, the server is busy, and another request would only make it start over.
        let limit = if self.offset < TRICKLED_BYTES_MAX || self.breaks > 0 { SPOOL_MAX } else { STALL_MAX };
        let next = body.next(&*self.client.runtime.clock, limit).await;
        self.client.count_received(body.take_received());
        next.and_then(|bytes| bytes.ok_or(DownloadError::Incomplete)).map_err(|error| error.to_string())
    }
}
