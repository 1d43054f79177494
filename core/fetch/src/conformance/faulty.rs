//! A source that returns wrong answers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_access::Principal;
use dockless_local::Manifest;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::{Clock, Runtime, async_trait};
use dockless_store::{Blob, BlobRead, StoreError};
use futures_util::{StreamExt as _, stream};

use super::memory::{in_place, parts};
use super::read_blob;
use crate::source::{RequestContext, Source, SourceBlob, SourceError, SourceStatus, SourceTraits};

/// After this time a source that does not answer returns an error, like every source does.
const SILENCE: Duration = Duration::from_secs(30);

/// What is wrong about an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceFault {
    /// The answer is correct.
    None,
    /// One byte is wrong.
    WrongBytes,
    /// The content ends half-way.
    Short,
    /// There are more bytes at the end.
    Long,
    /// The content never ends.
    Endless,
    /// The size is wrong, but the bytes are right.
    WrongSize,
    /// One half is sent, then nothing more.
    Stall,
    /// One byte is sent each second.
    Trickle,
    /// One half is sent, then the transfer fails.
    Break,
    /// The blob in place turns out to be damaged half-way.
    DamagedInPlace,
    /// The request fails after half a minute without an answer.
    Silence,
    /// The source cannot be reached.
    Unreachable,
    /// The source cannot serve this content.
    Refused,
    /// The source says that its content is damaged.
    Damaged,
    /// The source says that it does not have the content.
    Absent,
    /// The source denies access.
    Denied,
}

impl SourceFault {
    /// Every variant.
    pub const ALL: [Self; 16] = [
        Self::None,
        Self::WrongBytes,
        Self::Short,
        Self::Long,
        Self::Endless,
        Self::WrongSize,
        Self::Stall,
        Self::Trickle,
        Self::Break,
        Self::DamagedInPlace,
        Self::Silence,
        Self::Unreachable,
        Self::Refused,
        Self::Damaged,
        Self::Absent,
        Self::Denied,
    ];

    /// The answers that are errors or say that the content does not exist.
    fn refusal<T>(self) -> Option<Result<Option<T>, SourceError>> {
        match self {
            Self::Silence => Some(Err(SourceError::Unavailable("no answer in time".to_owned()))),
            Self::Unreachable => Some(Err(SourceError::Unavailable("connection refused".to_owned()))),
            Self::Refused => Some(Err(SourceError::Refused("it does not fit".to_owned()))),
            Self::Damaged => Some(Err(SourceError::Damaged("a file is missing".to_owned()))),
            Self::Denied => Some(Err(SourceError::Denied("401 Unauthorized".to_owned()))),
            Self::Absent => Some(Ok(None)),
            _ => None,
        }
    }

    fn bytes(self, bytes: Bytes) -> Bytes {
        let half = bytes.len() / 2;
        match self {
            Self::WrongBytes => {
                let mut other = bytes.to_vec();
                if let Some(byte) = other.get_mut(half) {
                    *byte ^= 1;
                }
                other.into()
            }
            Self::Short | Self::Stall | Self::Break => bytes.slice(..half),
            Self::Long | Self::Endless => [bytes.as_ref(), b"more"].concat().into(),
            _ => bytes,
        }
    }
}

/// Returns the content of another source with errors that are chosen anew for each answer.
pub struct FaultySource {
    source: Arc<dyn Source>,
    runtime: Runtime,
    choose: Box<dyn Fn() -> SourceFault + Send + Sync>,
}

impl FaultySource {
    /// Returns the content of `source` with the errors that `choose` returns. Its lists are correct if it answers.
    pub fn new(
        source: Arc<dyn Source>,
        runtime: Runtime,
        choose: impl Fn() -> SourceFault + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self { source, runtime, choose: Box::new(choose) })
    }

    async fn refusal<T>(&self, fault: SourceFault) -> Option<Result<Option<T>, SourceError>> {
        if fault == SourceFault::Silence {
            self.runtime.clock.sleep(SILENCE).await;
        }
        fault.refusal()
    }
}

#[async_trait]
impl Source for FaultySource {
    fn traits(&self) -> &SourceTraits {
        self.source.traits()
    }

    async fn manifest(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<Option<Manifest>, SourceError> {
        let fault = (self.choose)();
        let manifest = self.source.manifest(context, reference).await?;
        if let Some(refusal) = self.refusal(fault).await {
            return refusal;
        }
        Ok(manifest.map(|manifest| Manifest { bytes: fault.bytes(manifest.bytes.clone()), ..manifest }))
    }

    async fn blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Option<SourceBlob>, SourceError> {
        let fault = (self.choose)();
        if let Some(refusal) = self.refusal(fault).await {
            return refusal;
        }
        if fault == SourceFault::None {
            return self.source.blob(context, digest).await;
        }
        let Some(bytes) = read_blob(&*self.source, context, digest).await? else { return Ok(None) };
        if fault == SourceFault::DamagedInPlace {
            let blob = in_place(bytes);
            let half = HalfDamaged { good: blob.size / 2, digest: digest.clone(), blob };
            return Ok(Some(SourceBlob::InPlace(Blob::new(half.blob.size, Arc::new(half)))));
        }
        let size = bytes.len() as u64 + u64::from(fault == SourceFault::WrongSize);
        let sent = stream::iter(parts(&fault.bytes(bytes.clone())).into_iter().map(Ok));
        let bytes = match fault {
            SourceFault::Endless => sent.chain(stream::repeat(Ok(Bytes::from_static(b"and more")))).boxed(),
            SourceFault::Stall => sent.chain(stream::pending()).boxed(),
            SourceFault::Break => {
                sent.chain(stream::iter([Err(SourceError::Unavailable("reset".to_owned()))])).boxed()
            }
            SourceFault::Trickle => trickle(self.runtime.clock.clone(), bytes).boxed(),
            _ => sent.boxed(),
        };
        Ok(Some(SourceBlob::Foreign { size: Some(size), bytes }))
    }

    async fn tags(&self, context: &RequestContext) -> Result<Option<Vec<Tag>>, SourceError> {
        match self.refusal((self.choose)()).await {
            Some(refusal) => refusal,
            None => self.source.tags(context).await,
        }
    }

    async fn repositories(&self, principal: &Principal) -> Result<Vec<RepositoryName>, SourceError> {
        match self.refusal((self.choose)()).await {
            Some(refusal) => refusal.map(Option::unwrap_or_default),
            None => self.source.repositories(principal).await,
        }
    }

    async fn status(&self) -> SourceStatus {
        let status = self.source.status().await;
        let refusal = self.refusal::<()>((self.choose)()).await;
        let problem = refusal.and_then(Result::err).map(|error| error.to_string());
        SourceStatus { problem, ..status }
    }
}

fn trickle(
    clock: Arc<dyn Clock>,
    bytes: Bytes,
) -> impl futures_util::Stream<Item = Result<Bytes, SourceError>> {
    stream::unfold((clock, bytes), |(clock, mut bytes)| async move {
        if bytes.is_empty() {
            return None;
        }
        clock.sleep(Duration::from_secs(1)).await;
        let byte = bytes.split_to(1);
        Some((Ok(byte), (clock, bytes)))
    })
}

/// A blob in place whose second half is damaged.
struct HalfDamaged {
    blob: Blob,
    good: u64,
    digest: Digest,
}

#[async_trait]
impl BlobRead for HalfDamaged {
    fn try_read(&self, _: u64, _: usize) -> Option<Result<Bytes, StoreError>> {
        None
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        let left = usize::try_from(self.good.saturating_sub(offset)).unwrap_or(usize::MAX);
        if left == 0 {
            return Err(StoreError::Damaged(self.digest.clone()));
        }
        self.blob.read(offset, max.min(left)).await
    }
}
