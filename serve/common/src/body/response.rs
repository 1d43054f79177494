//! Response bodies: bytes from memory, ranges of a blob, or both.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use dockless_registry::{Delivery, Registry};
use dockless_runtime::BoxFuture;
use dockless_store::{Blob, READ_BYTES_FIRST, READ_BYTES_MAX};
use futures_util::stream::BoxStream;
use http_body::{Body, Frame, SizeHint};
use tokio::sync::mpsc;

use crate::body::BoxError;
use crate::body::blob::{ResponseBodyError, ServedBlob};
use crate::body::sendfile::{FileRange, SENDFILE_BYTES_MAX, SENDFILE_BYTES_MIN, SendfileSlot};
use crate::connection::activity::Activity;
use crate::telemetry::record::RequestRecord;

/// Frame size for readers that have not proved to be fast. A stalled reader holds one such frame in memory.
const FRAME_CAUTIOUS: usize = READ_BYTES_FIRST;

/// Frame size for fast readers.
const FRAME_FAST: usize = READ_BYTES_MAX;

/// A reader counts as fast after this many bytes without a pause. That is more than the socket buffers of both ends
/// hold by default, so the client must have read.
const FAST_AFTER: u64 = 8 << 20;

/// The body of a response. Its length is known before it is sent.
pub struct ResponseBody {
    parts: Parts,
    remaining: u64,
    activity: Option<Arc<Activity>>,
    /// Written when the response is over, however it ends.
    record: Option<Box<RequestRecord>>,
    /// Counts the bytes of a pull.
    delivery: Option<Delivery>,
}

enum Parts {
    Memory(Option<Bytes>),
    Blob(BlobPart),
    Several(VecDeque<Part>),
    /// From elsewhere, as it arrives.
    Stream(BoxStream<'static, Result<Bytes, BoxError>>),
    /// Made while it is sent.
    Made(mpsc::Receiver<Result<Bytes, ResponseBodyError>>),
}

/// Writes a body that is made while it is sent.
#[derive(Clone)]
pub struct StreamSender(mpsc::Sender<Result<Bytes, ResponseBodyError>>);

/// The client is gone.
#[derive(Clone, Copy, Debug)]
pub struct ClientGone;

impl StreamSender {
    /// Sends the next bytes. Waits while the client is slower.
    pub async fn send(&self, bytes: Bytes) -> Result<(), ClientGone> {
        self.0.send(Ok(bytes)).await.map_err(|_| ClientGone)
    }

    /// Cuts the response.
    pub async fn fail(&self, reason: &str) {
        // The client may be gone.
        let _ = self.0.send(Err(ResponseBodyError::new(reason))).await;
    }
}

/// A body of `size` bytes that is made while it is sent, and its writer. At most two pieces wait in memory.
pub fn stream(size: u64) -> (StreamSender, ResponseBody) {
    let (sender, receiver) = mpsc::channel(1);
    let parts = Parts::Made(receiver);
    let body = ResponseBody { parts, remaining: size, activity: None, record: None, delivery: None };
    (StreamSender(sender), body)
}

/// One piece of a body with several.
pub enum Part {
    /// From memory.
    Memory(Bytes),
    /// A range of a blob.
    Blob(BlobPart),
}

/// A range of a blob that is being sent.
pub struct BlobPart {
    blob: ServedBlob,
    offset: u64,
    end: u64,
    frame: usize,
    uninterrupted: u64,
    reading: Option<BoxFuture<'static, Result<Bytes, ResponseBodyError>>>,
}

impl std::fmt::Debug for ResponseBody {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ResponseBody").field("remaining", &self.remaining).finish_non_exhaustive()
    }
}

impl ResponseBody {
    /// An empty body.
    pub fn empty() -> Self {
        Self::memory(Bytes::new())
    }

    /// A body from memory.
    pub fn memory(bytes: Bytes) -> Self {
        let remaining = bytes.len() as u64;
        Self { parts: Parts::Memory(Some(bytes)), remaining, activity: None, record: None, delivery: None }
    }

    /// One range of a blob.
    pub fn blob(part: BlobPart) -> Self {
        let remaining = part.len();
        Self { parts: Parts::Blob(part), remaining, activity: None, record: None, delivery: None }
    }

    /// Several pieces in a row.
    pub fn several(parts: VecDeque<Part>) -> Self {
        let remaining = parts.iter().map(Part::len).sum();
        Self { parts: Parts::Several(parts), remaining, activity: None, record: None, delivery: None }
    }

    /// Bytes that arrive while they are sent, `remaining` in all.
    pub fn stream(stream: BoxStream<'static, Result<Bytes, BoxError>>, remaining: u64) -> Self {
        Self { parts: Parts::Stream(stream), remaining, activity: None, record: None, delivery: None }
    }

    /// Bytes that have not been sent yet.
    pub fn remaining(&self) -> u64 {
        self.remaining
    }

    /// The bytes of a body that is all in memory.
    pub fn in_memory(&mut self) -> Option<&mut Bytes> {
        if let Parts::Memory(bytes) = &mut self.parts { bytes.as_mut() } else { None }
    }

    /// Holds only one frame at a time while the socket is full.
    pub fn pace(&mut self, activity: Arc<Activity>) {
        self.activity = Some(activity);
    }

    /// Reports the sent bytes, and the end, to the record of a pull.
    pub fn track(&mut self, delivery: Delivery) {
        self.delivery = Some(delivery);
    }

    /// Ties the body to its connection and to the record of its request.
    pub fn attach(&mut self, activity: Option<Arc<Activity>>, record: Box<RequestRecord>) {
        self.activity = activity;
        self.record = Some(record);
    }
}

impl Part {
    fn len(&self) -> u64 {
        match self {
            Self::Memory(bytes) => bytes.len() as u64,
            Self::Blob(part) => part.len(),
        }
    }
}

impl BlobPart {
    /// Bytes `offset..end` of `blob`.
    pub fn new(registry: Registry, blob: Blob, offset: u64, end: u64) -> Self {
        blob.will_read(offset..end);
        Self {
            blob: ServedBlob::new(registry, blob),
            offset,
            end: end.max(offset),
            frame: FRAME_CAUTIOUS,
            uninterrupted: 0,
            reading: None,
        }
    }

    fn len(&self) -> u64 {
        self.end - self.offset
    }

    /// Chooses the size of the next frame from the reader's speed so far.
    fn adapt(&mut self, activity: &Activity) {
        if activity.take_slow() {
            self.uninterrupted = 0;
        }
        self.frame = if self.uninterrupted >= FAST_AFTER { FRAME_FAST } else { FRAME_CAUTIOUS };
    }

    /// Schedules the next range for `sendfile` and returns its placeholder. The end of a part is always read instead:
    /// the response then counts as sent only when all but its last frame is in the socket, and a file that changed is
    /// noticed before that.
    fn schedule_sendfile(&mut self, sendfile: &SendfileSlot) -> Option<Bytes> {
        let most = self.len().saturating_sub(READ_BYTES_FIRST as u64);
        let most = usize::try_from(most).unwrap_or(usize::MAX).min(SENDFILE_BYTES_MAX);
        if most < SENDFILE_BYTES_MIN {
            return None;
        }
        let left = self.blob.blob.sendable(self.offset, most);
        let range = FileRange { blob: self.blob.clone(), offset: self.offset, left, read_max: self.frame };
        let placeholder = sendfile.schedule(range)?;
        self.advance(left);
        Some(placeholder)
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<Result<Bytes, ResponseBodyError>> {
        let want = usize::try_from(self.len()).unwrap_or(usize::MAX).min(self.frame);
        let read = match &mut self.reading {
            Some(reading) => ready!(reading.as_mut().poll(context)),
            None => match self.blob.blob.try_read(self.offset, want) {
                Some(read) => self.blob.check(read),
                None => {
                    let (blob, offset) = (self.blob.clone(), self.offset);
                    let reading = self.reading.insert(Box::pin(async move { blob.read(offset, want).await }));
                    ready!(reading.as_mut().poll(context))
                }
            },
        };
        self.reading = None;
        let mut bytes = read?;
        bytes.truncate(want);
        self.advance(bytes.len());
        Poll::Ready(Ok(bytes))
    }

    fn advance(&mut self, bytes: usize) {
        self.offset += bytes as u64;
        self.uninterrupted += bytes as u64;
    }
}

impl Parts {
    /// The next frame. Moves on to the next part when one is used up.
    fn poll_next(
        &mut self,
        context: &mut Context<'_>,
        activity: Option<&Arc<Activity>>,
    ) -> Poll<Option<Result<Bytes, ResponseBodyError>>> {
        let part = match self {
            Self::Memory(bytes) => {
                return Poll::Ready(bytes.take().filter(|bytes| !bytes.is_empty()).map(Ok));
            }
            Self::Blob(part) => part,
            Self::Made(receiver) => {
                let early = || Err(ResponseBodyError::new("it ended early"));
                return receiver.poll_recv(context).map(|next| Some(next.unwrap_or_else(early)));
            }
            Self::Stream(stream) => {
                if let Some(activity) = activity {
                    ready!(activity.poll_drained(context));
                }
                let next = ready!(stream.as_mut().poll_next(context));
                return Poll::Ready(next.map(|bytes| bytes.map_err(ResponseBodyError::from)));
            }
            Self::Several(parts) => loop {
                match parts.front_mut() {
                    None => return Poll::Ready(None),
                    Some(Part::Memory(bytes)) => {
                        let bytes = std::mem::take(bytes);
                        parts.pop_front();
                        return Poll::Ready(Some(Ok(bytes)));
                    }
                    Some(Part::Blob(part)) if part.len() == 0 => drop(parts.pop_front()),
                    Some(Part::Blob(_)) => match parts.front_mut() {
                        Some(Part::Blob(part)) => break part,
                        _ => return Poll::Ready(None),
                    },
                }
            },
        };
        if part.len() == 0 {
            return Poll::Ready(None);
        }
        if let Some(activity) = activity
            && part.reading.is_none()
        {
            ready!(activity.poll_drained(context));
            part.adapt(activity);
            if let Some(placeholder) =
                activity.sendfile().and_then(|sendfile| part.schedule_sendfile(sendfile))
            {
                return Poll::Ready(Some(Ok(placeholder)));
            }
        }
        part.poll_read(context).map(Some)
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = ResponseBodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ResponseBodyError>>> {
        let this = &mut *self;
        if this.remaining == 0 {
            return Poll::Ready(None);
        }
        let next = ready!(this.parts.poll_next(context, this.activity.as_ref()));
        Poll::Ready(next.map(|bytes| {
            if let Err(error) = &bytes {
                tracing::error!(%error, "cannot complete a response; closing the connection");
            }
            let bytes = bytes?;
            if let Some(activity) = &this.activity {
                activity.frame_queued();
            }
            this.remaining = this.remaining.saturating_sub(bytes.len() as u64);
            if let Some(record) = &mut this.record {
                record.sent(bytes.len(), this.remaining);
            }
            if let Some(delivery) = &this.delivery {
                delivery.sent(bytes.len());
            }
            Ok(Frame::data(bytes))
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining)
    }
}
