//! Blobs in a bucket of an object storage service: Amazon S3, Azure Blob Storage or Google Cloud Storage.
//!
//! Uploads are received and hashed on the local disk, by a [`FilesystemStore`](crate::FilesystemStore). A published
//! blob is copied to the bucket and then removed from the disk, so the blob stays readable after a crash between these
//! steps. Blobs that were on the disk before the bucket was configured stay readable until [`BlobStore::settle`] moves
//! them.
//!
//! To move blobs between buckets, two stores are nested. The store of the old bucket is marked `leaving`, and serves as
//! the `disk` of the new bucket's store. The new store then moves the blobs out of it.
//!
//! ```text
//! PREFIX/owner                                     the node that uses the prefix
//! PREFIX/probe                                     a recovery asks whether a node still runs (`probe`)
//! PREFIX/blobs/sha256/<first two digits>/<hex>     the blob
//! PREFIX/chains/sha256/<first two digits>/<hex>    derived: its chain list (`crate::chain`), with a checksum
//! PREFIX/quarantine/sha256-<hex>                   what failed its digest
//! PREFIX/check                                     written and removed after a blob could not be stored (`health`)
//! PREFIX/deleted/<id>                              deleted while it is read; removed with the last reader
//! PREFIX/metadata/<number>-<time>-...              snapshots of the ledger (`metadata`)
//! PREFIX/metadata/changes/<number>-<time>-...      the changes of the ledger since the newest one (`changes`)
//! ```
//!
//! A chain list holds the SHA-256 states that verify single pieces of a blob. The ledger is the metadata database.
//!
//! The members of a cluster can share one prefix. The names of blobs and chain lists then end in `.<generation>`, a
//! random number, and the ledger records which generation is current (see the module `shared`).

mod azure;
mod changes;
mod client;
mod encryption;
mod files;
mod health;
mod inventory;
mod metadata;
mod object;
mod owner;
mod probe;
mod reader;
mod recovery;
mod settings;
mod shared;
mod simulated;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dockless_meta::{Ledger, LedgerError};
use dockless_oci::digest::{Algorithm, Digest};
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{BoxFuture, Runtime, async_trait};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::path::Path;
use object_store::signer::{Method, Signer};
use object_store::{GetOptions, ObjectStore, ObjectStoreExt as _};
use parking_lot::Mutex;

pub use self::changes::{ChangeWriter, SavedChange};
pub use self::encryption::MetadataKey;
pub use self::files::BucketFiles;
pub use self::health::BucketFault;
pub use self::inventory::Inventory;
pub use self::metadata::SnapshotOptions;
pub use self::probe::PROBE_LOOK_EVERY;
pub use self::recovery::{Recovered, SavedMetadata, recover, release_unless_saved};
pub use self::settings::{AzureLogin, BucketSettings, S3Encryption, S3Login, Service};
pub use self::shared::forget_cluster;

use self::client::Connector;
use self::health::Outage;
use self::object::Object;
use self::owner::Owner;
use self::reader::{Reader, SPAN_BYTES, SPANS_MAX};
use self::shared::{Generation, Shared};
use crate::blob::{Blob, READ_BYTES_MAX};
use crate::blob_store::{BlobStore, Sharing, VerifiedFile};
use crate::chain::{ChainList, STATE_BYTES, piece_bytes};
use crate::error::StoreError;
use crate::progress::RunningHashes;
use crate::upload::{NewUpload, UploadId, UploadStatus, UploadWriter};

/// The smallest part of an upload to the bucket. Blobs up to this size need one request.
const PART_BYTES_MIN: u64 = 8 << 20;

/// The maximum number of parts of an upload to the bucket, which is Amazon's limit.
const PARTS_MAX: u64 = 10_000;

/// The number of parts of one blob that are sent at the same time. Together with [`BLOBS_AT_ONCE`], this limits the
/// memory for parts to 128 MiB, as long as blobs are smaller than 80 GB.
const PARTS_AT_ONCE: usize = 4;

/// The maximum number of blobs that are copied to the bucket at the same time. Further blobs wait.
const BLOBS_AT_ONCE: usize = 4;

/// The maximum number of concurrent blob deletions, for all callers together. Each deletion takes two round trips.
const DELETED_AT_ONCE: usize = 128;

/// The number of locks for digests. It is large enough that operations on different blobs rarely share a lock.
const LOCKS: usize = 4096;

/// How many times a copy within the bucket is polled for completion. The polls take a minute in total.
const COPY_POLLS_MAX: usize = 600;
/// The pause between two such polls.
const COPY_PAUSE: Duration = Duration::from_millis(100);

/// How long a request is retried when the service does not answer or is too busy.
const RETRIED_MAX: Duration = Duration::from_secs(60);

/// How long the first request is retried: briefly, so that a wrong address is reported soon.
const RETRIED_AT_START: Duration = Duration::from_secs(3);

/// How long a signed URL is valid. A download only has to begin in this time.
const SIGNED_FOR: Duration = Duration::from_secs(5 * 60);

/// The error codes with which the three services report a missing object.
const ABSENT: [&str; 2] = ["NoSuchKey", "BlobNotFound"];

/// Holds the result of the ownership check, so that a deletion of many blobs checks only once.
type OwnerCheck = tokio::sync::OnceCell<Result<(), StoreError>>;

/// Blobs in a bucket, with a local disk for uploads.
pub struct BucketStore {
    access: Arc<BucketAccess>,
    /// `None` for a bucket in memory.
    connector: Option<Connector>,
    /// Whether new blobs are kept elsewhere, so that the bucket is only read and emptied.
    leaving: bool,
    /// Set if the members of a cluster share the prefix.
    shared: Option<Arc<Shared>>,
    /// Whether storing a blob has failed since [`BucketStore::check`] last wrote its test object.
    has_failed_write: AtomicBool,
    outage: Outage,
    copying: tokio::sync::Semaphore,
    deleting: tokio::sync::Semaphore,
    locks: Vec<tokio::sync::Mutex<()>>,
}

/// The access to the bucket, which the store shares with its open blobs.
pub(crate) struct BucketAccess {
    runtime: Runtime,
    /// The store on the local disk, or the store of an old bucket that wraps the disk.
    disk: Arc<dyn BlobStore>,
    bucket: Arc<dyn ObjectStore>,
    prefix: Path,
    owner: Option<Owner>,
    /// Set if clients are redirected to the bucket for downloads.
    signer: OnceLock<Arc<dyn Signer>>,
    /// In a shared prefix, a `BucketAccess` is made for a single blob, and this is the generation that it addresses.
    generation: Option<Generation>,
    /// Limits read-ahead: one permit for each span (the range of one request) that readers hold.
    read_ahead: Arc<tokio::sync::Semaphore>,
    /// The blobs that currently have readers.
    opened: Mutex<HashMap<Digest, Weak<Object>>>,
}

impl BucketStore {
    /// Opens a store that keeps blobs in the bucket of `settings`, and uploads in `disk`.
    ///
    /// `disk` may be the store of another bucket. `node` is a persistent id without spaces, under which the node owns
    /// the prefix. `is_known` means that the bucket has worked with these settings before. In that case the store opens
    /// even if the bucket does not answer now.
    ///
    /// # Errors
    /// [`StoreError::Io`]: the settings are invalid, the bucket cannot be used, `disk` uses the same bucket and prefix,
    /// or another node owns the prefix.
    pub fn open<'a>(
        runtime: Runtime,
        disk: Arc<dyn BlobStore>,
        settings: &'a BucketSettings,
        node: &'a str,
        is_known: bool,
    ) -> BoxFuture<'a, Result<Arc<Self>, StoreError>> {
        Box::pin(async move {
            let connector = Connector::new(settings)?;
            let probe = connector.connect(RETRIED_AT_START)?;
            let bucket = connector.connect(RETRIED_MAX)?;
            let owner = Some(Owner::new(&runtime, node, settings.leaving));
            let store = Self::new(runtime, disk, bucket.clone(), &settings.prefix, settings.leaving, owner);
            store.start(&*probe, node, is_known).await.map_err(|error| settings.explain(error))?;
            store.access.redirect_if(settings.redirects, connector.signer(bucket)).await?;
            Ok(Arc::new(Self { connector: Some(connector), ..store }))
        })
    }

    /// As [`BucketStore::open`], but all nodes with the same `ledger` share the prefix of `settings`.
    ///
    /// # Errors
    /// [`StoreError::Io`]: the settings are invalid, or the bucket cannot be used. If the prefix belongs to another
    /// registry, the store only reads.
    pub fn open_shared<'a>(
        runtime: Runtime,
        disk: Arc<dyn BlobStore>,
        settings: &'a BucketSettings,
        node: &'a str,
        ledger: Arc<dyn Ledger>,
        is_known: bool,
    ) -> BoxFuture<'a, Result<Arc<Self>, StoreError>> {
        Box::pin(async move {
            let connector = Connector::new(settings)?;
            let probe = connector.connect(RETRIED_AT_START)?;
            let bucket = connector.connect(RETRIED_MAX)?;
            let store = Self::new(runtime, disk, bucket.clone(), &settings.prefix, settings.leaving, None);
            let store = Self { shared: Some(Shared::new(store.access.clone(), ledger, node)), ..store };
            store.start(&*probe, node, is_known).await.map_err(|error| settings.explain(error))?;
            store.access.redirect_if(settings.redirects, connector.signer(bucket)).await?;
            Ok(Arc::new(Self { connector: Some(connector), ..store }))
        })
    }

    /// Whether `node` has blobs below the prefix of `settings`.
    ///
    /// `has_none` means that the node believes it has no blobs there. In that case, refused credentials count as "no
    /// blobs". If the bucket has also worked with these settings before (`is_known`), it is not asked at all.
    ///
    /// # Errors
    /// [`StoreError::Io`]: the bucket cannot be read.
    pub async fn has_blobs(
        runtime: Runtime,
        disk: Arc<dyn BlobStore>,
        settings: &BucketSettings,
        node: &str,
        (has_none, is_known): (bool, bool),
    ) -> Result<bool, StoreError> {
        if has_none && is_known {
            return Ok(false);
        }
        let probe = Connector::new(settings)?.connect(RETRIED_AT_START)?;
        let store = Self::new(runtime, disk, probe, &settings.prefix, true, None);
        match store.access.has_blobs_of(node).await {
            Err(error) if has_none && settings::is_refusal(&error) => Ok(false),
            found => found.map_err(|error| settings.explain(error)),
        }
    }

    /// Whether the members of a cluster share the prefix.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        self.shared.is_some()
    }

    /// Whether new blobs are kept elsewhere.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.leaving
    }

    /// Deletes the objects that interrupted pushes and deletions have left in a shared prefix, and returns their
    /// number.
    ///
    /// Only objects older than `grace` are deleted, and a sweep runs at most once per `grace`. An interrupted sweep
    /// continues where it stopped.
    pub fn sweep(&self, grace: Duration) -> BoxFuture<'_, Result<u64, StoreError>> {
        Box::pin(async move {
            match &self.shared {
                Some(shared) if !self.leaving && self.outage.check().is_ok() => {
                    shared.sweep_if_due(grace).await
                }
                _ => Ok(0),
            }
        })
    }

    /// Updates the ownership of a shared prefix. When a single node has created a cluster, its prefix passes to the
    /// cluster. When a cluster has left its old prefix, it claims the new prefix.
    ///
    /// If neither is due, this reads only the ledger.
    pub fn follow_membership(&self) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            match &self.shared {
                Some(shared) if !self.leaving => shared.follow_membership().await,
                _ => Ok(()),
            }
        })
    }

    /// Records in the ledger that this member is leaving a shared prefix, if that is the case. The cluster can claim
    /// another prefix once no member uses the old prefix.
    ///
    /// # Errors
    /// [`StoreError::Io`]; [`StoreError::Unavailable`] without a quorum.
    pub fn note_leaving(&self) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            match &self.shared {
                Some(shared) if self.leaving => shared.note_leaving().await,
                _ => Ok(()),
            }
        })
    }

    /// Replaces the key for Amazon S3 or Azure.
    ///
    /// # Errors
    /// [`StoreError::Io`]: the key is malformed. The previous one stays in use.
    pub fn renew(&self, service: &Service) -> Result<(), StoreError> {
        self.connector.as_ref().map_or(Ok(()), |connector| connector.renew(service))
    }

    fn new(
        runtime: Runtime,
        disk: Arc<dyn BlobStore>,
        bucket: Arc<dyn ObjectStore>,
        prefix: &str,
        leaving: bool,
        owner: Option<Owner>,
    ) -> Self {
        let read_ahead = Arc::new(tokio::sync::Semaphore::new(SPANS_MAX));
        let prefix = Path::from(prefix);
        let signer = OnceLock::new();
        let generation = None;
        let opened = Mutex::default();
        let access = Arc::new(BucketAccess {
            runtime,
            disk,
            bucket,
            prefix,
            owner,
            signer,
            generation,
            read_ahead,
            opened,
        });
        let locks = (0..LOCKS).map(|_| tokio::sync::Mutex::default()).collect();
        let copying = tokio::sync::Semaphore::new(BLOBS_AT_ONCE);
        let deleting = tokio::sync::Semaphore::new(DELETED_AT_ONCE);
        let has_failed_write = AtomicBool::new(false);
        Self {
            access,
            connector: None,
            leaving,
            shared: None,
            has_failed_write,
            outage: Outage::default(),
            copying,
            deleting,
            locks,
        }
    }

    /// The `BucketAccess` that addresses the object of a blob; `None` if the ledger records no object in the shared
    /// prefix.
    fn access_for(&self, digest: &Digest) -> Result<Option<Arc<BucketAccess>>, StoreError> {
        match &self.shared {
            Some(shared) => shared.stored(digest),
            None => Ok(Some(self.access.clone())),
        }
    }

    /// Opens a blob of the bucket; `None` if the bucket does not have it.
    async fn find(&self, digest: &Digest) -> Result<Option<Arc<Object>>, StoreError> {
        match self.access_for(digest)? {
            Some(access) if digest.algorithm() == Algorithm::Sha256 => {
                self.outage.interrupt(access.find(digest)).await
            }
            _ => Ok(None),
        }
    }

    /// The size of a blob's object, with one request.
    async fn object_size(&self, digest: &Digest) -> Result<Option<u64>, StoreError> {
        match self.access_for(digest)? {
            Some(access) if digest.algorithm() == Algorithm::Sha256 => {
                self.outage.interrupt(access.size(digest)).await
            }
            _ => Ok(None),
        }
    }

    /// Serialises changes of one blob.
    async fn lock(&self, digest: &Digest) -> tokio::sync::MutexGuard<'_, ()> {
        // Choose the lock by the second and third byte of the digest. The blobs of one batch of deletions have the same
        // first byte, so using that byte would make them wait for the same locks.
        let number = digest.bytes().skip(1).take(2).fold(0, |number, byte| (number << 8) | usize::from(byte));
        self.locks[number % LOCKS].lock().await
    }

    /// Moves a blob from the disk to the bucket. Returns its size, or `None` if there was nothing to move. `is_pushed`
    /// means that the caller is going to link the blob to a repository.
    async fn to_bucket(&self, digest: &Digest, is_pushed: bool) -> Result<Option<u64>, StoreError> {
        // Only SHA-256 digests can verify single pieces. Blobs with other digests are rare and stay on the disk.
        if digest.algorithm() != Algorithm::Sha256 {
            return Ok(None);
        }
        let _digest_lock = self.lock(digest).await;
        let Some(blob) = self.access.disk.open(digest).await? else { return Ok(None) };
        // `acquire` cannot fail: the semaphore is never closed.
        let _permit = self.copying.acquire().await;
        self.outage.check()?;
        blob.will_read(0..blob.size);
        let stored = async {
            if let Some(shared) = &self.shared {
                return shared.store(digest, &blob, is_pushed).await;
            }
            let (owned, list) = tokio::join!(self.access.check_owner(), self.access.send(digest, &blob));
            match owned.and(list)? {
                Some(list) => self.access.put(&self.access.chain(digest), encode_list(&list)).await,
                None => Ok(()),
            }
        };
        // Do not cancel the upload when an outage is reported. On a slow link, the upload itself may be the reason why
        // the health check timed out.
        if let Err(error) = stored.await {
            self.has_failed_write.fetch_or(matches!(error, StoreError::Io(_)), Ordering::Relaxed);
            self.outage.check()?;
            return Err(error);
        }
        let size = blob.size;
        drop(blob);
        self.access.disk.delete(std::slice::from_ref(digest)).await?;
        Ok(Some(size))
    }

    /// Deletes a blob from the disk and from the bucket, and returns the freed bytes.
    async fn delete_one(&self, digest: Digest, owned: &OwnerCheck) -> Result<u64, StoreError> {
        // `acquire` cannot fail: the semaphore is never closed.
        let _permit = self.deleting.acquire().await;
        let _digest_lock = self.lock(&digest).await;
        let freed_on_disk = self.access.disk.delete(std::slice::from_ref(&digest)).await?;
        self.outage.check()?;
        let freed_in_bucket = self.access.delete(&digest, owned).await?;
        Ok(freed_on_disk.max(freed_in_bucket))
    }

    /// Copies a blob from the bucket to the disk and verifies it. Then removes it from the bucket, unless the prefix is
    /// shared with other members.
    async fn to_disk(&self, digest: &Digest) -> Result<Option<u64>, StoreError> {
        if self.is_shared() && self.access.disk.open(digest).await?.is_some() {
            return Ok(None);
        }
        let Some(object) = self.find(digest).await? else { return Ok(None) };
        let size = object.size;
        let blob = Reader::open(object);
        blob.will_read(0..size);
        // Every upload needs a repository, so use a placeholder name.
        let repository = dockless_oci::name::RepositoryName::parse("storage/move")
            .map_err(|error| StoreError::Io(error.to_string()))?;
        let upload = NewUpload { repository, subject: String::new(), hint: None, resumable: false };
        let disk = &self.access.disk;
        let id = disk.begin(upload).await?;
        let copied = async {
            let mut writer = disk.append(&id, Some(0)).await?;
            let mut at = 0;
            while at < size {
                let bytes = blob.read(at, READ_BYTES_MAX).await?;
                at += bytes.len() as u64;
                writer.write(bytes).await?;
            }
            writer.close().await?;
            disk.seal(&id, digest).await?;
            disk.publish(&id, digest).await
        };
        if let Err(error) = copied.await {
            // If cancelling fails, the upload expires later.
            let _ = disk.cancel(&id).await;
            return Err(error);
        }
        // Close the blob first: deleting an open blob would make a copy for its reader.
        drop(blob);
        if !self.is_shared() {
            let _digest_lock = self.lock(digest).await;
            self.access.delete(digest, &OwnerCheck::new()).await?;
            self.access.release_if_empty().await?;
        }
        Ok(Some(size))
    }
}

impl fmt::Debug for BucketStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BucketStore").field("bucket", &self.access.bucket.to_string()).finish_non_exhaustive()
    }
}

impl BucketAccess {
    /// The name of an object that belongs to a blob. `kind` is the folder: `blobs` or `chains`.
    fn place(&self, kind: &str, digest: &Digest) -> Path {
        let hex = digest.hex();
        let prefix = &self.prefix;
        let generation = self.generation.as_ref().map(Generation::suffix).unwrap_or_default();
        Path::from(format!("{prefix}/{kind}/{}/{}/{hex}{generation}", digest.algorithm(), &hex[..2]))
    }

    fn blob(&self, digest: &Digest) -> Path {
        self.place("blobs", digest)
    }

    fn chain(&self, digest: &Digest) -> Path {
        self.place("chains", digest)
    }

    /// The folder with the copies of blobs that were deleted while they had readers.
    fn deleted(&self) -> Path {
        Path::from(format!("{}/deleted", self.prefix))
    }

    /// The size of a blob. Reads one byte instead of sending `HEAD`, because only the body of a 404 response shows
    /// whether it comes from the storage service or from a gateway.
    async fn size(&self, digest: &Digest) -> Result<Option<u64>, StoreError> {
        // The empty blob has no first byte, so it is requested without a range.
        let range = (*digest != Digest::sha256(b"")).then(|| (0..1).into());
        let found = match self
            .bucket
            .get_opts(&self.blob(digest), GetOptions { range, ..GetOptions::default() })
            .await
        {
            Err(error) if error.to_string().contains("InvalidRange") => return Ok(Some(0)),
            found => existing(found)?,
        };
        let Some(found) = found else { return Ok(None) };
        let size = found.meta.size;
        // Read the body, because the connection is reused only after the whole response was read.
        found.bytes().await.map_err(failed)?;
        Ok(Some(size))
    }

    /// If redirects are wanted, enables signed URLs and checks that the key can sign.
    async fn redirect_if(&self, is_wanted: bool, signer: Arc<dyn Signer>) -> Result<(), StoreError> {
        if is_wanted {
            self.signer.get_or_init(|| signer);
            self.sign(&Digest::sha256(b"")).await.map_err(|error| {
                StoreError::Io(format!("`storage.redirect` needs a key that can sign addresses: {error}"))
            })?;
        }
        Ok(())
    }

    /// A URL at which anybody can read one blob for [`SIGNED_FOR`]; `None` without redirects.
    async fn sign(&self, digest: &Digest) -> Result<Option<String>, StoreError> {
        let Some(signer) = self.signer.get() else { return Ok(None) };
        let url = signer.signed_url(Method::GET, &self.blob(digest), SIGNED_FOR).await.map_err(failed)?;
        Ok(Some(url.into()))
    }

    /// A small object as text, if it exists.
    async fn text(&self, place: &Path) -> Result<Option<String>, StoreError> {
        read_text(&*self.bucket, place).await
    }

    /// Writes and removes a test blob, to detect two mistakes at the start: a missing permission, and a `disk` that
    /// uses the same bucket and prefix.
    ///
    /// In the second case, a moved blob would be copied onto itself and then deleted.
    async fn write_test_blob(&self, node: &str) -> Result<(), StoreError> {
        // The content is the same at each start, so this also removes the test blob that a failed start has left.
        let bytes = Bytes::from(format!("a test of the bucket by {node}"));
        let digest = Digest::sha256(&bytes);
        let place = self.blob(&digest);
        self.put(&place, bytes).await?;
        let found = self.disk.open(&digest).await;
        self.remove(&place).await?;
        match found? {
            None => Ok(()),
            Some(_) => Err(StoreError::Io(
                "two sections of `storage` describe the same place; remove the one that is not in use".into(),
            )),
        }
    }

    /// Copies an object within the bucket, and waits until the copy is complete. Azure may answer before it has copied
    /// everything, and stops copying when the original is deleted.
    async fn copy(&self, from: &Path, to: &Path, size: u64) -> Result<(), StoreError> {
        self.bucket.copy(from, to).await.map_err(failed)?;
        for _ in 0..COPY_POLLS_MAX {
            if self.bucket.head(to).await.map_err(failed)?.size == size {
                return Ok(());
            }
            self.runtime.clock.sleep(COPY_PAUSE).await;
        }
        Err(StoreError::Io("the bucket: a copy takes longer than a minute".into()))
    }

    /// Reads a range. A short response is an error of the service, not damage of the blob.
    async fn range(&self, place: &Path, range: Range<u64>) -> Result<Bytes, StoreError> {
        let bytes = self.bucket.get_range(place, range.clone()).await.map_err(failed)?;
        if bytes.len() as u64 != range.end - range.start {
            return Err(StoreError::Io("the bucket: a response is incomplete".into()));
        }
        Ok(bytes)
    }

    async fn put(&self, place: &Path, bytes: Bytes) -> Result<(), StoreError> {
        self.bucket.put(place, bytes.into()).await.map(drop).map_err(failed)
    }

    /// Deletes an object; no error if there is none.
    async fn remove(&self, place: &Path) -> Result<(), StoreError> {
        match self.bucket.delete(place).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(failed(error)),
        }
    }

    /// Uploads a verified blob from the disk to the bucket. Returns its chain list, if the blob needs one.
    async fn send(&self, digest: &Digest, blob: &Blob) -> Result<Option<ChainList>, StoreError> {
        let known = self.disk.chain_list(digest).await?;
        let must_compute_list = known.is_none() && blob.size > piece_bytes(blob.size);
        let mut progress = must_compute_list.then(|| RunningHashes::new(None));
        self.upload(&self.blob(digest), blob, &mut progress).await?;
        Ok(known.or_else(|| progress.and_then(|progress| progress.chain())))
    }

    /// Writes an object of any size, and hashes it if there is a `progress`.
    async fn upload(
        &self,
        place: &Path,
        blob: &Blob,
        progress: &mut Option<RunningHashes>,
    ) -> Result<(), StoreError> {
        let part_bytes = PART_BYTES_MIN.max(blob.size.div_ceil(PARTS_MAX));
        if blob.size <= part_bytes {
            let bytes = read_part(blob, 0, part_bytes, progress.as_mut()).await?;
            self.put(place, bytes).await?;
        } else {
            let mut upload = self.bucket.put_multipart(place).await.map_err(failed)?;
            let sent = async {
                let mut sending = stream::FuturesUnordered::new();
                let mut at = 0;
                while at < blob.size {
                    let bytes = read_part(blob, at, part_bytes, progress.as_mut()).await?;
                    at += bytes.len() as u64;
                    sending.push(upload.put_part(bytes.into()));
                    if sending.len() >= PARTS_AT_ONCE {
                        sending.next().await.transpose().map_err(failed)?;
                    }
                }
                sending.try_collect::<Vec<()>>().await.map_err(failed)?;
                upload.complete().await.map_err(failed)
            };
            let sent = sent.await;
            if let Err(error) = sent {
                // The service keeps unfinished parts until they are aborted, and charges for them.
                let _ = upload.abort().await;
                return Err(error);
            }
        }
        Ok(())
    }

    /// Opens a blob of the bucket; `None` if the bucket does not have it.
    async fn find(self: &Arc<Self>, digest: &Digest) -> Result<Option<Arc<Object>>, StoreError> {
        if digest.algorithm() != Algorithm::Sha256 {
            return Ok(None);
        }
        if let Some(opened) = self.opened().get(digest).and_then(Weak::upgrade) {
            return Ok(Some(opened));
        }
        let Some(size) = self.size(digest).await? else { return Ok(None) };
        let list = if size > piece_bytes(size) { self.list(digest, size).await? } else { None };
        let mut opened = self.opened();
        // Reuse the `Object` if another reader has opened the blob meanwhile, because a deletion must reach all readers
        // through one `Object`.
        let object = opened.get(digest).and_then(Weak::upgrade).unwrap_or_else(|| {
            Arc::new(Object {
                access: self.clone(),
                digest: digest.clone(),
                size,
                list,
                copy: OnceLock::new(),
            })
        });
        opened.retain(|_, object| object.strong_count() > 0);
        opened.insert(digest.clone(), Arc::downgrade(&object));
        Ok(Some(object))
    }

    fn opened(&self) -> parking_lot::MutexGuard<'_, HashMap<Digest, Weak<Object>>> {
        // Every change is a single step, so the map is valid even after a panic.
        self.opened.lock()
    }

    /// The chain list of a blob in the bucket. If the list is missing, the blob is read and hashed once.
    async fn list(&self, digest: &Digest, size: u64) -> Result<Option<ChainList>, StoreError> {
        if let Some(found) = existing(self.bucket.get(&self.chain(digest)).await)?
            && let Some(list) = decode_list(size, &found.bytes().await.map_err(failed)?)
        {
            return Ok(Some(list));
        }
        let list = self.hash(digest, None).await?.and_then(|progress| progress.chain());
        if let Some(list) = &list {
            self.put(&self.chain(digest), encode_list(list)).await?;
        }
        Ok(list)
    }

    /// Reads and hashes a whole blob of the bucket, at most at `rate` bytes per second. The blob is quarantined if two
    /// reads give the same wrong bytes.
    async fn hash(&self, digest: &Digest, rate: Option<u64>) -> Result<Option<RunningHashes>, StoreError> {
        let mut wrong_digests = Vec::new();
        for _ in 0..2 {
            let Some(progress) = self.hash_once(digest, rate).await? else { return Ok(None) };
            match progress.digest(Algorithm::Sha256) {
                Some(found) if found == *digest => return Ok(Some(progress)),
                found => wrong_digests.push(found),
            }
        }
        if wrong_digests[0] != wrong_digests[1] {
            return Err(inconsistent_reads(digest));
        }
        self.quarantine(digest).await;
        Err(StoreError::Damaged(digest.clone()))
    }

    async fn hash_once(
        &self,
        digest: &Digest,
        rate: Option<u64>,
    ) -> Result<Option<RunningHashes>, StoreError> {
        let place = self.blob(digest);
        let Some(size) = self.size(digest).await? else { return Ok(None) };
        let mut progress = RunningHashes::new(None);
        // Read in ranges: a single response that is read at `rate` would exceed the time limits, and could not be
        // retried.
        for at in (0..size).step_by(SPAN_BYTES as usize) {
            let bytes = self.range(&place, at..size.min(at + SPAN_BYTES)).await?;
            let part = bytes.clone();
            let hash = move || {
                progress.update(&part, |_| ());
                progress
            };
            progress = self.runtime.blocking("hash a blob", hash).await?;
            if let Some(rate) = rate.filter(|rate| *rate > 0) {
                let pause = Duration::from_secs_f64(bytes.len() as f64 / rate as f64);
                self.runtime.clock.sleep(pause).await;
            }
        }
        Ok(Some(progress))
    }

    /// Moves a damaged blob to quarantine, so that it counts as missing and can be pushed again.
    async fn quarantine(&self, digest: &Digest) {
        let place = Path::from(format!("{}/quarantine/sha256-{}", self.prefix, digest.hex()));
        let moved = async {
            let size = self.bucket.head(&self.blob(digest)).await.map_err(failed)?.size;
            self.copy(&self.blob(digest), &place, size).await?;
            if let Some(generation) = &self.generation {
                generation.discard(digest).await?;
            }
            self.remove(&self.blob(digest)).await?;
            self.remove(&self.chain(digest)).await
        };
        self.opened().remove(digest);
        if let Err(error) = moved.await {
            tracing::error!(%digest, %error, "cannot move a damaged blob into quarantine");
        }
    }

    /// Deletes a blob from the bucket and returns its size, or 0 if it is missing. Current readers continue with a
    /// copy.
    async fn delete(self: &Arc<Self>, digest: &Digest, owned: &OwnerCheck) -> Result<u64, StoreError> {
        if digest.algorithm() != Algorithm::Sha256 {
            return Ok(0);
        }
        let (size, owned) = tokio::join!(self.size(digest), owned.get_or_init(|| self.check_owner()));
        let Some(size) = size? else {
            self.opened().remove(digest);
            return Ok(0);
        };
        owned.clone()?;
        let opened = self.opened().remove(digest).and_then(|object| object.upgrade());
        if let Some(object) = opened {
            let place = Path::from(format!("{}/{}", self.deleted(), hex_id(&*self.runtime.entropy, 16)));
            self.copy(&self.blob(digest), &place, size).await?;
            object.copy.get_or_init(|| place);
        }
        let blob = self.blob(digest);
        let chain = self.chain(digest);
        let (blob, chain) = tokio::join!(self.remove(&blob), self.remove(&chain));
        blob.and(chain).map(|()| size)
    }
}

async fn read_text(bucket: &dyn ObjectStore, place: &Path) -> Result<Option<String>, StoreError> {
    let Some(found) = existing(bucket.get(place).await)? else { return Ok(None) };
    Ok(Some(String::from_utf8_lossy(&found.bytes().await.map_err(failed)?).into_owned()))
}

/// Reads a part of a blob, and hashes it if `progress` is given.
async fn read_part(
    blob: &Blob,
    from: u64,
    length: u64,
    mut progress: Option<&mut RunningHashes>,
) -> Result<Bytes, StoreError> {
    let end = blob.size.min(from + length);
    let mut bytes = BytesMut::with_capacity(usize::try_from(end - from).unwrap_or_default());
    while from + (bytes.len() as u64) < end {
        let at = from + bytes.len() as u64;
        let remaining = usize::try_from(end - at).unwrap_or(READ_BYTES_MAX);
        let read = blob.read(at, remaining).await?;
        if let Some(progress) = &mut progress {
            progress.update(&read, |_| ());
        }
        bytes.extend_from_slice(&read);
    }
    Ok(bytes.freeze())
}

/// Encodes a chain list for the bucket: its id, which serves as a checksum, then its states.
fn encode_list(list: &ChainList) -> Bytes {
    let id = list.id();
    id.bytes().chain(list.states().iter().flatten().copied()).collect::<Vec<u8>>().into()
}

fn decode_list(size: u64, bytes: &[u8]) -> Option<ChainList> {
    let (id, states) = bytes.split_at_checked(STATE_BYTES)?;
    let states = states.chunks(STATE_BYTES).map(TryInto::try_into).collect::<Result<Vec<_>, _>>().ok()?;
    let list = ChainList::new(size, states)?;
    list.id().bytes().eq(id.iter().copied()).then_some(list)
}

/// The result of a `GET`; `None` only if the service itself says that the object does not exist. A 404 from a gateway,
/// or for a missing bucket, is an error.
fn existing<T>(result: object_store::Result<T>) -> Result<Option<T>, StoreError> {
    let is_from_service =
        |text: String| !text.contains("404 Not Found") || ABSENT.iter().any(|code| text.contains(code));
    match result {
        Err(object_store::Error::NotFound { source, .. }) if is_from_service(source.to_string()) => Ok(None),
        result => result.map(Some).map_err(failed),
    }
}

/// Converts an error of the `object_store` library.
fn failed(error: object_store::Error) -> StoreError {
    // Append the root cause, because only the innermost error names a refused connection or an unknown certificate.
    let text = format!("the bucket: {error}");
    let cause = dockless_http::root_cause(&error).to_string();
    StoreError::Io(if text.contains(&cause) { text } else { format!("{text}: {cause}") })
}

/// The error for two reads that returned different wrong bytes. The object itself may be intact.
fn inconsistent_reads(digest: &Digest) -> StoreError {
    StoreError::Io(format!("the bucket: two reads of {digest} gave different bytes"))
}

/// Converts an error of the ledger.
fn of_ledger(error: LedgerError) -> StoreError {
    match error {
        LedgerError::Full => StoreError::DiskFull,
        LedgerError::Unavailable(why) => StoreError::Unavailable(why),
        error => StoreError::Io(error.to_string()),
    }
}

#[async_trait]
impl BlobStore for BucketStore {
    async fn open(&self, digest: &Digest) -> Result<Option<Blob>, StoreError> {
        // Try the shared prefix first. `disk` may be the store of this member's former prefix, and asking that store
        // would cost a request.
        if self.sharing(digest) == Sharing::Stored
            && let Some(object) = self.find(digest).await?
        {
            return Ok(Some(Reader::open(object)));
        }
        if let Some(blob) = self.access.disk.open(digest).await? {
            return Ok(Some(blob));
        }
        if let Some(object) = self.find(digest).await? {
            return Ok(Some(Reader::open(object)));
        }
        // Try the disk again: the blob may have been moved there from the bucket between the two lookups.
        self.access.disk.open(digest).await
    }

    /// Looks in the same order as [`BucketStore::open`].
    async fn size(&self, digest: &Digest) -> Result<Option<u64>, StoreError> {
        if self.sharing(digest) == Sharing::Stored
            && let Some(size) = self.object_size(digest).await?
        {
            return Ok(Some(size));
        }
        if let Some(size) = self.access.disk.size(digest).await? {
            return Ok(Some(size));
        }
        if let Some(size) = self.object_size(digest).await? {
            return Ok(Some(size));
        }
        self.access.disk.size(digest).await
    }

    fn sharing(&self, digest: &Digest) -> Sharing {
        match &self.shared {
            Some(shared) if !self.leaving && digest.algorithm() == Algorithm::Sha256 => {
                if shared.is_stored(digest) { Sharing::Stored } else { Sharing::Absent }
            }
            _ => Sharing::Own,
        }
    }

    async fn list_buckets(&self, first: u8) -> Result<HashMap<Digest, u64>, StoreError> {
        self.outage.check()?;
        let BucketAccess { disk, bucket, prefix, .. } = &*self.access;
        let owned = async {
            match &self.shared {
                Some(_) if self.leaving => Ok(()),
                Some(shared) => shared.refuse_foreign().await,
                None => self.access.check_owner().await,
            }
        };
        let (owned, folder) = tokio::join!(owned, inventory::list_folder(&**bucket, prefix, first));
        let folder = owned.and(folder)?;
        let mut blobs = disk.list_buckets(first).await?;
        for (digest, objects) in folder {
            // In a shared prefix, only the generation in the ledger counts. In any other prefix, only an object without
            // a generation counts.
            let generation = match &self.shared {
                Some(shared) => shared.generation(&digest)?,
                None => None,
            };
            if self.is_shared() && generation.is_none() {
                continue;
            }
            if let Some(object) = objects.iter().find(|object| object.generation == generation) {
                blobs.insert(digest, object.size);
            }
        }
        Ok(blobs)
    }

    async fn chain_list(&self, digest: &Digest) -> Result<Option<ChainList>, StoreError> {
        match self.access.disk.chain_list(digest).await? {
            Some(list) => Ok(Some(list)),
            None => Ok(self.find(digest).await?.and_then(|object| object.list.clone())),
        }
    }

    fn packing(&self) -> Option<Arc<dyn crate::Packing>> {
        self.access.disk.packing()
    }

    async fn begin(&self, upload: NewUpload) -> Result<UploadId, StoreError> {
        self.access.disk.begin(upload).await
    }

    async fn upload(&self, id: &UploadId) -> Result<UploadStatus, StoreError> {
        self.access.disk.upload(id).await
    }

    async fn uploads(&self) -> Result<Vec<UploadStatus>, StoreError> {
        self.access.disk.uploads().await
    }

    async fn append(&self, id: &UploadId, at: Option<u64>) -> Result<Box<dyn UploadWriter>, StoreError> {
        self.access.disk.append(id, at).await
    }

    async fn open_upload(&self, id: &UploadId) -> Result<Option<Arc<dyn crate::BlobRead>>, StoreError> {
        self.access.disk.open_upload(id).await
    }

    async fn read_upload(&self, id: &UploadId, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        self.access.disk.read_upload(id, offset, max).await
    }

    async fn upload_digest(&self, id: &UploadId, algorithm: Algorithm) -> Result<Option<Digest>, StoreError> {
        self.access.disk.upload_digest(id, algorithm).await
    }

    async fn partial_chain_list(&self, id: &UploadId, size: u64) -> Result<Option<ChainList>, StoreError> {
        self.access.disk.partial_chain_list(id, size).await
    }

    async fn seal(&self, id: &UploadId, digest: &Digest) -> Result<u64, StoreError> {
        self.access.disk.seal(id, digest).await
    }

    async fn publish(&self, id: &UploadId, digest: &Digest) -> Result<(), StoreError> {
        self.access.disk.publish(id, digest).await?;
        if self.leaving { Ok(()) } else { self.to_bucket(digest, true).await.map(drop) }
    }

    async fn store(&self, digest: &Digest, bytes: Bytes) -> Result<(), StoreError> {
        self.access.disk.store(digest, bytes).await?;
        if self.leaving { Ok(()) } else { self.to_bucket(digest, true).await.map(drop) }
    }

    async fn take_over(&self, digest: &Digest) -> Result<Option<u64>, StoreError> {
        let taken = self.access.disk.take_over(digest).await?;
        if taken.is_some() && !self.leaving {
            self.to_bucket(digest, true).await?;
        }
        Ok(taken)
    }

    fn takes_verified(&self, size: u64) -> bool {
        self.access.disk.takes_verified(size)
    }

    async fn take_verified(&self, digest: &Digest, file: VerifiedFile) -> Result<bool, StoreError> {
        let taken = self.access.disk.take_verified(digest, file).await?;
        if taken && !self.leaving {
            self.to_bucket(digest, true).await?;
        }
        Ok(taken)
    }

    async fn settle(&self, digest: &Digest) -> Result<Option<u64>, StoreError> {
        if !self.leaving {
            return self.to_bucket(digest, false).await;
        }
        self.note_leaving().await?;
        match self.to_disk(digest).await? {
            None => self.access.disk.settle(digest).await,
            moved => Ok(moved),
        }
    }

    async fn scrub(&self, digest: &Digest, rate: u64) -> Result<Option<u64>, StoreError> {
        if let Some(size) = self.access.disk.scrub(digest, rate).await? {
            return Ok(Some(size));
        }
        if digest.algorithm() != Algorithm::Sha256 {
            return Ok(None);
        }
        let Some(access) = self.access_for(digest)? else { return Ok(None) };
        Ok(access.hash(digest, Some(rate)).await?.map(|progress| progress.length()))
    }

    async fn delete(&self, digests: &[Digest]) -> Result<u64, StoreError> {
        if let Some(shared) = &self.shared {
            let freed_on_disk = self.access.disk.delete(digests).await?;
            return Ok(if self.leaving {
                freed_on_disk
            } else {
                freed_on_disk.max(shared.delete(digests).await?)
            });
        }
        let owned = OwnerCheck::new();
        let deleting = digests.iter().cloned().map(|digest| self.delete_one(digest, &owned));
        // Await all deletions, even after an error. A cancelled deletion would release its lock while its request is
        // still in flight, and that request could delete a blob that was pushed again meanwhile.
        let deleted: Vec<_> = stream::iter(deleting).buffer_unordered(DELETED_AT_ONCE).collect().await;
        let freed = deleted.into_iter().sum::<Result<u64, StoreError>>()?;
        if owned.get() == Some(&Ok(())) {
            self.access.release_if_empty().await?;
        }
        Ok(freed)
    }

    async fn cancel(&self, id: &UploadId) -> Result<(), StoreError> {
        self.access.disk.cancel(id).await
    }
}
