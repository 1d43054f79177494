//! Keeps in memory the changes of tags that other members of a swarm have made, but that the ledger (the metadata
//! database) could not record, usually because the disk is full.
//!
//! A node that knows of a later change of a tag must not serve the ledger's older image. So reads for clients look here
//! first. Merges, replication and garbage collection use only the ledger.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use dockless_meta::view::View;
use dockless_meta::{LedgerError, NameChange, Stamp};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::Lru;

/// The number of remembered tags. A forgotten change comes back with the next lookup of its tag.
const TAGS_MAX: usize = 10_000;

/// The number of changes that are taken from one merge, so that a long list cannot evict the tag of a running pull.
const PER_MERGE_MAX: usize = TAGS_MAX / 10;

/// The latest unrecorded change of each tag. Holds `None` until a merge fails, so that pulls usually take no lock.
#[derive(Default)]
pub struct UnrecordedTags(ArcSwapOption<Lru<(RepositoryName, Reference), Unrecorded>>);

#[derive(Clone)]
struct Unrecorded {
    change: NameChange,
    /// The stamp of the tag's change in the ledger. Once the ledger has another one, the entry no longer counts.
    replaces: Option<Stamp>,
    /// The tag's manifest in the ledger.
    recorded_target: Option<Digest>,
}

impl Unrecorded {
    fn counts(&self, view: &View) -> Result<bool, LedgerError> {
        let recorded = view.change(&self.change.repository, &self.change.name)?;
        Ok(recorded.map(|recorded| recorded.stamp) == self.replaces)
    }
}

impl UnrecordedTags {
    /// Remembers the changes of tags in a merge that has failed.
    pub fn remember(&self, view: &View, changes: &[NameChange]) -> Result<(), LedgerError> {
        self.0.compare_and_swap(&None::<Arc<_>>, Some(Arc::new(Lru::new(TAGS_MAX))));
        let Some(tags) = self.0.load_full() else { return Ok(()) };
        let of_tags = changes.iter().filter(|change| matches!(change.name, Reference::Tag(_)));
        for change in of_tags.take(PER_MERGE_MAX) {
            let NameChange { repository, name, .. } = change;
            if self.latest_change(view, repository, name)?.is_none_or(|known| known.stamp < change.stamp) {
                let recorded = view.change(repository, name)?;
                let entry = Unrecorded {
                    change: change.clone(),
                    replaces: recorded.as_ref().map(|recorded| recorded.stamp),
                    recorded_target: recorded.and_then(|recorded| recorded.target),
                };
                tags.insert((repository.clone(), name.clone()), entry);
            }
        }
        Ok(())
    }

    /// Forgets the tags of changes that the ledger has now recorded.
    pub fn forget(&self, changes: &[NameChange]) {
        let Some(tags) = self.0.load_full() else { return };
        for change in changes {
            tags.remove(&(change.repository.clone(), change.name.clone()));
        }
    }

    /// Forgets all tags.
    pub fn clear(&self) {
        self.0.store(None);
    }

    /// The latest change of a tag or digest that this node knows, whether it is recorded or not.
    pub fn latest_change(
        &self,
        view: &View,
        repository: &RepositoryName,
        name: &Reference,
    ) -> Result<Option<NameChange>, LedgerError> {
        match self.find(view, repository, || name.clone())? {
            Some(change) => Ok(Some(change)),
            None => view.change(repository, name),
        }
    }

    /// The manifest of a tag after its latest change, whether that is recorded or not.
    pub fn latest_target(
        &self,
        view: &View,
        repository: &RepositoryName,
        tag: &Tag,
    ) -> Result<Option<Digest>, LedgerError> {
        match self.find(view, repository, || Reference::Tag(tag.clone()))? {
            Some(change) => Ok(change.target),
            None => view.tag(repository, tag),
        }
    }

    /// Whether an unrecorded tag of a repository points to a manifest for which `is_wanted` is true.
    pub fn any_target(
        &self,
        view: &View,
        repository: &RepositoryName,
        is_wanted: impl Fn(&Digest) -> bool,
    ) -> bool {
        self.any(view, repository, |entry| entry.change.target.as_ref().is_some_and(&is_wanted))
    }

    /// Whether a tag that points to `manifest` in the ledger has since been moved to another one.
    pub fn moves_tag_from(&self, view: &View, repository: &RepositoryName, manifest: &Digest) -> bool {
        self.any(view, repository, |entry| {
            entry.recorded_target.as_ref() == Some(manifest)
                && entry.change.target.as_ref().is_some_and(|target| target != manifest)
        })
    }

    fn any(&self, view: &View, repository: &RepositoryName, matches: impl Fn(&Unrecorded) -> bool) -> bool {
        let Some(tags) = self.0.load_full() else { return false };
        tags.any(|_, entry| {
            entry.change.repository == *repository && matches(entry) && entry.counts(view) != Ok(false)
        })
    }

    fn find(
        &self,
        view: &View,
        repository: &RepositoryName,
        name: impl FnOnce() -> Reference,
    ) -> Result<Option<NameChange>, LedgerError> {
        let entry = self.0.load().as_ref().and_then(|tags| tags.get(&(repository.clone(), name())));
        match entry {
            Some(entry) if entry.counts(view)? => Ok(Some(entry.change)),
            _ => Ok(None),
        }
    }
}
