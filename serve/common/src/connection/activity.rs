//! What a connection is doing, shared by the stream below hyper and the bodies above it.
//!
//! hyper asks a body for more while earlier frames still wait for the socket. A body that checks here first holds
//! one frame for a slow reader instead of a queue of them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;

use crate::body::sendfile::SendfileSlot;

/// The activity of one connection.
#[derive(Debug, Default)]
pub struct Activity {
    /// Some frames handed to hyper have not reached the socket.
    pending: AtomicBool,
    /// The body that waits for them.
    waiting: AtomicWaker,
    /// The socket has been full for long since the last check.
    slow: AtomicBool,
    /// Request heads read so far.
    heads: AtomicU64,
    /// Requests that are not finished.
    active: AtomicUsize,
    /// Those of them whose response has begun.
    responding: AtomicUsize,
    /// A request waits for bytes of its body, and none have arrived since.
    body_wanted: AtomicBool,
    /// The stream, when it waits for someone to want bytes.
    wanted: AtomicWaker,
    /// Grows with each request head, response start, response frame, and end.
    progress: AtomicU64,
    /// The peer may still be sending a body that nobody reads: close slowly, so that it receives the response.
    linger: AtomicBool,
    /// No request is in progress, and hyper only waits for the next head.
    is_idle: AtomicBool,
    /// Set if the stream can send files.
    sendfile: Option<Arc<SendfileSlot>>,
}

impl Activity {
    /// For a connection whose stream sends the ranges that are due in `sendfile`.
    pub fn with_sendfile(sendfile: Arc<SendfileSlot>) -> Self {
        Self { sendfile: Some(sendfile), ..Self::default() }
    }

    /// Where bodies schedule file ranges, if the stream can send files.
    pub fn sendfile(&self) -> Option<&SendfileSlot> {
        self.sendfile.as_deref()
    }

    /// A frame was handed to hyper.
    pub(crate) fn frame_queued(&self) {
        self.pending.store(true, Ordering::Release);
    }

    /// Whether hyper may be writing bytes of a body.
    pub fn holds_frames(&self) -> bool {
        self.pending.load(Ordering::Acquire)
    }

    /// Ready once all frames are in the socket.
    pub(crate) fn poll_drained(&self, context: &mut Context<'_>) -> Poll<()> {
        if !self.pending.load(Ordering::Acquire) {
            return Poll::Ready(());
        }
        self.waiting.register(context.waker());
        // The flush may have happened between the check and the registration.
        if self.pending.load(Ordering::Acquire) { Poll::Pending } else { Poll::Ready(()) }
    }

    /// The socket accepted everything that hyper had.
    pub fn flushed(&self) {
        if self.pending.swap(false, Ordering::AcqRel) {
            self.waiting.wake();
        }
    }

    /// The socket has been full for long.
    pub fn mark_slow(&self) {
        self.slow.store(true, Ordering::Relaxed);
    }

    /// Whether the socket has been full for long since the last call.
    pub(crate) fn take_slow(&self) -> bool {
        self.slow.swap(false, Ordering::Relaxed)
    }

    /// A request head was read. The request lasts until the guard is dropped.
    pub fn head_read(self: &Arc<Self>) -> ActiveRequest {
        self.heads.fetch_add(1, Ordering::Relaxed);
        self.active.fetch_add(1, Ordering::Relaxed);
        self.bytes_arrived();
        self.progress.fetch_add(1, Ordering::Relaxed);
        ActiveRequest { activity: self.clone(), responding: false }
    }

    /// Whether a request is in progress.
    pub fn is_active(&self) -> bool {
        self.active.load(Ordering::Relaxed) > 0
    }

    /// A request has read all of its body that is here, and waits for more.
    pub(crate) fn want_body(&self) {
        self.body_wanted.store(true, Ordering::Release);
        self.wanted.wake();
    }

    /// Bytes arrived. Whether more are wanted is known once they were read.
    pub fn bytes_arrived(&self) {
        self.body_wanted.store(false, Ordering::Release);
    }

    /// Whether someone has waited for bytes of a body or of a request head since the last call. If not, wakes `context`
    /// when someone does.
    pub fn take_wants_bytes(&self, context: &Context<'_>) -> bool {
        self.wanted.register(context.waker());
        self.body_wanted.swap(false, Ordering::AcqRel) || !self.is_active()
    }

    /// What the connection waits for.
    pub fn waits_for(&self) -> WaitsFor {
        let (active, responding) =
            (self.active.load(Ordering::Relaxed), self.responding.load(Ordering::Relaxed));
        if active > responding {
            WaitsFor::Server
        } else if active > 0 {
            WaitsFor::Reader
        } else {
            WaitsFor::Request
        }
    }

    /// A counter that stands still while nothing happens on the connection.
    pub fn progress(&self) -> u64 {
        self.progress.load(Ordering::Relaxed)
    }

    /// Request heads read so far.
    pub fn heads(&self) -> u64 {
        self.heads.load(Ordering::Relaxed)
    }

    /// Whether hyper only waits for the next request head. Up to date between two polls of hyper.
    pub fn is_idle(&self) -> bool {
        self.is_idle.load(Ordering::Relaxed)
    }

    /// Set by the stream on each read and write.
    pub fn set_idle(&self, is_idle: bool) {
        self.is_idle.store(is_idle, Ordering::Relaxed);
    }

    /// A request body was left unread.
    pub fn ask_linger(&self) {
        self.linger.store(true, Ordering::Relaxed);
    }

    /// Whether a request body was left unread.
    pub fn wants_linger(&self) -> bool {
        self.linger.load(Ordering::Relaxed)
    }
}

/// Who has to act next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitsFor {
    /// The server, for at least one request.
    Server,
    /// The client has to read a response.
    Reader,
    /// The client has to send a request.
    Request,
}

/// A request in progress.
#[derive(Debug)]
pub struct ActiveRequest {
    activity: Arc<Activity>,
    responding: bool,
}

impl ActiveRequest {
    /// The response begins.
    pub fn response_began(&mut self) {
        if !std::mem::replace(&mut self.responding, true) {
            self.activity.responding.fetch_add(1, Ordering::Relaxed);
            self.made_progress();
        }
    }

    /// A part of the response was handed over.
    pub(crate) fn made_progress(&self) {
        self.activity.progress.fetch_add(1, Ordering::Relaxed);
    }
}

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        if self.responding {
            self.activity.responding.fetch_sub(1, Ordering::Relaxed);
        }
        self.activity.active.fetch_sub(1, Ordering::AcqRel);
        self.activity.wanted.wake();
        self.made_progress();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::poll_fn;

    use super::*;

    #[test]
    fn waits_for_names_who_has_to_act() {
        let activity = Arc::new(Activity::default());
        assert_eq!(activity.waits_for(), WaitsFor::Request);
        let (mut first, second) = (activity.head_read(), activity.head_read());
        first.response_began();
        assert_eq!(activity.waits_for(), WaitsFor::Server, "one of two has no response yet");
        drop(second);
        assert_eq!(activity.waits_for(), WaitsFor::Reader);
        let before = activity.progress();
        first.made_progress();
        assert_ne!(activity.progress(), before);
        drop(first);
        assert_eq!(activity.waits_for(), WaitsFor::Request);
    }

    #[test]
    fn a_body_waits_until_its_last_frame_is_in_the_socket() {
        let activity = Activity::default();
        let drained =
            |activity: &Activity| poll_fn(|context| activity.poll_drained(context)).now_or_never().is_some();
        assert!(drained(&activity), "nothing was handed over yet");
        activity.frame_queued();
        assert!(!drained(&activity));
        activity.flushed();
        assert!(drained(&activity));
    }
}
