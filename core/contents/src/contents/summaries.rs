//! Reports the sizes and scan results of images, and the size of a repository.
//!
//! In a swarm, each member node stores only a part of the registry. A member without a replica of a repository asks the
//! *holders*: the members that have a replica. This file also answers those requests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dockless_fetch::RequestContext;
use dockless_local::{Checked, Error, Freshness};
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_runtime::{BoxFuture, async_trait};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Contents;
use super::repository::image_size;
use crate::jobs::{JobError, JobHandler, JobRequest};
use crate::scans::{Counts, ScanState};

/// The kind of the requests between members.
pub(crate) const KIND: &str = "summaries";

/// The maximum number of images in one request.
const IMAGES_AT_ONCE: usize = 200;
/// How long a holder may take to answer. The timeout is short, because a user is waiting.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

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

/// A request from one member to another.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Question {
    /// Asks for the size of the repository.
    Size,
    /// Asks for the summaries of these images.
    Images(Vec<Digest>),
    /// Asks for the tags and digests that match this search text.
    Search(String),
    /// Asks which image of this tag the member has completely: the newest image, whose digest is given, or an earlier
    /// image that could be served in its place.
    StandIn(Tag, Digest),
}

impl Contents {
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
            let ask =
                |holder| self.holders.ask(holder, (KIND, json!(Question::Size)), repository, ANSWER_WITHIN);
            let answers: Vec<Result<Option<RepositorySize>, Error>> =
                join_all(holders.iter().map(String::as_str).map(ask)).await;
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
                    let question = (KIND, json!(Question::Images(part.to_vec())));
                    let answer =
                        self.holders.ask::<BTreeMap<_, _>>(&holder, question, repository, ANSWER_WITHIN);
                    let Ok(Some(answer)) = answer.await else { break };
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

#[async_trait]
impl JobHandler for Contents {
    async fn handle(&self, request: JobRequest) -> Result<Value, JobError> {
        // The asking member is unknown, so pass an empty id. Only a search uses the id.
        self.handle_for("", request).await
    }

    async fn handle_for(&self, member: &str, request: JobRequest) -> Result<Value, JobError> {
        let answer = match serde_json::from_value(request.body) {
            Ok(Question::Search(text)) => {
                self.search_for(member.to_owned(), text).await.map(|found| json!(found))
            }
            Ok(Question::StandIn(tag, newest)) => {
                self.candidate(&request.repository, &tag, &newest).map(|candidate| json!(candidate))
            }
            Ok(Question::Size) => self.size_here(&request.repository).map(|size| json!(size)),
            Ok(Question::Images(images)) if images.len() <= IMAGES_AT_ONCE => {
                self.summaries_here(&request.repository, images).await.map(|summaries| json!(summaries))
            }
            _ => return Err(JobError::Refused),
        };
        answer.map_err(JobError::failed)
    }
}
