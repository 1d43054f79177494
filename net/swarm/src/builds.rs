//! Finds the latest image that the container engines of the members have under a tag. Such tags are in no ledger (a
//! node's metadata store), so each pull asks the members.
//!
//! Such an image is a *build*, and the member whose engine has it is its *builder*. The latest build wins. Its builder
//! copies the image into the store with compressed layers, from where it travels like a pushed image. Members remember
//! the build that they served last, and report it while its builder is away.

pub(crate) mod choice;
mod records;

use std::collections::BTreeMap;
use std::sync::Arc;

use dockless_fetch::{EngineImage, ImageCompressor};
use dockless_meta::NodeId;
use dockless_oci::{Reference, RepositoryName, Tag};
use dockless_peers::calls;
use dockless_peers::wire::{Build, BuildAnswer};
use dockless_peers::{Asked, GONE_AFTER, Locator, Peers, Request, Response, SILENT_AFTER, State, label};
use dockless_registry::{Error, LatestBuild, RequestContext, Source, SourceKind};
use dockless_runtime::BoxFuture;
use dockless_transport::Member;
use futures_util::future::{join, join_all};
use tokio::sync::oneshot;

use self::choice::choose;
use self::records::Records;

/// The maximum number of members to ask among those that have only pulled from the repository.
const PULLERS_MAX: usize = 8;

pub(crate) struct Builds {
    peers: Arc<Peers>,
    locator: Arc<Locator>,
    records: Records,
    compressor: Arc<ImageCompressor>,
}

/// What a member is asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wanted {
    Description,
    /// The member describes its build, and also copies it into its store.
    Content,
}

impl Builds {
    pub(crate) async fn load(peers: Arc<Peers>, locator: Arc<Locator>, state: State) -> Arc<Self> {
        let compressor = Arc::new(peers.registry.image_compressor());
        Arc::new(Self { peers, locator, records: Records::load(state).await, compressor })
    }

    /// Finds the latest build of a tag. See [`dockless_registry::Names::latest_build`].
    pub(crate) async fn latest(
        self: &Arc<Self>,
        repository: &RepositoryName,
        tag: &Tag,
    ) -> Result<LatestBuild, Error> {
        let name = Reference::Tag(tag.clone());
        // A pushed tag takes precedence over the engines of members, even if the tag has been deleted since.
        let is_pushed = self.peers.registry.stored().latest_change(repository, &name)?.is_some();
        if is_pushed || self.peers.is_only_member() || self.peers.sharing.settings.is_agent {
            return Ok(LatestBuild::None);
        }
        let mut answers = self.gather(repository, tag).await?;
        if choose(&answers).is_some() && self.is_in_registry_beside(repository, &name).await {
            return Ok(LatestBuild::None);
        }
        // Try the builds, the latest first, until one has a manifest that can be served.
        while let Some((node, build)) = choose(&answers) {
            let mut build = Some(build.clone());
            if answers[&node].own == build {
                let answer = self.ask(&self.peers.member(&node), repository, tag, Wanted::Content).await;
                build = answer.and_then(|answer| answer.own);
            }
            let Some(Build { manifest: Some(manifest), built_ms, .. }) = build.clone() else {
                answers.remove(&node);
                continue;
            };
            if node != self.peers.discovery.id() {
                self.locator.has_content(node, repository);
            }
            self.records.change(repository, tag, |record| record.served = build).await;
            return Ok(LatestBuild::Found { manifest, built_ms });
        }
        if let Some(failure) = answers.into_values().find_map(|answer| answer.failure) {
            return Err(Error::Unavailable(failure));
        }
        if self.records.get(repository, tag).is_none() {
            return Ok(LatestBuild::None);
        }
        self.records.change(repository, tag, |record| record.served = None).await;
        Ok(LatestBuild::Withdrawn)
    }

    /// The answers of this node and of the members that may know a build.
    async fn gather(
        self: &Arc<Self>,
        repository: &RepositoryName,
        tag: &Tag,
    ) -> Result<BTreeMap<NodeId, BuildAnswer>, Error> {
        let own = self.peers.member(&self.peers.discovery.id());
        let members = self.members_to_ask(repository).await?;
        let ask = |member: &Member| {
            let node = member.node;
            let asking = self.ask(member, repository, tag, Wanted::Description);
            async move { Some((node, asking.await?)) }
        };
        let (own_answer, other_answers) = join(ask(&own), join_all(members.iter().map(ask))).await;
        let mut answers: BTreeMap<_, _> =
            own_answer.into_iter().chain(other_answers.into_iter().flatten()).collect();
        // Also ask the builders of stored images, because the lookup of members may have missed them.
        let stored = answers.values().filter_map(|answer| answer.stored.as_ref()?.builder.parse().ok());
        let mut builders: Vec<NodeId> = stored.collect();
        builders.sort_unstable();
        builders.dedup();
        builders
            .retain(|node| !answers.contains_key(node) && members.iter().all(|member| member.node != *node));
        for node in builders {
            let known = self.peers.discovery.member(&node);
            let is_distrusted =
                known.as_ref().is_some_and(|known| !self.peers.may_resolve(known, repository));
            if is_distrusted || self.peers.departures.has_left(&node) {
                // An empty answer in the builder's name keeps its stored builds from being chosen.
                answers.insert(node, BuildAnswer::default());
            } else if let Some(builder) = known.filter(Member::is_reachable) {
                answers.extend(ask(&builder).await);
            }
        }
        Ok(answers)
    }

    async fn members_to_ask(&self, repository: &RepositoryName) -> Result<Vec<Member>, Error> {
        let has_members = self.peers.discovery.select(|member| Some(member.is_reachable())).contains(&true);
        // If a repository has no pushes, any member that has some of it must have a copy of an engine's image.
        let has_pushes = !self.peers.registry.stored().view()?.tags(repository, None, 1)?.is_empty();
        if !has_members || !self.locator.may_be_in_engine(repository, !has_pushes) {
            return Ok(Vec::new());
        }
        let mut members = self.locator.sources_of_names(repository).await;
        let mut pullers = self.locator.holders(repository).await;
        pullers.retain(|puller| members.iter().all(|member| member.node != puller.node));
        members.extend(pullers.into_iter().take(PULLERS_MAX));
        members.retain(|member| self.peers.may_resolve(member, repository));
        Ok(members)
    }

    /// Asks a member, or this node. `None` if it does not answer, or does not share the repository.
    fn ask(
        self: &Arc<Self>,
        member: &Member,
        repository: &RepositoryName,
        tag: &Tag,
        wanted: Wanted,
    ) -> BoxFuture<'static, Option<BuildAnswer>> {
        let this = self.clone();
        let member = member.clone();
        let repository = repository.clone();
        let tag = tag.clone();
        Box::pin(async move {
            let peers = &this.peers;
            let node = member.node;
            if node == peers.discovery.id() {
                return this.answer(&repository, &tag, wanted).await.ok();
            }
            let mut request = calls::ShowBuilds::request(&repository, &tag);
            if wanted == Wanted::Content {
                request = request.with("content", 1);
            }
            let is_builder = wanted == Wanted::Content || peers.statuses.had_engines(&node);
            let patience = if is_builder { GONE_AFTER } else { SILENT_AFTER };
            let asking = Box::pin(peers.client.json(&node, request));
            let Ok(Some(mut answer)) = peers.unless_silent(&node, Asked::Content, patience, asking).await
            else {
                return None;
            };
            // Drop a build that the member reports as its own but that names another builder.
            answer.own.take_if(|own| own.builder != node.to_string());
            answer.failure = answer.failure.map(|failure| format!("{}: {failure}", label(&member)));
            Some(answer)
        })
    }

    /// Handles [`calls::ShowBuilds`].
    pub(crate) async fn on_request(
        self: &Arc<Self>,
        repository: &RepositoryName,
        request: &Request,
    ) -> Result<Response, Error> {
        let tag = request.get("tag").and_then(|tag| Tag::parse(tag).ok()).ok_or(Error::ManifestUnknown)?;
        let wanted = if request.get("content").is_some() { Wanted::Content } else { Wanted::Description };
        Ok(calls::ShowBuilds::respond(&Box::pin(self.answer(repository, &tag, wanted)).await?))
    }

    /// Describes the builds that this node has under a tag, in its engines and in its store.
    async fn answer(
        self: &Arc<Self>,
        repository: &RepositoryName,
        tag: &Tag,
        wanted: Wanted,
    ) -> Result<BuildAnswer, Error> {
        let engines = self.sources(SourceKind::Engine);
        let record = self.records.get(repository, tag).unwrap_or_default();
        let mut answer = BuildAnswer::default();
        if let Some(manifest) = record.served.as_ref().and_then(|served| served.manifest.as_ref())
            && self.peers.registry.stored().view()?.manifest_head(repository, manifest)?.is_some()
        {
            answer.stored = record.served;
        }
        match EngineImage::latest(&engines, &RequestContext::anonymous(repository), tag).await {
            Ok(Some(image)) => answer.own = self.offer(image, repository, tag, wanted).await,
            Ok(None) => drop(self.records.change(repository, tag, |record| record.own = None).await),
            Err(error) if record.own.is_some() || self.locator.is_in_own_engine(repository) => {
                answer.failure = Some(error.to_string());
            }
            Err(_) => {}
        }
        Ok(answer)
    }

    /// Records the image of an engine, and stores its content if that is wanted.
    async fn offer(
        self: &Arc<Self>,
        image: EngineImage,
        repository: &RepositoryName,
        tag: &Tag,
        wanted: Wanted,
    ) -> Option<Build> {
        let builder = self.peers.discovery.id().to_string();
        let seen_ms = self.peers.runtime.clock.unix_ms();
        let digest = image.manifest.digest.clone();
        let found =
            Build { builder, image: digest.clone(), built_ms: image.built_ms, seen_ms, manifest: None };
        let noted = self.records.change(repository, tag, |record| {
            let is_known = record
                .own
                .as_ref()
                .is_some_and(|own| own.image == found.image && own.builder == found.builder);
            if !is_known {
                // Keep the manifest of the earlier build, because it shows which layers are compressed already.
                let manifest = record.own.take().and_then(|own| own.manifest);
                record.own = Some(Build { manifest, ..found });
            }
        });
        let build = noted.await.own?;
        if wanted == Wanted::Description {
            return Some(Build { manifest: None, ..build });
        }
        // Compress in a separate task, so that a client that gives up and retries does not restart the compression.
        let (done, stored) = oneshot::channel();
        let compressor = self.compressor.clone();
        let earlier = build.manifest.clone();
        self.peers.runtime.spawn("compress the image of an engine", async move {
            let _ = done.send(compressor.store(&image, earlier.as_ref()).await);
        });
        let manifest = stored.await.ok()?.unwrap_or_else(|error| {
            tracing::warn!(%repository, %tag, %error, "copying the image of an engine into the store failed; members get it uncompressed from the engine");
            digest
        });
        let build = Build { manifest: Some(manifest), ..build };
        let remember = |record: &mut records::KnownBuild| {
            if record.own.as_ref().is_some_and(|own| own.image == build.image) {
                record.own = Some(build.clone());
                record.served = Some(build.clone());
            }
        };
        self.records.change(repository, tag, remember).await;
        Some(build)
    }

    /// Whether another registry that runs beside this node has a tag. That tag then takes precedence over the engines
    /// of members.
    async fn is_in_registry_beside(&self, repository: &RepositoryName, tag: &Reference) -> bool {
        let Some(beside) = self.sources(SourceKind::Beside).pop() else { return false };
        matches!(beside.manifest(&RequestContext::anonymous(repository), tag).await, Ok(Some(_)))
    }

    fn sources(&self, kind: SourceKind) -> Vec<Arc<dyn Source>> {
        self.peers.engines.iter().filter(|source| source.traits().kind == kind).cloned().collect()
    }
}
