//! Reads a request body up to delimiters, with bounded memory.

use bytes::{Buf as _, Bytes};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use http_body_util::BodyExt as _;
use memchr::memmem;
use s3s::{S3Error, S3Result, s3_error};

use crate::error::of_body;
use crate::service::RequestBody;

/// The bytes of a request body.
pub(crate) type ByteStream = BoxStream<'static, S3Result<Bytes>>;

/// A body that is being parsed.
pub(crate) struct Input {
    stream: ByteStream,
    buffer: Bytes,
}

impl Input {
    pub(crate) fn new(body: RequestBody) -> Self {
        let stream = body.into_data_stream().map_err(|error| of_body(&error)).fuse().boxed();
        Self { stream, buffer: Bytes::new() }
    }

    /// Appends to the buffer; false at the end of the body.
    async fn fill(&mut self) -> S3Result<bool> {
        let Some(more) = self.stream.try_next().await? else { return Ok(false) };
        self.buffer = if self.buffer.is_empty() { more } else { [&self.buffer[..], &more].concat().into() };
        Ok(true)
    }

    /// The next bytes, at most `max`; `None` at the end of the body.
    pub(crate) async fn take(&mut self, max: usize) -> S3Result<Option<Bytes>> {
        while self.buffer.is_empty() {
            if !self.fill().await? {
                return Ok(None);
            }
        }
        Ok(Some(self.buffer.split_to(max.min(self.buffer.len()))))
    }

    /// The next bytes before `delimiter`; `None` once it is reached, which consumes it.
    pub(crate) async fn before(&mut self, delimiter: &[u8]) -> S3Result<Option<Bytes>> {
        loop {
            let length = match memmem::find(&self.buffer, delimiter) {
                Some(0) => {
                    self.buffer.advance(delimiter.len());
                    return Ok(None);
                }
                Some(at) => at,
                // The end of the buffer may be the start of the delimiter.
                None => self.buffer.len().saturating_sub(delimiter.len() - 1),
            };
            if length > 0 {
                return Ok(Some(self.buffer.split_to(length)));
            }
            if !self.fill().await? {
                return Err(incomplete());
            }
        }
    }

    /// The text up to `delimiter`; `None` if it is longer than `max` bytes or not UTF-8.
    pub(crate) async fn text(&mut self, delimiter: &[u8], max: usize) -> S3Result<Option<String>> {
        let mut text = Vec::new();
        while let Some(bytes) = self.before(delimiter).await? {
            if text.len() + bytes.len() > max {
                return Ok(None);
            }
            text.extend_from_slice(&bytes);
        }
        Ok(String::from_utf8(text).ok())
    }
}

pub(crate) fn incomplete() -> S3Error {
    s3_error!(IncompleteBody, "the body ends too early")
}
