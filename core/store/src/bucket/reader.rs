//! Read-ahead for a blob in a bucket, where each request costs a round trip and each connection has a limited rate.
//!
//! A piece is the unit in which a blob is verified. A span is the range of one request, and consists of whole pieces.
//!
//! A sequential reader has a window of spans that are fetched in parallel. The window doubles whenever the reader has
//! to wait. Other reads fetch only the piece that they need.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dockless_runtime::async_trait;
use futures_util::FutureExt as _;
use futures_util::future::Shared;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::object::{Object, Pieces};
use crate::blob::{Blob, BlobRead};
use crate::chain::{PIECE_BYTES_MAX, piece_bytes};
use crate::error::StoreError;

/// The length of one request: a multiple of every piece length.
pub(super) const SPAN_BYTES: u64 = PIECE_BYTES_MAX;

/// The maximum number of spans that all readers together hold: 256 MiB. Beyond that, a reader gets one piece at a time.
pub(super) const SPANS_MAX: usize = 64;

/// This many of the [`SPANS_MAX`] spans are reserved for the first `WINDOW_MIN` spans of each window, so that a few
/// readers cannot take all spans.
const SPANS_RESERVED: usize = 32;

/// The initial size of a window, in spans.
const WINDOW_MIN: usize = 2;
/// The maximum size of a window, in spans. For comparison, Amazon's own client uses 10 connections.
const WINDOW_MAX: usize = 16;

/// How many unfinished spans are kept when a read jumps to an offset outside all spans. They may still be needed,
/// because clones of a [`Blob`] read at different offsets.
const KEPT_AFTER_JUMP: usize = 3;

type Fetch = Shared<oneshot::Receiver<Result<Pieces, StoreError>>>;

/// A range that is fetched with one request. Dropping it cancels the request.
struct Span {
    range: Range<u64>,
    fetch: Fetch,
    /// Whether its last byte was read.
    is_consumed: bool,
    _permit: Option<OwnedSemaphorePermit>,
}

#[derive(Default)]
struct State {
    spans: Vec<Span>,
    window: usize,
    /// What [`Blob::will_read`] announced.
    announced: Option<Range<u64>>,
    /// The range of the latest consecutive reads.
    streak: Range<u64>,
}

/// One reader of a blob.
pub(super) struct Reader {
    object: Arc<Object>,
    state: Mutex<State>,
}

impl Reader {
    pub(super) fn open(object: Arc<Object>) -> Blob {
        let state = Mutex::new(State { window: WINDOW_MIN, ..State::default() });
        Blob::new(object.size, Arc::new(Self { object, state }))
    }

    fn start(&self, range: Range<u64>, permit: Option<OwnedSemaphorePermit>) -> Span {
        let (mut sender, receiver) = oneshot::channel();
        let fetching = self.object.clone().fetch(range.clone());
        self.object.access.runtime.spawn("read from the bucket", async move {
            tokio::select! {
                fetched = fetching => drop(sender.send(fetched)),
                () = sender.closed() => {}
            }
        });
        Span { range, fetch: receiver.shared(), is_consumed: false, _permit: permit }
    }

    /// Fills the window from `offset` on. Returns the start and the request of the span that contains `offset`.
    fn request(&self, offset: u64) -> (u64, Fetch) {
        let size = self.object.size;
        let piece = piece_bytes(self.object.size);
        let budget = &self.object.access.read_ahead;
        let find = |spans: &[Span], at: u64| spans.iter().position(|span| span.range.contains(&at));
        let mut state = self.state.lock();
        let State { spans, window, announced, streak } = &mut *state;
        spans.retain(|span| !span.is_consumed || span.range.contains(&offset));
        if find(spans, offset).is_none() {
            spans.drain(..spans.len().saturating_sub(KEPT_AFTER_JUMP));
        }
        // The offset up to which to read ahead; 0 means no read-ahead.
        let end = match announced {
            Some(range) if range.contains(&offset) => range.end,
            // Without an announced range, read ahead in proportion to the consecutive bytes read so far.
            _ if streak.end == offset && offset - streak.start > piece => {
                offset + 8 * (offset - streak.start)
            }
            _ => 0,
        };
        let piece_start = offset - offset % piece;
        let end = end.min(size).next_multiple_of(piece).min(size);

        // Start a request for each span of the window that has none.
        let mut at = piece_start;
        for position in 0..*window {
            if let Some(index) = find(spans, at) {
                at = spans[index].range.end;
                continue;
            }
            if at >= end {
                break;
            }
            let may_use_reserve = position < WINDOW_MIN;
            if !may_use_reserve && budget.available_permits() <= SPANS_RESERVED {
                break;
            }
            let Ok(permit) = budget.clone().try_acquire_owned() else { break };
            let range = at..(at + SPAN_BYTES).min(if announced.is_some() { end } else { size });
            at = range.end;
            spans.push(self.start(range, Some(permit)));
        }

        // Without read-ahead, fetch only the piece with the offset.
        let index = find(spans, offset).unwrap_or_else(|| {
            spans.push(self.start(piece_start..size.min(piece_start + piece), None));
            spans.len() - 1
        });
        (spans[index].range.start, spans[index].fetch.clone())
    }

    /// Takes bytes from the span that begins at `span_start`; `None` if the piece at `offset` is damaged.
    fn take(&self, span_start: u64, pieces: &Pieces, offset: u64, max: usize) -> Option<Bytes> {
        let length = piece_bytes(self.object.size);
        let piece = pieces[((offset - span_start) / length) as usize].as_ref()?;
        let from = (offset % length) as usize;
        let bytes = piece.slice(from..piece.len().min(from + max));
        let end = offset + bytes.len() as u64;
        let mut state = self.state.lock();
        state.streak = if state.streak.end == offset { state.streak.start..end } else { offset..end };
        for span in &mut state.spans {
            if span.range.end == end {
                span.is_consumed = true;
            }
        }
        Some(bytes)
    }
}

#[async_trait]
impl BlobRead for Reader {
    fn will_read(&self, range: Range<u64>) {
        self.state.lock().announced = Some(range);
    }

    async fn signed_url(&self) -> Option<String> {
        let Object { access, digest, .. } = &*self.object;
        access.sign(digest).await.unwrap_or_else(|error| {
            tracing::warn!(%digest, %error, "cannot sign the address of a blob; this node sends it instead");
            None
        })
    }

    fn try_read(&self, offset: u64, max: usize) -> Option<Result<Bytes, StoreError>> {
        let (span_start, fetch) = self.request(offset);
        // An unfinished or failed request is left to `read`.
        let Some(Ok(Ok(pieces))) = fetch.now_or_never() else { return None };
        self.take(span_start, &pieces, offset, max).map(Ok)
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        if let Some(read) = self.try_read(offset, max) {
            return read;
        }
        {
            let mut state = self.state.lock();
            state.window = WINDOW_MAX.min(2 * state.window);
        }
        let (span_start, fetch) = self.request(offset);
        let fetched = fetch.await.unwrap_or_else(|_| Err(StoreError::Io("the node is stopping".into())));
        // Drop all spans after a failure, so that the next read sends a new request.
        let pieces = fetched.inspect_err(|_| self.state.lock().spans.clear())?;
        match self.take(span_start, &pieces, offset, max) {
            Some(bytes) => Ok(bytes),
            None => Err(self.object.damaged().await),
        }
    }
}
