//! Compares pulled images with the engines' images of the same name: a pushed image hides one that was rebuilt in an
//! engine since, which `dockless engines` then reports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dockless_engines::Engine;
use dockless_meta::Ledger;
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_registry::{PulledContent, Registry};
use dockless_runtime::{Runtime, Worker};
use dockless_store::BlobStore;

use super::load::image;

/// How often the latest pulls are checked.
const PERIOD: Duration = Duration::from_secs(2);
/// The number of periods after which a pull is checked once more. The list of an engine may be some seconds old, and a
/// slow engine may not answer the first time.
const AGAIN_AFTER: u32 = 5;
/// The maximum number of tags of a manifest that are compared.
const TAGS_MAX: usize = 100;

/// Compares pulls with engines.
pub(super) struct Comparison {
    pub(super) registry: Registry,
    pub(super) ledger: Arc<dyn Ledger>,
    pub(super) blobs: Arc<dyn BlobStore>,
    pub(super) engines: Vec<Arc<Engine>>,
}

impl Comparison {
    /// Checks each pull until the ledger is stopped.
    pub(super) async fn run(self, runtime: Runtime) {
        let (mut last_ms, mut waiting) = (0, BTreeMap::new());
        let mut worker = Worker::every(&runtime, "comparing pulls with engines", PERIOD).first_after(PERIOD);
        while worker.next_round().await {
            let pulls = self.registry.pulls();
            // Later pulls in the same millisecond as the last one are skipped.
            let recent = pulls.iter().take_while(|pull| pull.at_ms >= last_ms);
            let manifests = recent.filter(|pull| matches!(pull.content, PulledContent::Manifest(_)));
            let pulled: BTreeSet<_> =
                manifests.map(|pull| (pull.repository.clone(), pull.digest.clone())).collect();
            waiting.values_mut().for_each(|periods| *periods -= 1);
            let due: Vec<_> =
                waiting.extract_if(.., |_, periods| *periods == 0).map(|(pull, _)| pull).collect();
            waiting.extend(pulled.iter().cloned().map(|pull| (pull, AGAIN_AFTER)));
            last_ms = pulls.first().map_or(last_ms, |pull| pull.at_ms + 1);
            for (repository, digest) in pulled.into_iter().chain(due) {
                // Most clients look up the digest of a tag and pull that.
                let tags = self.ledger.view().and_then(|view| view.tags_of(&repository, &digest, TAGS_MAX));
                let tags = match tags {
                    Ok(tags) => tags,
                    // The node is joining a cluster.
                    Err(dockless_meta::LedgerError::Unavailable(_)) => continue,
                    Err(_) => return,
                };
                for tag in tags {
                    self.compare(&repository, &tag, &digest).await;
                }
            }
        }
    }

    async fn compare(&self, repository: &RepositoryName, tag: &Tag, digest: &Digest) {
        // Engines have no images for content that they cannot run, such as charts.
        let Ok(held) = image(&*self.ledger, &self.blobs, repository, tag, digest) else { return };
        for engine in &self.engines {
            engine.compare(&held).await;
        }
    }
}
