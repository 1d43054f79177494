//! Resolves a tag that was never pushed. Such a tag names the most recently built image that any container engine in
//! the swarm has under that tag.

use dockless_local::{Error, LatestBuild};
use dockless_oci::Reference;
use dockless_runtime::BoxFuture;

use super::Fetcher;
use crate::engine_image::EngineImage;
use crate::source::{RequestContext, SourceKind};

impl Fetcher {
    /// The digest to serve for a tag that is not stored here; `None` if the caller should ask the sources (engines,
    /// other nodes, upstream registries) for the tag itself.
    pub(super) fn latest_build<'a>(
        &'a self,
        context: &'a RequestContext,
        reference: &'a Reference,
    ) -> BoxFuture<'a, Result<Option<Reference>, Error>> {
        Box::pin(async move {
            // `names` asks the other members about tags. It exists only in a swarm.
            let (Some(names), Reference::Tag(tag)) = (&self.names.0, reference) else { return Ok(None) };
            if self.sources.is_mirrored(&context.repository) {
                return Ok(None);
            }
            // Leave the registry's host out of the image name. An image that an engine has under this node's address is
            // only a copy that it pulled from here, not a build.
            let without_copies = RequestContext { host: None, ..context.clone() };
            let mut engines = self.sources.of(&context.repository);
            engines.retain(|source| source.traits().kind == SourceKind::Engine);
            let local_build =
                || async { EngineImage::latest(&engines, &without_copies, tag).await.ok().flatten() };
            let digest = match names.latest_build(&context.repository, tag).await {
                Ok(LatestBuild::None) => return Ok(None),
                // No member offers the image any more. Ask the sources, but ignore pulled copies.
                Ok(LatestBuild::Withdrawn) => self.manifest(&without_copies, reference).await?.content.digest,
                // This machine may have a build that it does not offer to the others.
                Ok(LatestBuild::Found { manifest, built_ms }) => match local_build().await {
                    Some(image) if image.built_ms > built_ms => image.manifest.digest,
                    _ => manifest,
                },
                // The members could not be asked, so fall back to a build on this machine.
                Err(error) => local_build().await.ok_or(error)?.manifest.digest,
            };
            Ok(Some(Reference::Digest(digest)))
        })
    }
}
