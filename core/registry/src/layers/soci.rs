//! Publishes the layer indexes of an image in the SOCI format, so that soci-snapshotter can pull the image lazily. This
//! feature is called the *SOCI view*.
//!
//! A SOCI index is a referrer of the image, with one *ztoc* (table of contents) for each indexed layer. Every node
//! writes the same bytes, and the referrer is replicated and garbage-collected like any other.

use std::collections::BTreeMap;

use bytes::Bytes;
use dockless_access::Caller;
use dockless_fetch::RequestContext;
use dockless_index::soci;
use dockless_local::Error;
use dockless_oci::{Descriptor, Digest, Reference, RepositoryName, media_type};
use serde::Serialize;

use crate::layers::Indexer;
use crate::push::PutRequest;

const ARTIFACT_TYPE: &str = "application/vnd.amazon.soci.index.v1+json";
/// The minimum size of a layer that gets a ztoc. For a smaller layer, a full pull is faster than using an index.
const LAYER_BYTES_MIN: u64 = 1 << 20;
/// The number of repositories or manifests that are read at once.
const PAGE: usize = 500;

/// The manifest of a SOCI index. The fields are in soci-snapshotter's order, because soci-snapshotter serialises the
/// manifest again and compares digests.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SociIndex {
    schema_version: u8,
    media_type: &'static str,
    config: Descriptor,
    layers: Vec<Descriptor>,
    subject: Descriptor,
    annotations: BTreeMap<&'static str, &'static str>,
}

impl Indexer {
    /// Whether the images of a repository get SOCI indexes. A mirrored repository gets none, because it shows only what
    /// its upstream has.
    pub(super) fn has_soci_view(&self, repository: &RepositoryName) -> bool {
        self.local.settings().index.soci.iter().any(|pattern| pattern.matches(repository.as_str()))
            && !self.fetcher.sources.is_mirrored(repository)
            && !self.local.settings().read_only
    }

    /// Publishes SOCI indexes for the images that were stored before the view was switched on.
    pub(super) async fn publish_all_soci_indexes(&self) -> Result<(), Error> {
        let mut last = None::<RepositoryName>;
        while !self.local.settings().index.soci.is_empty() {
            let page = self.local.view()?.repositories(last.as_ref().map(RepositoryName::as_str), PAGE)?;
            let Some(end) = page.last().cloned() else { break };
            for repository in page.iter().filter(|repository| self.has_soci_view(repository)) {
                let mut after = None;
                loop {
                    let manifests = self.local.view()?.manifests(repository, after.as_ref(), PAGE)?;
                    let Some(end) = manifests.last().cloned() else { break };
                    for digest in manifests {
                        self.publish_soci_index(repository, &digest).await;
                    }
                    after = Some(end);
                }
            }
            last = Some(end);
        }
        Ok(())
    }

    /// Gives an image its SOCI index, if the SOCI view is enabled and this node has the image's layers.
    pub(super) async fn publish_soci_index(&self, repository: &RepositoryName, image: &Digest) {
        if self.has_soci_view(repository)
            && let Err(error) = self.try_to_publish(repository, image).await
        {
            tracing::info!(%repository, %image, %error, "writing the SOCI index of an image failed; soci-snapshotter pulls it whole");
        }
    }

    async fn try_to_publish(&self, repository: &RepositoryName, image: &Digest) -> Result<(), Error> {
        let Some(layers) = self.layers_of(repository, image).await else { return Ok(()) };
        let has_index = !self
            .reader
            .referrers(repository, image, &[ARTIFACT_TYPE.to_owned()], None)?
            .descriptors
            .is_empty();
        if has_index {
            return Ok(());
        }
        let context = RequestContext::by_owner(repository);
        let source = self.layer_sources.of(&context);
        let caller = Caller::administrator();
        let mut ztocs = Vec::new();
        let is_gzip = |layer: &&Descriptor| {
            matches!(layer.media_type.as_str(), media_type::OCI_LAYER_GZIP | media_type::DOCKER_LAYER)
        };
        for layer in layers.iter().filter(is_gzip).filter(|layer| layer.size >= LAYER_BYTES_MIN) {
            let Some(ztoc) = self.layers.ztoc(&source, &layer.digest).await? else { continue };
            let size = ztoc.len() as u64;
            let digest = self.uploads.store_blob(&caller, repository, ztoc.into()).await?;
            let annotations = [
                ("com.amazon.soci.image-layer-digest".to_owned(), layer.digest.to_string()),
                ("com.amazon.soci.image-layer-mediaType".to_owned(), layer.media_type.clone()),
            ];
            ztocs.push(Descriptor {
                annotations: Some(annotations.into()),
                ..Descriptor::new("application/octet-stream", digest, size)
            });
        }
        if ztocs.is_empty() {
            return Ok(());
        }
        let subject = self.local.manifest_head(repository, &Reference::Digest(image.clone()))?;
        let config = self.uploads.store_blob(&caller, repository, Bytes::from_static(b"{}")).await?;
        let manifest = SociIndex {
            schema_version: 2,
            media_type: media_type::OCI_MANIFEST,
            config: Descriptor::new(ARTIFACT_TYPE, config, 2),
            layers: ztocs,
            subject: Descriptor::new(subject.media_type, subject.digest, subject.size),
            annotations: [("com.amazon.soci.build-tool-identifier", soci::BUILD_TOOL)].into(),
        };
        let bytes =
            Bytes::from(serde_json::to_vec(&manifest).map_err(|error| Error::Internal(error.to_string()))?);
        let request =
            PutRequest::new(Reference::Digest(Digest::sha256(&bytes)), media_type::OCI_MANIFEST, bytes);
        self.pusher.store_manifest(&context, request, None, &[]).await.map(drop)
    }
}
