//! Handles a tag that has moved upstream. A handover switches the tag from its last complete image to the new image,
//! which is called the successor.
//!
//! The stored tag stays on the complete image, so that restarts, backups and garbage collection keep it. The successor
//! is downloaded for the platforms that were complete before. During the download, clients already get the successor,
//! as long as the upstream registry keeps working.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dockless_local::Error;
use dockless_oci::{Digest, Index, Reference, RepositoryName, Tag};
use serde_json::Value;

use super::Mirror;
use crate::source::RequestContext;
use crate::successors::Handover;

/// The back-off after a failed download.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// The maximum size of a configuration that is read for its platform. Most are a few kilobytes.
const CONFIG_BYTES_MAX: usize = 1 << 20;

impl Mirror {
    /// Plans which images of the successor to download. Only platforms whose previous image is complete count. Returns
    /// `None` if there is nothing to download.
    pub(super) async fn plan_handover(
        self: &Arc<Self>,
        repository: &RepositoryName,
        tag: &Tag,
        previous: Digest,
        successor: &Digest,
    ) -> Result<Option<Handover>, Error> {
        let mut complete_platforms = Vec::new();
        for (image, platform) in self.platform_images(repository, &previous).await? {
            if self.has_references(repository, &image).await? {
                complete_platforms.push(platform);
            }
        }
        let mut wanted_images = Vec::new();
        for (image, platform) in self.platform_images(repository, successor).await? {
            if complete_platforms.iter().any(|complete| is_same_platform(complete, &platform)) {
                wanted_images.push(image);
            }
        }
        // Fetch attestations only if a client pulled one before: each manifest counts towards a pull limit, and not
        // every engine pulls attestations.
        if self.has_attestation(repository, &previous)? {
            let index = self.index(repository, successor)?;
            let attestations =
                Vec::from_iter(wanted_images.iter().flat_map(|image| index.attestations_of(image)).cloned());
            wanted_images.extend(attestations);
        }
        let mut images = Vec::new();
        for image in wanted_images {
            if !self.has_references(repository, &image).await? {
                // Fetch the manifest before a client gets the index: a pull limit may allow the index but not this
                // manifest.
                self.fetcher
                    .find_manifest(&RequestContext::by_owner(repository), &Reference::Digest(image.clone()))
                    .await?;
                images.push(image);
            }
        }
        if images.is_empty() {
            return Ok(None);
        }
        Ok(Some(Handover::new(repository, tag, Some(previous), successor.clone(), images)))
    }

    /// Downloads a successor in the background, unless the download is already running or has just failed. Returns
    /// whether clients get the successor in the meantime.
    pub(super) fn begin_handover(self: &Arc<Self>, mut handover: Handover) -> bool {
        let successors = &self.fetcher.successors;
        let is_same_download =
            |earlier: &Arc<Handover>| earlier.successor == handover.successor && !earlier.images.is_empty();
        let earlier = successors.find(&handover.repository, &handover.tag);
        if let Some(earlier) = earlier.filter(is_same_download) {
            let now = self.fetcher.local.runtime.clock.monotonic();
            if earlier.failed_at.get().is_none_or(|at| now < *at + RETRY_AFTER) {
                earlier.is_confirmed.store(true, Ordering::Relaxed);
                return earlier.is_offered();
            }
            handover.is_retry = true;
        }
        let this = self.clone();
        let is_offered = handover.is_offered();
        let handover = Arc::new(handover);
        successors.insert(handover.clone());
        self.fetcher.local.runtime.spawn("successor of a tag", async move {
            if let Err(error) = this.hand_over(&handover).await {
                let Handover { repository, tag, failed_at, .. } = &*handover;
                tracing::warn!(%repository, %tag, %error, "downloading the new image of a tag failed; serving its previous image");
                failed_at.get_or_init(|| this.fetcher.local.runtime.clock.monotonic());
            }
        });
        is_offered
    }

    /// Downloads the missing images, and then moves the stored tag. Stops early if the handover was ended or replaced.
    async fn hand_over(self: &Arc<Self>, handover: &Arc<Handover>) -> Result<(), Error> {
        let Handover { repository, tag, previous, successor, images, .. } = &**handover;
        let successors = &self.fetcher.successors;
        let _permit = successors.downloads.acquire().await;
        for image in images {
            if !successors.is_current(handover) {
                return Ok(());
            }
            match self.fetcher.copy_image(repository, image).await {
                // The image does not fit on the disk. Move the tag anyway; its blobs are passed through to clients.
                Err(Error::DiskFull) => break,
                copied => copied?,
            }
            if !self.has_references(repository, image).await? {
                return Err(Error::BlobUnknown);
            }
        }
        let _changing = self.fetcher.local.lock_repository(repository).await;
        if !successors.is_current(handover) {
            return Ok(());
        }
        // Meanwhile the tag may have been deleted, or moved by another node of a cluster.
        if self.fetcher.local.view()?.tag(repository, tag)? != *previous {
            successors.remove(repository, tag);
            return Ok(());
        }
        self.set_mirrored(repository, tag, successor.clone()).await.map(drop)
    }

    /// Parses a stored manifest as an index. The result is empty if the manifest is missing or is not an index.
    fn index(&self, repository: &RepositoryName, digest: &Digest) -> Result<Index, Error> {
        let record = self.fetcher.local.view()?.manifest_record(repository, digest)?;
        Ok(record.and_then(|record| serde_json::from_slice(&record.bytes).ok()).unwrap_or_default())
    }

    /// Whether a client has pulled an attestation in an index.
    fn has_attestation(&self, repository: &RepositoryName, index: &Digest) -> Result<bool, Error> {
        let view = self.fetcher.local.view()?;
        for entry in self.index(repository, index)?.manifests {
            if entry.attested().is_some() && view.manifest_head(repository, &entry.digest)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the repository has a manifest and everything that it references directly.
    async fn has_references(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        let Some(facts) = self.fetcher.local.view()?.facts(repository, digest)? else { return Ok(false) };
        Ok(self.fetcher.local.missing_references(repository, &facts).await?.is_empty())
    }

    /// The images of an index, or a single image, with their platforms as far as this node knows them.
    async fn platform_images(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Vec<(Digest, Value)>, Error> {
        let Some(record) = self.fetcher.local.view()?.manifest_record(repository, digest)? else {
            return Ok(Vec::new());
        };
        let manifest: Value = serde_json::from_slice(&record.bytes).unwrap_or_default();
        let digest_of = |descriptor: &Value| Digest::parse(descriptor["digest"].as_str()?).ok();
        if let Some(entries) = manifest["manifests"].as_array() {
            // Skip attestations, which BuildKit lists with the OS `unknown`.
            let images = entries.iter().filter(|entry| entry["platform"]["os"] != "unknown");
            return Ok(images
                .filter_map(|entry| Some((digest_of(entry)?, entry["platform"].clone())))
                .collect());
        }
        let mut platform = Value::Null;
        if let Some(config) = digest_of(&manifest["config"])
            && self.fetcher.local.view()?.blob(repository, &config)?.is_some()
            && let Ok(Some(bytes)) =
                self.fetcher.read_blob(&RequestContext::by_owner(repository), &config, CONFIG_BYTES_MAX).await
        {
            platform = serde_json::from_slice(&bytes).unwrap_or_default();
        }
        Ok(vec![(digest.clone(), platform)])
    }
}

/// Compares platforms. A missing field matches any value.
fn is_same_platform(one: &Value, other: &Value) -> bool {
    let agree = |field: &str| one[field].is_null() || other[field].is_null() || one[field] == other[field];
    ["os", "architecture", "variant"].into_iter().all(agree)
}
