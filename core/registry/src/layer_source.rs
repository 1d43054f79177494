//! Gives the crate `dockless-spans`, which reads parts of layers, access to the registry's blobs, keys and sources.
//!
//! A *source* is another place that has content: an upstream registry, a container engine or another node. The *span
//! cache* holds the ranges of layers that were read lazily. A layer's *index* makes such reads possible.

use std::sync::Arc;

use dockless_access::Principal;
use dockless_fetch::{Fetcher, RequestContext};
use dockless_local::{Error, IndexDuty, LocalStorage};
use dockless_oci::{Descriptor, Digest, RepositoryName};
use dockless_runtime::{BoxFuture, async_trait};
use dockless_spans::{IsReferenced, LayerPart, PartCheck, PartRequest, ReceivedPart, Repository, SpanError};
use dockless_store::Blob;
use dockless_trust::encryption::{EncryptedLayer, LayerKey};

use crate::settings::DecryptionRule;

/// Provides layers to the span cache, without checking permissions or the trust policy.
pub(crate) struct LayerSources {
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) decryption: Vec<DecryptionRule>,
}

impl LayerSources {
    /// The repository of a request, as `dockless-spans` reads it on behalf of the request's user.
    pub(crate) fn of(self: &Arc<Self>, context: &RequestContext) -> Arc<dyn Repository> {
        Arc::new(LayerSource { all: self.clone(), context: context.clone() })
    }
}

/// The maximum number of other repositories that are asked for a layer.
const OTHERS_MAX: usize = 16;
/// The number of repositories that are listed at once in the search for those with a layer.
const SEARCH_PAGE: usize = 1000;

/// A repository, read on behalf of one user.
struct LayerSource {
    all: Arc<LayerSources>,
    context: RequestContext,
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
        self.all.fetcher.sources.is_mirrored(self.name())
    }

    fn has_private_sources(&self) -> bool {
        self.all.fetcher.sources.is_private()
    }

    fn needs_client_login(&self) -> bool {
        let sources = self.all.fetcher.sources.of(self.name());
        sources
            .iter()
            .filter_map(|source| source.upstream())
            .any(|upstream| upstream.needs_client_login(self.name()))
    }

    fn is_indexer(&self, layer: &Digest) -> bool {
        self.all.local.index_duties.of(layer).is_some()
    }

    fn indexes_in_background(&self) -> bool {
        self.all.local.index_demand.is_met_in_background(&self.all.local)
    }

    async fn others_with(&self, layer: &Digest) -> Result<Vec<Arc<dyn Repository>>, SpanError> {
        if self.context.principal != Principal::Owner {
            return Ok(Vec::new());
        }
        let all = self.all.clone();
        let own_name = self.name().clone();
        let layer = layer.clone();
        let search = move || -> Result<Vec<_>, Error> {
            let view = all.local.view()?;
            let mut found = Vec::new();
            let mut after = None::<RepositoryName>;
            loop {
                let page = view.repositories(after.as_ref().map(RepositoryName::as_str), SEARCH_PAGE)?;
                for name in page.iter().filter(|name| **name != own_name) {
                    if found.len() < OTHERS_MAX && view.referenced_by(name, &layer)?.is_some() {
                        found.push(all.of(&RequestContext::by_owner(name)));
                    }
                }
                if page.len() < SEARCH_PAGE || found.len() == OTHERS_MAX {
                    return Ok(found);
                }
                after = page.last().cloned();
            }
        };
        Ok(self.all.local.runtime.blocking("find repositories with a layer", search).await??)
    }

    fn references(&self, layer: &Digest) -> Result<bool, SpanError> {
        self.all.local.is_referenced(self.name(), layer)
    }

    async fn key_of(&self, layer: &Descriptor) -> Result<Option<LayerKey>, SpanError> {
        let Some(encrypted) = EncryptedLayer::parse(layer).map_err(Error::from)? else { return Ok(None) };
        let name = self.name().as_str();
        let rule = self.all.decryption.iter().find(|rule| rule.repositories.matches(name));
        let keys = rule.map(|rule| rule.keys.clone()).ok_or_else(|| {
            Error::Denied(format!(
                "the image is encrypted, and this node has no key for {name}: add a `[[decryption]]` rule"
            ))
        })?;
        let key = self.all.local.runtime.blocking("unwrap a key", move || keys.unwrap(&encrypted)).await?;
        Ok(Some(key.map_err(Error::from)?))
    }

    async fn stored_blob(&self, layer: &Digest) -> Result<Option<Blob>, SpanError> {
        let local = &self.all.local;
        // Reuse the file of a recent push if it is still open, provided that the repository has the layer.
        if let Some(pushed) = local.pushed.get(layer)
            && local.blob_size(self.name(), layer).is_ok()
        {
            return Ok(Some(pushed));
        }
        match local.blob(self.name(), layer).await {
            Err(Error::BlobUnknown) => Ok(None),
            found => Ok(Some(found?.0.into_blob())),
        }
    }

    async fn blob(&self, layer: &Digest) -> Result<Blob, SpanError> {
        Ok(self.all.fetcher.open_blob(&self.context, layer).await?.into_blob())
    }

    async fn ask_sources(
        &self,
        request: &PartRequest,
        is_valid: PartCheck<'_>,
    ) -> Result<Option<ReceivedPart>, SpanError> {
        let mut failure = None;
        for source in self.all.fetcher.sources.of(&request.repository) {
            let label = &source.traits().label;
            // `duty` is set if this node must provide the layer's index to the other nodes. If the duty is to build the
            // index, ask nobody, because the other nodes are waiting for this one. Otherwise ask only the kind of
            // source that matches the duty.
            let duty = self.all.local.index_duties.of(&request.digest);
            if matches!(request.part, LayerPart::PreparedIndex { .. }) {
                let may_ask = duty != Some(IndexDuty::Build) && duty == source.traits().kind.index_duty();
                if !may_ask {
                    continue;
                }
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
        let _file_guard = self.all.local.file_lock(layer).read().await;
        if self.all.local.has_file(layer).await? {
            work.await;
        }
        Ok(())
    }
}
