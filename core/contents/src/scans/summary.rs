//! Summarises the scan results of an image, or of all platforms of an index.
//!
//! A *source* is another place that has content, such as another member of the swarm or an upstream registry.

use std::collections::HashMap;

use dockless_fetch::RequestContext;
use dockless_local::{Error, Manifest};
use dockless_oci::{Descriptor, Digest, ImageWalk, Index, Reference, media_type};
use dockless_runtime::BoxFuture;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::offer::names_of_scans;
use super::record::{ImageScans, ScanResult, ScanState, keys};
use super::vulnerability::Counts;
use crate::manifest_parts::entries_of;
use crate::scans::ScanResults;

/// The platform under which BuildKit lists attestations.
const NO_PLATFORM: &str = "unknown/unknown";

/// One scan of one image.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ScanRow {
    /// The name of the scan.
    pub name: String,
    /// The image.
    pub digest: Digest,
    /// Its platform in the index.
    pub platform: Option<String>,
    /// How the newest run ended.
    pub state: ScanState,
    /// Whether this node has the image. It scans no others by itself.
    pub held: bool,
    /// Whether a new run was requested and has not ended.
    pub requested: bool,
    /// The newest run that was no error.
    pub result: Option<ScanResult>,
    /// The newest run, if it was an error.
    pub error: Option<ScanResult>,
}

/// The scans of a manifest.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ScanSummary {
    /// The worst state of all; `None` if nothing in it can run, or no scan applies.
    pub state: Option<ScanState>,
    /// For each severity, the largest number in one result; `None` if no result lists vulnerabilities.
    pub vulnerabilities: Option<Counts>,
    /// By platform and scan.
    pub scans: Vec<ScanRow>,
}

/// An image that can run, as opposed to an artifact such as a signature.
struct Runnable {
    digest: Digest,
    platform: Option<String>,
    /// `None` if the image's manifest was not read, usually because this node does not store it.
    descriptor: Option<Descriptor>,
}

impl ScanResults {
    /// Summarises the scans of a manifest. The manifest may be on this node or at a source.
    pub fn scan_summary<'a>(
        &'a self,
        context: &'a RequestContext,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<ScanSummary, Error>> {
        Box::pin(async move {
            let repository = &context.repository;
            let workers = self.jobs.workers();
            let configured = names_of_scans(&self.scopes, &workers, repository);
            let mut summary = ScanSummary::default();
            // Without scans, and without a key that authenticates results, there is nothing to report.
            if configured.is_empty() && keys(&self.local.view()?)?.is_empty() {
                return Ok(summary);
            }
            for Runnable { digest, platform, descriptor } in self.runnables(context, digest).await? {
                let scans = match self.image_scans(repository, &digest) {
                    // The image has too many referrers to find its results, so it counts as not scanned.
                    Err(Error::Denied(_)) => ImageScans::default(),
                    scans => scans?,
                };
                let mut names = configured.clone();
                // Also list the scans that have results: the member with the scanner may be away.
                if names.is_empty() || !workers.knows_all_offers() {
                    names.extend(scans.results.iter().map(|(_, result)| result.name.clone()));
                }
                for name in names {
                    let latest = scans.latest(&name);
                    let result = scans.completed(&name).cloned();
                    let state = latest.map_or(ScanState::Unscanned, |latest| latest.outcome);
                    let completed_state = result.as_ref().map(|result| result.outcome);
                    // Keep the worst state. An error in the newest run does not hide an earlier rejection.
                    summary.state = summary.state.max(Some(state)).max(completed_state);
                    if let Some(counts) = result.as_ref().and_then(|result| result.vulnerabilities.as_ref()) {
                        let largest = summary.vulnerabilities.get_or_insert_default();
                        for (severity, count) in counts {
                            let entry = largest.entry(*severity).or_default();
                            *entry = (*entry).max(*count);
                        }
                    }
                    summary.scans.push(ScanRow {
                        digest: digest.clone(),
                        platform: platform.clone(),
                        state,
                        held: descriptor.is_some()
                            && self.local.view()?.manifest_head(repository, &digest)?.is_some(),
                        requested: scans.is_requested(&name),
                        result,
                        error: if state == ScanState::Error { latest.cloned() } else { None },
                        name,
                    });
                }
            }
            Ok(summary)
        })
    }

    /// Like [`ScanResults::scan_summary`], but first fetches the results from the other members of a swarm.
    pub fn current_scan_summary<'a>(
        &'a self,
        context: &'a RequestContext,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<ScanSummary, Error>> {
        Box::pin(async move {
            if self.shares_scans() {
                for image in self.runnables(context, digest).await? {
                    self.gather_scans(&context.repository, &image.digest).await;
                }
            }
            self.scan_summary(context, digest).await
        })
    }

    /// The runnable images of `root`: the manifest itself, or the entries of an index. An image is left out if neither
    /// this node nor a source has it.
    pub async fn runnable_images(
        &self,
        context: &RequestContext,
        root: &Digest,
    ) -> Result<Vec<Descriptor>, Error> {
        let mut images = Vec::new();
        for Runnable { digest, descriptor, .. } in self.runnables(context, root).await? {
            images.push(match descriptor {
                Some(descriptor) => descriptor,
                None => match self.reader.find_manifest(context, &Reference::Digest(digest)).await {
                    Err(Error::ManifestUnknown) => continue,
                    found => describe(&found?),
                },
            });
        }
        Ok(images)
    }

    /// The runnable images of `root`: the manifest itself, or the entries of an index. Sources are not asked for the
    /// entries of an index.
    async fn runnables(&self, context: &RequestContext, root: &Digest) -> Result<Vec<Runnable>, Error> {
        let mut found = Vec::new();
        let mut walk = ImageWalk::new(root.clone());
        let mut platforms = HashMap::new();
        while let Some(digest) = walk.next() {
            let reference = Reference::Digest(digest.clone());
            let platform = platforms.remove(&digest);
            let manifest = if digest == *root {
                self.reader.find_manifest(context, &reference).await
            } else {
                self.local.manifest(&context.repository, &reference).await.map(|(manifest, _)| manifest)
            };
            match manifest {
                Ok(index) if media_type::is_index(&index.media_type) => {
                    for entry in serde_json::from_slice::<Index>(&index.bytes).unwrap_or_default().manifests {
                        if let Some(stated) = entry.platform {
                            platforms.entry(entry.digest).or_insert_with(|| stated.to_string());
                        }
                    }
                    // The walk visits a limited number of manifests. The first entry beyond that limit is reported as
                    // not scanned.
                    for entry in entries_of(&index) {
                        let is_added = walk.add(&entry);
                        if !is_added && walk.check().is_err() {
                            found.push(Runnable { digest: entry, platform: None, descriptor: None });
                            break;
                        }
                    }
                }
                Ok(image) if self.classifier.is_runnable(context, &image).await => {
                    found.push(Runnable { digest, platform, descriptor: Some(describe(&image)) });
                }
                // Skip artifacts, including attestations that this node does not store.
                Ok(_) => {}
                Err(Error::ManifestUnknown) if platform.as_deref() == Some(NO_PLATFORM) => {}
                Err(Error::ManifestUnknown) => found.push(Runnable { digest, platform, descriptor: None }),
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }
}

fn describe(manifest: &Manifest) -> Descriptor {
    Descriptor::new(manifest.media_type.clone(), manifest.digest.clone(), manifest.bytes.len() as u64)
}
