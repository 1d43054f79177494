//! Gets a manifest that this node lacks from a source (an engine, another node or an upstream registry). Concurrent
//! requests share one download from an upstream registry, because such a registry counts each download against a rate
//! limit.

use std::sync::Arc;

use dockless_local::{Error, Manifest, Origin};
use dockless_oci::Reference;
use futures_util::FutureExt as _;

use super::{Fetcher, ask_for_manifest};
use crate::lookup::{LookupError, LookupKey, look_up};
use crate::source::RequestContext;

impl Fetcher {
    /// Gets a manifest from a source. The caller has just checked that this node lacks it.
    pub(super) async fn missing_manifest(
        self: &Arc<Self>,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<(Manifest, Origin), Error> {
        if matches!(reference, Reference::Digest(_)) && self.sources.is_mirrored(&context.repository) {
            let key = LookupKey::manifest(context, reference);
            let begin = || self.clone().copy_mirrored(key.clone()).boxed();
            let is_shared_by_users = !self.sources.is_private();
            return look_up(&self.mirrored, &key, is_shared_by_users, begin).await;
        }
        let (manifest, source) = self.manifest_elsewhere(context, reference).await?;
        Ok((manifest, Origin::Source(source)))
    }

    /// Downloads and stores a manifest. Requests share this future until the manifest is stored; otherwise a request
    /// that arrives during the write would download it again.
    async fn copy_mirrored(self: Arc<Self>, key: LookupKey) -> Result<(Manifest, Origin), LookupError> {
        let repository = &key.context.repository;
        let local_error = |error| LookupError { error, denied: None };
        // Check the store again, because another download may have finished since the caller looked.
        match self.local.manifest(repository, &key.reference).await {
            Err(Error::ManifestUnknown) => {}
            here => return here.map_err(local_error),
        }
        let won = self.begin(&key, &ask_for_manifest(&key.reference)).await?;
        self.cache_manifest(repository, &won.content).await.map_err(local_error)?;
        Ok((won.content, Origin::Source(won.source)))
    }
}
