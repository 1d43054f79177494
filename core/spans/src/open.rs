//! Opens a layer: checks that the repository has it, and finds an index that can be trusted.
//!
//! The index divides a layer into spans, which can be fetched one by one. The span cache keeps the index and the
//! fetched spans in one directory for each layer. A source is a place from which this node fetches content, such as
//! another node.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use dockless_index::IndexError;
use dockless_oci::Digest;
use dockless_runtime::Priority;
use dockless_runtime::disk::remove_tree;

use crate::cache::{CacheState, CachedLayer};
use crate::error::{SpanError, disk_error, index_error};
use crate::layer::Layer;
use crate::repository::Repository;
use crate::request::{LayerPart, PartRequest};
use crate::secret::Cipher;
use crate::{Layers, directory_name, found, order};

/// What to do if neither this node nor a source can provide the index of a layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum IfUnindexed {
    /// Download the layer and build its index.
    Download,
    /// Fail with [`SpanError::Unindexed`].
    Fail,
}

impl Layers {
    /// The layer in `directory`, if it is already open and its index was not rejected.
    pub(crate) fn open_now(&self, directory: &Path) -> Option<Arc<Layer>> {
        self.open.lock().get(directory)?.upgrade().filter(|layer| !layer.is_rejected())
    }

    /// The layer in a directory of the span cache, if it is intact.
    pub(crate) async fn open_cached(
        &self,
        directory: &Path,
        cipher: &Cipher,
    ) -> Result<Option<Arc<Layer>>, SpanError> {
        let _read_lock = self.directories.read().await;
        self.open_locked(directory, cipher).await
    }

    /// Like `open_cached`, for a caller that already holds the lock `directories`.
    async fn open_locked(&self, directory: &Path, cipher: &Cipher) -> Result<Option<Arc<Layer>>, SpanError> {
        if let Some(layer) = self.open_now(directory) {
            return Ok(Some(layer));
        }
        let path = directory.to_owned();
        let key = cipher.clone();
        let open = self.on_disk(move |disk| {
            // Use an empty record if the state file is unreadable. That file is rewritten without a sync, so a crash
            // can destroy it, and the cached spans must remain usable then.
            let record = || CacheState::read(disk, &path).unwrap_or_default();
            Ok(CachedLayer::open(disk, &path, &key)?.map(|cached| (cached, record())))
        });
        let Some((cached, record)) = open.await? else { return Ok(None) };
        let mut open = self.open.lock();
        open.retain(|_, layer| layer.upgrade().is_some_and(|layer| !layer.is_rejected()));
        let new = Layer::new(self, cached, record, cipher.clone());
        // Another caller may have opened the layer meanwhile.
        let registered = open.entry(directory.to_owned()).or_insert_with(|| Arc::downgrade(&new));
        Ok(Some(registered.upgrade().unwrap_or(new)))
    }

    /// Creates the directory of a layer with `index`, and opens the layer. If another caller has created the directory
    /// meanwhile, only opens the layer.
    async fn create(
        &self,
        directory: &Path,
        cipher: &Cipher,
        index: Bytes,
        is_verified: bool,
    ) -> Result<Option<Arc<Layer>>, SpanError> {
        // Allocate disk space before taking the lock, because the allocation may evict layers, and an eviction takes
        // the same lock. Use the priority of a push, because no file of the layer can be read without the index.
        let allocated = self.runtime.budget.allocate(Priority::Push, index.len() as u64).await;
        let _allocation = allocated.map_err(disk_error)?;
        let _write_lock = self.directories.write().await;
        if let Some(layer) = self.open_locked(directory, cipher).await? {
            return Ok(Some(layer));
        }
        let path = directory.to_owned();
        let record = CacheState { is_verified, ..CacheState::default() };
        self.on_disk(move |disk| CachedLayer::create(disk, &path, &index, &record)).await?;
        self.open_locked(directory, cipher).await
    }

    /// Removes a layer whose index is wrong. Indexes of this layer are no longer accepted from other nodes.
    pub(crate) async fn reject(&self, layer: &Layer) -> Result<(), SpanError> {
        let _write_lock = self.directories.write().await;
        let directory = layer.cached.directory.clone();
        self.recent.remove(&directory);
        self.refusals.insert(directory.clone(), index_error(&layer.index().digest, &IndexError::Damaged));
        let received = self.received_path(&layer.index().digest, &directory)?;
        self.on_disk(move |disk| found(disk.remove(&received)).and_then(|_| remove_tree(disk, &directory)))
            .await
    }

    /// The directory of a layer in the span cache. Each upstream registry and each encryption key gets a separate
    /// directory.
    ///
    /// A node may be trusted with the tags of only one upstream. The separation keeps such a node from supplying
    /// indexes for other repositories.
    pub(crate) fn span_directory(
        &self,
        repository: &dyn Repository,
        digest: &Digest,
        key_id: Option<&str>,
    ) -> Result<PathBuf, SpanError> {
        let upstream =
            if repository.is_mirrored() { repository.name().as_str().split('/').next() } else { None };
        let id = Digest::sha256(
            format!("{}/{}", upstream.unwrap_or_default(), key_id.unwrap_or_default()).as_bytes(),
        );
        Ok(self.directory("spans")?.join(format!("{}-{}", directory_name(digest), &id.hex()[..32])))
    }

    /// Opens a layer of a repository.
    pub(crate) async fn open_layer(
        self: &Arc<Self>,
        repository: &Arc<dyn Repository>,
        digest: &Digest,
        cipher: &Cipher,
        otherwise: IfUnindexed,
    ) -> Result<Arc<Layer>, SpanError> {
        let directory = self.span_directory(&**repository, digest, cipher.id().as_deref())?;
        let cached = self.open_cached(&directory, cipher).await?;
        if let Some(layer) =
            cached.filter(|layer| layer.record.lock().repositories.contains(repository.name()))
        {
            self.recent.insert(directory, layer.clone());
            return Ok(layer);
        }
        let layers = self.clone();
        let repository = repository.clone();
        let digest = digest.clone();
        let cipher = cipher.clone();
        // Concurrent calls with the same key share one attempt. The key includes the user, because a source such as a
        // container engine may show the layer to this user alone.
        let key = (directory.clone(), repository.reader_id(), otherwise);
        let open = async move { layers.add_layer(&repository, &digest, &cipher, directory, otherwise).await };
        self.opening.join(key, || Box::pin(open)).await
    }

    /// Opens a layer that the span cache does not have for this repository.
    async fn add_layer(
        self: &Arc<Self>,
        repository: &Arc<dyn Repository>,
        digest: &Digest,
        cipher: &Cipher,
        directory: PathBuf,
        otherwise: IfUnindexed,
    ) -> Result<Arc<Layer>, SpanError> {
        // Get the read order, which lists the spans that containers read first. The order also proves that the
        // repository has the layer, because a source sends it only in that case.
        let order = match repository.stored_blob(digest).await {
            Ok(Some(_)) => {
                let index_directory = self.index_directory(digest)?;
                Some(self.on_disk(move |disk| Ok(order::read(disk, &index_directory))).await?.into())
            }
            Ok(None) | Err(_) => self
                .ask_sources(
                    &**repository,
                    &PartRequest::new(&**repository, digest, LayerPart::Order),
                    &|_| true,
                )
                .await
                .unwrap_or(None),
        };
        // Without an order, there is no such proof. Then ignore the cached layer and the indexes of the sources,
        // because only reading the whole blob through this repository shows that the repository has the layer.
        let layer = match self.open_cached(&directory, cipher).await? {
            Some(layer) if order.is_some() => layer,
            _ => {
                let asks_sources = order.is_some() && self.refusals.get(&directory).is_none();
                let (index, is_verified) =
                    self.find_index(repository, digest, cipher, asks_sources, otherwise).await?;
                self.create(&directory, cipher, index, is_verified)
                    .await?
                    .ok_or_else(|| index_error(digest, &IndexError::Damaged))?
            }
        };
        // Let later users of this repository open the cached layer directly, unless the layer may have come from a
        // source that shows it to this user alone.
        if order.is_some() || !repository.has_private_sources() {
            layer.record.lock().add(repository.name());
        }
        let path = directory.clone();
        let offsets = order::decode(&order.unwrap_or_default());
        self.on_disk(move |disk| order::append(disk, &path, &offsets)).await?;
        layer.save().await?;
        self.recent.insert(directory, layer.clone());
        Ok(layer)
    }

    /// The index of a layer, and whether this node has built it.
    async fn find_index(
        self: &Arc<Self>,
        repository: &Arc<dyn Repository>,
        digest: &Digest,
        cipher: &Cipher,
        asks_sources: bool,
        otherwise: IfUnindexed,
    ) -> Result<(Bytes, bool), SpanError> {
        let _awaited = self.note_awaited(digest);
        let key_id = cipher.id();
        let stored_layer_index = match key_id {
            None => self.plain_index(repository, digest, true).await?.map(|index| (index.file, index.is_own)),
            Some(_) => self.own_index(repository, digest, cipher).await?.map(|file| (file, true)),
        };
        if let Some(index) = stored_layer_index {
            return Ok(index);
        }
        let is_valid = |file: &Bytes| cipher.open(file).is_ok_and(|index| index.head.digest == *digest);
        // Ask for a prepared index first, which is one that the other node already has or is responsible for. An
        // ordinary request makes any node with the layer build an index, even if another node has one already.
        let prepared = key_id.is_none().then_some(LayerPart::PreparedIndex { is_urgent: true });
        let parts = [prepared, Some(LayerPart::Index { key_id: key_id.clone() })];
        for part in parts.into_iter().flatten() {
            let request = PartRequest::new(&**repository, digest, part);
            if asks_sources
                && let Ok(Some(index)) = self.ask_sources(&**repository, &request, &is_valid).await
            {
                return Ok((index, false));
            }
        }
        if otherwise == IfUnindexed::Fail {
            return Err(SpanError::Unindexed(digest.clone()));
        }
        let index = self.build(digest, cipher, || repository.blob(digest)).await?;
        self.store_index(&**repository, digest, self.index_path(digest, key_id.as_deref())?, &index).await?;
        Ok((index, true))
    }
}
