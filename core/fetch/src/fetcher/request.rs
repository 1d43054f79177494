//! Requests to one source, with the verification of its responses.
//!
//! A *source* is a place that has content, such as a container engine, a swarm or an upstream registry. A blob is
//! either copied into this node's store or read *in place*, from the source's own files. A `Response::Promise` means
//! that the source has the blob, and that the copy is still running.

use std::sync::Arc;

use dockless_local::{BlobBody, BlobContent, Error, ITEM_BYTES_MAX, LocalStorage, Manifest};
use dockless_meta::Command;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::{BoxFuture, Priority};
use dockless_store::Blob;
use futures_util::FutureExt as _;
use parking_lot::Mutex;

use super::in_place::InPlace;
use super::pass_through::SourceStream;
use crate::attempts::Attempts;
use crate::download::delta::DeltaSwitch;
use crate::download::failover::Failover;
use crate::download::race::Race;
use crate::download::transfer::{
    IN_PLACE_WITHIN, MEMBERS_WITHIN, PROGRESS_WITHIN, Transfer, UPSTREAM_WITHIN, Upload, bytes_of,
    is_disk_full,
};
use crate::download::{Download, Downloads, HELD_BACK_BYTES, verify};
use crate::lookup::{LookupKey, Response, TransferError};
use crate::source::{
    BlobSender, BlobStream, RequestContext, SourceBlob, SourceError, SourceKind, StreamedBlob,
    fits_unconfirmed,
};
use crate::sources::tracked::TrackedSource;

/// Manifests up to this size are hashed and parsed without another thread: that takes less than 0.1 ms.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// The maximum number of a blob's holders (the repositories that have it) that are searched. If none of them mirrors
/// the same upstream registry, the blob is downloaded again.
const HOLDERS_MAX: usize = 1_000;

/// The result of a blob lookup, which concurrent requests share.
#[derive(Clone)]
pub(super) enum Found {
    /// Every request can use the content.
    Shared(BlobContent),
    /// Only one request can use the content, because an in-place reader verifies bytes in order. The others ask again.
    Once(Arc<Mutex<Option<BlobContent>>>),
    /// The blob is being received from another node, and every request can read along.
    Arriving(Arc<Download>),
}

type BlobAnswer = Result<Option<SourceBlob>, SourceError>;

/// A request to one source.
pub(super) struct SourceRequest {
    pub(super) local: Arc<LocalStorage>,
    pub(super) downloads: Arc<Downloads>,
    /// All sources, so that a download that breaks off can continue at another one.
    pub(super) sources: Arc<[Arc<TrackedSource>]>,
    pub(super) tracked: Arc<TrackedSource>,
    /// The position of the asked source in `sources`.
    pub(super) source: usize,
    pub(super) context: RequestContext,
    /// The priority with which disk space is allocated for a blob.
    pub(super) priority: Priority,
}

impl SourceRequest {
    /// Requests a manifest.
    pub(super) async fn manifest(self, reference: Reference) -> Response<Manifest> {
        let given = match self.tracked.source.manifest(&self.context, &reference).await {
            Ok(Some(given)) => given,
            Ok(None) => return Response::No,
            Err(error) => return Response::Failed(error),
        };
        let checked = if given.bytes.len() <= INLINE_BYTES_MAX {
            verify::manifest(given, &reference)
        } else {
            let check = move || verify::manifest(given, &reference);
            match self.local.runtime.blocking("source manifest check", check).await {
                Ok(checked) => checked,
                Err(lost) => return Response::Broken(lost.into()),
            }
        };
        checked.map_or_else(Response::Failed, Response::Good)
    }

    /// Requests a blob, which is then read in place or from the store.
    pub(super) async fn blob(self, digest: Digest) -> Response<Found> {
        match self.reuse(&digest).await {
            Some(Reused::Stored(blob)) => return content(blob, &digest).await,
            Some(Reused::Arriving(download)) => return Response::Good(Found::Arriving(download)),
            None => {}
        }
        let (answer, resumed) = self.request_blob(&digest).await;
        match answer {
            Ok(None) => Response::No,
            Err(error) => Response::Failed(error),
            Ok(Some(SourceBlob::InPlace(blob))) => self.in_place(blob, digest).await,
            Ok(Some(SourceBlob::Foreign { size, bytes })) => {
                let link = !self.tracked.source.is_private();
                promise_content(self.transfer(digest.clone(), link, size, bytes).run().boxed(), digest)
            }
            Ok(Some(SourceBlob::Streamed(blob))) => self.streamed(blob, digest, resumed).await,
        }
    }

    /// Requests a blob that will be stored. If a download of it from an upstream registry was interrupted, also returns
    /// the unfinished upload in the store. The answer then has only the remaining bytes.
    fn request_blob<'a>(&'a self, digest: &'a Digest) -> BoxFuture<'a, (BlobAnswer, Option<Upload>)> {
        Box::pin(async move {
            let source = &self.tracked.source;
            let repository = &self.context.repository;
            if source.upstream().is_some() {
                // Resuming needs the size from a manifest. Without one, the size 0 makes `resume` delete the upload.
                let stated = self.local.stated_size(repository, digest).ok().flatten();
                if let Some(upload) =
                    Upload::resume(&self.local, repository, digest, stated.unwrap_or(0)).await
                    && let Some(size) = stated
                {
                    match source
                        .sender(&self.context, digest, upload.offset..size, &[], &Attempts::default())
                        .await
                    {
                        Ok(Some(BlobSender { name, bytes })) => {
                            return (
                                Ok(Some(SourceBlob::Streamed(StreamedBlob::new(size, name, bytes)))),
                                Some(upload),
                            );
                        }
                        Ok(None) => {}
                        Err(error) => return (Err(error), None),
                    }
                }
            }
            (source.blob(&self.context, digest).await, None)
        })
    }

    /// Receives a blob from another node. Clients can read it meanwhile, or after it was verified.
    async fn streamed(self, blob: StreamedBlob, digest: Digest, resumed: Option<Upload>) -> Response<Found> {
        // If no manifest confirms the size that a member states, store the blob only if there is ample free space.
        if self.tracked.traits.kind == SourceKind::Member
            && matches!(self.local.stated_size(&self.context.repository, &digest), Ok(None))
            && !fits_unconfirmed(&self.local.runtime, blob.size).await
        {
            return Response::Broken(Error::DiskFull);
        }
        match self.begin_receiving(blob, digest.clone(), resumed) {
            Ok(Arriving::Readable(download)) => Response::Good(Found::Arriving(download)),
            Ok(Arriving::Withheld(stored)) => promise_content(stored, digest),
            Err(error) => error.into(),
        }
    }

    /// Begins to receive a blob from another node. It can be read meanwhile if it is not small, and no wrong bytes were
    /// received for its digest recently.
    fn begin_receiving(
        self,
        blob: StreamedBlob,
        digest: Digest,
        resumed: Option<Upload>,
    ) -> Result<Arriving, TransferError> {
        let StreamedBlob { size, from, bytes, arrived, ahead, file, verdict, attempts } = blob;
        let local = self.local.clone();
        let repository = self.context.repository.clone();
        let source = self.source;
        let stated = local.stated_size(&repository, &digest)?;
        if stated.is_some_and(|stated| stated != size) {
            verdict(false);
            let what =
                format!("{from} reports {size} bytes for the blob {digest}, which its manifest contradicts");
            return Err(TransferError::Source(SourceError::Refused(what)));
        }
        if let Some(download) = self.join_download(&digest) {
            return Ok(Arriving::Readable(download));
        }
        let clock = local.runtime.clock.clone();
        let downloads = self.downloads.clone();
        let failover = Failover {
            clock: clock.clone(),
            sources: self.sources.clone(),
            context: self.context.clone(),
            digest: digest.clone(),
            size,
            attempts,
        };
        let sender = BlobSender { name: from.clone(), bytes };
        let is_suspect = downloads.is_suspect(&digest, clock.monotonic());
        let counter = arrived.clone().unwrap_or_default();
        // A delta (the difference from a similar local layer) needs the size stated in the manifest as a limit for its
        // output. A digest is suspect if wrong bytes arrived for it recently. It then gets no delta, because those
        // bytes may have come from one.
        let delta = (stated.is_some() && !is_suspect)
            .then(|| DeltaSwitch::new(downloads.deltas.clone(), counter.clone()));
        let offset = resumed.as_ref().map_or(0, |upload| upload.offset);
        let (bytes, file) =
            Race::begin(failover, downloads.clone(), source, (sender, offset), arrived, file, delta);
        let is_small = size <= (ITEM_BYTES_MAX as u64).max(HELD_BACK_BYTES);
        let mut transfer = Transfer {
            arrived: Some(counter),
            file,
            resumed,
            ..self.transfer(digest.clone(), true, Some(size), bytes)
        };

        // A small or suspect blob is stored and verified before any client reads it.
        if is_small || is_suspect {
            if let Some(file) = &transfer.file {
                file.awaited();
            }
            let storing = async move {
                let stored = transfer.run().await;
                verdict(!matches!(&stored, Err(TransferError::Source(SourceError::Damaged(_)))));
                stored.map_err(|error| match error {
                    // Other nodes of the same source may have the right bytes, so the source stays healthy.
                    TransferError::Source(error) => {
                        TransferError::Source(SourceError::Refused(error.to_string()))
                    }
                    ours => ours,
                })
            };
            return Ok(Arriving::Withheld(storing.boxed()));
        }

        // Any other blob is received in the background, and clients read along.
        if let Some(download) = downloads.find(&repository, &digest) {
            // Another request began a transfer meanwhile.
            return Ok(Arriving::Readable(download));
        }
        let download =
            Download::new(size, source, from, ahead, transfer.file.as_ref(), local.blobs.clone(), clock);
        downloads.add(&repository, &digest, &download);
        transfer.download = Some(download.clone());
        let runtime = local.runtime.clone();
        let followed = download.clone();
        runtime.spawn("blob from another node", async move {
            let mut stored = transfer.run().await;
            if stored.is_ok()
                && let Err(error) = link_joined(&local, &followed, &repository, &digest).await
            {
                stored = Err(error.into());
            }
            let is_damaged = matches!(&stored, Err(TransferError::Source(SourceError::Damaged(_))));
            verdict(!is_damaged);
            if is_damaged {
                downloads.suspect(&digest, local.runtime.clock.monotonic());
            }
            downloads.remove(&repository, &digest);
            followed.ended(stored.inspect_err(|error| {
                if is_disk_full(error) {
                    return;
                }
                let from = &followed.from;
                tracing::warn!(%repository, %digest, %from, %error, "downloading a blob failed; the pulls that read it are aborted");
            }));
        });
        Ok(Arriving::Readable(download))
    }

    /// The size of a blob according to the source. If the source does not know it, the blob is copied.
    pub(super) async fn size(self, digest: Digest) -> Response<u64> {
        // For upstream registries the manifest has the size, which saves a request.
        if self.tracked.source.upstream().is_some()
            && let Ok(Some(size)) = self.local.stated_size(&self.context.repository, &digest)
        {
            return Response::Good(size);
        }
        match self.tracked.source.blob(&self.context, &digest).await {
            Ok(None) => Response::No,
            Err(error) => Response::Failed(error),
            Ok(Some(SourceBlob::InPlace(blob))) => Response::Good(blob.size),
            Ok(Some(SourceBlob::Foreign { size: Some(size), .. })) => Response::Good(size),
            Ok(Some(SourceBlob::Streamed(blob))) => Response::Good(blob.size),
            Ok(Some(SourceBlob::Foreign { size: None, bytes })) => {
                let link = !self.tracked.source.is_private();
                promise_size(self.transfer(digest, link, None, bytes).run().boxed())
            }
        }
    }

    /// Copies a blob into the repository; returns its size.
    pub(super) async fn copy(self, digest: Digest) -> Response<u64> {
        match self.reuse(&digest).await {
            Some(Reused::Stored(blob)) => return Response::Good(blob.size),
            Some(Reused::Arriving(download)) => return Response::Promise(size_once_whole(download)),
            None => {}
        }
        let (answer, resumed) = self.request_blob(&digest).await;
        let transfer = match answer {
            Ok(None) => return Response::No,
            Err(error) => return Response::Failed(error),
            Ok(Some(SourceBlob::InPlace(blob))) => {
                let size = Some(blob.size);
                let bytes = bytes_of(blob, digest.clone());
                Transfer { progress_within: IN_PLACE_WITHIN, ..self.transfer(digest, true, size, bytes) }
            }
            Ok(Some(SourceBlob::Foreign { size, bytes })) => self.transfer(digest, true, size, bytes),
            Ok(Some(SourceBlob::Streamed(blob))) => {
                return match self.begin_receiving(blob, digest, resumed) {
                    Ok(Arriving::Readable(download)) => Response::Promise(size_once_whole(download)),
                    Ok(Arriving::Withheld(stored)) => promise_size(stored),
                    Err(error) => error.into(),
                };
            }
        };
        promise_size(transfer.run().boxed())
    }

    /// Requests the bytes of a blob from `offset` on, or from its beginning. They are not stored.
    pub(super) async fn stream(self, digest: Digest, offset: u64) -> Response<SourceStream> {
        let source = &self.tracked.source;
        let context = &self.context;
        let stated = self.local.stated_size(&context.repository, &digest).unwrap_or(None);
        let name: Arc<str> = self.tracked.traits.label.as_str().into();
        let blob = match source.blob(context, &digest).await {
            Ok(None) => return Response::No,
            Err(error) => return Response::Failed(error),
            Ok(Some(SourceBlob::InPlace(blob))) => {
                StreamedBlob::new(blob.size, name, bytes_of(blob, digest.clone()))
            }
            Ok(Some(SourceBlob::Foreign { size, bytes })) => {
                // The response to the client needs a length. Without one, the blob would have to be stored first, and
                // there is no room for that.
                let Some(size) = size.or(stated) else { return Response::Broken(Error::DiskFull) };
                StreamedBlob::new(size, name, bytes)
            }
            Ok(Some(SourceBlob::Streamed(blob))) => blob,
        };
        let has_file = blob.file.is_some();
        let StreamedBlob { size, from, bytes, verdict, attempts, .. } = blob;
        let mut first_sender = BlobSender { name: from, bytes };
        let mut start = 0;
        // Ask for a plain stream in two cases: to start at an offset, or if the source would collect the blob in a
        // file, which needs disk space too.
        if (offset > 0 || has_file)
            && let Ok(Some(sender)) = source.sender(context, &digest, offset..size, &[], &attempts).await
        {
            first_sender = sender;
            start = offset;
        }
        let clock = self.local.runtime.clock.clone();
        let failover =
            Failover { clock, sources: self.sources, context: self.context, digest, size, attempts };
        let (bytes, _) =
            Race::begin(failover, self.downloads, self.source, (first_sender, start), None, None, None);
        // Only a stream of the whole blob can be verified.
        let verdict = (start == 0).then_some(verdict);
        Response::Good(SourceStream { size, offset: start, bytes, verdict })
    }

    /// A blob that is read in place. Small ones are verified first, so that another source can be asked if they are
    /// damaged.
    async fn in_place(self, blob: Blob, digest: Digest) -> Response<Found> {
        if blob.size <= ITEM_BYTES_MAX as u64 {
            return content(blob, &digest).await;
        }
        let size = blob.size;
        let clock = self.local.runtime.clock.clone();
        let key = LookupKey::blob(&self.context, &digest);
        let watched = InPlace { blob, digest, key, tracked: self.tracked, clock }.watched();
        let content = BlobContent { size, body: BlobBody::File(watched) };
        Response::Good(Found::Once(Arc::new(Mutex::new(Some(content)))))
    }

    /// Prepares the copy into the store. With `link`, the blob is also added to the repository.
    fn transfer(self, digest: Digest, link: bool, size: Option<u64>, bytes: BlobStream) -> Transfer {
        let repository = self.context.repository;
        let local = self.local;
        let tracked = self.tracked;
        let progress_within = match tracked.traits.kind {
            _ if tracked.source.upstream().is_some() || tracked.is_moved_in() => UPSTREAM_WITHIN,
            SourceKind::Member | SourceKind::Cluster => MEMBERS_WITHIN,
            _ => PROGRESS_WITHIN,
        };
        // The nodes of a cluster share their metadata, so the blob belongs to the repository already.
        let link = link && tracked.traits.kind != SourceKind::Cluster;
        // A blob from the cluster gets the priority of a push, because every member of a cluster must keep every blob.
        let priority =
            if tracked.traits.kind == SourceKind::Cluster { Priority::Push } else { self.priority };
        Transfer {
            local,
            kept: self.downloads.kept.clone(),
            keeper: None,
            tracked,
            repository,
            digest,
            link,
            priority,
            size,
            bytes,
            arrived: None,
            file: None,
            progress_within,
            download: None,
            resumed: None,
        }
    }

    /// Takes the blob from another local repository that mirrors the same upstream registry; `None` if it must be
    /// downloaded.
    ///
    /// The registry must confirm that the repository has the blob. Otherwise anybody who can publish a manifest there
    /// could read the private layers of other repositories through this node.
    async fn reuse(&self, digest: &Digest) -> Option<Reused> {
        let upstream = self.tracked.source.upstream()?;
        let repository = &self.context.repository;
        let find_holder = || {
            let holders = self.local.view().ok()?.blob_holders(digest, None, HOLDERS_MAX).ok()?;
            holders.into_iter().find(|holder| upstream.owns(holder) && !self.local.is_missing(digest))
        };
        let is_arriving = self.downloads.find_among(digest, |other| upstream.owns(other)).is_some();
        let is_on_this_node = is_arriving || find_holder().is_some();
        if !is_on_this_node || !upstream.has_blob(repository, digest).await {
            return None;
        }
        if let Some(download) = self.join_download(digest) {
            return Some(Reused::Arriving(download));
        }
        let from = find_holder()?;
        let Ok(Some(blob)) = self.local.blobs.open(digest).await else { return None };
        mount(&self.local, &from, repository.clone(), digest).await.ok()?;
        Some(Reused::Stored(blob))
    }

    /// Joins a running download from the same upstream registry, which has confirmed the blob for this repository.
    fn join_download(&self, digest: &Digest) -> Option<Arc<Download>> {
        let upstream = self.tracked.source.upstream()?;
        let download = self.downloads.find_among(digest, |other| upstream.owns(other))?;
        download.join(&self.context.repository).then_some(download)
    }
}

/// A blob that is being received from another node.
enum Arriving {
    /// Clients can read the blob while it arrives.
    Readable(Arc<Download>),
    /// The blob must be verified completely before it is served.
    Withheld(Storing),
}

/// Waits until a blob is complete; returns its size.
fn size_once_whole(download: Arc<Download>) -> BoxFuture<'static, Response<u64>> {
    async move {
        match download.whole().await {
            Ok(size) => Response::Good(size),
            Err(why) if is_disk_full(&why) => why.into(),
            Err(why) => Response::Failed(SourceError::Refused(why.to_string())),
        }
    }
    .boxed()
}

/// A transfer that ends with the stored blob.
type Storing = BoxFuture<'static, Result<Blob, TransferError>>;

fn promise_size(stored: Storing) -> Response<u64> {
    Response::Promise(
        stored.map(|stored| stored.map_or_else(Into::into, |blob| Response::Good(blob.size))).boxed(),
    )
}

fn promise_content(stored: Storing, digest: Digest) -> Response<Found> {
    Response::Promise(Box::pin(async move {
        match stored.await {
            Ok(blob) => content(blob, &digest).await,
            Err(error) => error.into(),
        }
    }))
}

/// Prepares a stored blob for clients. Small ones are read into memory.
async fn content(blob: Blob, digest: &Digest) -> Response<Found> {
    let size = blob.size;
    if size > ITEM_BYTES_MAX as u64 {
        return Response::Good(Found::Shared(BlobContent { size, body: BlobBody::File(blob) }));
    }
    match verify::small_blob(&blob, digest).await {
        Ok(bytes) => Response::Good(Found::Shared(BlobContent { size, body: BlobBody::Cached(bytes) })),
        Err(error) => Response::Failed(error),
    }
}

/// A blob that was downloaded for another repository.
enum Reused {
    /// The blob is stored, and was added to the repository.
    Stored(Blob),
    /// The blob is being downloaded, and will be added to the repository.
    Arriving(Arc<Download>),
}

/// Adds a blob that has arrived in `from` to the repositories that joined its download.
async fn link_joined(
    local: &LocalStorage,
    download: &Download,
    from: &RepositoryName,
    digest: &Digest,
) -> Result<(), Error> {
    for repository in download.close_joining() {
        if repository != *from {
            mount(local, from, repository, digest).await?;
        }
    }
    Ok(())
}

async fn mount(
    local: &LocalStorage,
    from: &RepositoryName,
    repository: RepositoryName,
    digest: &Digest,
) -> Result<(), Error> {
    local.submit(Command::MountBlob { from: from.clone(), repository, digest: digest.clone() }).await??;
    Ok(())
}
