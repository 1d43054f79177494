//! Resolves tags and checks whether content exists: the steps of a pull that return no content.
//!
//! A *source* is a place outside this node that has images: an upstream registry, a container engine or another member.
//! Members are the nodes that form one registry, as a cluster or as a swarm.

use std::collections::HashSet;
use std::sync::Arc;

use dockless_fetch::{Fetcher, Mirror, RequestContext};
use dockless_local::{Error, Fetch, Freshness, LocalStorage};
use dockless_oci::manifest::{ManifestFacts, ReferenceKind};
use dockless_oci::{Digest, ImageWalk, Reference, RepositoryName};
use dockless_runtime::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};

/// The number of layers that are looked for at once. In a bucket or at another member, each takes a round trip.
const LAYERS_AT_ONCE: usize = 16;

/// Finds out what the tags and digests of a repository point to, and whether they exist.
pub struct Resolver {
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) mirror: Arc<Mirror>,
}

impl Resolver {
    /// Updates a tag from other nodes, or from the upstream registry that the repository mirrors.
    ///
    /// Fails with [`Error::ManifestUnknown`] or [`Error::Denied`] if the upstream registry lacks the tag or denies
    /// access.
    pub fn refresh<'a>(
        &'a self,
        repository: &'a RepositoryName,
        reference: &'a Reference,
    ) -> BoxFuture<'a, Result<Freshness, Error>> {
        Box::pin(async move {
            // A digest cannot be outdated.
            let Reference::Tag(tag) = reference else { return Ok(Freshness::Current) };
            let freshness =
                self.fetcher.names.refresh(repository, Some(std::slice::from_ref(reference))).await;
            if self.fetcher.sources.is_mirrored(repository) {
                return self.mirror.refresh_tag(repository, tag).await;
            }
            // The tag is unconfirmed if this node may lack changes that its cluster has acknowledged.
            if self.local.follows_cluster().is_err() {
                return Ok(Freshness::Unconfirmed);
            }
            Ok(freshness)
        })
    }

    /// Asks the other members for a repository, and returns whether this node knows it now.
    pub fn discover<'a>(&'a self, repository: &'a RepositoryName) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            self.fetcher.names.refresh(repository, None).await;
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

    /// After a failed lookup, confirms that the tag or digest `name` really does not exist. If `name` is `None`,
    /// confirms that the lists of the repository are complete.
    ///
    /// Fails with [`Error::Unavailable`] if unreachable members of the swarm may have what is missing.
    pub fn confirm_absent<'a>(
        &'a self,
        repository: &'a RepositoryName,
        name: Option<&'a Reference>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.fetcher.confirm_absent(repository, name).await })
    }
}
