//! Finds and deletes dangling tags: tags whose manifest was deleted by a member that did not know of these tags. Such
//! tags would be listed, but could not be pulled.
//!
//! A *tombstone* is a change that deletes a tag or manifest. When two changes conflict, the later timestamp (*stamp*)
//! wins.

use std::collections::BTreeSet;

use dockless_meta::{CHANGES_MAX, NameChange, Stamp, View};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_registry::Error;
use parking_lot::Mutex;

use super::Peers;

/// The maximum number of manifests that wait to be checked. The hourly refresh finds the rest again.
const NOTED_MAX: usize = 10_000;

/// Deleted manifests that had dangling tags after a merge.
#[derive(Default)]
pub struct DanglingTags(Mutex<BTreeSet<(RepositoryName, Digest)>>);

impl DanglingTags {
    /// Returns the queued manifests, and empties the queue.
    pub fn take(&self) -> BTreeSet<(RepositoryName, Digest)> {
        std::mem::take(&mut *self.0.lock())
    }
}

impl Peers {
    /// Queues the manifests that have dangling tags for a later check. Usually the tombstones of these tags arrive
    /// before that check.
    pub fn note_dangling(
        &self,
        repository: &RepositoryName,
        manifests: BTreeSet<Digest>,
    ) -> Result<(), Error> {
        let view = self.registry.stored().view()?;
        for manifest in manifests {
            if !self.dangling_tags(&view, repository, &manifest)?.is_empty() {
                let mut noted = self.dangling.0.lock();
                if noted.len() < NOTED_MAX {
                    noted.insert((repository.clone(), manifest));
                }
            }
        }
        Ok(())
    }

    /// Deletes those of the `checked` tags of a manifest that are still dangling. Each tombstone is stamped 1 ms after
    /// the tag's change, so no later push of the tag is lost.
    pub async fn delete_dangling(
        &self,
        repository: &RepositoryName,
        manifest: &Digest,
        checked: &[NameChange],
    ) -> Result<(), Error> {
        let view = self.registry.stored().view()?;
        let Some(member) = view.member()? else { return Ok(()) };
        let tombstone = |tag: NameChange| NameChange {
            target: None,
            stamp: Stamp { time_ms: tag.stamp.time_ms + 1, node: member.node },
            accounts: member.accounts,
            signature: None,
            ..tag
        };
        let dangling = self.dangling_tags(&view, repository, manifest)?;
        let tombstones = dangling.into_iter().filter(|tag| checked.contains(tag)).map(tombstone).collect();
        drop(view);
        self.registry.merge_changes(tombstones).await
    }

    /// The changes of the tags whose manifest is deleted, as far as this node knows. Immutable tags are left out,
    /// because they restore their manifest.
    ///
    /// A tag with a later stamp than the deletion usually came with a new push of the manifest. But the stamp may be
    /// later only because the tag replaced one that a fast clock had stamped. So such a tag also counts as dangling,
    /// provided that its author is a known member and can be asked.
    pub fn dangling_tags(
        &self,
        view: &View,
        repository: &RepositoryName,
        manifest: &Digest,
    ) -> Result<Vec<NameChange>, Error> {
        let latest = view.change(repository, &Reference::Digest(manifest.clone()))?;
        let Some(deletion) = latest.filter(|change| change.target.is_none()) else { return Ok(Vec::new()) };
        let is_known = |node| node == self.discovery.id() || self.discovery.member(&node).is_some();
        let mut dangling = Vec::new();
        for tag in view.tags_of(repository, manifest, CHANGES_MAX)? {
            if !self.registry.settings().storage.is_immutable(repository, &tag) {
                let Some(change) = view.change(repository, &Reference::Tag(tag))? else { continue };
                if change.stamp < deletion.stamp || is_known(change.stamp.node) {
                    dangling.push(change);
                }
            }
        }
        Ok(dangling)
    }
}
