//! Connects the crate `dockless-spans` to the registry: gives it blobs, keys and sources, and has new images indexed.

mod background;
mod demand;
mod duties;
mod soci;

use std::path::PathBuf;
use std::sync::Arc;

use dockless_oci::{Descriptor, Digest, RepositoryName, media_type};
use dockless_runtime::{BoxFuture, async_trait};

pub(crate) use dockless_spans::{IndexSettings, Layers, PartRequest};
use dockless_spans::{IsReferenced, LayerPart, PartCheck, ReceivedPart, Repository, SpanError};
use dockless_store::Blob;
use dockless_trust::encryption::{EncryptedLayer, LayerKey};

pub(crate) use self::demand::IndexDemand;
pub(crate) use self::duties::IndexDuties;
use crate::error::Error;
use crate::local::LocalStorage;
use crate::mirror::Mirror;
use crate::push::Pusher;
use crate::reader::Reader;
use crate::source::{Principal, RequestContext};
use crate::upload::Uploads;

/// The most other repositories that are asked for a layer, and the page size of the search for them.
const OTHERS_MAX: usize = 16;
const SEARCH_PAGE: usize = 1000;

/// A repository, read on behalf of one user.
struct LayerSource {
    reader: Reader,
    context: RequestContext,
}

impl Reader {
    /// Where the span cache gets the layers of a repository. No check is applied to them.
    pub(crate) fn layer_source(&self, context: &RequestContext) -> Arc<dyn Repository> {
        Arc::new(LayerSource { reader: self.clone(), context: context.clone() })
    }
}

/// Indexes the layers of the images that this node stores, and publishes their SOCI indexes.
#[derive(Clone)]
pub struct Indexer {
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) mirror: Arc<Mirror>,
    pub(crate) layers: Arc<Layers>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) uploads: Arc<Uploads>,
    pub(crate) pusher: Arc<Pusher>,
}

impl Indexer {
    /// Notes that this node mounts images, or has a snapshotter. By default, layers are indexed ahead only after that.
    pub fn expect_mounts(&self) {
        self.local.index_demand.note();
    }

    /// Keeps directories of the span cache until the result is dropped, for a mount whose image is not open yet.
    pub fn keep_span_directories(&self, directories: &[PathBuf]) -> impl Send + use<> {
        self.layers.keep_directories(directories)
    }
}

#[async_trait]
impl Repository for LayerSource {
    fn name(&self) -> &RepositoryName {
        &self.context.repository
    }

    fn reader_id(&self) -> String {
        format!("{:?}", self.context)
    }

    fn is_mirrored(&self) -> bool {
        self.reader.mirror.is_mirrored(self.name())
    }

    fn has_private_sources(&self) -> bool {
        self.reader.mirror.is_private()
    }

    fn needs_client_login(&self) -> bool {
        let sources = self.reader.mirror.sources_of(self.name());
        sources
            .iter()
            .filter_map(|source| source.upstream())
            .any(|upstream| upstream.needs_client_login(self.name()))
    }

    fn is_indexer(&self, layer: &Digest) -> bool {
        self.reader.local.index_duties.has(layer)
    }

    fn indexes_in_background(&self) -> bool {
        self.reader.local.index_demand.is_met_in_background(&self.reader.local)
    }

    async fn others_with(&self, layer: &Digest) -> Result<Vec<Arc<dyn Repository>>, SpanError> {
        if self.context.principal != Principal::Owner {
            return Ok(Vec::new());
        }
        let (reader, own, layer) = (self.reader.clone(), self.name().clone(), layer.clone());
        let search = move || -> Result<Vec<_>, Error> {
            let (view, mut found, mut after) = (reader.local.view()?, Vec::new(), None::<RepositoryName>);
            loop {
                let page = view.repositories(after.as_ref().map(RepositoryName::as_str), SEARCH_PAGE)?;
                for name in page.iter().filter(|name| **name != own) {
                    if found.len() < OTHERS_MAX && view.referenced_by(name, &layer)?.is_some() {
                        found.push(reader.layer_source(&RequestContext::by_owner(name)));
                    }
                }
                if page.len() < SEARCH_PAGE || found.len() == OTHERS_MAX {
                    return Ok(found);
                }
                after = page.last().cloned();
            }
        };
        Ok(self.reader.local.runtime.blocking("find repositories with a layer", search).await??)
    }

    fn references(&self, layer: &Digest) -> Result<bool, SpanError> {
        self.reader.local.is_referenced(self.name(), layer)
    }

    async fn key_of(&self, layer: &Descriptor) -> Result<Option<LayerKey>, SpanError> {
        let Some(encrypted) = EncryptedLayer::parse(layer).map_err(Error::from)? else { return Ok(None) };
        let name = self.name().as_str();
        let rule = self.reader.local.settings.decryption.iter().find(|rule| rule.repositories.matches(name));
        let keys = rule.map(|rule| rule.keys.clone()).ok_or_else(|| {
            Error::Denied(format!(
                "the image is encrypted, and this node has no key for {name}: add a `[[decryption]]` rule"
            ))
        })?;
        let key = self.reader.local.runtime.blocking("unwrap a key", move || keys.unwrap(&encrypted)).await?;
        Ok(Some(key.map_err(Error::from)?))
    }

    async fn stored_blob(&self, layer: &Digest) -> Result<Option<Blob>, SpanError> {
        let local = &self.reader.local;
        if let Some(pushed) = local.pushed.get(layer).filter(|_| local.blob_size(self.name(), layer).is_ok())
        {
            return Ok(Some(pushed));
        }
        match local.blob(self.name(), layer).await {
            Err(Error::BlobUnknown) => Ok(None),
            found => Ok(Some(found?.0.into_blob())),
        }
    }

    async fn blob(&self, layer: &Digest) -> Result<Blob, SpanError> {
        Ok(self.reader.mirror.open_blob(&self.context, layer).await?.into_blob())
    }

    async fn ask_sources(
        &self,
        request: &PartRequest,
        is_valid: PartCheck<'_>,
    ) -> Result<Option<ReceivedPart>, SpanError> {
        let mut failure = None;
        for source in self.reader.mirror.sources_of(&request.repository) {
            let label = &source.traits().label;
            if matches!(request.part, LayerPart::PreparedIndex { .. })
                && !self.reader.local.index_duties.asks(&request.digest, source.traits().kind)
            {
                continue;
            }
            match source.layer_part(request, is_valid).await {
                Ok(None) => {}
                Ok(Some(bytes)) => return Ok(Some(ReceivedPart { source: label.clone(), bytes })),
                Err(error) => failure = Some(Error::Unavailable(format!("{label}: {error}"))),
            }
        }
        failure.map_or(Ok(None), |error| Err(error.into()))
    }

    async fn while_stored(&self, layer: &Digest, work: BoxFuture<'_, ()>) -> Result<(), SpanError> {
        let _staying = self.reader.local.file_lock(layer).read().await;
        if self.reader.local.has_file(layer).await? {
            work.await;
        }
        Ok(())
    }
}

impl IsReferenced for LocalStorage {
    fn is_referenced(&self, repository: &RepositoryName, layer: &Digest) -> Result<bool, SpanError> {
        Ok(self.view()?.referenced_by(repository, layer).map_err(Error::from)?.is_some())
    }
}

impl From<Error> for SpanError {
    fn from(error: Error) -> Self {
        Self::Repository(Arc::new(error))
    }
}

impl From<SpanError> for Error {
    fn from(error: SpanError) -> Self {
        let message = error.to_string();
        match error {
            SpanError::Repository(source) => {
                source.downcast_ref::<Self>().cloned().unwrap_or(Self::Internal(message))
            }
            SpanError::Store(error) => error.into(),
            SpanError::Unindexed(_) => Self::BlobUnknown,
            SpanError::Unsupported { .. } | SpanError::WrongDiffId { .. } => Self::ManifestInvalid(message),
            SpanError::DiskFull => Self::DiskFull,
            SpanError::WrongIndex(_) | SpanError::Disk(_) => Self::Internal(message),
            SpanError::Damaged(_)
            | SpanError::Unreachable { .. }
            | SpanError::NoSource(_)
            | SpanError::NeedsClientLogin(_)
            | SpanError::Timeout
            | SpanError::Offline
            | SpanError::NotCached(_)
            | SpanError::NoDataDirectory
            | SpanError::Stopping => Self::Unavailable(message),
        }
    }
}

pub(crate) fn is_image_config(config: &Descriptor) -> bool {
    matches!(config.media_type.as_str(), media_type::OCI_CONFIG | media_type::DOCKER_CONFIG)
}
