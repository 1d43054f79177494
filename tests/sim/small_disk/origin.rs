//! The other machines: an upstream registry, and the replica holders of a swarm.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_registry::BlobStream;
use dockless_registry::LayerPart;
use dockless_registry::Manifest;
use dockless_registry::PartRequest;
use dockless_registry::ReplicaHolders;
use dockless_registry::RequestContext;
use dockless_registry::Source;
use dockless_registry::SourceBlob;
use dockless_registry::SourceError;
use dockless_registry::SourceKind;
use dockless_registry::SourceStatus;
use dockless_registry::SourceTraits;
use dockless_registry::StreamedBlob;
use dockless_registry::Upstream;
use dockless_registry::UpstreamName;
use dockless_runtime::{BoxFuture, Runtime, async_trait};
use dockless_testkit::{Content, Image};
use futures_util::{StreamExt as _, stream};

/// Sent each millisecond, so that downloads overlap with other work.
const PART_BYTES: usize = 100_000;

/// Has the images of one repository.
pub(super) struct Origin {
    runtime: Runtime,
    pub(super) repository: RepositoryName,
    traits: SourceTraits,
    content: Mutex<HashMap<Digest, Content>>,
    /// Whether it confirms replicas.
    pub(super) confirms: AtomicBool,
    /// Whether the next stream has a wrong first byte.
    pub(super) corrupts: AtomicBool,
}

impl Origin {
    pub(super) fn new(runtime: &Runtime, repository: &str, kind: SourceKind) -> Arc<Self> {
        let label = repository.to_owned();
        Arc::new(Self {
            runtime: runtime.clone(),
            repository: repository.parse().unwrap(),
            traits: SourceTraits { label, kind, absence_holds: Duration::ZERO, private: false },
            content: Mutex::default(),
            confirms: true.into(),
            corrupts: false.into(),
        })
    }

    /// Its tag is the hexadecimal part of its digest.
    pub(super) fn add(&self, image: &Image) {
        let parts = image.blobs().chain([&image.manifest]);
        self.content.lock().unwrap().extend(parts.map(|part| (part.digest.clone(), part.clone())));
    }

    fn find(&self, repository: &RepositoryName, digest: &Digest) -> Option<Content> {
        self.content.lock().unwrap().get(digest).filter(|_| *repository == self.repository).cloned()
    }

    fn stream(&self, mut bytes: Bytes) -> BlobStream {
        if self.corrupts.swap(false, Ordering::Relaxed) {
            bytes = [&[!bytes[0]][..], &bytes[1..]].concat().into();
        }
        let next = |(clock, mut bytes): (Arc<dyn dockless_runtime::Clock>, Bytes)| async move {
            clock.sleep(Duration::from_millis(1)).await;
            let part = bytes.split_to(bytes.len().min(PART_BYTES));
            (!part.is_empty()).then_some((Ok(part), (clock, bytes)))
        };
        stream::unfold((self.runtime.clock.clone(), bytes), next).boxed()
    }
}

fn digest_of(tag: &Tag) -> Option<Digest> {
    Digest::parse(&format!("sha256:{tag}")).ok()
}

#[async_trait]
impl Source for Origin {
    fn traits(&self) -> &SourceTraits {
        &self.traits
    }

    fn upstream(&self) -> Option<&dyn Upstream> {
        (self.traits.kind == SourceKind::Upstream).then_some(self as &dyn Upstream)
    }

    async fn manifest(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<Option<Manifest>, SourceError> {
        let digest = match reference {
            Reference::Digest(digest) => Some(digest.clone()),
            Reference::Tag(tag) => digest_of(tag),
        };
        let found = digest.and_then(|digest| self.find(&context.repository, &digest));
        Ok(found.map(|Content { media_type, bytes, digest }| Manifest { digest, media_type, bytes }))
    }

    async fn blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Option<SourceBlob>, SourceError> {
        Ok(self.find(&context.repository, digest).map(|Content { bytes, .. }| {
            SourceBlob::Streamed(StreamedBlob::new(
                bytes.len() as u64,
                self.traits.label.as_str().into(),
                self.stream(bytes),
            ))
        }))
    }

    async fn resume_blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
        rest: Range<u64>,
    ) -> Result<Option<BlobStream>, SourceError> {
        Ok(self
            .find(&context.repository, digest)
            .map(|blob| self.stream(blob.bytes.slice(rest.start as usize..))))
    }

    async fn layer_part(
        &self,
        request: &PartRequest,
        _: &(dyn for<'a> Fn(&'a Bytes) -> bool + Sync),
    ) -> Result<Option<Bytes>, SourceError> {
        let LayerPart::Range { range, .. } = &request.part else { return Ok(None) };
        let layer = self.find(&request.repository, &request.digest);
        Ok(layer.map(|layer| layer.bytes.slice(range.start as usize..range.end as usize)))
    }

    async fn status(&self) -> SourceStatus {
        SourceStatus::default()
    }
}

#[async_trait]
impl Upstream for Origin {
    fn owns(&self, repository: &RepositoryName) -> bool {
        *repository == self.repository
    }

    fn named(&self, _: &RequestContext) -> Option<UpstreamName> {
        None
    }

    fn fresh_for(&self) -> Duration {
        Duration::from_secs(60)
    }

    async fn catalog(&self) -> Result<Vec<RepositoryName>, SourceError> {
        Ok(Vec::new())
    }

    async fn referrers(&self, _: &RepositoryName, _: &Digest) -> Result<Vec<Digest>, SourceError> {
        Ok(Vec::new())
    }

    async fn resolve(&self, _: &RequestContext, tag: &Tag) -> Result<Option<Digest>, SourceError> {
        Ok(digest_of(tag))
    }

    async fn confirm_deletion(&self, _: &RepositoryName, _: &Tag) -> Result<(), SourceError> {
        Ok(())
    }

    async fn has_blob(&self, repository: &RepositoryName, digest: &Digest) -> bool {
        self.find(repository, digest).is_some()
    }

    fn may_be_private(&self) -> bool {
        false
    }

    async fn is_public(&self, _: &RepositoryName, _: Option<&Reference>) -> Result<bool, SourceError> {
        Ok(true)
    }
}

#[async_trait]
impl ReplicaHolders for Origin {
    fn is_cache(&self) -> bool {
        false
    }

    fn is_surplus(&self, repository: &RepositoryName) -> bool {
        *repository == self.repository
    }

    async fn release(&self, _: &RepositoryName, _: &BTreeSet<Digest>, remove: BoxFuture<'_, ()>) {
        self.runtime.clock.sleep(Duration::from_millis(2)).await;
        if self.confirms.load(Ordering::Relaxed) {
            remove.await;
        }
    }
}
