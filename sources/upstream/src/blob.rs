//! Downloads a blob from a registry. After an interruption, continues at the same offset.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use dockless_registry::SourceError;
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use reqwest::Response;

use crate::client::{Request, SPOOL_MAX, STALL_MAX, UpstreamClient};

/// The maximum number of consecutive interruptions without progress.
const BREAKS_MAX: u32 = 4;

/// The pause after the first interruption. Doubles after each further one.
const REST_MIN: Duration = Duration::from_millis(250);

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
    /// The current response, and the offset of its next byte.
    answer: Option<(Response, u64)>,
    breaks: u32,
}

impl Download {
    /// Starts a download with the response to its first request.
    pub(crate) fn begin(
        client: Arc<UpstreamClient>,
        (repository, rest): (String, String),
        size: u64,
        answer: Response,
    ) -> BoxStream<'static, Result<Bytes, SourceError>> {
        let download =
            Self { client, repository, rest, size, offset: 0, answer: Some((answer, 0)), breaks: 0 };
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
                    self.breaks = 0;
                    return Ok(Some(bytes));
                }
                Err(why) => why,
            };
            self.answer = None;
            self.breaks += 1;
            let (upstream, at, size) = (self.client.address.name(), self.offset, self.size);
            tracing::info!(%upstream, blob = %self.rest, at, size, %why, "a transfer was interrupted");
            if self.breaks > BREAKS_MAX {
                return Err(self.client.unavailable(&why));
            }
            self.client.runtime.clock.sleep(REST_MIN * 2_u32.pow(self.breaks - 1)).await;
        }
        Ok(None)
    }

    /// The next new bytes.
    async fn receive(&mut self) -> Result<Bytes, String> {
        let (answer, at) = match &mut self.answer {
            Some(answer) => answer,
            None => {
                let answer = self.go_on().await?;
                self.answer.insert(answer)
            }
        };
        // If a new connection is silent too, the server is busy, and another request would only make it start over.
        let limit = if self.offset < TRICKLED_BYTES_MAX || self.breaks > 0 { SPOOL_MAX } else { STALL_MAX };
        loop {
            let mut bytes = self.client.next(answer, limit).await?.ok_or("returned an incomplete blob")?;
            let known = (self.offset - *at).min(bytes.len() as u64);
            *at += bytes.len() as u64;
            if *at > self.size {
                return Err("sent more bytes than the blob has".to_owned());
            }
            bytes.advance(usize::try_from(known).unwrap_or(usize::MAX));
            if !bytes.is_empty() {
                return Ok(bytes);
            }
        }
    }

    /// Requests the missing bytes. Returns the response and the offset of its first byte, because not all registries
    /// support ranges.
    async fn go_on(&self) -> Result<(Response, u64), String> {
        let range = HeaderValue::from_str(&format!("bytes={}-", self.offset))
            .map_err(|_| "does not support this range")?;
        let headers: HeaderMap = [(header::RANGE, range)].into_iter().filter(|_| self.offset > 0).collect();
        let (repository, rest) = (self.repository.as_str(), self.rest.as_str());
        let answer = self.client.send(Request { method: Method::GET, repository, rest, headers }).await;
        let answer = answer.map_err(|error| error.to_string())?.ok_or("has deleted the blob")?;
        if answer.status() != StatusCode::PARTIAL_CONTENT {
            return Ok((answer, 0));
        }
        let range = answer.headers().get(header::CONTENT_RANGE).and_then(|range| range.to_str().ok());
        let first = range.and_then(|range| range.strip_prefix("bytes ")?.split('-').next()?.parse().ok());
        match first.filter(|first| *first <= self.offset) {
            Some(first) => Ok((answer, first)),
            None => Err("sent another range than requested".to_owned()),
        }
    }
}
