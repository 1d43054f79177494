//! The images that a tag has named, and that still exist.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::{BoxFuture, async_trait, timeout};
use futures_util::stream::{self, StreamExt as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::error::Error;
use crate::jobs::{JobError, JobHandler, JobRequest, Jobs, Rank, Topology};
use crate::local::LocalStorage;
use crate::names::Freshness;
use crate::registry::Registry;

/// The kind of the requests between the members of a swarm.
const KIND: &str = "history";

/// The maximum number of earlier images of a tag that are listed.
const IMAGES_MAX: usize = 1_000;

/// The members that are asked at once, and how long each may take. A user waits for them.
const MEMBERS_AT_ONCE: usize = 64;
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// An image that a tag names, or has named.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaggedImage {
    /// Its manifest.
    pub digest: Digest,
    /// When the tag was set to it, in milliseconds since 1970; null if that is unknown.
    pub since_ms: Option<u64>,
    /// When the tag was moved or deleted; null for the current image.
    pub until_ms: Option<u64>,
}

/// Reads the history in this node's ledger, also for other members. In a swarm, only the holders of an image have it.
pub(crate) struct TagHistory(Arc<LocalStorage>);

impl TagHistory {
    pub(crate) fn new(local: Arc<LocalStorage>, jobs: &Jobs) -> Arc<Self> {
        let history = Arc::new(Self(local));
        jobs.handle(KIND, Arc::<Self>::downgrade(&history));
        history
    }

    fn earlier(&self, repository: &RepositoryName, tag: &Tag) -> Result<Vec<TaggedImage>, Error> {
        let targets = self.0.view()?.earlier_targets(repository, tag, IMAGES_MAX)?.into_iter();
        Ok(targets
            .map(|one| TaggedImage {
                digest: one.digest,
                since_ms: one.since_ms,
                until_ms: Some(one.until_ms),
            })
            .collect())
    }
}

#[async_trait]
impl JobHandler for TagHistory {
    async fn handle(&self, request: JobRequest) -> Result<Value, JobError> {
        let tag = serde_json::from_value(request.body).map_err(|_| JobError::Refused)?;
        Ok(json!(self.earlier(&request.repository, &tag).map_err(JobError::failed)?))
    }
}

impl Registry {
    /// The image of a tag that was pushed to this registry; `None` also if only a source has the tag.
    ///
    /// [`Error::Unavailable`] if a member that does not answer may have it.
    pub fn stored_tag<'a>(
        &'a self,
        repository: &'a RepositoryName,
        tag: &'a Tag,
    ) -> BoxFuture<'a, Result<Option<TaggedImage>, Error>> {
        Box::pin(async move {
            let name = Reference::Tag(tag.clone());
            let freshness = self.mirror.names.refresh(repository, Some(std::slice::from_ref(&name))).await;
            let view = self.local.view()?;
            if let Some(digest) = view.tag(repository, tag)? {
                let since_ms = view.tagged_since(repository, tag, &digest)?;
                return Ok(Some(TaggedImage { digest, since_ms, until_ms: None }));
            }
            // A known deletion is proof enough.
            if freshness != Freshness::Current || view.change(repository, &name)?.is_none() {
                drop(view);
                self.mirror.confirm_absent(repository, Some(&name)).await?;
            }
            Ok(None)
        })
    }

    /// The image of a tag, if it has one, and then those that it had, the latest first.
    pub fn tag_history<'a>(
        &'a self,
        repository: &'a RepositoryName,
        tag: &'a Tag,
    ) -> BoxFuture<'a, Result<Vec<TaggedImage>, Error>> {
        Box::pin(async move {
            let mut images = Vec::from_iter(self.stored_tag(repository, tag).await?);
            images.extend(self.history.earlier(repository, tag)?);
            let workers = self.jobs.workers();
            let mut members = if workers.topology == Topology::Swarm { workers.others } else { Vec::new() };
            members.retain(|one| {
                one.is_reachable && one.rank != Rank::Cache && self.jobs.shares_with(&one.id, repository)
            });
            let ask = |member: String| async move {
                let request =
                    JobRequest { kind: KIND.to_owned(), repository: repository.clone(), body: json!(tag) };
                let asking = self.jobs.request(&member, request);
                let answer = timeout(&*self.local.runtime.clock, ANSWER_WITHIN, asking).await.ok()?.ok()?;
                serde_json::from_value::<Vec<TaggedImage>>(answer).ok()
            };
            let members: Vec<String> = members.into_iter().map(|one| one.id).collect();
            let mut answers = stream::iter(members).map(ask).buffer_unordered(MEMBERS_AT_ONCE);
            while let Some(answer) = answers.next().await {
                images.extend(answer.into_iter().flatten());
            }
            images.sort_by_key(|image| Reverse(image.until_ms.unwrap_or(u64::MAX)));
            let mut seen = HashSet::new();
            images.retain(|image| seen.insert(image.digest.clone()));
            images.truncate(IMAGES_MAX);
            Ok(images)
        })
    }
}
