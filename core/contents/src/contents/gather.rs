//! Copies all manifests of a repository to this member of a swarm, for work that needs the whole repository.
//!
//! A swarm is a group of nodes, its members, each of which stores only a part of the registry. Each member has its own
//! ledger (metadata database), of which a `View` is a snapshot. `fetcher.names` exchanges tags and digests with the
//! other members.

use std::collections::BTreeSet;

use dockless_fetch::RequestContext;
use dockless_local::{Error, scan};
use dockless_meta::View;
use dockless_meta::snapshot::line::Blob;
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::{BoxFuture, Job};
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};

use super::Contents;

/// The maximum number of concurrent manifest fetches or blob lookups.
const AT_ONCE: usize = 16;

/// The maximum number of rounds. Each further round fetches the manifests of tags that have arrived meanwhile.
const ROUNDS_MAX: usize = 3;

/// The content of the swarm that this member does not have.
#[derive(Debug, Default)]
pub struct Elsewhere {
    /// The blobs that only other members have.
    pub blobs: Vec<Blob>,
    /// Repositories and images that are incomplete, with the reason.
    pub left_out: Vec<(String, String)>,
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

    /// Copies the tags and manifests of all repositories in the swarm. Returns a view that contains them, and the
    /// content that this node still lacks.
    pub fn gather_swarm<'a>(&'a self, job: &'a Job) -> BoxFuture<'a, Result<(View, Elsewhere), Error>> {
        Box::pin(async move {
            let (listed, _) = self.repositories().await?.complete()?;
            let mut repositories = BTreeSet::from_iter(listed);
            // Also process the repositories in this member's own ledger, because their tags may be outdated.
            let view = self.local.view()?;
            for name in scan(|after, limit| view.repositories(after.map(RepositoryName::as_str), limit)) {
                repositories.insert(name?);
            }
            drop(view);
            repositories.retain(|name| !self.fetcher.sources.is_mirrored(name));
            let mut elsewhere = Elsewhere::default();
            let mut waiting = Vec::from_iter(&repositories);
            let mut view = self.local.view()?;
            for _ in 0..ROUNDS_MAX {
                job.begin_step("repositories of the swarm listed", Some(waiting.len() as u64));
                for repository in std::mem::take(&mut waiting) {
                    match self.gather_manifests(repository).await {
                        Ok(()) => waiting.push(repository),
                        Err(error) => elsewhere.left_out.push((repository.to_string(), error.to_string())),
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
                    let why = "no member that answers has its image".to_owned();
                    elsewhere.left_out.push((format!("{repository}:{tag}"), why));
                }
            }
            job.begin_step("repositories searched for layers", Some(repositories.len() as u64));
            for repository in &repositories {
                self.find_blobs(&view, repository, job, &mut elsewhere).await?;
                job.advance(1);
            }
            Ok((view, elsewhere))
        })
    }

    /// Finds the blobs of a repository that only other members have, and adds them to `elsewhere`.
    ///
    /// A blob counts only if a member has it in this repository, because a mere reference in a manifest gives no access
    /// to a blob.
    async fn find_blobs(
        &self,
        view: &View,
        repository: &RepositoryName,
        job: &Job,
        elsewhere: &mut Elsewhere,
    ) -> Result<(), Error> {
        let Some(names) = &self.fetcher.names.0 else { return Ok(()) };
        let mut lacking = BTreeSet::new();
        for manifest in scan(|after, limit| view.manifests(repository, after, limit)) {
            for reference in view.facts(repository, &manifest?)?.unwrap_or_default().references {
                let is_layer = reference.kind == ReferenceKind::Blob && !reference.foreign;
                if is_layer && view.blob(repository, &reference.digest)?.is_none() {
                    lacking.insert(reference.digest);
                }
            }
        }
        let find = |digest: Digest| async move {
            let size = names.links(&digest, Some(repository)).await.first().map(|link| link.size);
            let name = Reference::Digest(digest.clone());
            let confirmed = match size {
                Some(_) => Ok(()),
                None => self.fetcher.confirm_absent(repository, Some(&name)).await,
            };
            (digest, confirmed.map(|()| size))
        };
        let finding = Vec::from_iter(lacking.into_iter().map(|digest| find(digest).boxed()));
        let mut found = stream::iter(finding).buffered(AT_ONCE);
        while let Some((digest, size)) = found.next().await {
            match size {
                Ok(Some(size)) => elsewhere.blobs.push(Blob { repository: repository.clone(), digest, size }),
                // No member has the blob in this repository.
                Ok(None) => {}
                Err(error) => elsewhere.left_out.push((format!("{repository}@{digest}"), error.to_string())),
            }
            // Show that the job is still working, without counting an item.
            job.advance(0);
        }
        Ok(())
    }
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
