//! Eviction of images that were copied from upstream registries: least recently used first, each as a whole.

use std::sync::Arc;

use dockless_meta::command::Command;
use dockless_meta::view::View;
use dockless_meta::{Keeper, Rejection};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, RepositoryName};

use super::use_log::UseLog;
use super::{GarbageCollector, PAGE, Run, Wait};
use crate::error::Error;
use crate::mirror::Mirror;
use crate::page::scan;
use crate::signature_tag::signature_subject;

/// A run frees 1/10 of the limit, so that the next pull does not trigger another one.
const FREED_PART: u64 = 10;

/// The maximum number of tags of one manifest that are read.
const TAGS_MAX: usize = 1_000;

/// A copied image, by its top-level manifest.
struct Copy {
    last_used_ms: u64,
    repository: RepositoryName,
    digest: Digest,
}

impl GarbageCollector {
    pub(crate) async fn evict_copies(
        self: &Arc<Self>,
        mirror: &Arc<Mirror>,
        bytes_max: u64,
        wanted: u64,
    ) -> Result<u64, Error> {
        self.uses.synchronize().await?;
        let (this, mirror) = (self.clone(), mirror.clone());
        let (mut bytes, copies) =
            self.local.runtime.blocking("list of copies", move || this.copies(&mirror)).await??;
        let before = bytes;
        if bytes <= bytes_max && wanted == 0 {
            return Ok(0);
        }
        let goal = bytes.saturating_sub(wanted);
        let goal = if bytes > bytes_max { goal.min(bytes_max - bytes_max / FREED_PART) } else { goal };
        let _alone = self.running.lock().await;
        let mut run = Run::new(self, Wait::None, None).await?;
        for copy in copies {
            if bytes <= goal || run.is_over() {
                break;
            }
            let held = self.local.view()?.usage(&copy.repository)?.bytes;
            run.remove_copy(&copy).await?;
            let left = self.local.view()?.usage(&copy.repository)?.bytes;
            bytes = bytes.saturating_sub(held.saturating_sub(left));
        }
        run.remove_files().await?;
        Ok(before - bytes)
    }

    /// The size of all copies, and the images, least recently used first.
    fn copies(&self, mirror: &Mirror) -> Result<(u64, Vec<Copy>), Error> {
        let view = self.local.view()?;
        let (mut bytes, mut copies) = (0, Vec::new());
        for repository in scan(|after, limit| view.repositories(after.map(RepositoryName::as_str), limit)) {
            let repository = repository?;
            if mirror.is_mirrored(&repository) {
                bytes += view.usage(&repository)?.bytes;
                add_copies(&view, &self.uses.log, &repository, &mut copies)?;
            }
        }
        copies.sort_by_key(|copy| copy.last_used_ms);
        Ok((bytes, copies))
    }
}

fn add_copies(
    view: &View,
    uses: &UseLog,
    repository: &RepositoryName,
    copies: &mut Vec<Copy>,
) -> Result<(), Error> {
    for digest in scan(|after, limit| view.manifests(repository, after, limit)) {
        let digest = digest?;
        match view.keeper(repository, &digest)? {
            // It is removed with the manifest that it belongs to.
            Some(Keeper::Untagged(_)) => continue,
            Some(Keeper::Tag { of, .. }) if of != digest => continue,
            _ => {}
        }
        let unused = view.unused_since(ReferenceKind::Manifest, repository, &digest)?;
        let mut last_used_ms = uses.last_recorded(view, repository, &digest)?;
        last_used_ms = last_used_ms.max(unused.map_or(0, |unused| unused.since_ms));
        for tag in view.tags_of(repository, &digest, TAGS_MAX)? {
            let since_ms = view.tagged_since(repository, &tag, &digest)?.unwrap_or(0);
            last_used_ms = last_used_ms.max(since_ms);
            if let Some(subject) = signature_subject(&tag) {
                last_used_ms = last_used_ms.max(uses.last_recorded(view, repository, &subject)?);
            }
        }
        copies.push(Copy { last_used_ms, repository: repository.clone(), digest });
    }
    Ok(())
}

impl Run<'_> {
    /// Removes an image with its tags and the content that only it uses.
    async fn remove_copy(&mut self, copy: &Copy) -> Result<(), Error> {
        let Copy { repository, digest, .. } = copy;
        for tag in self.local.view()?.tags_of(repository, digest, TAGS_MAX)? {
            let delete = Command::DeleteTag { repository: repository.clone(), tag, only_if: None };
            match self.local.submit(delete).await? {
                Ok(_) | Err(Rejection::TagUnknown) => {}
                Err(rejection) => return Err(rejection.into()),
            }
        }
        let mut released = vec![(ReferenceKind::Manifest, digest.clone())];
        while let Some((kind, digest)) = released.pop() {
            let view = self.local.view()?;
            let Some(unused) = view.unused_since(kind, repository, &digest)? else { continue };
            let mut used = Vec::new();
            if kind == ReferenceKind::Manifest {
                let facts = view.facts(repository, &digest)?.unwrap_or_default();
                used.extend(facts.references.into_iter().map(|reference| (reference.kind, reference.digest)));
                let referrers = view.referrers(repository, &digest, None, PAGE)?;
                used.extend(referrers.into_iter().map(|one| (ReferenceKind::Manifest, one.digest)));
            }
            drop(view);
            if self.remove_all(vec![unused]).await? > 0 {
                released.extend(used);
            }
        }
        Ok(())
    }
}
