//! Copies a layer as a delta, if the link is slow and both registries are Dockless.
//!
//! The source makes the delta and the target applies it, so the copier only passes windows on, wherever it runs.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dockless_delta::Window;
use dockless_oci::Digest;
use dockless_oci::manifest::ReferenceFact;
use dockless_registry::{
    BlobStream, BlobUpload, DELTA_BYTES_MAX, DeltaAnswer, DeltaRequest, LinkSamples, SourceError,
};
use futures_util::future::{Either, pending, select};
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};

use super::{Copier, PARTS_AT_ONCE, Route};

/// How long a transfer is watched, and how often. A delta begins at the first byte, so it would waste a later one.
const WATCHED_FOR: Duration = Duration::from_secs(10);
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// A delta is used only if the layer would take this many seconds.
const SECONDS_MIN: u64 = 2;

/// The limits of the wait for the next windows, which is half of the time for the layer itself.
const PATIENCE_MIN: Duration = Duration::from_secs(5);
const PATIENCE_MAX: Duration = Duration::from_secs(600);

/// A layer that both registries have, and how long the source may take to make windows from it.
struct Base {
    digest: Digest,
    patience: Duration,
}

impl Copier {
    /// Sends a whole blob into `upload`, or else its delta into another one. Returns the bytes that were transferred.
    /// If the delta fails, the error is [`SourceError::Unavailable`], so that `upload` is resumed.
    pub(super) async fn send_or_patch(
        &self,
        route: &Route,
        upload: &mut BlobUpload,
        blob: &ReferenceFact,
    ) -> Result<u64, SourceError> {
        let finding = async {
            match self.find_base(route, blob).await {
                Some(base) => base,
                None => pending().await,
            }
        };
        let base = match select(Box::pin(self.send(route, upload, 0..blob.size)), Box::pin(finding)).await {
            Either::Left((sent, _)) => return sent.map(|()| blob.size),
            Either::Right((base, _)) => base,
        };
        let target = &self.target.endpoint;
        let patched = match target.mount_or_begin(&route.to, &blob.digest, None).await {
            Ok(Some(mut other)) => {
                let patched = self.patch(route, &mut other, blob, base).await;
                if patched.is_err() {
                    target.cancel(&other).await;
                }
                patched
            }
            begun => begun.map(|_| 0),
        };
        match &patched {
            Ok(_) => target.cancel(upload).await,
            Err(error) => {
                tracing::info!(digest = %blob.digest, %error, "a delta cannot be used; copying the whole layer")
            }
        }
        patched.map_err(|error| SourceError::Unavailable(error.to_string()))
    }

    /// Waits until the link turns out to be slow, and looks for a similar layer that the target has.
    async fn find_base(&self, route: &Route, blob: &ReferenceFact) -> Option<Base> {
        let (clock, mut link) = (&self.runtime.clock, LinkSamples::default());
        let until = clock.monotonic() + WATCHED_FOR;
        let seconds = loop {
            let now = Some(clock.monotonic()).filter(|now| *now < until)?;
            let rate = link.record(now, self.progress.sent.load(Ordering::Relaxed));
            if let Some(seconds) = rate.map(|rate| blob.size / rate).filter(|seconds| *seconds >= SECONDS_MIN)
            {
                break seconds;
            }
            clock.sleep(CHECK_EVERY).await;
        };
        let target = &self.target.endpoint;
        let similar = self.source.endpoint.similar_layers(&route.from, &blob.digest).await?;
        let held =
            |digest: Digest| async move { target.blob_size(&route.to, &digest).await.ok()?.map(|_| digest) };
        let digest =
            pin!(stream::iter(similar).map(held).buffered(PARTS_AT_ONCE).filter_map(std::future::ready))
                .next()
                .await?;
        // A registry that answers this takes deltas.
        target.similar_layers(&route.to, &digest).await?;
        Some(Base { digest, patience: Duration::from_secs(seconds / 2).clamp(PATIENCE_MIN, PATIENCE_MAX) })
    }

    /// Passes the windows of a delta on, and finishes the upload. Returns their size.
    async fn patch(
        &self,
        route: &Route,
        upload: &mut BlobUpload,
        blob: &ReferenceFact,
        base: Base,
    ) -> Result<u64, SourceError> {
        let (repository, digest) = (route.from.clone(), blob.digest.clone());
        let (mut request, mut bytes) =
            (DeltaRequest { repository, digest, bases: vec![base.digest], offset: 0 }, 0);
        while request.offset < blob.size {
            let windows = self.read_windows(self.await_windows(&request, base.patience).await?).await?;
            request.offset = end_of(&windows, request.offset, blob.size)?;
            bytes += windows.len() as u64;
            self.target.endpoint.append_delta(upload, windows).await?;
        }
        self.target.endpoint.upload(upload, blob.size..blob.size, stream::empty().boxed()).await?;
        Ok(bytes)
    }

    async fn await_windows(
        &self,
        request: &DeltaRequest,
        patience: Duration,
    ) -> Result<BlobStream, SourceError> {
        let clock = &self.runtime.clock;
        let until = clock.monotonic() + patience;
        loop {
            match self.source.endpoint.delta(request).await? {
                DeltaAnswer::Windows(body) => return Ok(body),
                DeltaAnswer::Pending if clock.monotonic() < until => clock.sleep(CHECK_EVERY).await,
                _ => {
                    return Err(SourceError::Refused(format!(
                        "{} has no delta",
                        self.source.endpoint.name()
                    )));
                }
            }
        }
    }

    async fn read_windows(&self, body: BlobStream) -> Result<Bytes, SourceError> {
        let (mut body, mut windows) = (self.blobs.limited(body), Vec::new());
        while let Some(part) = body.try_next().await? {
            if windows.len() + part.len() > DELTA_BYTES_MAX {
                return Err(SourceError::Damaged("a part of the delta is too long".to_owned()));
            }
            for counter in [&self.progress.total, &self.progress.sent] {
                counter.fetch_add(part.len() as u64, Ordering::Relaxed);
            }
            windows.extend_from_slice(&part);
        }
        Ok(windows.into())
    }
}

/// Where windows end that must begin at `offset`, and stay within the `size` that the manifest states.
fn end_of(mut windows: &[u8], mut offset: u64, size: u64) -> Result<u64, SourceError> {
    loop {
        let window =
            Window::take(&mut windows, size).map_err(|error| SourceError::Damaged(error.to_string()))?;
        if window.target.start != offset {
            return Err(SourceError::Damaged("the delta lacks a part".to_owned()));
        }
        offset = window.target.end;
        if windows.is_empty() {
            return Ok(offset);
        }
    }
}
