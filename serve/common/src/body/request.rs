//! Request bodies: read frame by frame with an idle timeout, and counted.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dockless_runtime::{Clock, timeout};
use futures_util::FutureExt;
use http::{HeaderMap, header};
use http_body::{Body, Frame};
use http_body_util::BodyExt;
use http_body_util::combinators::BoxBody;

use crate::body::BoxError;
use crate::connection::activity::Activity;
use crate::telemetry::metrics::HttpMetrics;

/// Why a request body could not be read.
#[derive(Debug)]
pub enum RequestBodyError {
    /// No bytes arrived for too long.
    Idle,
    /// It is longer than this many bytes, the limit.
    TooLarge(usize),
    /// The connection was lost, or the framing is invalid.
    Broken(String),
}

/// The body of one request.
pub struct RequestBody {
    body: Option<BoxBody<Bytes, BoxError>>,
    activity: Option<Arc<Activity>>,
    clock: Arc<dyn Clock>,
    idle_timeout: Duration,
    metrics: Arc<HttpMetrics>,
    length: Option<u64>,
    received: u64,
    copy: Option<Arc<OnceLock<Bytes>>>,
}

impl RequestBody {
    /// Wraps the body of a request with `headers`. `activity` is told when the body waits for bytes.
    pub fn new<B>(
        body: B,
        headers: &HeaderMap,
        activity: Option<Arc<Activity>>,
        clock: &Arc<dyn Clock>,
        idle_timeout: Duration,
        metrics: &Arc<HttpMetrics>,
    ) -> Self
    where
        B: Body<Data = Bytes> + Send + Sync + 'static,
        B::Error: Into<BoxError>,
    {
        let length = headers.get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
        let body = (!body.is_end_stream()).then(|| body.map_err(Into::into).boxed());
        Self {
            body,
            activity,
            clock: clock.clone(),
            idle_timeout,
            metrics: metrics.clone(),
            length,
            received: 0,
            copy: None,
        }
    }

    /// The length that the client announced.
    pub fn length(&self) -> Option<u64> {
        self.length
    }

    /// Whether the body has been read to its end.
    pub fn is_finished(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    /// Takes the body away, for code that reads it in a task of its own. What is left counts as read to its end.
    pub fn take(&mut self) -> Self {
        Self {
            body: self.body.take(),
            activity: self.activity.clone(),
            clock: self.clock.clone(),
            idle_timeout: self.idle_timeout,
            metrics: self.metrics.clone(),
            length: self.length,
            received: self.received,
            copy: None,
        }
    }

    /// The next bytes; `None` at the end. Cancellation-safe.
    pub async fn next(&mut self) -> Option<Result<Bytes, RequestBodyError>> {
        loop {
            let body = self.body.as_mut()?;
            // Bytes that are already here need no timer.
            let frame = match body.frame().now_or_never() {
                Some(frame) => frame,
                None => {
                    match timeout(&*self.clock, self.idle_timeout, next_frame(body, self.activity.as_deref()))
                        .await
                    {
                        Ok(frame) => frame,
                        Err(_) => return Some(Err(RequestBodyError::Idle)),
                    }
                }
            };
            match frame {
                None => {
                    self.body = None;
                    return None;
                }
                Some(Err(error)) => {
                    self.body = None;
                    return Some(Err(RequestBodyError::Broken(error.to_string())));
                }
                Some(Ok(frame)) => {
                    // Trailers are ignored.
                    if let Ok(bytes) = frame.into_data()
                        && !bytes.is_empty()
                    {
                        self.received += bytes.len() as u64;
                        self.metrics.received(bytes.len());
                        return Some(Ok(bytes));
                    }
                }
            }
        }
    }

    /// The whole body, if it is at most `bytes_max` long.
    pub async fn collect(&mut self, bytes_max: usize) -> Result<Bytes, RequestBodyError> {
        if self.length.is_some_and(|length| length > bytes_max as u64) {
            return Err(RequestBodyError::TooLarge(bytes_max));
        }
        let mut whole = BytesMut::new();
        while let Some(bytes) = self.next().await.transpose()? {
            if whole.len() + bytes.len() > bytes_max {
                return Err(RequestBodyError::TooLarge(bytes_max));
            }
            whole.extend_from_slice(&bytes);
        }
        let whole = whole.freeze();
        if let Some(copy) = &self.copy {
            copy.get_or_init(|| whole.clone());
        }
        Ok(whole)
    }

    /// Receives what [`RequestBody::collect`] reads, for the audit log.
    pub fn copy(&mut self) -> Arc<OnceLock<Bytes>> {
        self.copy.get_or_insert_default().clone()
    }

    /// Bytes received so far.
    pub fn received(&self) -> u64 {
        self.received
    }
}

/// The next frame. Tells `activity` each time that it has to be waited for.
async fn next_frame(
    body: &mut BoxBody<Bytes, BoxError>,
    activity: Option<&Activity>,
) -> Option<Result<Frame<Bytes>, BoxError>> {
    poll_fn(|context| {
        let frame = Pin::new(&mut *body).poll_frame(context);
        if frame.is_pending()
            && let Some(activity) = activity
        {
            activity.want_body();
        }
        frame
    })
    .await
}
