//! Copies images from one registry to another, with their digests, platforms, referrers and signatures.
//!
//! A [`Plan`] has all manifests of an image. The blobs are copied first, then each manifest after those that it
//! references, then the signatures, and the tag last, so that the target never shows an incomplete or unsigned image.

mod attachments;
mod blob;
mod delta;
mod images;
mod plan;
mod push_time;
mod side;
mod transfer;
mod transfers;

use std::collections::HashSet;
use std::sync::Arc;

use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_registry::{CopyEndpoint, CopyTarget, SourceError, TagCondition, signature_tags};
use dockless_runtime::{Lru, Runtime};
use futures_util::stream::{self, StreamExt as _};

pub(crate) use self::attachments::fallback_entries;
pub use self::images::{ImageSet, Listed, Listing};
use self::plan::Part;
pub use self::plan::Plan;
use self::side::Side;
pub use self::transfers::{CopyProgress, Transfers, UploadJournal};

/// The images that are copied at once. Most of their time is spent waiting for responses.
pub const IMAGES_AT_ONCE: usize = 32;

/// The blobs, or manifests, of one image that are handled at once.
const PARTS_AT_ONCE: usize = 8;

/// The repositories, and the tags of signatures, about which something is remembered.
const REPOSITORIES_MAX: usize = 10_000;

/// The blobs of the target that are remembered, about 300 bytes each. A forgotten one costs a request.
const BLOBS_MAX: usize = 50_000;

/// How to copy.
#[derive(Clone, Default)]
pub struct Options {
    /// Platforms such as `linux/amd64`; without any, all of them.
    pub platforms: Vec<String>,
    /// Whether an image fails that lacks one of `platforms`. One that lacks all of them always does.
    pub needs_all_platforms: bool,
    /// Whether an index stays as it is, with its digest, although only `platforms` are copied.
    pub keeps_index: bool,
    /// Whether an image fails whose tag has another image at the target, instead of moving that tag.
    pub keeps_tags: bool,
    /// Whether a mirror whose upstream registry is down may give the attachments in its cache.
    pub takes_cache: bool,
    /// Whether to change nothing, and report what would be copied.
    pub is_dry_run: bool,
    /// Whether the target is this node. Manifests that it has are then not read from the source, which may count them.
    pub is_target_near: bool,
    /// Whether listed tags whose push time is unknown get the time at which their image was built. That is read from
    /// the target.
    pub guesses_times: bool,
    /// Whether scan results are copied too. They count only in the registry that made them.
    pub takes_scans: bool,
    /// What is shared with other copies between the same registries.
    pub transfers: Arc<Transfers>,
}

/// A repository of the source, and that of the target to which it is copied.
#[derive(Clone, Debug)]
pub struct Route {
    /// The repository of the source.
    pub from: RepositoryName,
    /// The repository of the target.
    pub to: RepositoryName,
    /// The tags in `from` that attach signatures, if all its tags were listed. Otherwise each is asked for.
    pub signature_tags: Option<Arc<HashSet<Tag>>>,
}

impl Route {
    /// The name of the upstream registry, if the source is its mirror.
    fn upstream(&self) -> String {
        self.from.as_str().split('/').next().unwrap_or_default().to_owned()
    }
}

/// The result of copying an image.
#[derive(Clone, Debug)]
pub struct Copied {
    /// Its digest at the target. It differs from that at the source only if platforms were left out.
    pub digest: Digest,
    /// Whether the target lacked any of it.
    pub is_changed: bool,
    /// The bytes of the blobs that were transferred.
    pub bytes: u64,
    /// Its manifests, with those of its platforms and attachments.
    pub manifests: Vec<Digest>,
    /// The platforms that the source lists but does not have, and so the target too.
    pub missing: Vec<String>,
    /// As [`Plan::is_of_cache`].
    pub is_of_cache: bool,
}

/// Copies images between two registries. It remembers what the target has, so it should not outlive one run.
pub struct Copier {
    runtime: Runtime,
    pub(crate) source: Side<dyn CopyEndpoint>,
    pub(crate) target: Side<dyn CopyTarget>,
    options: Options,
    /// Whether a repository of the target has a blob. Locked while that is found out or changed.
    present: Lru<(RepositoryName, Digest), Arc<tokio::sync::Mutex<bool>>>,
    /// Whether repositories of the source and of the target have the referrers API.
    source_apis: Lru<RepositoryName, bool>,
    target_apis: Lru<RepositoryName, bool>,
    /// The upstream registries of which the source has only its cache.
    cached: Lru<String, ()>,
    tag_locks: Lru<(RepositoryName, Tag), Arc<tokio::sync::Mutex<()>>>,
}

impl Copier {
    /// A copier that has not asked either registry yet.
    pub fn new(
        runtime: Runtime,
        source: Arc<dyn CopyEndpoint>,
        target: Arc<dyn CopyTarget>,
        options: Options,
    ) -> Self {
        Self {
            source: Side::new(runtime.clone(), source),
            target: Side::new(runtime.clone(), target),
            present: Lru::new(BLOBS_MAX),
            source_apis: Lru::new(REPOSITORIES_MAX),
            target_apis: Lru::new(REPOSITORIES_MAX),
            cached: Lru::new(REPOSITORIES_MAX),
            tag_locks: Lru::new(REPOSITORIES_MAX),
            runtime,
            options,
        }
    }

    /// The progress of all its copies.
    pub fn progress(&self) -> &CopyProgress {
        &self.options.transfers.progress
    }

    fn is_one_registry(&self) -> bool {
        self.source.endpoint.name() == self.target.endpoint.name()
    }

    /// Copies an image, and sets `tag` to it whatever that was before. `None` if the source does not have the image.
    ///
    /// # Errors
    /// The first failure. What was copied until then stays, and is skipped by the next attempt.
    pub async fn copy(
        &self,
        route: &Route,
        image: &Reference,
        tag: Option<&Tag>,
    ) -> Result<Option<Copied>, SourceError> {
        let Some(plan) = self.plan(route, image).await? else { return Ok(None) };
        match self.copy_plan(route, &plan, image, tag).await {
            Err(SourceError::Refused(why)) if !plan.missing.is_empty() => Err(SourceError::Refused(format!(
                "{why}. The source lacks platforms of the image, which most registries refuse: name the others with --platform"
            ))),
            copied => copied.map(Some),
        }
    }

    /// The second half of [`Copier::copy`], for the [plan](Copier::plan) of `image`.
    ///
    /// # Errors
    /// As [`Copier::copy`].
    pub async fn copy_plan(
        &self,
        route: &Route,
        plan: &Plan,
        image: &Reference,
        tag: Option<&Tag>,
    ) -> Result<Copied, SourceError> {
        let is_tagged = match tag {
            Some(tag) => self.or_absent(self.target_tag(route, tag).await)?.as_ref() == Some(plan.digest()),
            None => false,
        };
        let mut copied = self.copy_content(route, plan, tag.is_some()).await?;
        if let Some(tag) = tag.filter(|_| !is_tagged) {
            // Under another tag, or within one registry, an image is promoted. That is a new push.
            let is_same_tag = matches!(image, Reference::Tag(source) if source == tag);
            let mut pushed_ms = None;
            if is_same_tag && !self.is_one_registry() && !self.options.is_dry_run {
                pushed_ms = self.pushed_ms(route, tag, plan).await?;
                if pushed_ms.is_none() && self.options.guesses_times && route.signature_tags.is_some() {
                    pushed_ms = self.built_ms(route, plan).await;
                }
            }
            let only_if = self.options.keeps_tags.then_some(TagCondition::Absent);
            if !self.set_tag(route, tag, plan, only_if, pushed_ms).await? && self.options.keeps_tags {
                return Err(SourceError::Refused(
                    "the tag was pushed meanwhile, and keeps that image".to_owned(),
                ));
            }
            copied.is_changed = true;
        }
        Ok(copied)
    }

    /// The image of a tag at the target. That may let only pushers read, and only once they have pushed.
    pub(crate) async fn target_tag(&self, route: &Route, tag: &Tag) -> Result<Option<Digest>, SourceError> {
        let tag = Reference::Tag(tag.clone());
        match self.target.ask(|target| target.resolve(&route.to, &tag, true)).await {
            Err(SourceError::Denied(_)) => Ok(None),
            found => found,
        }
    }

    /// Treats a failed probe of the target as "absent", unless the target is down. The push then reports any real error.
    fn or_absent<T>(&self, probe: Result<Option<T>, SourceError>) -> Result<Option<T>, SourceError> {
        match probe {
            Err(outage @ SourceError::Unavailable(_)) if self.target.is_down() => Err(outage),
            probe => Ok(probe.unwrap_or(None)),
        }
    }

    /// Copies all of an image but its tag. If that `is_tagged` afterwards, a lone manifest is left to that request.
    pub(crate) async fn copy_content(
        &self,
        route: &Route,
        plan: &Plan,
        is_tagged: bool,
    ) -> Result<Copied, SourceError> {
        let mut seen = HashSet::new();
        let references = plan.parts.iter().flat_map(|part| &part.facts.references);
        let blobs = references.filter(|one| one.kind == ReferenceKind::Blob && seen.insert(&one.digest));
        let copying: Vec<_> = blobs.map(|blob| self.copy_blob(route, blob)).collect();
        let added = all(copying).await?;
        let mut is_changed = added.iter().any(Option::is_some);
        let is_alone = is_tagged && plan.parts.len() == 1 && plan.parts[0].facts.subject.is_none();
        let mut open: Vec<&Part> = plan.parts.iter().filter(|_| !is_alone).collect();
        while !open.is_empty() {
            let waiting: HashSet<&Digest> = open.iter().map(|part| &part.manifest.digest).collect();
            let (ready, rest): (Vec<&Part>, _) = open.into_iter().partition(|part| !part.needs_any(&waiting));
            open = rest;
            let putting: Vec<_> = ready.into_iter().map(|part| self.copy_manifest(route, part)).collect();
            is_changed |= all(putting).await?.contains(&true);
        }
        is_changed |= self.attach(route, plan).await?;
        Ok(Copied {
            digest: plan.digest().clone(),
            is_changed,
            bytes: added.into_iter().flatten().sum(),
            manifests: plan.parts.iter().map(|part| part.manifest.digest.clone()).collect(),
            missing: plan.missing.clone(),
            is_of_cache: plan.is_of_cache,
        })
    }

    /// Returns whether the target lacked the manifest.
    async fn copy_manifest(&self, route: &Route, part: &Part) -> Result<bool, SourceError> {
        let name = Reference::Digest(part.manifest.digest.clone());
        // Some registries lose one of two referrers of a manifest that are pushed at once.
        let list = part.facts.subject.as_ref().and_then(|subject| signature_tags(subject).into_iter().next());
        let _alone = match list {
            Some(tag) => Some(self.tag_lock(route, &tag).lock_owned().await),
            None => None,
        };
        if self.or_absent(self.target.ask(|target| target.resolve(&route.to, &name, true)).await)?.is_some() {
            return Ok(false);
        }
        if !self.options.is_dry_run {
            self.target
                .ask(|target| target.put_manifest(&route.to, &name, &part.manifest, None, None))
                .await?;
        }
        Ok(true)
    }

    /// Sets a tag to an image whose content was copied; `false` if it does not meet `only_if`.
    pub(crate) async fn set_tag(
        &self,
        route: &Route,
        tag: &Tag,
        plan: &Plan,
        only_if: Option<TagCondition>,
        pushed_ms: Option<u64>,
    ) -> Result<bool, SourceError> {
        let (tag, manifest) = (Reference::Tag(tag.clone()), &plan.parts[0].manifest);
        if self.options.is_dry_run {
            return Ok(true);
        }
        self.target
            .ask(|target| target.put_manifest(&route.to, &tag, manifest, only_if.clone(), pushed_ms))
            .await
    }
}

/// The condition that a tag still is what it was.
pub(crate) fn unchanged_from(digest: Option<Digest>) -> TagCondition {
    digest.map_or(TagCondition::Absent, |digest| TagCondition::MatchOneOf(vec![digest]))
}

/// Runs some steps at once, and all to their end, so that a failure leaves no upload open.
async fn all<T, F: Future<Output = Result<T, SourceError>>>(steps: Vec<F>) -> Result<Vec<T>, SourceError> {
    let results: Vec<_> = stream::iter(steps).buffer_unordered(PARTS_AT_ONCE).collect().await;
    results.into_iter().collect()
}
