//! A source for tests that keeps its content in memory.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_access::Principal;
use dockless_local::Manifest;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::{Runtime, async_trait};
use dockless_store::{Blob, BlobRead, StoreError};
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;

use super::Offer;
use crate::source::{
    RequestContext, Source, SourceBlob, SourceError, SourceKind, SourceStatus, SourceTraits,
};

/// The size of the parts in which a blob is sent.
const PART_BYTES: usize = 10_000;

/// How a source in memory returns blobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bring {
    /// The caller reads the blob in place, at any offset.
    InPlace,
    /// The blob is streamed, and its size is stated.
    Foreign,
    /// The blob is streamed, and its size is known only at the end.
    ForeignWithoutSize,
}

/// A source with given content that counts its calls. It answers all users, with an adjustable delay.
pub struct MemorySource {
    runtime: Runtime,
    traits: SourceTraits,
    bring: Bring,
    state: Mutex<State>,
}

type WrapBlob = Arc<dyn Fn(Blob) -> Blob + Send + Sync>;

#[derive(Default)]
struct State {
    offers: Vec<Offer>,
    latency: Duration,
    wrap_blob: Option<WrapBlob>,
    requests: Vec<RequestContext>,
    calls: HashMap<(RequestContext, String), Calls>,
}

#[derive(Clone, Copy, Default)]
struct Calls {
    all: usize,
    at_once: usize,
    at_once_max: usize,
}

/// A guard that counts a call as running until the guard is dropped.
struct Counted<'a> {
    source: &'a MemorySource,
    key: (RequestContext, String),
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        if let Some(calls) = self.source.state.lock().calls.get_mut(&self.key) {
            calls.at_once -= 1;
        }
    }
}

impl MemorySource {
    /// A source with the label `label` that has `offers` and answers immediately. Its negative answers are not cached.
    #[must_use]
    pub fn new(runtime: Runtime, label: &str, bring: Bring, offers: Vec<Offer>) -> Arc<Self> {
        Self::with_absence(runtime, label, bring, offers, Duration::ZERO)
    }

    /// Like [`MemorySource::new`], but negative answers can be cached for `absence_holds`.
    #[must_use]
    pub fn with_absence(
        runtime: Runtime,
        label: &str,
        bring: Bring,
        offers: Vec<Offer>,
        absence_holds: Duration,
    ) -> Arc<Self> {
        let kind = if bring == Bring::InPlace { SourceKind::Engine } else { SourceKind::Upstream };
        let traits = SourceTraits { label: label.to_owned(), kind, absence_holds, private: false };
        let state = Mutex::new(State { offers, ..State::default() });
        Arc::new(Self { runtime, traits, bring, state })
    }

    /// Replaces the content of the source.
    pub fn offer(&self, offers: Vec<Offer>) {
        self.state.lock().offers = offers;
    }

    /// Sets the delay of its answers.
    pub fn slow_down(&self, latency: Duration) {
        self.state.lock().latency = latency;
    }

    /// Changes how blobs in place are read.
    pub fn wrap_blobs(&self, wrap: impl Fn(Blob) -> Blob + Send + Sync + 'static) {
        self.state.lock().wrap_blob = Some(Arc::new(wrap));
    }

    /// The context of each request for a manifest, a blob or tags since the last call.
    #[must_use]
    pub fn take_requests(&self) -> Vec<RequestContext> {
        std::mem::take(&mut self.state.lock().requests)
    }

    /// The total number of calls for a manifest or a blob.
    #[must_use]
    pub fn calls(&self) -> usize {
        self.state.lock().calls.values().map(|calls| calls.all).sum()
    }

    /// The largest number of simultaneous calls for the same content and user. Only counts content for which one call
    /// can serve all: manifests by digest, and blobs that are sent.
    #[must_use]
    pub fn at_once_max(&self) -> usize {
        let is_shared = |what: &str| match what.split_once(' ') {
            Some(("blob", _)) => self.bring != Bring::InPlace,
            _ => what.contains("sha256:"),
        };
        let state = self.state.lock();
        let shared = state.calls.iter().filter(|((_, what), _)| is_shared(what));
        shared.map(|(_, calls)| calls.at_once_max).max().unwrap_or_default()
    }

    /// The number of current calls for a manifest or a blob.
    #[must_use]
    pub fn under_way(&self) -> usize {
        self.state.lock().calls.values().map(|calls| calls.at_once).sum()
    }

    fn count(&self, context: &RequestContext, what: String) -> Counted<'_> {
        let key = (context.clone(), what);
        let mut state = self.state.lock();
        let calls = state.calls.entry(key.clone()).or_default();
        calls.all += 1;
        calls.at_once += 1;
        calls.at_once_max = calls.at_once_max.max(calls.at_once);
        drop(state);
        Counted { source: self, key }
    }

    async fn pause(&self) {
        let latency = self.state.lock().latency;
        if !latency.is_zero() {
            self.runtime.clock.sleep(latency).await;
        }
    }

    fn find<T>(&self, context: &RequestContext, take: impl FnOnce(&Offer) -> Option<T>) -> Option<T> {
        let mut state = self.state.lock();
        state.requests.push(context.clone());
        state.offers.iter().find(|offer| offer.repository == context.repository).and_then(take)
    }
}

/// A blob with these bytes that is read in place.
pub(super) fn in_place(bytes: Bytes) -> Blob {
    Blob::new(bytes.len() as u64, Arc::new(InMemory(bytes)))
}

/// Splits the bytes into parts.
pub(super) fn parts(bytes: &Bytes) -> Vec<Bytes> {
    let cuts = (0..bytes.len()).step_by(PART_BYTES);
    cuts.map(|at| bytes.slice(at..(at + PART_BYTES).min(bytes.len()))).collect()
}

struct InMemory(Bytes);

#[async_trait]
impl BlobRead for InMemory {
    fn try_read(&self, _: u64, _: usize) -> Option<Result<Bytes, StoreError>> {
        None
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        let from = usize::try_from(offset).unwrap_or(usize::MAX).min(self.0.len());
        Ok(self.0.slice(from..from.saturating_add(max).min(self.0.len())))
    }
}

#[async_trait]
impl Source for MemorySource {
    fn traits(&self) -> &SourceTraits {
        &self.traits
    }

    async fn manifest(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<Option<Manifest>, SourceError> {
        let _counted = self.count(context, format!("manifest {reference}"));
        self.pause().await;
        Ok(self.find(context, |offer| {
            let digest = match reference {
                Reference::Digest(digest) => digest,
                Reference::Tag(tag) => offer.tags.get(tag)?,
            };
            offer.manifests.get(digest).cloned()
        }))
    }

    async fn blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Option<SourceBlob>, SourceError> {
        let _counted = self.count(context, format!("blob {digest}"));
        self.pause().await;
        let Some(bytes) = self.find(context, |offer| offer.blobs.get(digest).cloned()) else {
            return Ok(None);
        };
        let size = if self.bring == Bring::ForeignWithoutSize { None } else { Some(bytes.len() as u64) };
        Ok(Some(match self.bring {
            Bring::InPlace => {
                let blob = in_place(bytes);
                let wrap = self.state.lock().wrap_blob.clone();
                SourceBlob::InPlace(match wrap {
                    Some(wrap) => wrap(blob),
                    None => blob,
                })
            }
            Bring::Foreign | Bring::ForeignWithoutSize => {
                SourceBlob::Foreign { size, bytes: stream::iter(parts(&bytes).into_iter().map(Ok)).boxed() }
            }
        }))
    }

    async fn tags(&self, context: &RequestContext) -> Result<Option<Vec<Tag>>, SourceError> {
        self.pause().await;
        Ok(self.find(context, |offer| Some(offer.tags.keys().cloned().collect())))
    }

    async fn repositories(&self, _: &Principal) -> Result<Vec<RepositoryName>, SourceError> {
        self.pause().await;
        Ok(self.state.lock().offers.iter().map(|offer| offer.repository.clone()).collect())
    }

    async fn status(&self) -> SourceStatus {
        self.pause().await;
        let images = Some(self.state.lock().offers.iter().map(|offer| offer.tags.len() as u64).sum());
        SourceStatus { description: self.traits.label.clone(), images, problem: None, note: None }
    }
}
