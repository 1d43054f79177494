//! Builds and stores the indexes of the layers in this node's blob store. An *index* lists the files of a layer, and
//! divides the layer into spans that can be read separately. Indexes are derived data: they are written without sync,
//! checked when read, and deleted with their blob.
//!
//! The directory of a layer is `index/SHARD/DIGEST/`, where `SHARD` is the first two hex digits of the digest. An index
//! that this node built is in the file `index`, or in `index-KEY` for an encrypted layer. The directory can also hold
//! an index [received](crate::received) from another node, and the [order](crate::order) in which spans were read.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use dockless_index::{Builder, INDEX_BYTES_MAX, IndexError, Layout};
use dockless_oci::{Descriptor, Digest};
use dockless_runtime::disk::{read_file, remove_tree, write_all_at};
use dockless_runtime::{Disk, OpenMode, Priority};
use dockless_store::{Blob, READ_BYTES_MAX, StoreError};
use futures_util::FutureExt as _;

use crate::error::{SpanError, index_error};
use crate::repository::Repository;
use crate::secret::Cipher;
use crate::{Layers, directory_name, found};

/// The number of bytes that are indexed in one step. It is large enough that switching threads costs little.
const BATCH_BYTES: u64 = 1 << 20;

impl Layers {
    pub(crate) fn index_directory(&self, digest: &Digest) -> Result<PathBuf, SpanError> {
        Ok(self.directory("index")?.join(&digest.hex()[..2]).join(directory_name(digest)))
    }

    pub(crate) fn index_path(&self, digest: &Digest, key_id: Option<&str>) -> Result<PathBuf, SpanError> {
        Ok(self
            .index_directory(digest)?
            .join(key_id.map_or_else(|| "index".to_owned(), |id| format!("index-{id}"))))
    }

    /// Reads the stored index of a blob without verifying it.
    pub(crate) async fn stored_index(
        &self,
        digest: &Digest,
        key_id: Option<&str>,
    ) -> Result<Option<Bytes>, SpanError> {
        let path = self.index_path(digest, key_id)?;
        self.on_disk(move |disk| found(read_index(disk, &path))).await
    }

    /// Reads the index at `path`; `None` if the file is missing or damaged.
    pub(crate) async fn intact_index(
        &self,
        path: PathBuf,
        cipher: &Cipher,
    ) -> Result<Option<Bytes>, SpanError> {
        let cipher = cipher.clone();
        self.on_disk(move |disk| Ok(found(read_index(disk, &path))?.filter(|file| cipher.open(file).is_ok())))
            .await
    }

    /// Whether there is a file with a built or a received index.
    async fn has_index(
        &self,
        repository: &dyn Repository,
        digest: &Digest,
        cipher: &Cipher,
    ) -> Result<bool, SpanError> {
        let directory = self.span_directory(repository, digest, cipher.id().as_deref())?;
        let paths =
            [self.index_path(digest, cipher.id().as_deref())?, self.received_path(digest, &directory)?];
        self.on_disk(move |disk| Ok(paths.iter().any(|path| disk.stat(path).is_ok()))).await
    }

    /// Records that a reader is waiting for the index of a layer. The record lasts until the result is dropped.
    pub(crate) fn note_awaited(&self, digest: &Digest) -> Arc<Digest> {
        let mut awaited = self.awaited.lock();
        let digest = Arc::new(digest.clone());
        awaited.retain(|awaited_digest| awaited_digest.strong_count() > 0);
        awaited.push(Arc::downgrade(&digest));
        digest
    }

    /// Counts an index in the metrics. `origin` says whether the index was built or received.
    pub(crate) fn count_index(&self, origin: &'static str) {
        self.indexes.get_or_create(&[("origin", origin)]).inc();
    }

    /// Stores an index at `path`, if the store has its blob.
    pub(crate) async fn store_index(
        &self,
        repository: &dyn Repository,
        digest: &Digest,
        path: PathBuf,
        file: &Bytes,
    ) -> Result<(), SpanError> {
        let file = file.clone();
        // Without disk space, skip the write: the index is built again when it is needed. The space is requested with
        // the priority of a push, because a stored index lives as long as its blob.
        let Ok(_allocation) = self.runtime.budget.allocate(Priority::Push, file.len() as u64).await else {
            return Ok(());
        };
        let write = self.on_disk(move |disk| write_derived(disk, &path, &file)).map(drop);
        // Write only while the blob is known to be stored. Garbage collection removes the index with the blob, so it
        // must not delete the blob between that check and the write.
        repository.while_stored(digest, Box::pin(write)).await
    }

    /// Deletes the indexes of blobs that were deleted.
    pub async fn forget(&self, digests: &[Digest]) -> Result<(), SpanError> {
        let directories: Vec<_> =
            digests.iter().filter_map(|digest| self.index_directory(digest).ok()).collect();
        if directories.is_empty() {
            return Ok(());
        }
        self.on_disk(move |disk| directories.iter().try_for_each(|directory| remove_tree(disk, directory)))
            .await
    }

    /// Builds the index of a layer, and returns the index in its stored form. `open` opens the layer's blob.
    ///
    /// If the spans of the blob cannot be read separately, a second pass calls `open` again and indexes the unpacked
    /// archive. If the layer cannot be indexed at all, the error is remembered in `refusals`.
    pub(crate) async fn build<F: Future<Output = Result<Blob, SpanError>>>(
        &self,
        digest: &Digest,
        cipher: &Cipher,
        open: impl Fn() -> F,
    ) -> Result<Bytes, SpanError> {
        let path = self.index_path(digest, cipher.id().as_deref())?;
        if let Some(refusal) = self.refusals.get(&path) {
            return Err(refusal);
        }
        let mut built = self.build_as(Layout::Seekable, digest, cipher, open().await?).await?;
        if built == Err(IndexError::NotSeekable) {
            built = self.build_as(Layout::Unpacked, digest, cipher, open().await?).await?;
        }
        let index = built.map_err(|error| index_error(digest, &error));
        let index = index.inspect_err(|error| self.refusals.insert(path, error.clone()))?;
        let cipher = cipher.clone();
        self.count_index("built");
        Ok(self.runtime.blocking("encrypt an index", move || cipher.seal(index)).await?)
    }

    /// Builds the index with one layout. The outer error comes from reading, the inner error from indexing.
    async fn build_as(
        &self,
        layout: Layout,
        digest: &Digest,
        cipher: &Cipher,
        content: Blob,
    ) -> Result<Result<Vec<u8>, IndexError>, SpanError> {
        let mut builder = Builder::new(digest.clone(), content.size, layout)
            .map_err(|error| index_error(digest, &error))?
            .with_digest_of_input(cipher.0.is_none());
        let mut batches = Batches::new(content, cipher.clone());
        while let Some(batch) = batches.next().await? {
            let push = move || batch.plain().try_for_each(|piece| builder.push(&piece)).map(|()| builder);
            builder = match self.build_step(digest, push).await? {
                Ok(builder) => builder,
                Err(error) => return Ok(Err(error)),
            };
        }
        Ok(self.runtime.blocking("index a layer", move || builder.finish()).await?)
    }

    /// Runs one step of a build. Permit and priority are chosen for each step, so that a slow or huge layer holds up no
    /// other layer, and a reader does not wait for work at low priority.
    async fn build_step<T: Send + 'static>(
        &self,
        digest: &Digest,
        step: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, SpanError> {
        let is_awaited = self
            .awaited
            .lock()
            .iter()
            .any(|awaited_digest| awaited_digest.upgrade().as_deref() == Some(digest));
        if is_awaited {
            let _permit = self.builds.acquire().await;
            Ok(self.runtime.blocking("index a layer", step).await?)
        } else {
            let _permit = self.background_builds.acquire().await;
            Ok(self.runtime.at_low_priority("index a layer", step).await?)
        }
    }

    /// Builds or fetches the index of a layer at low priority, unless the index exists. Returns `false` if the
    /// repository does not have the layer in this node's store.
    pub async fn index_layer(
        self: &Arc<Self>,
        repository: &Arc<dyn Repository>,
        layer: &Descriptor,
    ) -> Result<bool, SpanError> {
        let cipher = Cipher(repository.key_of(layer).await?);
        let digest = &layer.digest;
        if self.has_index(&**repository, digest, &cipher).await? {
            return Ok(true);
        }
        // Only the index of an unencrypted layer may come from another node.
        match cipher.0 {
            None => Ok(self.plain_index(repository, digest, false).await?.is_some()),
            Some(_) => Ok(self.own_index(repository, digest, &cipher).await?.is_some()),
        }
    }

    /// The index that this node has built for a blob; `None` if the repository does not have the blob in this node's
    /// store.
    ///
    /// If the index is missing or damaged, it is built. The build continues even if the caller drops the future.
    pub(crate) async fn own_index(
        self: &Arc<Self>,
        repository: &Arc<dyn Repository>,
        digest: &Digest,
        cipher: &Cipher,
    ) -> Result<Option<Bytes>, SpanError> {
        let Some(content) = repository.stored_blob(digest).await? else { return Ok(None) };
        let path = self.index_path(digest, cipher.id().as_deref())?;
        let layers = self.clone();
        let repository = repository.clone();
        let digest = digest.clone();
        let cipher = cipher.clone();
        let work = self.building.join(path.clone(), || {
            Box::pin(async move {
                if let Some(file) = layers.intact_index(path.clone(), &cipher).await? {
                    return Ok(file);
                }
                let file = layers.build(&digest, &cipher, || std::future::ready(Ok(content.clone()))).await?;
                layers.store_index(&*repository, &digest, path, &file).await?;
                Ok(file)
            })
        });
        self.runtime.spawn("index a layer", work.clone().map(drop));
        work.await.map(Some)
    }
}

/// Reads a blob from its beginning to its end.
pub(crate) struct Batches {
    content: Blob,
    cipher: Cipher,
    offset: u64,
}

/// Consecutive bytes of a blob.
pub(crate) struct Batch {
    start: u64,
    pieces: Vec<Bytes>,
    cipher: Cipher,
}

impl Batches {
    pub(crate) fn new(content: Blob, cipher: Cipher) -> Self {
        content.will_read(0..content.size);
        Self { content, cipher, offset: 0 }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Batch>, SpanError> {
        let start = self.offset;
        let mut pieces = Vec::new();
        while self.offset < self.content.size && self.offset - start < BATCH_BYTES {
            let piece = read_piece(&self.content, self.offset).await?;
            self.offset += piece.len() as u64;
            pieces.push(piece);
        }
        Ok((!pieces.is_empty()).then(|| Batch { start, pieces, cipher: self.cipher.clone() }))
    }
}

impl Batch {
    /// The bytes, decrypted.
    pub(crate) fn plain(self) -> impl Iterator<Item = Bytes> {
        self.pieces.into_iter().scan(self.start, move |offset, piece| {
            let start = *offset;
            *offset += piece.len() as u64;
            Some(self.cipher.apply(start, piece))
        })
    }
}

/// Reads some bytes of a blob, beginning at `offset`. `offset` must be before the end of the blob.
pub(crate) async fn read_piece(blob: &Blob, offset: u64) -> Result<Bytes, SpanError> {
    let piece = blob.read(offset, READ_BYTES_MAX).await?;
    if piece.is_empty() {
        return Err(StoreError::Io("a blob is shorter than its size".to_owned()).into());
    }
    Ok(piece)
}

/// Reads an index file. A file that is too large is returned as empty, and so counts as damaged.
pub(crate) fn read_index(disk: &dyn Disk, path: &Path) -> io::Result<Bytes> {
    match read_file(disk, path, 2 * INDEX_BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => Ok(Bytes::new()),
        read => read.map(Bytes::from),
    }
}

/// Replaces a file, atomically for readers and without sync.
pub(crate) fn write_derived(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let directory = path.parent().unwrap_or(path);
    let temporary = path.with_extension("new");
    disk.create_dir_all(directory)?;
    let file = disk.open(&temporary, OpenMode::ReadWriteOrCreate)?;
    file.set_len(0)?;
    write_all_at(&*file, bytes, 0)?;
    disk.rename(&temporary, path)
}
