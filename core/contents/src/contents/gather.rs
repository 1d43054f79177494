//! Copies all manifests of a repository to this member of a swarm, for work that needs the whole repository, and
//! finds what a backup needs beyond the content of this node.
//!
//! A swarm is a group of nodes, its members, each of which stores only a part of the registry. Each member has its own
//! ledger (metadata database), of which a `View` is a snapshot. `fetcher.names` exchanges tags and digests with the
//! other members.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use dockless_fetch::{LeftInPlace, RequestContext};
use dockless_local::{Error, Names, Survey, VolumeOfMember, scan};
use dockless_meta::View;
use dockless_meta::snapshot::line::Blob;
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_runtime::{BoxFuture, Job};
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};

use super::Contents;

/// The maximum number of concurrent manifest fetches or blob lookups.
const AT_ONCE: usize = 16;

/// The maximum number of rounds. Each further round fetches the manifests of tags that have arrived meanwhile.
const ROUNDS_MAX: usize = 3;

/// The content of the registry that this node does not store.
#[derive(Debug, Default)]
pub struct Elsewhere {
    /// The blobs that only other members have, or the storage of a registry that this node replaces.
    pub blobs: Vec<Blob>,
    /// The volumes of the other members of a swarm.
    pub volumes: Vec<VolumeOfMember>,
    /// What cannot be reached or is incomplete, with the reason.
    pub left_out: Vec<(String, String)>,
}

impl Elsewhere {
    fn leave_out(&mut self, item: impl Display, why: impl Display) {
        self.left_out.push((item.to_string(), why.to_string()));
    }
}

impl Contents {
    /// Copies the manifests that only other members have, including untagged manifests. Layers are not copied. This
    /// does not count as a pull.
    pub fn gather_manifests<'a>(
        &'a self,
        repository: &'a RepositoryName,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let Some(names) = &self.fetcher.names.0 else { return Ok(()) };
            if self.local.view()?.member()?.is_none() || self.fetcher.sources.is_mirrored(repository) {
                return Ok(());
            }
            // Merge the tags of the other members into the ledger, and fail if some may be missing.
            self.repository(repository).await?.complete()?;
            let mut wanted = BTreeSet::from_iter(names.manifests_elsewhere(repository).await?);
            wanted.extend(
                tags_without_image(&self.local.view()?, repository)?.into_iter().map(|(_, image)| image),
            );
            let context = RequestContext::by_owner(repository);
            let copy = |digest| {
                let copied = self.reader.copy_manifest_of_members(&context, digest);
                // An unknown manifest was deleted meanwhile, which is no error.
                copied
                    .map(|copied| if copied == Err(Error::ManifestUnknown) { Ok(()) } else { copied })
                    .boxed()
            };
            stream::iter(Vec::from_iter(wanted.iter().map(copy)))
                .buffer_unordered(AT_ONCE)
                .try_collect()
                .await
        })
    }

    /// Brings all tags and manifests of the registry into the ledger. Returns a view that contains them, and the content
    /// that this node still lacks. Only this function decides whether a backup has seen the whole registry.
    pub fn gather_registry<'a>(&'a self, job: &'a Job) -> BoxFuture<'a, Result<(View, Elsewhere), Error>> {
        Box::pin(async move {
            let mut elsewhere = Elsewhere::default();
            if let Some(cluster) = self.local.membership()
                && (cluster.catch_up().await.is_err() || self.local.follows_cluster().is_err())
            {
                let why = "this member reaches no quorum: start the other members, or back up one that does";
                elsewhere.leave_out("the latest changes of the cluster", why);
            }
            let in_place = self.fetcher.sources.left_in_place().await.unwrap_or_else(|error| {
                elsewhere.leave_out("the old registry", error);
                LeftInPlace::default()
            });
            for repository in &in_place.repositories {
                let why = "it is not taken over from the old registry: wait for that, or see the node's log";
                elsewhere.leave_out(repository, why);
            }
            let is_member = self.local.view()?.member()?.is_some();
            let swarm = if is_member { self.fetcher.names.0.as_deref() } else { None };
            let view = match swarm {
                Some(names) => self.gather_swarm(names, job, &mut elsewhere).await?,
                None => self.local.view()?,
            };
            if is_member || in_place.has_layers {
                job.begin_step("repositories searched for layers", None);
                for repository in self.pushed_repositories(&view)? {
                    let mut lacking = lacking_layers(&view, &repository)?;
                    if in_place.has_layers {
                        self.find_in_place(&repository, &mut lacking, job, &mut elsewhere).await;
                    }
                    if let Some(names) = swarm {
                        find_at_members(names, &view, &repository, lacking, job, &mut elsewhere).await?;
                    }
                    job.advance(1);
                }
            }
            Ok((view, elsewhere))
        })
    }

    /// The repositories of a view that are not the cache of an upstream registry.
    fn pushed_repositories(&self, view: &View) -> Result<Vec<RepositoryName>, Error> {
        let mut repositories = Vec::new();
        for name in scan(|after, limit| view.repositories(after.map(RepositoryName::as_str), limit)) {
            repositories.push(name?);
        }
        repositories.retain(|name| !self.fetcher.sources.is_mirrored(name));
        Ok(repositories)
    }

    /// Copies the tags and manifests of all repositories in the swarm, and returns a view that contains them.
    async fn gather_swarm(
        &self,
        names: &dyn Names,
        job: &Job,
        elsewhere: &mut Elsewhere,
    ) -> Result<View, Error> {
        let Survey { repositories: of_members, volumes, left_out } = names.survey().await;
        let has_all_answers = left_out.is_empty();
        elsewhere.volumes = volumes;
        elsewhere.left_out.extend(left_out);
        let mut repositories = of_members.clone();
        // The tags of this member's own repositories may be outdated.
        repositories.extend(self.pushed_repositories(&self.local.view()?)?);
        // Members of 0.4.0 answer no survey, but are part of the catalog.
        if !has_all_answers && let Ok(catalog) = self.repositories().await {
            repositories.extend(
                catalog.with_gap().0.into_iter().filter(|name| !self.fetcher.sources.is_mirrored(name)),
            );
        }
        job.begin_step("repositories of the swarm compared", Some(repositories.len() as u64));
        for repository in &repositories {
            // A list may reuse a recent answer, which lacks the pushes since then.
            if !names.refresh_completely(repository).await && has_all_answers {
                elsewhere
                    .leave_out(repository, "a member that may have changed it did not answer: try again");
            }
            job.advance(1);
        }
        let mut waiting = Vec::from_iter(&repositories);
        let mut view = self.local.view()?;
        for _ in 0..ROUNDS_MAX {
            job.begin_step("repositories of the swarm listed", Some(waiting.len() as u64));
            for repository in std::mem::take(&mut waiting) {
                match self.gather_manifests(repository).await {
                    Ok(()) => waiting.push(repository),
                    Err(error) => elsewhere.leave_out(repository, error),
                }
                job.advance(1);
            }
            view = self.local.view()?;
            waiting.retain(|name| {
                let has_all_images = tags_without_image(&view, name).is_ok_and(|tags| tags.is_empty());
                !has_all_images
            });
        }
        for repository in waiting {
            for (tag, _) in tags_without_image(&view, repository)? {
                elsewhere.leave_out(format!("{repository}:{tag}"), "no member that answers has its image");
            }
        }
        for repository in &of_members {
            // A repository that was deleted meanwhile has tombstones.
            if view.manifests(repository, None, 1)?.is_empty()
                && view.changes(repository, None, 1)?.0.is_empty()
            {
                elsewhere.leave_out(repository, "a member lists it, but has sent nothing of it: try again");
            }
        }
        Ok(view)
    }

    /// Moves the layers that the storage of the old registry has from `lacking` to `elsewhere`.
    async fn find_in_place(
        &self,
        repository: &RepositoryName,
        lacking: &mut LackingLayers,
        job: &Job,
        elsewhere: &mut Elsewhere,
    ) {
        let context = &RequestContext::by_owner(repository);
        let find =
            |digest: Digest| async move { (self.fetcher.size(context, &digest).await, digest) }.boxed();
        let mut found = stream::iter(Vec::from_iter(lacking.keys().cloned().map(find))).buffered(AT_ONCE);
        while let Some((size, digest)) = found.next().await {
            match size {
                Ok(size) => {
                    lacking.remove(&digest);
                    elsewhere.blobs.push(Blob { repository: repository.clone(), digest, size });
                }
                Err(Error::BlobUnknown) => {}
                Err(error) => elsewhere.leave_out(format!("{repository}@{digest}"), error),
            }
            // Show that the job is still working, without counting an item.
            job.advance(0);
        }
    }
}

/// The layers that a repository does not link on this node, each with the manifests that need it.
type LackingLayers = BTreeMap<Digest, Vec<Digest>>;

fn lacking_layers(view: &View, repository: &RepositoryName) -> Result<LackingLayers, Error> {
    let mut lacking = LackingLayers::new();
    for manifest in scan(|after, limit| view.manifests(repository, after, limit)) {
        let manifest = manifest?;
        for reference in view.facts(repository, &manifest)?.unwrap_or_default().references {
            let is_layer = reference.kind == ReferenceKind::Blob && !reference.foreign;
            if is_layer && view.blob(repository, &reference.digest)?.is_none() {
                lacking.entry(reference.digest).or_default().push(manifest.clone());
            }
        }
    }
    Ok(lacking)
}

/// Finds the `lacking` layers at other members, and adds them to `elsewhere`.
///
/// A blob counts only if a member has it in this repository, because a mere reference in a manifest gives no access to
/// a blob.
async fn find_at_members(
    names: &dyn Names,
    view: &View,
    repository: &RepositoryName,
    lacking: LackingLayers,
    job: &Job,
    elsewhere: &mut Elsewhere,
) -> Result<(), Error> {
    let find = |(digest, manifests): (Digest, Vec<Digest>)| {
        async move {
            let size = names.links(&digest, Some(repository)).await.first().map(|link| link.size);
            (digest, manifests, size)
        }
        .boxed()
    };
    let mut found = stream::iter(Vec::from_iter(lacking.into_iter().map(find))).buffered(AT_ONCE);
    let mut not_found = Vec::new();
    while let Some((digest, manifests, size)) = found.next().await {
        match size {
            Some(size) => elsewhere.blobs.push(Blob { repository: repository.clone(), digest, size }),
            None => not_found.push((digest, manifests)),
        }
        job.advance(0);
    }
    if not_found.is_empty() {
        return Ok(());
    }
    // This node may have a cached manifest of an image that the other members have collected.
    let kept = names.manifests_elsewhere(repository).await.map(BTreeSet::from_iter);
    for (digest, manifests) in not_found {
        for manifest in manifests {
            let is_kept = kept.as_ref().map_or(true, |kept| kept.contains(&manifest));
            if is_kept || !view.tags_of(repository, &manifest, 1)?.is_empty() {
                let why = format!(
                    "no member that answers has its layer {digest}: push the image again, or delete it"
                );
                elsewhere.leave_out(format!("{repository}@{manifest}"), why);
            }
        }
    }
    Ok(())
}

/// The tags whose manifest this node lacks.
fn tags_without_image(view: &View, repository: &RepositoryName) -> Result<Vec<(Tag, Digest)>, Error> {
    let page = |after: Option<&(Tag, Digest)>, limit| {
        view.tags(repository, after.map(|(tag, _)| tag.as_str()), limit)
    };
    let mut tags = Vec::new();
    for row in scan(page) {
        let (tag, image) = row?;
        if view.manifest_head(repository, &image)?.is_none() {
            tags.push((tag, image));
        }
    }
    Ok(tags)
}
