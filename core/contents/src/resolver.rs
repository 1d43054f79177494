//! Checks whether the blobs of an image exist: the steps of a pull or push that return no content.
//!
//! A *source* is a place outside this node that has images: an upstream registry, a container engine or another member.
//! Members are the nodes that form one registry, as a cluster or as a swarm.

use std::collections::HashSet;
use std::sync::Arc;

use dockless_fetch::{Fetcher, Mirror, RequestContext};
use dockless_local::{Error, Fetch, LocalStorage};
use dockless_oci::manifest::{ManifestFacts, ReferenceKind};
use dockless_oci::{Digest, ImageWalk, RepositoryName};
use dockless_runtime::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};

/// The number of layers that are looked for at once. In a bucket or at another member, each takes a round trip.
const LAYERS_AT_ONCE: usize = 16;

/// Finds out whether repositories and blobs exist, on this node or at a source.
pub struct Resolver {
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) mirror: Arc<Mirror>,
}

impl Resolver {
    /// Asks the other members for a repository, and returns whether this node knows it now.
    pub fn discover<'a>(&'a self, repository: &'a RepositoryName) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let _incomplete = self.fetcher.names.refresh_list(repository).await;
            self.local.view().is_ok_and(|view| view.repository_exists(repository) == Ok(true))
        })
    }

    /// The size of a blob.
    ///
    /// A blob whose file was found missing or damaged counts as unknown, so that clients push it again. A blob also
    /// counts as unknown if the sources that may have it do not answer.
    pub fn blob_size<'a>(
        &'a self,
        context: &'a RequestContext,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<u64, Error>> {
        Box::pin(async move {
            match self.local.confirmed_size(&context.repository, digest).await {
                Err(Error::BlobUnknown) if !self.fetcher.sources.is_empty() => {}
                here => return here,
            }
            match self.fetcher.size(context, digest).await {
                Err(error @ (Error::Unavailable(_) | Error::Denied(_))) => {
                    tracing::debug!(repository = %context.repository, %digest, %error, "asking the sources for a blob failed; reporting it as unknown, so that a pusher uploads it");
                    Err(Error::BlobUnknown)
                }
                size => size,
            }
        })
    }

    /// The layers and configs that an image needs: those of the manifest `root` with these `facts`, and of its platforms
    /// that this node has. Foreign layers are left out.
    pub fn layers_of(
        &self,
        repository: &RepositoryName,
        root: &Digest,
        facts: &ManifestFacts,
    ) -> Result<Vec<Digest>, Error> {
        let view = self.local.view()?;
        let mut walk = ImageWalk::new(root.clone());
        let mut seen = HashSet::new();
        let mut layers = Vec::new();
        while let Some(part) = walk.next() {
            let stored = view.facts(repository, &part)?.unwrap_or_default();
            let references = if part == *root { &facts.references } else { &stored.references };
            walk.add_entries(references);
            for blob in references.iter().filter(|one| one.kind == ReferenceKind::Blob && !one.foreign) {
                if seen.insert(blob.digest.clone()) {
                    layers.push(blob.digest.clone());
                }
            }
        }
        walk.check()?;
        Ok(layers)
    }

    /// Those of an image's [layers](Resolver::layers_of) that neither the store nor a source has, so that a pull would
    /// fail.
    ///
    /// Fails with [`Error::Unavailable`] if that is unknown for one of them.
    pub fn missing_layers<'a>(
        &'a self,
        context: &'a RequestContext,
        root: &'a Digest,
        facts: &'a ManifestFacts,
    ) -> BoxFuture<'a, Result<Vec<Digest>, Error>> {
        Box::pin(async move {
            let look_for = |digest: Digest| {
                async move {
                    let size = match self.local.confirmed_size(&context.repository, &digest).await {
                        Err(Error::BlobUnknown) if !self.fetcher.sources.is_empty() => {
                            self.fetcher.size(context, &digest).await
                        }
                        here => here,
                    };
                    (digest, size)
                }
                .boxed()
            };
            let layers = self.layers_of(&context.repository, root, facts)?;
            let mut sizes = stream::iter(layers).map(look_for).buffered(LAYERS_AT_ONCE);
            let mut missing = Vec::new();
            while let Some((digest, size)) = sizes.next().await {
                match size {
                    Ok(_) => {}
                    Err(Error::BlobUnknown | Error::Denied(_)) => missing.push(digest),
                    Err(error) => return Err(error),
                }
            }
            Ok(missing)
        })
    }

    /// Whether a pushed image has [missing layers](Resolver::missing_layers), so that it must be pushed again.
    pub fn lacks_layers<'a>(
        &'a self,
        context: &'a RequestContext,
        image: &'a Digest,
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            let repository = &context.repository;
            if self.local.view()?.member()?.is_some() {
                let fetcher: Arc<dyn Fetch> = self.fetcher.clone();
                self.local.fetch_manifests_of(&fetcher, repository, image).await?;
            }
            let facts = self.local.view()?.facts(repository, image)?.unwrap_or_default();
            Ok(!self.missing_layers(context, image, &facts).await?.is_empty())
        })
    }
}
