//! Other swarm members as a source of manifests and blobs.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dockless_fetch::{
    Attempts, BlobSender, BlobStream, DeltaAnswer, DeltaRequest, Manifest, Page, PartRequest, Principal,
    RequestContext, Source, SourceBlob, SourceError, SourceKind, SourceStatus, SourceTraits,
};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_peers::LISTED_MAX;
use dockless_registry::Checked;
use dockless_runtime::async_trait;

use crate::connection::Running;
use crate::swarm::Swarm;

/// The other members of the swarm. There are none while the node is not in a swarm.
pub struct SwarmSource {
    swarm: Arc<Swarm>,
    traits: SourceTraits,
}

impl SwarmSource {
    /// The members that `swarm` knows.
    #[must_use]
    pub fn new(swarm: Arc<Swarm>) -> Arc<Self> {
        let traits = SourceTraits::new("swarm", SourceKind::Member);
        Arc::new(Self { swarm, traits })
    }

    /// The running parts of this node, if it may fetch blobs of the repository from other nodes.
    ///
    /// Unlike [`Swarm::running_for`], this includes guests, which pull from a swarm without being members. Guests share
    /// no repositories, but they send each other blobs if a member has signed a permit.
    fn running_for_blobs(&self, repository: &RepositoryName) -> Option<Arc<Running>> {
        self.swarm
            .running_for(repository)
            .or_else(|| self.swarm.connection.running().filter(|running| running.peers.guest.is_some()))
    }
}

#[async_trait]
impl Source for SwarmSource {
    fn traits(&self) -> &SourceTraits {
        &self.traits
    }

    fn is_present(&self) -> bool {
        self.swarm.connection.running().is_some_and(|running| {
            running.peers.discovery.select(|member| Some(member.is_reachable())).contains(&true)
        })
    }

    async fn manifest(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<Option<Manifest>, SourceError> {
        let Some(running) = self.swarm.running_for(&context.repository) else { return Ok(None) };
        running.downloader.manifest(&context.repository, reference).await
    }

    async fn blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Option<SourceBlob>, SourceError> {
        let Some(running) = self.running_for_blobs(&context.repository) else { return Ok(None) };
        Box::pin(running.names.repeat_deletion(&context.repository, digest)).await;
        running.downloader.blob(&context.repository, digest).await
    }

    async fn sender(
        &self,
        context: &RequestContext,
        digest: &Digest,
        rest: Range<u64>,
        tried: &[Arc<str>],
        attempts: &Attempts,
    ) -> Result<Option<BlobSender>, SourceError> {
        let Some(running) = self.running_for_blobs(&context.repository) else { return Ok(None) };
        running.downloader.sender(&context.repository, digest, rest, tried, attempts).await
    }

    async fn layer_part(
        &self,
        request: &PartRequest,
        is_right: &(dyn for<'a> Fn(&'a Bytes) -> bool + Sync),
    ) -> Result<Option<Bytes>, SourceError> {
        let Some(running) = self.swarm.running_for(&request.repository) else { return Ok(None) };
        running.downloader.layer_part(request, is_right).await
    }

    async fn delta(
        &self,
        request: &DeltaRequest,
        sender: &str,
    ) -> Result<DeltaAnswer<BlobStream>, SourceError> {
        let Some(running) = self.swarm.running_for(&request.repository) else {
            return Ok(DeltaAnswer::Declined);
        };
        running.downloader.delta(request, sender).await
    }

    async fn tags(&self, context: &RequestContext) -> Result<Option<Vec<Tag>>, SourceError> {
        Ok(self.checked_tags(context).await?.with_gap().0)
    }

    /// Returns the tags of images in the container engines of other members. The tags in their registries are already
    /// in this node's metadata store.
    async fn checked_tags(&self, context: &RequestContext) -> Result<Checked<Option<Vec<Tag>>>, SourceError> {
        let Some(running) = self.swarm.running_for(&context.repository) else {
            return Ok(Checked::current(None));
        };
        let mut members = running.locator.sources_of_names(&context.repository).await;
        members.retain(|member| running.peers.may_resolve(member, &context.repository));
        let listed = running.peers.engine_tags_of(&members, &context.repository).await;
        Ok(self.swarm.unless_agent(listed).map(|names| {
            let tags: Vec<Tag> = names.iter().filter_map(|name| Tag::parse(name).ok()).collect();
            if tags.is_empty() { None } else { Some(tags) }
        }))
    }

    async fn repositories(&self, principal: &Principal) -> Result<Vec<RepositoryName>, SourceError> {
        let page = self.page_of_repositories(principal, None, LISTED_MAX).await;
        Ok(page.map(|page| page.with_gap().0.items).unwrap_or_default())
    }

    async fn page_of_repositories(
        &self,
        principal: &Principal,
        last: Option<&str>,
        limit: usize,
    ) -> Option<Checked<Page<RepositoryName>>> {
        Some(match self.swarm.connection.running() {
            // An agent (a node that only caches upstream registries) lists nothing for its owner, because the other
            // members have only cached copies, which do not belong to that owner.
            Some(running) if *principal != Principal::Owner || !running.peers.sharing.settings.is_agent => {
                self.swarm.unless_agent(running.peers.page_of_repositories(last, limit).await)
            }
            _ => Checked::current(Page::default()),
        })
    }

    async fn status(&self) -> SourceStatus {
        let members = self.swarm.connection.running().map_or(0, |running| running.peers.connected().len());
        SourceStatus { description: format!("{members} other members of the swarm"), ..Default::default() }
    }
}
