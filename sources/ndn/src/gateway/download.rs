//! A blob on its way to a client: segments as long as NDN has them, the rest over HTTP, and the last megabyte only when
//! the digest is right.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_oci::Digest;
use dockless_oci::digest::Hasher;
use dockless_runtime::timeout;
use futures_util::stream;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use super::forward::{self, Rest};
use super::{Body, BodyError, Gateway};
use crate::consumer::ObjectReader;

/// Bytes that are kept back until the digest is known to be right. A wrong segment among them is replaced over HTTP, so
/// that small blobs always arrive; a larger blob ends with an error that clients repeat.
const HELD_BYTES: usize = 1 << 20;

/// How long NDN may deliver nothing before the rest comes over HTTP.
const STALL_MAX: Duration = Duration::from_secs(3);

/// Pieces that wait for the client, each at most a few segments.
const QUEUE_MAX: usize = 64;

pub(super) struct Download {
    gateway: Arc<Gateway>,
    _permit: OwnedSemaphorePermit,
    digest: Digest,
    rest: Rest,
    /// According to the registry.
    size: Option<u64>,
    /// Of the bytes that were passed on.
    hasher: Hasher,
    passed: u64,
    held: VecDeque<Bytes>,
    held_bytes: usize,
    client: mpsc::Sender<Result<Bytes, BodyError>>,
}

impl Download {
    /// Starts to pass a blob on, whose first segments are there. The answer is its body.
    pub(super) fn start(
        gateway: Arc<Gateway>,
        permit: OwnedSemaphorePermit,
        digest: Digest,
        first: Vec<Bytes>,
        reader: ObjectReader,
        rest: Rest,
        size: Option<u64>,
    ) -> Body {
        let (client, body) = mpsc::channel(QUEUE_MAX);
        let runtime = gateway.runtime.clone();
        let hasher = Hasher::new(digest.algorithm());
        let held = VecDeque::new();
        let download = Self {
            gateway,
            _permit: permit,
            digest,
            rest,
            size,
            hasher,
            passed: 0,
            held,
            held_bytes: 0,
            client,
        };
        runtime.spawn("ndn download", download.run(first, reader));
        let frames = stream::unfold(body, |mut body| async move {
            let next = body.recv().await?;
            Some((next.map(Frame::data), body))
        });
        StreamBody::new(frames).boxed_unsync()
    }

    async fn run(mut self, first: Vec<Bytes>, reader: ObjectReader) {
        let client = self.client.clone();
        let failed = tokio::select! {
            done = self.transfer(first, reader) => done.err(),
            // The client has gone.
            () = client.closed() => None,
        };
        if let Some(error) = failed {
            tracing::warn!(digest = %self.digest, %error, "the download of a blob failed; closing the connection, so that the client retries");
            // Ends the connection, so that the client does not take this for the end of the blob.
            let _ = client.send(Err(error)).await;
        }
    }

    async fn transfer(&mut self, first: Vec<Bytes>, reader: ObjectReader) -> Result<(), BodyError> {
        if let Err(error) = self.over_ndn(first, reader).await {
            let at = self.passed + self.held_bytes as u64;
            tracing::info!(digest = %self.digest, at, %error, "fetching a blob over NDN failed; falling back to HTTP for the rest");
            self.over_http().await?;
        }
        if !self.is_right() {
            tracing::warn!(digest = %self.digest, "a blob from NDN does not match its digest; falling back to HTTP for its end");
            self.gateway.distrusted.insert(self.digest.clone(), ());
            self.held.clear();
            self.held_bytes = 0;
            self.over_http().await?;
            if !self.is_right() {
                return Err(format!("the bytes from NDN do not match {}", self.digest).into());
            }
        }
        while let Some(bytes) = self.held.pop_front() {
            self.client.send(Ok(bytes)).await?;
        }
        Ok(())
    }

    /// Takes segments until the end. The error says why NDN cannot deliver the rest.
    async fn over_ndn(&mut self, first: Vec<Bytes>, mut reader: ObjectReader) -> Result<(), BodyError> {
        let clock = self.gateway.runtime.clock.clone();
        let end = clock.monotonic() + self.gateway.settings.time_max;
        let mut segments = first;
        while !segments.is_empty() {
            for segment in segments {
                self.take(segment).await?;
            }
            if clock.monotonic() >= end {
                return Err(format!("it took longer than {:?}", self.gateway.settings.time_max).into());
            }
            let next = timeout(&*clock, STALL_MAX, reader.next()).await;
            if next.is_err() {
                self.gateway.router.back_off();
            }
            segments = next.map_err(|_| format!("no segment arrived for {STALL_MAX:?}"))??;
        }
        Ok(())
    }

    async fn over_http(&mut self) -> Result<(), BodyError> {
        let Some(mut rest) = self.rest.after(self.passed + self.held_bytes as u64).await? else {
            return Ok(());
        };
        while let Some(bytes) = rest.next(&*self.gateway.runtime.clock, forward::STALL_MAX).await? {
            self.take(bytes).await?;
        }
        Ok(())
    }

    /// Keeps bytes, and passes on what is more than enough.
    async fn take(&mut self, bytes: Bytes) -> Result<(), BodyError> {
        self.held_bytes += bytes.len();
        // Otherwise the client would take the first bytes of something longer for the blob.
        if self.size.is_some_and(|size| self.passed + self.held_bytes as u64 > size) {
            return Err("it is longer than the registry says".into());
        }
        self.held.push_back(bytes);
        while self.held_bytes > HELD_BYTES {
            let Some(bytes) = self.held.pop_front() else { break };
            self.held_bytes -= bytes.len();
            self.passed += bytes.len() as u64;
            self.hasher.update(&bytes);
            self.client.send(Ok(bytes)).await?;
        }
        Ok(())
    }

    /// Whether everything together has the digest.
    fn is_right(&self) -> bool {
        let mut hasher = self.hasher.clone();
        self.held.iter().for_each(|bytes| hasher.update(bytes));
        hasher.finish() == self.digest
    }
}
