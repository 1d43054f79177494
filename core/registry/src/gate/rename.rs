//! Renames a repository: copies it to the new name, linking its layers, and then deletes the old name.
//!
//! The old repository is deleted only after the new one has everything, so an interruption loses nothing. After an
//! interruption, one of the two repositories has all tags of the other, and a retry continues from that state.

use std::collections::BTreeMap;
use std::time::Duration;

use dockless_access::Action;
use dockless_fetch::RequestContext;
use dockless_local::{Actor, Error, Freshness, Manifest, scan, signature_subject};
use dockless_meta::{BinScope, ManifestRecord};
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_runtime::BoxFuture;

use super::Gate;
use super::copy::Original;
use crate::dated_tags::DatedTags;
use crate::registry::Registry;

/// The maximum number of copy rounds. Another round follows if pushes have changed the tags meanwhile.
const ROUNDS_MAX: usize = 5;

/// The time limit for one step of deleting the old name. Steps are repeated until the repository is empty.
const DELETED_WITHIN: Duration = Duration::from_secs(60);

/// The image of a tag, and when it was pushed.
#[derive(PartialEq, Eq)]
struct TagTarget {
    image: Digest,
    pushed_ms: Option<u64>,
}

type Tags = BTreeMap<Tag, TagTarget>;

/// The result of a rename.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Renamed {
    /// The number of tags under the new name.
    pub tags: u64,
    /// Tags that were pushed to the old name too late to be copied. They are in the old name's recycle bin.
    pub in_bin: Vec<Tag>,
}

impl<'a> Gate<'a> {
    /// Moves all images of `from` to `to`, with their signatures and push times.
    pub fn rename(
        self,
        from: &'a RequestContext,
        to: &'a RequestContext,
    ) -> BoxFuture<'a, Result<Renamed, Error>> {
        Box::pin(async move {
            let registry = self.registry;
            let (mut tags, mut copied) = self.check_rename(&from.repository, &to.repository).await?;
            for _ in 0..ROUNDS_MAX {
                Box::pin(self.copy_repository(from, to, &tags, &copied)).await?;
                let current = tags_of(registry, &from.repository).await?;
                copied = tags;
                tags = current;
                if tags == copied {
                    let in_bin = Box::pin(delete_copied(registry, &from.repository, &copied)).await?;
                    let tags = registry.local.view()?.usage(&to.repository)?.tags;
                    return Ok(Renamed { tags, in_bin });
                }
                // Remove the copies of tags that were deleted from the old repository during this round.
                for tag in copied.keys().filter(|tag| !tags.contains_key(tag)) {
                    registry.deleter().delete_tag(&to.repository, tag).await?;
                }
            }
            Err(Error::Unavailable(format!(
                "pushes keep changing {}: stop them, remove the copy {}, and try again",
                from.repository, to.repository
            )))
        })
    }

    /// Checks the preconditions, so that the rename does not fail halfway. Returns the tags of `from` and of `to`.
    async fn check_rename(self, from: &RepositoryName, to: &RepositoryName) -> Result<(Tags, Tags), Error> {
        let registry = self.registry;
        registry.local.writable()?;
        self.require(from, Action::Pull)?;
        self.require(from, Action::Delete)?;
        self.require(to, Action::Push)?;
        if from == to {
            return Err(Error::Denied(format!("{from} has that name already")));
        }
        for name in [from, to] {
            registry.check_not_mirrored(name)?;
            if !registry.holds_own_images(name) {
                return Err(Error::Denied(format!("{name} is reserved for a volume or a bucket")));
            }
        }
        let tags = tags_of(registry, from).await?;
        let existing = tags_of(registry, to).await?;
        registry.contents().gather_manifests(from).await?;
        let usage = registry.local.view()?.usage(from)?;
        if usage.manifests == 0 && tags.is_empty() {
            return Err(Error::NameUnknown);
        }
        if let Some(tag) = tags.keys().find(|tag| registry.local.settings().is_immutable(from, tag)) {
            return Err(Error::Denied(format!(
                "{from}:{tag} is immutable, so it cannot leave that name: change the rule, or use `dockless copy`"
            )));
        }
        // The target may have tags only if they look like the result of an interrupted rename.
        if !has_all(&tags, &existing) && !has_all(&existing, &tags) {
            return Err(Error::Denied(format!("{to} exists already: remove it, or choose another name")));
        }
        // Check the size only if some quota applies to the new name but not to the old one.
        if existing.is_empty() && registry.upkeep.quotas.differ(from, to) {
            registry.check_quota(to, usage.bytes).await?;
        }
        Ok((tags, existing))
    }

    /// Copies all manifests that are not yet due for garbage collection, and then sets `tags` in `to`. `copied` lists
    /// the tags that `to` already has.
    async fn copy_repository(
        self,
        from: &RequestContext,
        to: &RequestContext,
        tags: &Tags,
        copied: &Tags,
    ) -> Result<(), Error> {
        let registry = self.registry;
        let local = &self.registry.local;
        registry.contents().gather_manifests(&from.repository).await?;
        let view = local.view()?;
        let mut images = Vec::new();
        for digest in scan(|after, limit| view.manifests(&from.repository, after, limit)) {
            let digest = digest?;
            let lifetime = registry.replicas.lifetime(&view, &from.repository, &digest)?;
            let is_garbage =
                lifetime.is_some_and(|lifetime| lifetime.until_ms <= local.runtime.clock.unix_ms());
            // Referenced manifests are skipped: they are copied with their index.
            if !is_garbage && view.referenced_by(&from.repository, &digest)?.is_none() {
                images.push(digest);
            }
        }
        drop(view);
        for image in &images {
            self.copy_image(from, &to.repository, image, Original::IsDeleted).await?;
        }
        let mut oldest_first = Vec::from_iter(tags);
        oldest_first.sort_by_key(|(_, target)| target.pushed_ms);
        let mut new_tags = DatedTags::new(&registry.pusher, to);
        for (tag, TagTarget { image, pushed_ms }) in oldest_first {
            if local.view()?.manifest_head(&to.repository, image)?.is_none() {
                self.copy_image(from, &to.repository, image, Original::IsDeleted).await?;
            }
            let record = local.view()?.manifest_record(&to.repository, image)?;
            let ManifestRecord { digest, media_type, bytes, .. } = record.ok_or(Error::ManifestUnknown)?;
            let replaced = copied.get(tag).map(|earlier| earlier.image.clone());
            new_tags.set(Manifest { digest, media_type, bytes }, tag, *pushed_ms, replaced).await?;
        }
        registry.fetcher.names.replicated(&to.repository).await?;
        Ok(local.ledger.until_saved().await?)
    }
}

/// All tags of a repository. Fails if another node that may have newer tags does not answer.
async fn tags_of(registry: &Registry, repository: &RepositoryName) -> Result<Tags, Error> {
    let freshness = registry.contents().repository(repository).await?.complete()?.1;
    if freshness != Freshness::Current {
        let why = format!("a member that does not answer may have newer tags of {repository}: try again");
        return Err(Error::Unavailable(why));
    }
    let view = registry.local.view()?;
    let mut tags = Tags::new();
    let page = |after: Option<&(Tag, Digest)>, limit| {
        view.tags(repository, after.map(|(tag, _)| tag.as_str()), limit)
    };
    for row in scan(page) {
        let (tag, image) = row?;
        let pushed_ms = view.tagged_since(repository, &tag, &image)?;
        tags.insert(tag, TagTarget { image, pushed_ms });
    }
    Ok(tags)
}

/// Whether `whole` has each tag of `part` with the same image and push time. An interrupted rename leaves the two
/// repositories in that state.
fn has_all(whole: &Tags, part: &Tags) -> bool {
    part.iter().all(|(tag, in_part)| {
        let Some(in_whole) = whole.get(tag) else { return false };
        let may_differ_in_time =
            signature_subject(tag).is_some() || in_part.pushed_ms.is_none() || in_whole.pushed_ms.is_none();
        in_part.image == in_whole.image && (may_differ_in_time || in_part.pushed_ms == in_whole.pushed_ms)
    })
}

/// Deletes a repository. Returns the tags that were deleted with it but are missing from `copied`.
async fn delete_copied(
    registry: &Registry,
    repository: &RepositoryName,
    copied: &Tags,
) -> Result<Vec<Tag>, Error> {
    let began_ms = registry.local.runtime.clock.unix_ms();
    let deleting = async {
        while !registry.deleter().delete_repository(repository, DELETED_WITHIN).await?.complete {}
        Ok::<_, Error>(())
    };
    Actor::deleting_at(began_ms).run(deleting).await?;
    let mut deleted = registry.bin().list(&BinScope::Repository(repository.clone()), &|_| true).await?.images;
    deleted.retain(|image| {
        let copy = image.tag.as_ref().and_then(|tag| copied.get(tag));
        let was_copied = copy.is_some_and(|copy| copy.image == image.digest);
        image.deleted_ms >= began_ms && !was_copied
    });
    Ok(deleted.into_iter().filter_map(|image| image.tag).collect())
}
