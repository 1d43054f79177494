//! Deletes everything in a repository: what this node stores, and then what other members of a swarm store.
//!
//! A *swarm* is a group of nodes (*members*) that each keep their own metadata and exchange changes. A deletion reaches
//! the other members as a *tombstone*: a change without a target. A *stamp* (a time and a node id) orders the changes
//! of a tag or digest.

use std::collections::BTreeSet;
use std::time::Duration;

use dockless_local::{Actor, Error, NamesError};
use dockless_meta::{Command, Member};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::BoxFuture;
use futures_util::future::join_all;

use super::{Deleter, tombstone};

/// The number of concurrent deletes in one repository. Concurrent deletes share disk syncs of the metadata journal.
const DELETED_AT_ONCE: usize = 64;

/// The pause before the deletion is retried for content that another member has kept.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// The result of deleting a repository.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Removed {
    /// The number of deleted manifests.
    pub manifests: u64,
    /// The number of deleted blobs.
    pub blobs: u64,
    /// Whether the repository is empty now.
    pub complete: bool,
}

/// The progress of one request that deletes a repository.
struct Removal<'a> {
    deleter: &'a Deleter,
    repository: &'a RepositoryName,
    /// This node's identity in its swarm. `None` outside a swarm and for a mirrored repository; only this node's
    /// content is deleted then.
    member: Option<Member>,
    /// When the request must end, by the monotonic clock.
    until: Duration,
    manifests: BTreeSet<Digest>,
    blobs: BTreeSet<Digest>,
    /// A manifest or blob that another member still lists although it already has a tombstone.
    kept: Option<Digest>,
}

impl Deleter {
    /// Deletes everything in a repository; stops after about `limit`. Deletes nothing if the repository has an
    /// immutable tag, or an image that runs.
    pub fn delete_repository<'a>(
        &'a self,
        repository: &'a RepositoryName,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Removed, Error>> {
        Box::pin(async move {
            self.check_containers(repository, None).await?;
            let _admission = self.local.admit(repository).await?;
            self.delete_admitted(repository, limit).await
        })
    }

    fn delete_admitted<'a>(
        &'a self,
        repository: &'a RepositoryName,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Removed, Error>> {
        // Give everything that this request deletes the same time, so that the recycle bin treats it as one deletion.
        let deletion = Actor::deleting_at(self.local.runtime.clock.unix_ms()).admitted();
        Box::pin(deletion.run(async move {
            self.local.writable()?;
            let (found, completeness) = self.contents.repository(repository).await?.with_gap();
            if let Err(gap) = completeness
                && !self.is_full_replica(repository).await
            {
                return Err(gap);
            }
            let mut exists = found.exists()?;
            drop(found);
            if self.local.settings().has_immutable(repository) {
                self.fetcher.names.refresh_list(repository).await?;
                if !self.immutable_images(repository)?.is_empty() {
                    return Err(Error::TagImmutable);
                }
            }
            let is_mirrored = self.fetcher.sources.is_mirrored(repository);
            let member = if is_mirrored { None } else { self.local.view()?.member()? };
            let mut removal = Removal {
                deleter: self,
                repository,
                member,
                until: self.local.runtime.clock.monotonic() + limit,
                manifests: BTreeSet::new(),
                blobs: BTreeSet::new(),
                kept: None,
            };
            let mut complete = false;
            while !complete && !removal.is_out_of_time() {
                let has_content = removal.delete_batch().await?;
                exists |= has_content;
                complete = !has_content;
            }
            if let Some(kept) = removal.kept
                && !complete
            {
                return Err(Error::Unavailable(format!(
                    "another member keeps {repository}@{kept}: it may require logins that this node does not, be \
                     read-only, or have a disk that takes no writes; `dockless swarm lookup {kept}` names it"
                )));
            }
            if complete && !exists {
                return Err(Error::NameUnknown);
            }
            if complete {
                self.pull_counts.forget(repository);
            }
            Ok(Removed {
                manifests: removal.manifests.len() as u64,
                blobs: removal.blobs.len() as u64,
                complete,
            })
        }))
    }

    /// A replica on a full disk must be able to free space. The pushes that it could not record are deleted with the
    /// content of the other members.
    async fn is_full_replica(&self, repository: &RepositoryName) -> bool {
        let Some(names) = &self.fetcher.names.0 else { return false };
        names.has_replica(repository)
            && names.look_up_tags(repository).await == Err(NamesError::Unrecorded(Error::DiskFull))
    }
}

impl Removal<'_> {
    fn is_out_of_time(&self) -> bool {
        self.deleter.local.runtime.clock.monotonic() >= self.until
    }

    /// Deletes some of the content; returns false if there is none.
    async fn delete_batch(&mut self) -> Result<bool, Error> {
        let Self { deleter, repository, .. } = *self;
        self.kept = None;
        let manifests = deleter.local.view()?.manifests(repository, None, DELETED_AT_ONCE)?;
        if !manifests.is_empty() {
            deleter.local.writable()?;
            deleter.fetcher.names.refresh_list(repository).await?;
            let results =
                join_all(manifests.iter().map(|digest| deleter.delete_with_tags(repository, digest))).await;
            self.manifests.extend(deleted(manifests, results)?);
            return Ok(true);
        }
        let tags = deleter.local.view()?.tags(repository, None, DELETED_AT_ONCE)?;
        if !tags.is_empty() {
            let results = join_all(tags.iter().map(|(tag, _)| deleter.delete_tag(repository, tag))).await;
            deleted(tags, results)?;
            return Ok(true);
        }
        if self.delete_elsewhere(ReferenceKind::Manifest).await? {
            return Ok(true);
        }
        let blobs = deleter.local.view()?.blobs_of(repository, DELETED_AT_ONCE)?;
        if !blobs.is_empty() {
            let results = join_all(blobs.iter().map(|digest| deleter.unlink_blob(repository, digest))).await;
            let unlinked = deleted(blobs, results)?;
            // A push may upload its layers here and send its manifest to another member. Write tombstones for the
            // deleted layers, so that the other member refuses that manifest.
            if let Some(member) = self.member
                && !unlinked.is_empty()
            {
                self.write_tombstones(member, ReferenceKind::Blob, &unlinked).await?;
            }
            self.blobs.extend(unlinked);
            return Ok(true);
        }
        self.delete_elsewhere(ReferenceKind::Blob).await
    }

    /// Deletes manifests or blobs of other members; returns false if they have none.
    async fn delete_elsewhere(&mut self, kind: ReferenceKind) -> Result<bool, Error> {
        let (Some(member), Some(names)) = (self.member, &self.deleter.fetcher.names.0) else {
            return Ok(false);
        };
        let found = names.stored_elsewhere(self.repository, kind).await?;
        let mut has_new_tombstone = false;
        for digests in found.chunks(DELETED_AT_ONCE) {
            if self.is_out_of_time() {
                break;
            }
            has_new_tombstone |= self.write_tombstones(member, kind, digests).await?;
            let done = if kind == ReferenceKind::Blob { &mut self.blobs } else { &mut self.manifests };
            done.extend(digests.iter().cloned());
            if !has_new_tombstone {
                self.kept = digests.first().cloned();
            }
        }
        // A new tombstone is progress. Without progress, pause before the caller asks the members again.
        if has_new_tombstone {
            self.kept = None;
        } else if !found.is_empty() {
            self.deleter.local.runtime.clock.sleep(RETRY_AFTER).await;
        }
        Ok(!found.is_empty())
    }

    /// Records the deletion of `digests` for all members. Returns whether one of them had no tombstone yet.
    async fn write_tombstones(
        &self,
        member: Member,
        kind: ReferenceKind,
        digests: &[Digest],
    ) -> Result<bool, Error> {
        let Deleter { local, fetcher, .. } = self.deleter;
        let repository = self.repository;
        let names: Vec<_> = digests.iter().cloned().map(Reference::Digest).collect();
        let _announced = fetcher.names.before_change(repository, names.clone(), None).await?;
        let mut changes = Vec::new();
        let mut has_new_tombstone = false;
        for name in names {
            let known = local.view()?.change(repository, &name)?;
            let is_new = known.as_ref().is_none_or(|known| known.target.is_some());
            has_new_tombstone |= is_new;
            let now_ms = local.runtime.clock.unix_ms();
            let earliest_ms = match Actor::deletion_ms(now_ms) {
                // Use the time at which the repository's deletion began, because the recycle bins of other members
                // group manifests by their stamps.
                Some(deletion_ms) if is_new && kind == ReferenceKind::Manifest => deletion_ms,
                _ => now_ms + 1,
            };
            let after_ms = known.map_or(0, |known| known.stamp.time_ms);
            changes.push(tombstone(&member, repository, name, earliest_ms.max(after_ms + 1)));
        }
        local.submit(Command::MergeChanges { changes }).await??;
        fetcher.names.deleted(repository).await;
        Ok(has_new_tombstone)
    }
}

/// Returns the items of `asked` that were deleted, given one result for each item. An item that was already gone is
/// skipped.
fn deleted<T>(asked: Vec<T>, results: Vec<Result<(), Error>>) -> Result<Vec<T>, Error> {
    let mut deleted = Vec::new();
    for (item, result) in asked.into_iter().zip(results) {
        match result {
            Ok(()) => deleted.push(item),
            Err(Error::ManifestUnknown | Error::BlobUnknown) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(deleted)
}
