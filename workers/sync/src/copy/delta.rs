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
    whole_windows,
};
use futures_util::future::{Either, pending, select};
use futures_util::stream::{self, StreamExt as _};
use serde::{Deserialize, Serialize};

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
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Base {
    digest: Digest,
    patience: Duration,
}

impl Copier {
    /// The base of a delta that replaces a layer from its first byte, if the link is known to be slow.
    pub(super) async fn base_at_once(&self, route: &Route, blob: &ReferenceFact) -> Option<Base> {
        let rate = self.options.transfers.link.rate_for_delta(self.runtime.clock.monotonic(), blob.size)?;
        self.find_base(route, blob, rate).await
    }

    /// Sends a whole blob, unless the link turns out to be slow and there is a base for a delta.
    pub(super) async fn send_until_slow(
        &self,
        route: &Route,
        upload: &mut BlobUpload,
        blob: &ReferenceFact,
    ) -> Result<Option<Base>, SourceError> {
        let finding = async {
            if let Some(rate) = self.await_slow_link(blob).await
                && let Some(base) = self.find_base(route, blob, rate).await
            {
                return base;
            }
            pending().await
        };
        let (clock, began) = (&self.runtime.clock, self.runtime.clock.monotonic());
        match select(Box::pin(self.send(route, upload, 0..blob.size)), Box::pin(finding)).await {
            Either::Left((sent, _)) => {
                sent?;
                self.options.transfers.link.note_burst(blob.size, clock.monotonic().saturating_sub(began));
                Ok(None)
            }
            Either::Right((base, _)) => Ok(Some(base)),
        }
    }

    /// Measures the link, and returns its rate once that makes a delta worthwhile.
    async fn await_slow_link(&self, blob: &ReferenceFact) -> Option<u64> {
        let (clock, mut samples) = (&self.runtime.clock, LinkSamples::default());
        let until = clock.monotonic() + WATCHED_FOR;
        loop {
            let now = Some(clock.monotonic()).filter(|now| *now < until)?;
            let rate = samples.record(now, self.progress().sent.load(Ordering::Relaxed));
            self.options.transfers.link.note_samples(now, &samples, rate);
            if let Some(rate) = rate.filter(|rate| blob.size / rate >= SECONDS_MIN) {
                return Some(rate);
            }
            clock.sleep(CHECK_EVERY).await;
        }
    }

    /// Looks for a similar layer that the target has. `rate` is that of the link.
    async fn find_base(&self, route: &Route, blob: &ReferenceFact, rate: u64) -> Option<Base> {
        let (target, link, clock) =
            (&self.target.endpoint, &self.options.transfers.link, &self.runtime.clock);
        if !link.allows_deltas(clock.monotonic()) {
            return None;
        }
        // A registry that answers this knows deltas. Others must not be asked for each layer.
        let or_pause = |similar: Option<Vec<Digest>>| {
            if similar.is_none() {
                link.pause_deltas(clock.monotonic());
            }
            similar
        };
        let similar = or_pause(self.source.endpoint.similar_layers(&route.from, &blob.digest).await)?;
        let held =
            |digest: Digest| async move { target.blob_size(&route.to, &digest).await.ok()?.map(|_| digest) };
        let digest =
            pin!(stream::iter(similar).map(held).buffered(PARTS_AT_ONCE).filter_map(std::future::ready))
                .next()
                .await?;
        or_pause(target.similar_layers(&route.to, &digest).await)?;
        let patience = Duration::from_secs(blob.size / rate / 2).clamp(PATIENCE_MIN, PATIENCE_MAX);
        Some(Base { digest, patience })
    }

    /// Passes the windows of a delta on from `offset`, and finishes the upload. Adds their size to `bytes`.
    pub(super) async fn patch(
        &self,
        route: &Route,
        upload: &mut BlobUpload,
        blob: &ReferenceFact,
        (base, offset): (Base, u64),
        bytes: &mut u64,
    ) -> Result<(), SourceError> {
        let (repository, digest, clock) = (route.from.clone(), blob.digest.clone(), &self.runtime.clock);
        let mut request = DeltaRequest { repository, digest, bases: vec![base.digest], offset };
        while request.offset < blob.size {
            let began = clock.monotonic();
            let body = self.await_windows(&request, base.patience).await;
            if request.offset == 0 && !matches!(body, Err(SourceError::Unavailable(_))) {
                let now = clock.monotonic();
                self.options.transfers.link.note_wait(now, now.saturating_sub(began), blob.size);
            }
            let windows = self.read_windows(body?, blob.size).await?;
            request.offset = end_of(&windows, request.offset, blob.size)?;
            *bytes += windows.len() as u64;
            self.target.endpoint.append_delta(upload, windows).await?;
        }
        self.target.endpoint.upload(upload, blob.size..blob.size, stream::empty().boxed()).await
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

    /// The windows of a response. If that breaks off, those that are complete.
    async fn read_windows(&self, body: BlobStream, size: u64) -> Result<Bytes, SourceError> {
        let (mut body, mut windows) = (self.options.transfers.limited(body), Vec::new());
        while let Some(part) = body.next().await {
            let part = match part {
                Ok(part) => part,
                Err(error) => {
                    windows.truncate(whole_windows(&windows, size));
                    return if windows.is_empty() { Err(error) } else { Ok(windows.into()) };
                }
            };
            if windows.len() + part.len() > DELTA_BYTES_MAX {
                return Err(SourceError::Damaged("a part of the delta is too long".to_owned()));
            }
            for counter in [&self.progress().total, &self.progress().sent] {
                counter.fetch_add(part.len() as u64, Ordering::Relaxed);
            }
            windows.extend_from_slice(&part);
        }
        Ok(windows.into())
    }
}

/// Where windows end that must cover `offset`, and stay within the `size` that the manifest states.
fn end_of(mut windows: &[u8], mut offset: u64, size: u64) -> Result<u64, SourceError> {
    loop {
        let window =
            Window::take(&mut windows, size).map_err(|error| SourceError::Damaged(error.to_string()))?;
        if !window.target.contains(&offset) {
            return Err(SourceError::Damaged("the delta lacks a part".to_owned()));
        }
        offset = window.target.end;
        if windows.is_empty() {
            return Ok(offset);
        }
    }
}
