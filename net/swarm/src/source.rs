//! Other swarm members as a source of manifests and blobs.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use dockless_oci::{Algorithm, Digest, Reference, RepositoryName, Tag};
use dockless_registry::{
    BlobStream, Manifest, PartRequest, Principal, RequestContext, Source, SourceBlob, SourceError,
    SourceKind, SourceStatus, SourceTraits,
};
use dockless_runtime::timeout;
use dockless_transport::Member;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http::header;

use crate::client::PeerError;
use crate::download::Download;
use crate::holders::ASKED_ALONE_FOR;
use crate::ranges::PartHolders;
use crate::swarm::{Running, Swarm};
use crate::wire::Names;

/// The time limit for a manifest. An engine may have to create it first.
const MANIFEST_MAX: Duration = Duration::from_secs(20);

/// The time limit for a list.
const LIST_MAX: Duration = Duration::from_secs(2);

/// The maximum number of repositories that are listed for one member.
const LISTED_MAX: usize = 100_000;

/// The number of members that are asked for a list at the same time.
const LISTED_AT_ONCE: usize = 48;

/// The other members of the swarm. There are none while the node is not in a swarm.
pub struct SwarmSource {
    swarm: Arc<Swarm>,
    traits: SourceTraits,
    parts: PartHolders,
}

impl SwarmSource {
    /// The members that `swarm` knows.
    #[must_use]
    pub fn new(swarm: Arc<Swarm>) -> Arc<Self> {
        let traits = SourceTraits {
            label: "swarm".to_owned(),
            kind: SourceKind::Member,
            absence_holds: Duration::ZERO,
            private: false,
        };
        Arc::new(Self { swarm, traits, parts: PartHolders::default() })
    }

    /// The swarm, if the repository is shared with other members.
    fn about(&self, repository: &RepositoryName) -> Option<Arc<Running>> {
        self.swarm.running().filter(|running| running.sharing.is_shared(repository))
    }
}

fn unavailable(member: &Member, error: &PeerError) -> SourceError {
    SourceError::Unavailable(format!("{}: {error}", Running::label(member)))
}

#[async_trait]
impl Source for SwarmSource {
    fn traits(&self) -> &SourceTraits {
        &self.traits
    }

    fn is_present(&self) -> bool {
        self.swarm
            .running()
            .is_some_and(|running| running.discovery.select(|one| Some(one.is_reachable())).contains(&true))
    }

    async fn manifest(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<Option<Manifest>, SourceError> {
        let Some(running) = self.about(&context.repository) else { return Ok(None) };
        let digest = if let Reference::Digest(digest) = reference { Some(digest) } else { None };
        // The ledger already has the changes of other members. A tag that it knows as deleted stays deleted, although
        // some members may not know that yet. Any other tag can only be one of an engine.
        let view =
            running.registry.snapshot().map_err(|error| SourceError::Unavailable(error.to_string()))?;
        if digest.is_none()
            && view.change(&context.repository, reference).is_ok_and(|change| change.is_some())
        {
            return Ok(None);
        }
        drop(view);
        // Any mirror may have a tag or digest of its upstream registry.
        let is_expected = digest
            .is_some_and(|digest| running.must_exist(&context.repository, digest).unwrap_or(true))
            || !running.mirrors_of(&context.repository).is_empty();
        let path = format!("/v2/{}/manifests/{reference}", context.repository);
        let ask = async |member: &Member| {
            let answer = running.client.get(&member.node, &path, MANIFEST_MAX).await;
            let Some((head, bytes)) = answer.map_err(|error| unavailable(member, &error))? else {
                return Ok(None);
            };
            let text = |name| head.headers().get(name).and_then(|value| value.to_str().ok());
            let media_type = text(header::CONTENT_TYPE).unwrap_or_default().to_owned();
            let actual = Digest::of(digest.map_or(Algorithm::Sha256, Digest::algorithm), &bytes);
            if digest.is_some_and(|digest| *digest != actual) {
                return Err(SourceError::Refused(format!("a member sent other bytes than {reference}")));
            }
            running.has_content(member.node, &context.repository);
            Ok(Some(Manifest { digest: actual, media_type, bytes }))
        };
        let (mut absent, mut failed) = (false, None);
        let mut search = running.search(&context.repository, is_expected);
        while let Some(mut members) = search.next().await {
            // Content with a digest can be verified. For a tag, the member must be trusted.
            members.retain(|member| digest.is_some() || running.may_resolve(member, &context.repository));
            // Of a tag, members may have different images.
            if digest.is_some()
                && let Some(likeliest) = running.likeliest(&context.repository, &members)
                && let Ok(Ok(Some(manifest))) =
                    timeout(&*running.runtime.clock, ASKED_ALONE_FOR, ask(likeliest)).await
            {
                return Ok(Some(manifest));
            }
            let mut asking: FuturesUnordered<_> = members.iter().map(ask).collect();
            while let Some(answer) = asking.next().await {
                match answer {
                    Ok(None) => absent = true,
                    Err(error) => failed = Some(error),
                    answer => return answer,
                }
            }
        }
        // Whether members that failed are a reason for doubt is decided with the answers of the directory.
        absent |= running.was_answered(&context.repository);
        if let (Some(digest), Some(_)) = (digest, &failed) {
            running.lookup_failed(digest);
        }
        match failed {
            Some(error) if !absent => Err(error),
            _ => Ok(None),
        }
    }

    async fn blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Option<SourceBlob>, SourceError> {
        let Some(running) = self.about(&context.repository) else { return Ok(None) };
        Download::begin(running, context.repository.clone(), digest.clone()).await
    }

    async fn resume_blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
        rest: Range<u64>,
    ) -> Result<Option<BlobStream>, SourceError> {
        let Some(running) = self.about(&context.repository) else { return Ok(None) };
        Download::resume(running, context.repository.clone(), digest.clone(), rest).await
    }

    async fn layer_part(
        &self,
        request: &PartRequest,
        is_right: &(dyn for<'a> Fn(&'a Bytes) -> bool + Sync),
    ) -> Result<Option<Bytes>, SourceError> {
        let Some(running) = self.about(&request.repository) else { return Ok(None) };
        self.parts.ask(&running, request, is_right).await
    }

    /// The ledger already has the tags of other members. This returns the tags of images that only their engines have.
    async fn tags(&self, context: &RequestContext) -> Result<Option<Vec<Tag>>, SourceError> {
        let Some(running) = self.about(&context.repository) else { return Ok(None) };
        let mut members = running.sources_of_names(&context.repository).await;
        members.retain(|member| running.may_resolve(member, &context.repository));
        let path = format!("/peer/v1/engine-tags?repository={}", context.repository);
        let lists = running.lists(&members, &path).await;
        let tags: Vec<Tag> = lists.iter().filter_map(|name| Tag::parse(name).ok()).collect();
        Ok(if tags.is_empty() { None } else { Some(tags) })
    }

    /// The owner of a node only sees the content of that node; `dockless ls --swarm` lists more.
    async fn repositories(&self, principal: &Principal) -> Result<Vec<RepositoryName>, SourceError> {
        match self.swarm.running() {
            Some(running) if *principal != Principal::Owner => Ok(running.repositories().await),
            _ => Ok(Vec::new()),
        }
    }

    async fn status(&self) -> SourceStatus {
        let members = self.swarm.running().map_or(0, |running| running.connected().len());
        SourceStatus {
            description: format!("{members} other members of the swarm"),
            images: None,
            problem: None,
            note: None,
        }
    }
}

impl Running {
    /// The repositories that the connected members share, in byte order, without duplicates.
    pub(crate) async fn repositories(&self) -> Vec<RepositoryName> {
        let names = self.lists(&self.connected(), "/peer/v1/repositories?").await;
        let names = names.iter().filter_map(|name| RepositoryName::parse(name).ok());
        names.filter(|name| self.sharing.is_shared(name)).collect()
    }

    /// Lists of members, read page by page and merged in byte order. Members that do not answer are left out.
    pub(crate) async fn lists(&self, members: &[Member], path: &str) -> Vec<String> {
        let list = async |member: &Member| {
            let (mut names, mut after) = (Vec::new(), String::new());
            while names.len() < LISTED_MAX {
                let page = self.client.json(&member.node, &format!("{path}{after}"), LIST_MAX).await;
                let Ok(Some(Names { names: page, next })) = page else { break };
                names.extend(page);
                match next {
                    Some(next) => after = format!("&after={next}"),
                    None => break,
                }
            }
            names
        };
        let lists: Vec<_> = members.iter().map(list).collect();
        let mut asking = futures_util::stream::iter(lists).buffer_unordered(LISTED_AT_ONCE);
        let mut all = Vec::new();
        while let Some(names) = asking.next().await {
            all.extend(names);
        }
        all.sort_unstable();
        all.dedup();
        all
    }

    /// The name of a member in logs and lists.
    pub(crate) fn label(member: &Member) -> String {
        let id = member.node.to_string();
        let name = if member.name.is_empty() { "node" } else { &member.name };
        format!("{name} {}", &id[..8])
    }
}
