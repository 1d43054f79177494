//! Adopts content for a push. A pushed manifest may reference blobs and manifests that only a *source* has, such as a
//! container engine or another node. Adopting copies them into this node's store.
//!
//! Clients ask for each blob before they upload it, and skip those that a source has. Without a copy, the pushed image
//! would be incomplete once the source deletes them.

use std::sync::Arc;

use dockless_local::{Error, Manifest};
use dockless_meta::ManifestRecord;
use dockless_meta::command::{Command, PutManifest};
use dockless_oci::manifest::{ManifestFacts, ParsedManifest, ReferenceKind};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::BoxFuture;
use futures_util::FutureExt as _;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};

use super::Fetcher;
use crate::source::RequestContext;

/// The maximum number of references of one manifest that are looked up at the sources. Real images and indexes have far
/// fewer. Further references count as missing.
const ADOPTED_MAX: usize = 1_000;

/// The number of blobs of one manifest that are copied at the same time. Clients upload three to five at the same time
/// by default.
const AT_ONCE: usize = 4;

/// The maximum depth of nested indexes.
const DEPTH_MAX: usize = 3;

impl Fetcher {
    /// Copies the content that a manifest references and the repository lacks. The sources are asked as the pushing
    /// user.
    ///
    /// This includes sources that restrict access, because pushing a manifest publishes what it references. Content
    /// that no source has stays missing.
    ///
    /// Fails with [`Error::Unavailable`] if a source that may have the content does not answer, because the client may
    /// have skipped an upload that this source made unnecessary.
    pub async fn adopt(
        self: &Arc<Self>,
        context: &RequestContext,
        facts: &ManifestFacts,
    ) -> Result<(), Error> {
        if self.sources.is_empty() {
            return Ok(());
        }
        self.adopt_references(context.clone(), facts.clone(), DEPTH_MAX, Purpose::Push).await
    }

    /// Copies a manifest and all that it references from the sources.
    pub async fn copy_image(
        self: &Arc<Self>,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<(), Error> {
        let context = RequestContext::by_owner(repository);
        self.adopt_manifest(&context, digest, DEPTH_MAX, Purpose::Copy).await
    }

    /// Stores a manifest of a source, without what it references.
    pub async fn keep_copy(&self, repository: &RepositoryName, manifest: &Manifest) -> Result<(), Error> {
        let put = self.put_command(repository, manifest.clone())?;
        self.store_copy(put).await
    }

    async fn store_copy(&self, put: PutManifest) -> Result<(), Error> {
        let name = Reference::Digest(put.digest.clone());
        let change = self.local.view()?.change(&put.repository, &name)?;
        // A change without a target is a deletion.
        if change.is_some_and(|change| change.target.is_none()) {
            // In a mirrored repository, a deletion only removes the cached copy, so store the manifest again.
            if self.sources.is_mirrored(&put.repository) {
                return self.local.commit(put, true).await;
            }
            // The manifest was deleted, yet another node has it. Ask the members whether it was pushed again.
            self.names.catch_up(&put.repository, &[name]).await;
        }
        self.local.submit(Command::CopyManifest(put)).await??;
        Ok(())
    }

    fn put_command(&self, repository: &RepositoryName, manifest: Manifest) -> Result<PutManifest, Error> {
        let parsed = ParsedManifest::parse(&manifest.bytes, Some(&manifest.media_type))
            .map_err(|error| Error::ManifestInvalid(error.to_string()))?;
        let Manifest { digest, bytes, .. } = manifest;
        Ok(PutManifest::of(
            repository.clone(),
            ManifestRecord { digest, media_type: parsed.media_type, bytes, facts: parsed.facts },
        ))
    }

    fn adopt_references(
        self: &Arc<Self>,
        context: RequestContext,
        facts: ManifestFacts,
        depth: usize,
        purpose: Purpose,
    ) -> BoxFuture<'static, Result<(), Error>> {
        let this = self.clone();
        async move {
            let missing = this.local.missing_references(&context.repository, &facts).await?;
            let adopting = missing.into_iter().take(ADOPTED_MAX).map(|(digest, kind)| {
                let this = this.clone();
                let context = context.clone();
                async move {
                    let adopted = match kind {
                        ReferenceKind::Blob => this.copy(&context, &digest).await.map(drop),
                        ReferenceKind::Manifest if depth == 0 => return Ok(()),
                        ReferenceKind::Manifest => {
                            this.adopt_manifest(&context, &digest, depth - 1, purpose).await
                        }
                    };
                    match adopted {
                        // Content that no source provides stays missing.
                        Err(Error::BlobUnknown | Error::ManifestUnknown | Error::Denied(_)) => Ok(()),
                        adopted => adopted,
                    }
                }
            });
            stream::iter(adopting).buffer_unordered(AT_ONCE).try_collect().await
        }
        .boxed()
    }

    /// Copies a manifest and what it references.
    async fn adopt_manifest(
        self: &Arc<Self>,
        context: &RequestContext,
        digest: &Digest,
        depth: usize,
        purpose: Purpose,
    ) -> Result<(), Error> {
        let reference = Reference::Digest(digest.clone());
        let (manifest, is_stored) = match self.local.manifest(&context.repository, &reference).await {
            // `missing_manifest` caches the manifest, but not on a full disk. So treat it as not stored.
            Err(Error::ManifestUnknown) if self.sources.is_mirrored(&context.repository) => {
                (self.missing_manifest(context, &reference).await?.0, false)
            }
            Err(Error::ManifestUnknown) => (self.manifest(context, &reference).await?.content, false),
            here => (here?.0, true),
        };
        let put = self.put_command(&context.repository, manifest)?;
        let facts = put.facts.clone();
        match purpose {
            Purpose::Push => {
                self.adopt_references(context.clone(), facts, depth, purpose).await?;
                self.local.commit(put, self.sources.is_mirrored(&context.repository)).await
            }
            // The manifest is stored first: it has the sizes of the blobs, so that clients can read them while they are
            // copied.
            Purpose::Copy => {
                if !is_stored {
                    self.store_copy(put).await?;
                }
                self.adopt_references(context.clone(), facts, depth, purpose).await
            }
        }
    }
}

/// Why content is copied.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// A client pushes a manifest that references it.
    Push,
    /// This node keeps a copy of an image of other nodes.
    Copy,
}
