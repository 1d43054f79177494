//! Reports the sizes and scan results of images, and the size of a repository.
//!
//! In a swarm, each member node stores only a part of the registry. A member without a replica of a repository asks the
//! *holders*: the members that have a replica. This file also answers those requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dockless_fetch::RequestContext;
use dockless_local::{Checked, Error, Freshness};
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::BoxFuture;
use serde::{Deserialize, Serialize};

use super::Contents;
use super::repository::image_size;
use crate::jobs::{RepositoryQuestion, Unanswered};
use crate::scans::{Counts, ScanState};

/// The maximum number of images in one request.
const IMAGES_AT_ONCE: usize = 200;
/// How long a holder may take to answer. The timeout is short, because a user is waiting.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

const SIZE: RepositoryQuestion<(), RepositorySize> = RepositoryQuestion::new("summaries/size", ANSWER_WITHIN);
const IMAGES: RepositoryQuestion<Vec<Digest>, BTreeMap<Digest, ImageSummary>> =
    RepositoryQuestion::new("summaries/images", ANSWER_WITHIN);

/// The details that are shown for an image in a list of tags.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ImageSummary {
    /// Its bytes, with all platforms.
    pub size: Option<u64>,
    /// The worst state of its scans.
    pub scan: Option<ScanState>,
    /// The vulnerabilities that its scans list.
    pub vulnerabilities: Option<Counts>,
}

/// The size of a repository.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RepositorySize {
    /// The number of its manifests.
    pub manifests: u64,
    /// The bytes of its manifests and blobs.
    pub bytes: u64,
}

impl Contents {
    /// Starts to answer the questions of other members.
    pub(crate) fn answer_members(self: &Arc<Self>) {
        SIZE.answer(
            &self.jobs,
            self,
            |this, asker, ()| async move { Ok(this.size_here(&asker.repository)?) },
        );
        IMAGES.answer(&self.jobs, self, |this, asker, images| async move {
            if images.len() > IMAGES_AT_ONCE {
                return Err(Unanswered::Refused);
            }
            Ok(this.summaries_here(&asker.repository, images).await?)
        });
        self.answer_searches();
        self.answer_candidates();
    }

    /// Whether other members of a swarm may store repositories of which this node has no replica.
    #[must_use]
    pub fn is_distributed(&self) -> bool {
        self.holders.exist()
    }

    /// Whether other members keep a repository, and this node has at most the images that were pulled here.
    pub fn is_kept_elsewhere<'a>(&'a self, repository: &'a RepositoryName) -> BoxFuture<'a, bool> {
        Box::pin(async move { !self.holders.of(repository).await.is_empty() })
    }

    /// The size of the largest replica of a repository.
    pub fn size<'a>(
        &'a self,
        repository: &'a RepositoryName,
    ) -> BoxFuture<'a, Result<Checked<RepositorySize>, Error>> {
        Box::pin(async move {
            let holders = self.holders.of(repository).await;
            let answers = self.holders.ask_all(&SIZE, &holders, repository, &()).await;
            // One holder that answers is enough.
            let completeness = match answers.first() {
                Some(Err(error)) if answers.iter().all(Result::is_err) => Err(error.clone()),
                _ => Ok(Freshness::Current),
            };
            let mut largest = self.size_here(repository)?;
            for answer in answers {
                let Ok(Some(size)) = answer else { continue };
                largest = largest.max(size);
            }
            Ok(Checked::new(largest, completeness))
        })
    }

    /// The summaries of images. An image is left out if neither this node nor a holder reports on it. Upstream
    /// registries and container engines are not asked.
    pub fn summaries<'a>(
        &'a self,
        repository: &'a RepositoryName,
        images: &'a BTreeSet<Digest>,
    ) -> BoxFuture<'a, Result<BTreeMap<Digest, ImageSummary>, Error>> {
        Box::pin(async move {
            // Ask the replica holders first: a node that has only pulled an image may lack its other platforms and its
            // scans.
            let mut known = BTreeMap::new();
            for holder in self.holders.of(repository).await {
                let wanted: Vec<_> =
                    images.iter().filter(|image| !known.contains_key(*image)).cloned().collect();
                for part in wanted.chunks(IMAGES_AT_ONCE) {
                    let answer = self.holders.ask(&IMAGES, &holder, repository, &part.to_vec()).await;
                    let Ok(Some(answer)) = answer else { break };
                    known.extend(answer);
                }
            }
            let rest = images.iter().filter(|image| !known.contains_key(*image)).cloned().collect();
            known.append(&mut self.summaries_here(repository, rest).await?);
            Ok(known)
        })
    }

    fn size_here(&self, repository: &RepositoryName) -> Result<RepositorySize, Error> {
        let usage = self.local.view()?.usage(repository)?;
        Ok(RepositorySize { manifests: usage.manifests, bytes: usage.bytes })
    }

    async fn summaries_here(
        &self,
        repository: &RepositoryName,
        images: Vec<Digest>,
    ) -> Result<BTreeMap<Digest, ImageSummary>, Error> {
        let view = self.local.view()?;
        let name = repository.clone();
        let measure = move || {
            let mut sizes = Vec::new();
            for image in images {
                if view.manifest_head(&name, &image)?.is_some() {
                    sizes.push((image_size(&view, &name, &image)?, image));
                }
            }
            Ok::<_, Error>(sizes)
        };
        let context = RequestContext::by_owner(repository);
        let mut summaries = BTreeMap::new();
        for (size, image) in self.local.runtime.blocking("sizes of images", measure).await?? {
            let scans = match self.scans.scan_summary(&context, &image).await {
                // The image was deleted meanwhile.
                Err(Error::ManifestUnknown) => continue,
                scans => scans?,
            };
            summaries.insert(
                image,
                ImageSummary { size, scan: scans.state, vulnerabilities: scans.vulnerabilities },
            );
        }
        Ok(summaries)
    }
}
