//! Resumes a download at an offset, whether or not the server supports ranges.

use std::error::Error;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use dockless_runtime::{Clock, timeout};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use hyper::body::Body;

use crate::root_cause;

/// Why a download stopped. Each message continues a sentence whose subject is the server.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DownloadError {
    /// The response begins after the requested offset.
    #[error("sent another range than requested")]
    WrongRange,
    /// No bytes arrived for this long.
    #[error("sent nothing for {0:?}")]
    Stalled(Duration),
    /// The connection failed.
    #[error("broke off: {0}")]
    Interrupted(String),
    /// The response goes beyond the end of the content.
    #[error("sent more bytes than the blob has")]
    TooLong,
    /// The response ended before the content did.
    #[error("returned an incomplete blob")]
    Incomplete,
}

/// The request headers for the content from `offset` on.
#[must_use]
pub fn range_from(offset: u64) -> HeaderMap {
    let range = HeaderValue::try_from(format!("bytes={offset}-")).ok().filter(|_| offset > 0);
    range.map(|range| (header::RANGE, range)).into_iter().collect()
}

/// The body of the response to a request with [`range_from`]. The bytes are not verified.
pub struct ResumedBody<B> {
    body: B,
    /// The offset of the next byte of the response.
    position: u64,
    /// The bytes before this offset are skipped.
    offset: u64,
    size_max: u64,
    received: u64,
}

impl<B: Body<Data = Bytes, Error: Error + 'static> + Unpin> ResumedBody<B> {
    /// Reads a successful response from `offset` on. The whole content has at most `size_max` bytes.
    ///
    /// # Errors
    /// [`DownloadError::WrongRange`].
    pub fn new(response: Response<B>, offset: u64, size_max: u64) -> Result<Self, DownloadError> {
        let first = |range: &HeaderValue| {
            range.to_str().ok()?.strip_prefix("bytes ")?.split('-').next()?.parse().ok()
        };
        let position = match response.status() {
            StatusCode::PARTIAL_CONTENT => {
                response.headers().get(header::CONTENT_RANGE).map_or(Some(offset), first)
            }
            _ => Some(0),
        };
        let position = position.filter(|position| *position <= offset).ok_or(DownloadError::WrongRange)?;
        Ok(Self { body: response.into_body(), position, offset, size_max, received: 0 })
    }

    /// The next bytes, never empty; `None` at the end of the response.
    ///
    /// # Errors
    /// [`DownloadError`], also if nothing arrives for `stall_max`.
    pub async fn next(
        &mut self,
        clock: &dyn Clock,
        stall_max: Duration,
    ) -> Result<Option<Bytes>, DownloadError> {
        loop {
            let frame = timeout(clock, stall_max, self.body.frame()).await;
            let Some(frame) = frame.map_err(|_| DownloadError::Stalled(stall_max))? else { return Ok(None) };
            let frame = frame.map_err(|error| DownloadError::Interrupted(root_cause(&error).to_string()))?;
            let mut bytes = frame.into_data().unwrap_or_default();
            let skipped = usize::try_from(self.offset.saturating_sub(self.position)).unwrap_or(usize::MAX);
            self.received += bytes.len() as u64;
            self.position += bytes.len() as u64;
            if self.position > self.size_max {
                return Err(DownloadError::TooLong);
            }
            if skipped < bytes.len() {
                bytes.advance(skipped);
                return Ok(Some(bytes));
            }
        }
    }

    /// The number of bytes that arrived since the last call, including skipped ones.
    pub fn take_received(&mut self) -> u64 {
        std::mem::take(&mut self.received)
    }
}
