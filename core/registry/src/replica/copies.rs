//! Decides which images are worth copying from other nodes of a swarm (a group of nodes that share their images), and
//! removes local copies that are no longer needed.

use std::collections::BTreeSet;
use std::time::Duration;

use dockless_local::gc::cached_image::last_use;
use dockless_local::gc::{due_ms, millis};
use dockless_local::{Error, scan};
use dockless_meta::{Command, Keeper, UnusedCause, View};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::BoxFuture;

use crate::replica::Replicas;

/// The number of manifests that are read at once.
const PAGE: usize = 1_000;

/// The maximum number of tags that are read to find the signatures of a manifest.
const TAGS_MAX: usize = 100;

/// The maximum number of indexes and subjects that are followed upwards from a manifest. If the chain is longer, the
/// manifest is treated as having an unlimited lifetime.
const PARENTS_MAX: usize = 8;

/// An image that runs counts as used this often. A finer time would change its lifetime in every round of replication.
const RUNNING_USED_EVERY_MS: u64 = 3_600_000;

/// The limited lifetime of a manifest that no tag protects from garbage collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lifetime {
    /// The topmost index or subject that keeps the manifest alive. If there is none, this is the manifest itself.
    pub root: Digest,
    /// When the root was last pushed, copied, untagged or pulled here, in milliseconds since 1970.
    pub used_ms: u64,
    /// Until when the manifest needs replicas, in milliseconds since 1970.
    pub until_ms: u64,
}

impl Replicas {
    /// How long garbage collection keeps a manifest; `None` for no limit. The grace period after a deletion only counts
    /// if the manifest is still pulled, or runs.
    pub fn lifetime(
        &self,
        view: &View,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<Lifetime>, Error> {
        let mut root = digest.clone();
        for _ in 0..PARENTS_MAX {
            match view.keeper(repository, &root)? {
                Some(Keeper::Tag { .. }) => break,
                Some(Keeper::Untagged(parent)) => root = parent,
                None => {
                    let Some(unused) = view.unused_since(ReferenceKind::Manifest, repository, &root)? else {
                        break;
                    };
                    let mut used_ms =
                        unused.since_ms.max(self.gc.uses.log.last_recorded(view, repository, &root)?);
                    // Until the reports are read, seconds after the start, only pulls count.
                    if self.local.fleet.runs(view, repository, &root) == Ok(true) {
                        let now_ms = self.local.runtime.clock.unix_ms();
                        used_ms = used_ms.max(now_ms - now_ms % RUNNING_USED_EVERY_MS);
                    }
                    // `Released` means that a tag or parent was deleted. Equal times mean that nothing used it since.
                    let is_deleted = unused.cause == UnusedCause::Released && used_ms == unused.since_ms;
                    let until_ms = if is_deleted {
                        Some(used_ms)
                    } else {
                        due_ms(view, &self.local.settings(), &*self.fetcher, &unused, used_ms)?
                    };
                    return Ok(until_ms.map(|until_ms| Lifetime { root, used_ms, until_ms }));
                }
            }
        }
        Ok(None)
    }

    /// The idle manifests of a repository. A manifest is idle if no part of its image was pushed, tagged or pulled on
    /// this node within the last `idle_for`.
    pub fn idle_manifests(
        &self,
        repository: &RepositoryName,
        idle_for: Duration,
    ) -> Result<BTreeSet<Digest>, Error> {
        let view = self.local.view()?;
        let before_ms = self.local.runtime.clock.unix_ms().saturating_sub(millis(idle_for));
        let mut idle = BTreeSet::new();
        let mut used = Vec::new();
        for digest in scan(|after, limit| view.manifests(repository, after, limit)) {
            let digest = digest?;
            if last_use(&view, &self.gc.uses, repository, &digest)? <= before_ms {
                idle.insert(digest);
            } else {
                used.push(digest);
            }
        }
        // A manifest that is related to a used one counts as used too.
        while !idle.is_empty()
            && let Some(digest) = used.pop()
        {
            for part in related(&view, repository, &digest)? {
                if idle.remove(&part) {
                    used.push(part);
                }
            }
        }
        Ok(idle)
    }

    /// Removes the local copies of `manifests`, and the blobs that only these manifests reference. The tags stay.
    /// Enough other nodes must have copies of the manifests.
    pub fn drop_copies<'a>(
        &'a self,
        repository: &'a RepositoryName,
        manifests: BTreeSet<Digest>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.local.writable()?;
            let mut blobs = BTreeSet::new();
            for digest in manifests {
                let facts = self.local.view()?.facts(repository, &digest)?.unwrap_or_default();
                blobs.extend(facts.references.into_iter().map(|reference| reference.digest));
                // Ignore a rejection: the copy may have been removed meanwhile.
                let _ =
                    self.local.submit(Command::DropCopy { repository: repository.clone(), digest }).await?;
            }
            self.evictor.remove_blobs(repository, blobs).await.map(drop)
        })
    }

    /// Removes the local copies of `blobs`. The manifests that reference them stay. Enough other nodes must have copies
    /// of the blobs.
    pub fn drop_blob_copies<'a>(
        &'a self,
        repository: &'a RepositoryName,
        blobs: BTreeSet<Digest>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.local.writable()?;
            for digest in blobs.iter().cloned() {
                // Ignore a rejection: the copy may have been removed meanwhile.
                let _ = self
                    .local
                    .submit(Command::DropBlobCopy { repository: repository.clone(), digest })
                    .await?;
            }
            self.evictor.remove_blobs(repository, blobs).await.map(drop)
        })
    }
}

/// The digests that are related to a manifest: the indexes that list it, the content that it references, its subject,
/// its referrers and its signatures.
fn related(view: &View, repository: &RepositoryName, digest: &Digest) -> Result<Vec<Digest>, Error> {
    let facts = view.facts(repository, digest)?.unwrap_or_default();
    let mut related = view.referencing(repository, digest, PAGE)?;
    related.extend(facts.references.into_iter().map(|reference| reference.digest).chain(facts.subject));
    related
        .extend(view.referrers(repository, digest, None, PAGE)?.into_iter().map(|referrer| referrer.digest));
    let prefix = format!("{}-{}", digest.algorithm(), digest.hex());
    // Signature tags begin with `ALGORITHM-HEX`, so the listing starts just before that prefix.
    let tags = view.tags(repository, Some(&prefix[..prefix.len() - 1]), TAGS_MAX)?.into_iter();
    related.extend(tags.filter(|(tag, _)| tag.as_str().starts_with(&prefix)).map(|(_, signature)| signature));
    Ok(related)
}
