//! Requests to one source, with the verification of its answers.

use std::sync::{Arc, Mutex, PoisonError};

use dockless_oci::{Digest, Reference};
use dockless_runtime::BoxFuture;
use dockless_store::Blob;
use futures_util::FutureExt as _;

use super::arrival::{Arrival, HELD_BACK_BYTES};
use super::in_place::InPlace;
use super::question::Question;
use super::reply::Reply;
use super::reuse::{Reused, link_joined};
use super::tracked_source::TrackedSource;
use super::transfer::{
    IN_PLACE_WITHIN, Incoming, PROGRESS_WITHIN, Transfer, TransferError, UPSTREAM_WITHIN, bytes_of,
};
use super::verify;
use crate::cache::ITEM_BYTES_MAX;
use crate::content::{BlobBody, BlobContent, Manifest};
use crate::inner::Inner;
use crate::source::{RequestContext, SourceBlob, SourceError, SourceKind, StreamedBlob};

/// Manifests up to this size are hashed and parsed without another thread: that takes less than 0.1 ms.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// The blob for all requests that share a lookup.
#[derive(Clone)]
pub(super) enum Found {
    /// All of them can use it.
    Shared(BlobContent),
    /// Only one of them can use it, because a reader in place verifies what is read in order. The others ask again.
    Once(Arc<Mutex<Option<BlobContent>>>),
    /// It is being received from another node, and all of them can follow.
    Arriving(Arc<Arrival>),
}

impl Found {
    /// The blob, unless only one request can use it and another one has it. Also returns the node that sends it, if the
    /// source has several.
    pub(super) fn take(self) -> Option<(BlobContent, Option<Arc<str>>)> {
        match self {
            Self::Shared(content) => Some((content, None)),
            Self::Once(content) => {
                Some((content.lock().unwrap_or_else(PoisonError::into_inner).take()?, None))
            }
            Self::Arriving(arrival) => {
                let blob = arrival.read();
                let content = BlobContent { size: blob.size, body: BlobBody::File(blob) };
                Some((content, Some(arrival.from.clone())))
            }
        }
    }
}

/// A request to one source.
pub(super) struct SourceRequest {
    pub(super) inner: Arc<Inner>,
    pub(super) tracked: Arc<TrackedSource>,
    /// The position of the source.
    pub(super) source: usize,
    pub(super) context: RequestContext,
}

impl SourceRequest {
    /// Requests a manifest.
    pub(super) async fn manifest(self, reference: Reference) -> Reply<Manifest> {
        let given = match self.tracked.source.manifest(&self.context, &reference).await {
            Ok(Some(given)) => given,
            Ok(None) => return Reply::No,
            Err(error) => return Reply::Failed(error),
        };
        let checked = if given.bytes.len() <= INLINE_BYTES_MAX {
            verify::manifest(given, &reference)
        } else {
            let check = move || verify::manifest(given, &reference);
            match self.inner.runtime.blocking("source manifest check", check).await {
                Ok(checked) => checked,
                Err(lost) => return Reply::Broken(lost.into()),
            }
        };
        checked.map_or_else(Reply::Failed, Reply::Good)
    }

    /// Requests a blob, which is then read in place or from the store.
    pub(super) async fn blob(self, digest: Digest) -> Reply<Found> {
        match self.reuse(&digest).await {
            Some(Reused::Stored(blob)) => return content(blob, &digest).await,
            Some(Reused::Arriving(arrival)) => return Reply::Good(Found::Arriving(arrival)),
            None => {}
        }
        match self.tracked.source.blob(&self.context, &digest).await {
            Ok(None) => Reply::No,
            Err(error) => Reply::Failed(error),
            Ok(Some(SourceBlob::InPlace(blob))) => self.in_place(blob, digest).await,
            Ok(Some(SourceBlob::Foreign { size, bytes })) => {
                let link = !self.tracked.traits.private;
                let transfer = self.transfer(digest.clone(), link, size, bytes);
                let taken = async move {
                    match transfer.run().await {
                        Ok(blob) => content(blob, &digest).await,
                        Err(error) => error.into(),
                    }
                };
                Reply::Promise(taken.boxed())
            }
            Ok(Some(SourceBlob::Streamed(blob))) => self.streamed(blob, digest),
        }
    }

    /// Receives a blob from another node. Clients can read it meanwhile, or after it was verified.
    fn streamed(self, blob: StreamedBlob, digest: Digest) -> Reply<Found> {
        match self.arrive(blob, digest.clone()) {
            Ok(Arriving::Readable(arrival)) => Reply::Good(Found::Arriving(arrival)),
            Ok(Arriving::Unread(taken)) => {
                let taken = async move {
                    match taken.await {
                        Ok(blob) => content(blob, &digest).await,
                        Err(error) => error.into(),
                    }
                };
                Reply::Promise(taken.boxed())
            }
            Err(reply) => reply.into(),
        }
    }

    /// Begins to receive a blob from another node. It can be read meanwhile if its size is known from a manifest, it is
    /// not small, and no wrong bytes were received for its digest recently.
    fn arrive(self, blob: StreamedBlob, digest: Digest) -> Result<Arriving, TransferError> {
        let StreamedBlob { size, from, bytes, arrived, ahead, file, verdict } = blob;
        let (inner, repository, source) = (self.inner.clone(), self.context.repository.clone(), self.source);
        let stated = inner.stated_size(&repository, &digest)?;
        if stated.is_some_and(|stated| stated != size) {
            verdict(false);
            let what = format!("{from} has another size of the blob {digest} than its manifest says");
            return Err(TransferError::Source(SourceError::Refused(what)));
        }
        if let Some(arrival) = self.join_download(&digest) {
            return Ok(Arriving::Readable(arrival));
        }
        let clock = inner.runtime.clock.clone();
        let is_small = size <= (ITEM_BYTES_MAX as u64).max(HELD_BACK_BYTES);
        let mut transfer =
            Transfer { arrived, file, ..self.transfer(digest.clone(), true, Some(size), bytes) };
        if stated.is_none() || is_small || inner.arrivals.is_suspect(&digest, clock.monotonic()) {
            let taken = async move {
                let taken = transfer.run().await;
                verdict(!matches!(&taken, Err(TransferError::Source(SourceError::Damaged(_)))));
                taken.map_err(|error| match error {
                    // Other nodes of the same source may have the right bytes, so the source stays healthy.
                    TransferError::Source(error) => {
                        TransferError::Source(SourceError::Refused(error.to_string()))
                    }
                    ours => ours,
                })
            };
            return Ok(Arriving::Unread(taken.boxed()));
        }
        if let Some(arrival) = inner.arrivals.find(&repository, &digest) {
            // Another request began a transfer meanwhile.
            return Ok(Arriving::Readable(arrival));
        }
        let arrival = Arrival::new(size, source, from, ahead, inner.blobs.clone(), clock);
        inner.arrivals.add(&repository, &digest, &arrival);
        transfer.arrival = Some(arrival.clone());
        let (runtime, followed) = (inner.runtime.clone(), arrival.clone());
        runtime.spawn("blob from another node", async move {
            let mut taken = transfer.run().await;
            if taken.is_ok()
                && let Err(error) = link_joined(&inner, &followed, &repository, &digest).await
            {
                taken = Err(error.into());
            }
            let damaged = matches!(&taken, Err(TransferError::Source(SourceError::Damaged(_))));
            verdict(!damaged);
            if damaged {
                inner.arrivals.suspect(&digest, inner.runtime.clock.monotonic());
            }
            inner.arrivals.remove(&repository, &digest);
            followed.ended(taken.map_err(|error| {
                let why = error.to_string();
                let from = &followed.from;
                tracing::warn!(%repository, %digest, %from, %why, "a blob of another node did not arrive");
                why
            }));
        });
        Ok(Arriving::Readable(arrival))
    }

    /// The size of a blob according to the source. If the source does not know it, the blob is copied.
    pub(super) async fn size(self, digest: Digest) -> Reply<u64> {
        // For upstream registries the manifest has the size, which saves a request.
        if self.tracked.source.upstream().is_some()
            && let Ok(Some(size)) = self.inner.stated_size(&self.context.repository, &digest)
        {
            return Reply::Good(size);
        }
        match self.tracked.source.blob(&self.context, &digest).await {
            Ok(None) => Reply::No,
            Err(error) => Reply::Failed(error),
            Ok(Some(SourceBlob::InPlace(blob))) => Reply::Good(blob.size),
            Ok(Some(SourceBlob::Foreign { size: Some(size), .. })) => Reply::Good(size),
            Ok(Some(SourceBlob::Streamed(blob))) => Reply::Good(blob.size),
            Ok(Some(SourceBlob::Foreign { size: None, bytes })) => {
                let link = !self.tracked.traits.private;
                Reply::Promise(size_of(self.transfer(digest, link, None, bytes)))
            }
        }
    }

    /// Copies a blob into the repository; returns its size.
    pub(super) async fn copy(self, digest: Digest) -> Reply<u64> {
        match self.reuse(&digest).await {
            Some(Reused::Stored(blob)) => return Reply::Good(blob.size),
            Some(Reused::Arriving(arrival)) => return Reply::Promise(size_once_whole(arrival)),
            None => {}
        }
        let transfer = match self.tracked.source.blob(&self.context, &digest).await {
            Ok(None) => return Reply::No,
            Err(error) => return Reply::Failed(error),
            Ok(Some(SourceBlob::InPlace(blob))) => {
                let (size, bytes) = (Some(blob.size), bytes_of(blob, digest.clone()));
                Transfer { progress_within: IN_PLACE_WITHIN, ..self.transfer(digest, true, size, bytes) }
            }
            Ok(Some(SourceBlob::Foreign { size, bytes })) => self.transfer(digest, true, size, bytes),
            Ok(Some(SourceBlob::Streamed(blob))) => {
                return match self.arrive(blob, digest) {
                    Ok(Arriving::Readable(arrival)) => Reply::Promise(size_once_whole(arrival)),
                    Ok(Arriving::Unread(taken)) => Reply::Promise(
                        async move { taken.await.map_or_else(Into::into, |blob| Reply::Good(blob.size)) }
                            .boxed(),
                    ),
                    Err(error) => error.into(),
                };
            }
        };
        Reply::Promise(size_of(transfer))
    }

    /// A blob that is read in place. Small ones are verified first, so that another source can be asked if they are
    /// damaged.
    async fn in_place(self, blob: Blob, digest: Digest) -> Reply<Found> {
        if blob.size <= ITEM_BYTES_MAX as u64 {
            return content(blob, &digest).await;
        }
        let size = blob.size;
        let clock = self.inner.runtime.clock.clone();
        let question = Question::blob(&self.context, &digest);
        let watched = InPlace { blob, digest, question, tracked: self.tracked, clock }.watched();
        let content = BlobContent { size, body: BlobBody::File(watched) };
        Reply::Good(Found::Once(Arc::new(Mutex::new(Some(content)))))
    }

    fn transfer(self, digest: Digest, link: bool, size: Option<u64>, bytes: Incoming) -> Transfer {
        let repository = self.context.repository;
        let (inner, tracked) = (self.inner, self.tracked);
        let progress_within =
            if tracked.source.upstream().is_some() { UPSTREAM_WITHIN } else { PROGRESS_WITHIN };
        let link = link && tracked.traits.kind != SourceKind::Cluster;
        Transfer {
            inner,
            tracked,
            repository,
            digest,
            link,
            size,
            bytes,
            arrived: None,
            file: None,
            progress_within,
            arrival: None,
        }
    }
}

/// A blob that is being received from another node.
enum Arriving {
    /// Clients can read it meanwhile.
    Readable(Arc<Arrival>),
    /// It must be verified completely before it is served.
    Unread(BoxFuture<'static, Result<Blob, TransferError>>),
}

/// Waits until a blob is complete; returns its size.
fn size_once_whole(arrival: Arc<Arrival>) -> BoxFuture<'static, Reply<u64>> {
    async move {
        match arrival.whole().await {
            Ok(size) => Reply::Good(size),
            Err(why) => Reply::Failed(SourceError::Refused(why)),
        }
    }
    .boxed()
}

fn size_of(transfer: Transfer) -> BoxFuture<'static, Reply<u64>> {
    async move {
        match transfer.run().await {
            Ok(blob) => Reply::Good(blob.size),
            Err(error) => error.into(),
        }
    }
    .boxed()
}

/// Prepares a stored blob for clients. Small ones are read into memory.
async fn content(blob: Blob, digest: &Digest) -> Reply<Found> {
    let size = blob.size;
    if size > ITEM_BYTES_MAX as u64 {
        return Reply::Good(Found::Shared(BlobContent { size, body: BlobBody::File(blob) }));
    }
    match verify::small_blob(&blob, digest).await {
        Ok(bytes) => Reply::Good(Found::Shared(BlobContent { size, body: BlobBody::Cached(bytes) })),
        Err(error) => Reply::Failed(error),
    }
}
