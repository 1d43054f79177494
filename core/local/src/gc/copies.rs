//! Lists and deletes the copies of a cache by their digests, wherever they are: in a repository, in its bin, in the span
//! cache, or in an interrupted download. Unlike an eviction, the deletion spares nothing for being in use.

use std::collections::{BTreeMap, BTreeSet};

use dockless_meta::{BinScope, Command, OrphanBlob, View};
use dockless_oci::{Digest, RepositoryName};

use super::{GarbageCollector, PAGE, bin};
use crate::error::Error;
use crate::page::scan;

/// A manifest or blob with its repository; `None` for a file that belongs to no repository.
pub type CachedCopy = (Option<RepositoryName>, Digest);

impl GarbageCollector {
    /// The content of the repositories whose names begin with `prefix`, and the files that belong to no repository.
    pub async fn list_copies(&self, prefix: &str) -> Result<BTreeSet<CachedCopy>, Error> {
        let view = self.local.view()?;
        let mut copies =
            self.local.runtime.blocking("list cached content", move || in_ledger(&view)).await??;
        for (repository, digest) in self.local.interrupted.list().await {
            copies.insert((Some(repository), digest));
        }
        for (digest, repositories) in self.layers.cached_layers().await? {
            copies.extend(repositories.into_iter().map(|repository| (Some(repository), digest.clone())));
        }
        copies.retain(|(name, _)| name.as_ref().is_none_or(|name| name.as_str().starts_with(prefix)));
        Ok(copies)
    }

    /// Deletes copies, with their tags. A file stays while another repository has it.
    pub async fn delete_copies(&self, copies: &[CachedCopy]) -> Result<(), Error> {
        let mut deleted_from = BTreeMap::<Digest, Vec<RepositoryName>>::new();
        for (repository, digest) in copies {
            deleted_from.entry(digest.clone()).or_default().extend(repository.clone());
            if let Some(repository) = repository {
                self.unlink_copy(repository, digest).await?;
            }
        }
        for digest in deleted_from.keys() {
            let group_lock = self.local.file_lock(digest).write().await;
            self.delete_files(group_lock, std::slice::from_ref(digest), |_| true).await?;
        }
        Ok(self.layers.remove_cached(&deleted_from).await?)
    }

    /// Leaves no tombstone, so that the same content can be cached again. A rejection means that something is gone
    /// already.
    async fn unlink_copy(&self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        let local = &*self.local;
        if let Some(upload) = local.interrupted.take(repository, digest).await {
            local.interrupted.delete(&upload).await;
        }
        // Keeps a new tag from being set to the manifest meanwhile.
        let _changing = local.lock_repository(repository).await;
        loop {
            let tags = local.view()?.tags_of(repository, digest, PAGE)?;
            if tags.is_empty() {
                break;
            }
            for tag in tags {
                let command = Command::DeleteTag { repository: repository.clone(), tag, only_if: None };
                local.submit(command).await??;
            }
        }
        if local.view()?.bin().has_entry(repository, digest)? {
            bin::forget(local, repository, &[digest.clone()].into(), u64::MAX).await?;
        }
        if local.view()?.manifest_head(repository, digest)?.is_some() {
            let command = Command::DropCopy { repository: repository.clone(), digest: digest.clone() };
            let _ = local.submit(command).await?;
        }
        if local.view()?.blob(repository, digest)?.is_some() {
            let command = Command::DropBlobCopy { repository: repository.clone(), digest: digest.clone() };
            let _ = local.submit(command).await?;
        }
        Ok(())
    }
}

/// Includes what the manifests reference, because a container engine may hold that for the cache. This call blocks the
/// thread.
fn in_ledger(view: &View) -> Result<BTreeSet<CachedCopy>, Error> {
    let mut copies = BTreeSet::new();
    for repository in scan(|after, limit| view.repositories(after.map(RepositoryName::as_str), limit)) {
        let repository = repository?;
        for manifest in scan(|after, limit| view.manifests(&repository, after, limit)) {
            let manifest = manifest?;
            if let Some(facts) = view.facts(&repository, &manifest)? {
                copies
                    .extend(facts.references.into_iter().map(|part| (Some(repository.clone()), part.digest)));
            }
            copies.insert((Some(repository.clone()), manifest));
        }
    }
    for blob in
        scan(|after: Option<&(Digest, u64)>, limit| view.blobs(after.map(|(digest, _)| digest), limit))
    {
        let (digest, _size) = blob?;
        for repository in scan(|after, limit| view.blob_holders(&digest, after, limit)) {
            copies.insert((Some(repository?), digest.clone()));
        }
    }
    for entry in bin::entries(view, &BinScope::All) {
        let entry = entry?;
        copies.insert((Some(entry.repository), entry.digest));
    }
    for orphan in
        scan(|after: Option<&OrphanBlob>, limit| view.orphans(after.map(|last| &last.digest), limit))
    {
        copies.insert((None, orphan?.digest));
    }
    Ok(copies)
}
