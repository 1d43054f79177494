//! The stream between a socket and hyper. It enforces the time limits of heads and idle sockets, detects clients that
//! are gone, closes slowly when a request body is unread, and replaces hyper's own error responses.

mod read;
mod write;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_runtime::{BoxFuture, Clock};

use self::read::DetectedProtocol;

#[cfg(test)]
pub(super) use self::read::GONE_AFTER;
use super::limit::Limit;
use dockless_common::connection::activity::Activity;

/// The time limits of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamLimits {
    /// From the start to the first byte of a request.
    pub(crate) keep_alive_timeout: Duration,
    /// From the first to the last byte of a request head.
    pub(crate) header_timeout: Duration,
    /// For a client that does not read its response.
    pub(crate) idle_timeout: Duration,
}

/// A connection as hyper sees it.
pub(crate) struct Stream<S> {
    inner: S,
    /// Bytes that were read but not consumed.
    ahead: Bytes,
    activity: Arc<Activity>,
    clock: Arc<dyn Clock>,
    limits: StreamLimits,
    protocol: DetectedProtocol,
    /// The deadline of the request head that is arriving, with the number of heads read when it was set. In HTTP/2, the
    /// deadline of an idle connection, with its progress counter.
    head: Option<(Limit, u64)>,
    /// The client half-closed the connection while a reader still wanted bytes.
    wanted_more: bool,
    /// The end of the stream is kept from hyper until the socket has taken the rest of a response.
    ends_after_flush: bool,
    /// Until when a response must begin for a client that half-closed the connection.
    closed: Option<Limit>,
    /// The deadline of a full socket, and when it became full.
    full: Option<(Limit, Duration)>,
    /// The timer of a slow close, and how many more bytes are discarded.
    linger: Option<(BoxFuture<'static, ()>, u64)>,
    /// What is left to write in place of hyper's error response, and the length of that response.
    replacement: Option<(Vec<u8>, usize)>,
}

impl<S> Stream<S> {
    /// Wraps an accepted connection; for TLS, the decrypted stream.
    pub(crate) fn new(
        inner: S,
        activity: Arc<Activity>,
        clock: Arc<dyn Clock>,
        limits: StreamLimits,
    ) -> Self {
        let head = Some((Limit::new(&clock, limits.keep_alive_timeout), 0));
        Self {
            inner,
            ahead: Bytes::new(),
            activity,
            clock,
            limits,
            protocol: DetectedProtocol::Preface(0),
            head,
            wanted_more: false,
            ends_after_flush: false,
            closed: None,
            full: None,
            linger: None,
            replacement: None,
        }
    }

    /// Returns bytes to the stream; they are read again first.
    pub(crate) fn put_back(&mut self, bytes: Bytes) {
        self.ahead = bytes;
    }
}
