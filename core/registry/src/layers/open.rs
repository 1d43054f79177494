//! Opens a layer: checks that the repository has it, and finds an index that can be trusted.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use dockless_index::IndexError;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::disk::remove_tree;

use super::cache::{CachedLayer, Record};
use super::layer::{Layer, Origin};
use super::parts::{LayerPart, PartRequest};
use super::secret::Cipher;
use super::{Layers, directory_name, lock, order, refusal};
use crate::error::Error;
use crate::registry::Registry;
use crate::source::RequestContext;

/// What to do if neither this node nor a source can provide the index of a layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfUnindexed {
    /// Download the layer and build its index.
    Download,
    /// Fail with [`Error::BlobUnknown`].
    Fail,
}

impl Layers {
    pub(super) fn open_now(&self, directory: &Path) -> Option<Arc<Layer>> {
        lock(&self.open).get(directory)?.upgrade().filter(|layer| !layer.is_rejected())
    }

    /// The layer in a directory of the span cache, if it is intact.
    pub(super) async fn open_cached(
        &self,
        directory: &Path,
        cipher: &Cipher,
    ) -> Result<Option<Arc<Layer>>, Error> {
        let _staying = self.directories.read().await;
        self.open_locked(directory, cipher).await
    }

    async fn open_locked(&self, directory: &Path, cipher: &Cipher) -> Result<Option<Arc<Layer>>, Error> {
        if let Some(layer) = self.open_now(directory) {
            return Ok(Some(layer));
        }
        let (path, key) = (directory.to_owned(), cipher.clone());
        let open = self
            .on_disk(move |disk| Ok(CachedLayer::open(disk, &path, &key)?.zip(Record::read(disk, &path))));
        let Some((cached, record)) = open.await? else { return Ok(None) };
        let mut open = lock(&self.open);
        open.retain(|_, layer| layer.upgrade().is_some_and(|layer| !layer.is_rejected()));
        let new = Layer::new(self, cached, record, cipher.clone());
        Ok(Some(
            open.entry(directory.to_owned()).or_insert_with(|| Arc::downgrade(&new)).upgrade().unwrap_or(new),
        ))
    }

    /// Opens a directory, and creates it with `index` unless another caller has done so meanwhile.
    async fn create(
        &self,
        directory: &Path,
        cipher: &Cipher,
        index: Bytes,
        is_verified: bool,
    ) -> Result<Option<Arc<Layer>>, Error> {
        let _alone = self.directories.write().await;
        if let Some(layer) = self.open_locked(directory, cipher).await? {
            return Ok(Some(layer));
        }
        let (path, record) = (directory.to_owned(), Record { is_verified, ..Record::default() });
        self.on_disk(move |disk| CachedLayer::create(disk, &path, &index, &record)).await?;
        self.open_locked(directory, cipher).await
    }

    /// Removes a layer whose index is wrong. Indexes of it are no longer taken from other nodes.
    pub(super) async fn reject(&self, layer: &Layer) -> Result<(), Error> {
        let (_alone, directory) = (self.directories.write().await, layer.cached.directory.clone());
        self.recent.remove(&directory);
        self.refusals.insert(directory.clone(), refusal(&layer.index().digest, &IndexError::Damaged));
        self.on_disk(move |disk| remove_tree(disk, &directory)).await
    }
}

impl Registry {
    /// The directory of a layer in the span cache. Whoever may write the names of one upstream registry must not supply
    /// indexes for other names, so each has its own.
    pub(super) fn span_directory(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        key_id: Option<&str>,
    ) -> Result<PathBuf, Error> {
        let upstream = repository.as_str().split('/').next().filter(|_| self.is_mirrored(repository));
        let id = Digest::sha256(
            format!("{}/{}", upstream.unwrap_or_default(), key_id.unwrap_or_default()).as_bytes(),
        );
        Ok(self.layers.directory("spans")?.join(format!("{}-{}", directory_name(digest), &id.hex()[..32])))
    }

    pub(super) async fn origin(&self, context: &RequestContext, digest: &Digest) -> Origin {
        let local = self.local.blob(&context.repository, digest).await.ok().map(|(content, _)| content);
        Origin { registry: self.clone(), context: context.clone(), local: Arc::new(Mutex::new(local)) }
    }

    /// Opens a layer of a repository. Does not apply the trust policy.
    pub(super) async fn open_layer(
        &self,
        context: &RequestContext,
        digest: &Digest,
        cipher: &Cipher,
        otherwise: IfUnindexed,
    ) -> Result<Arc<Layer>, Error> {
        let (layers, repository) = (&self.layers, &context.repository);
        let directory = self.span_directory(repository, digest, cipher.id().as_deref())?;
        let cached = layers.open_cached(&directory, cipher).await?;
        if let Some(layer) = cached.filter(|layer| lock(&layer.record).repositories.contains(repository)) {
            layers.recent.insert(directory, layer.clone());
            return Ok(layer);
        }
        let (registry, context, digest, cipher) =
            (self.clone(), context.clone(), digest.clone(), cipher.clone());
        // An engine may show the layer to this user alone.
        let key = (directory.clone(), context.clone(), otherwise == IfUnindexed::Download);
        let open = async move { registry.add_layer(&context, &digest, &cipher, directory, otherwise).await };
        layers.opening.join(key, || Box::pin(open)).await
    }

    /// Opens a layer that the span cache does not have for this repository.
    async fn add_layer(
        &self,
        context: &RequestContext,
        digest: &Digest,
        cipher: &Cipher,
        directory: PathBuf,
        otherwise: IfUnindexed,
    ) -> Result<Arc<Layer>, Error> {
        let (layers, repository) = (&self.layers, &context.repository);
        // A source gives the order only if its repository has the layer.
        let order = match self.local.blob(repository, digest).await {
            Ok(_) => {
                let own = layers.index_directory(digest)?;
                Some(layers.on_disk(move |disk| Ok(order::read(disk, &own))).await?.into())
            }
            Err(_) => self
                .ask_sources(&PartRequest::new(context, digest, LayerPart::Order), &|_| true)
                .await
                .unwrap_or(None),
        };
        // IfUnindexed only reading the whole blob through this repository shows that it has the layer.
        let layer = match layers.open_cached(&directory, cipher).await?.filter(|_| order.is_some()) {
            Some(layer) => layer,
            None => {
                let asks = order.is_some() && layers.refusals.get(&directory).is_none();
                let (index, is_verified) = self.find_index(context, digest, cipher, asks, otherwise).await?;
                layers
                    .create(&directory, cipher, index, is_verified)
                    .await?
                    .ok_or_else(|| refusal(digest, &IndexError::Damaged))?
            }
        };
        if order.is_some() || !self.mirror.private {
            lock(&layer.record).add(repository);
        }
        let (path, offsets) = (directory.clone(), order::decode(&order.unwrap_or_default()));
        layers.on_disk(move |disk| order::append(disk, &path, &offsets)).await?;
        layer.save().await?;
        layers.recent.insert(directory, layer.clone());
        Ok(layer)
    }

    /// The index of a layer, and whether this node has built it.
    async fn find_index(
        &self,
        context: &RequestContext,
        digest: &Digest,
        cipher: &Cipher,
        asks_sources: bool,
        otherwise: IfUnindexed,
    ) -> Result<(Bytes, bool), Error> {
        if let Some(index) = self.own_index(&context.repository, digest, cipher).await? {
            return Ok((index, true));
        }
        let request = PartRequest::new(context, digest, LayerPart::Index { key_id: cipher.id() });
        let is_right = |file: &Bytes| cipher.open(file).is_ok_and(|index| index.head.digest == *digest);
        if asks_sources && let Ok(Some(index)) = self.ask_sources(&request, &is_right).await {
            return Ok((index, false));
        }
        if otherwise == IfUnindexed::Fail {
            return Err(Error::BlobUnknown);
        }
        let index = self.layers.build(digest, cipher, || self.mirror.open_blob(context, digest)).await?;
        self.layers.store_index(&self.local, digest, cipher, &index).await?;
        Ok((index, true))
    }
}
