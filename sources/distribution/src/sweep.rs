//! Removes what was deleted at this node from the old storage, and then the blobs that no manifest there references.
//!
//! A tag or manifest goes only if the record has it and the ledger no longer does. Tags go before manifests, and links
//! before blobs, so the old registry finds whole images wherever a sweep is interrupted. Images that were pushed to this
//! node have their own copy of each layer.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use dockless_fetch::{SourceError, Swept};
use dockless_meta::{Ledger, LedgerError, View};
use dockless_oci::distribution::blob_path;
use dockless_oci::distribution::{layer_link, manifest_link, tag_folder};
use dockless_oci::manifest::{ReferenceFact, ReferenceKind};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};

use crate::record::{RepositoryItem, TakeoverLog};
use crate::storage::{Repository, Storage};

/// For so long, a blob that was written since the node's first start may belong to a push to the old registry.
const PUSH_MS_MAX: u64 = 3_600_000;

/// Knows what was deleted.
pub(crate) struct Witness<'a> {
    pub(crate) record: &'a TakeoverLog,
    pub(crate) ledger: &'a dyn Ledger,
    /// A cache loses images by eviction, also layer by layer.
    pub(crate) is_cache: bool,
}

impl Witness<'_> {
    fn ask<T>(&self, question: impl FnOnce(&View) -> Result<T, LedgerError>) -> Result<T, SourceError> {
        let answer = self.ledger.view().and_then(|view| question(&view));
        answer.map_err(|error| SourceError::Unavailable(error.to_string()))
    }

    fn tag_is_gone(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        digest: &Digest,
    ) -> Result<bool, SourceError> {
        if !self.record.has(repository, RepositoryItem::Tag(tag, digest)) {
            return Ok(false);
        }
        // A tag that was moved at this node keeps its old image for the way back.
        let is_deleted = self.ask(|view| view.tag(repository, tag))?.is_none();
        Ok(is_deleted || self.manifest_is_gone(repository, digest)?)
    }

    fn manifest_is_gone(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, SourceError> {
        if !self.record.has(repository, RepositoryItem::Manifest(digest)) {
            return Ok(false);
        }
        self.ask(|view| {
            if view.manifest_head(repository, digest)?.is_some() {
                return Ok(false);
            }
            if self.is_cache {
                return Ok(true);
            }
            // A member of a swarm may have left the image to others.
            let change = view.change(repository, &Reference::Digest(digest.clone()))?;
            let is_elsewhere = change.is_some_and(|change| change.target.is_some())
                || !view.tags_of(repository, digest, 1)?.is_empty();
            Ok(!is_elsewhere && view.bin().manifest(repository, digest)?.is_none())
        })
    }

    fn blob_is_evicted(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, SourceError> {
        if !self.is_cache || !self.record.has(repository, RepositoryItem::Blob(digest)) {
            return Ok(false);
        }
        Ok(self.ask(|view| view.blob(repository, digest))?.is_none())
    }
}

/// One run.
pub(crate) struct Sweep<'a> {
    storage: &'a Storage,
    witness: Witness<'a>,
    /// The blobs and manifests that stay.
    needed: HashSet<Digest>,
}

impl<'a> Sweep<'a> {
    pub(crate) fn new(storage: &'a Storage, witness: Witness<'a>) -> Self {
        Self { storage, witness, needed: HashSet::new() }
    }

    /// `repositories` must be all of the old storage.
    pub(crate) async fn run(
        mut self,
        repositories: &[Repository],
        now_ms: u64,
    ) -> Result<Swept, SourceError> {
        for repository in repositories {
            self.remove_images(repository).await?;
        }
        let files = &self.storage.files;
        let recent_ms = now_ms.saturating_sub(PUSH_MS_MAX).max(self.witness.record.began_ms);
        let mut unused = BTreeSet::new();
        for digest in self.storage.blobs().await? {
            if !self.needed.contains(&digest)
                && files.modified_ms(&blob_path(&digest)).await.is_some_and(|time_ms| time_ms < recent_ms)
            {
                unused.insert(digest);
            }
        }
        let mut swept = Swept::default();
        if unused.is_empty() {
            return Ok(swept);
        }
        for Repository { old, .. } in repositories {
            for digest in self.storage.layers(old).await? {
                if unused.contains(&digest) {
                    files.remove_with_folder(&layer_link(old, &digest)).await?;
                }
            }
        }
        for digest in unused {
            let bytes = files.remove_with_folder(&blob_path(&digest)).await?;
            swept.files += u64::from(bytes > 0);
            swept.bytes += bytes;
        }
        Ok(swept)
    }

    /// Removes the links of a repository's deleted tags and manifests, and notes what the others need.
    async fn remove_images(&mut self, repository: &Repository) -> Result<(), SourceError> {
        let (storage, Repository { old, own }) = (self.storage, repository);
        let mut staying = Vec::new();
        for tag in storage.tags(old).await? {
            match storage.tag(old, &tag).await {
                Ok(Some(digest)) if self.witness.tag_is_gone(own, &tag, &digest)? => {
                    storage.files.remove_folder(&tag_folder(old, &tag)).await?;
                }
                Ok(digest) => staying.extend(digest),
                // A damaged link keeps nothing that the manifests do not.
                Err(SourceError::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let mut gone = BTreeMap::new();
        for digest in storage.revisions(old).await? {
            if self.witness.manifest_is_gone(own, &digest)? {
                gone.insert(digest.clone(), manifest_link(old, &digest));
            } else {
                staying.push(digest);
            }
        }
        let mut seen = HashSet::new();
        while let Some(digest) = staying.pop() {
            if !seen.insert(digest.clone()) {
                continue;
            }
            gone.remove(&digest);
            let Some(references) = self.references(repository, &digest).await? else { continue };
            self.needed.insert(digest);
            for ReferenceFact { digest, kind, .. } in references {
                if kind == ReferenceKind::Manifest {
                    staying.push(digest);
                } else if !self.witness.blob_is_evicted(own, &digest)? {
                    self.needed.insert(digest);
                }
            }
        }
        for link in gone.into_values() {
            storage.files.remove_with_folder(&link).await?;
        }
        Ok(())
    }

    /// What a manifest needs; `None` if neither registry has it.
    async fn references(
        &mut self,
        Repository { old, own }: &Repository,
        digest: &Digest,
    ) -> Result<Option<Vec<ReferenceFact>>, SourceError> {
        if self.witness.record.has(own, RepositoryItem::Manifest(digest))
            && let Some(facts) = self.witness.ask(|view| view.facts(own, digest))?
        {
            return Ok(Some(facts.references));
        }
        match self.storage.manifest(old, digest).await {
            Ok(manifest) => Ok(manifest.map(|(_, facts)| facts.references)),
            // It is damaged, or has schema 1. Any layer of the repository may belong to it.
            Err(SourceError::Refused(_)) => {
                self.needed.extend(self.storage.layers(old).await?);
                Ok(Some(Vec::new()))
            }
            Err(error) => Err(error),
        }
    }
}
