//! Prepares the tags and manifests of a node for joining a swarm.
//!
//! A *swarm* is a group of nodes (*members*) that exchange their changes of tags and manifests. The changes are ordered
//! by their *stamps* (a time and a node id). Before a node joins, its stamps need two corrections. Stamps and
//! tombstones from another swarm must be dropped, so that they have no effect in the new swarm. And changes that the
//! node made outside any swarm must get stamps.

use std::collections::{BTreeMap, BTreeSet};

use dockless_local::{Error, scan};
use dockless_meta::{
    AccountChange, Command, ImageParts, LedgerError, NameChange, NewStamp, Restamp, RowKind, View,
};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::BoxFuture;

use crate::internal::InternalRegistry;

/// Runs before a node joins a swarm. The node must not be connected meanwhile.
pub struct JoinPreparation<'a> {
    /// The registry of the node.
    pub registry: &'a InternalRegistry,
    /// Whether the node rejoins the swarm that its recorded changes came from.
    pub is_return: bool,
}

/// The new stamps of one repository.
struct Plan<'a> {
    view: &'a View,
    repository: &'a RepositoryName,
    is_return: bool,
    now_ms: u64,
    /// The recorded change of each tag and digest.
    known: BTreeMap<Reference, NameChange>,
    /// The result. `Forgotten` drops the recorded change; `Brought` stamps the tag or digest as this node's own.
    stamps: BTreeMap<Reference, NewStamp>,
}

impl JoinPreparation<'_> {
    /// Ends the node's previous membership, and stamps each tag with the time of its push. Can be repeated after an
    /// interruption.
    pub fn run(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.registry.set_member(None).await?;
            self.forget_votes().await?;
            let runtime = &self.registry.local.runtime;
            let registry = self.registry.clone();
            let is_return = self.is_return;
            let names = runtime.blocking("stamps of the tags", move || plan(&registry, is_return)).await??;
            self.registry.restamp(names).await
        })
    }

    /// Removes this node's votes for immutable tags. In another swarm, nobody could say that their pushes have ended.
    async fn forget_votes(&self) -> Result<(), Error> {
        let local = &self.registry.local;
        let rows = local.view()?.rows_below(RowKind::TagVote.prefix())?;
        for (key, text) in rows {
            let changes = vec![AccountChange { key, before: Some(text), after: None }];
            local.submit(Command::ChangeAccounts { changes }).await??;
        }
        Ok(())
    }
}

fn plan(registry: &InternalRegistry, is_return: bool) -> Result<Vec<Restamp>, Error> {
    let view = &registry.local.view()?;
    let now_ms = registry.local.runtime.clock.unix_ms();
    let mut changes = BTreeMap::<_, BTreeMap<_, _>>::new();
    for change in view.find_changes(|_, _| true)? {
        changes.entry(change.repository.clone()).or_default().insert(change.name.clone(), change);
    }
    let stored = scan(|after: Option<&RepositoryName>, limit| {
        view.repositories(after.map(RepositoryName::as_str), limit)
    });
    let mut repositories: BTreeSet<_> = stored.collect::<Result<_, _>>()?;
    repositories.extend(changes.keys().cloned());
    let mut names = Vec::new();
    for repository in &repositories {
        let known = changes.remove(repository).unwrap_or_default();
        let mut plan = Plan { view, repository, is_return, now_ms, known, stamps: BTreeMap::new() };
        plan.forget_outdated()?;
        if !registry.is_mirrored(repository) {
            plan.date_tags()?;
        }
        names.extend(plan.stamps.into_iter().map(|(name, to)| Restamp {
            repository: repository.clone(),
            from_ms: plan.known.get(&name).map(|known| known.stamp.time_ms),
            name,
            to,
        }));
    }
    Ok(names)
}

impl Plan<'_> {
    /// Forgets all changes of another swarm. On a return to the same swarm, overrides only the changes that the node
    /// has undone while it was outside the swarm.
    fn forget_outdated(&mut self) -> Result<(), LedgerError> {
        for (name, known) in &self.known {
            if !self.is_return {
                self.stamps.insert(name.clone(), NewStamp::Forgotten);
                continue;
            }
            match name {
                Reference::Tag(tag) => {
                    let has_changed = self.view.tag(self.repository, tag)? != known.target;
                    if has_changed {
                        self.stamps.insert(name.clone(), NewStamp::Forgotten);
                    }
                }
                Reference::Digest(digest) => {
                    let was_pushed_again = known.target.is_none() && self.has_manifest(digest)?;
                    if was_pushed_again {
                        self.stamps.insert(name.clone(), NewStamp::Brought(known.stamp.time_ms + 1));
                    }
                }
            }
        }
        Ok(())
    }

    /// Stamps the tags with their push times. On a return, a tag whose recorded change is still accurate keeps its
    /// stamp.
    fn date_tags(&mut self) -> Result<(), LedgerError> {
        let view = self.view;
        let repository = self.repository;
        for (since_ms, tag) in view.tag_times(repository)? {
            let Some(image) = view.tag(repository, &tag)? else { continue };
            let name = Reference::Tag(tag);
            let current = self.known.get(&name);
            let current = current
                .filter(|known| known.target.as_ref() == Some(&image) && since_ms <= known.stamp.time_ms);
            if self.is_return && current.is_some() {
                continue;
            }
            // Give no stamp to a tag whose image is missing, or is an incomplete copy from another member (whose
            // changes have a signature). The tag then has the time 0, so it cannot replace a complete image.
            let is_copy = current.is_some_and(|known| known.signature.is_some());
            let is_incomplete = !self.has_manifest(&image)? || (is_copy && !self.has_all_of(&image)?);
            if is_incomplete {
                self.stamps.insert(name, NewStamp::Forgotten);
                continue;
            }
            let time_ms = since_ms.min(self.now_ms);
            self.stamps.insert(name, NewStamp::Brought(time_ms));
            if self.is_return {
                self.date_manifests(&image, time_ms)?;
            }
        }
        Ok(())
    }

    /// Stamps the manifests of an image that was pushed while the node was outside the swarm. Without a recorded
    /// change, they would look like copies from other members.
    fn date_manifests(&mut self, image: &Digest, time_ms: u64) -> Result<(), LedgerError> {
        let Self { view, repository, known, stamps, .. } = self;
        // Ignore the error for an image with too many manifests. The unvisited manifests get no stamp, and count as
        // copies.
        let _ = view.walk_image(repository, image, ImageParts::EntriesAndReferrers, |digest, facts| {
            let name = Reference::Digest(digest);
            let after_ms = known.get(&name).map_or(0, |known| known.stamp.time_ms + 1);
            if facts.is_some() {
                stamps.insert(name, NewStamp::Brought(time_ms.max(after_ms)));
            }
            Ok::<_, LedgerError>(())
        })?;
        Ok(())
    }

    fn has_manifest(&self, manifest: &Digest) -> Result<bool, LedgerError> {
        Ok(self.view.manifest_head(self.repository, manifest)?.is_some())
    }

    fn has_all_of(&self, image: &Digest) -> Result<bool, LedgerError> {
        let mut has_all = true;
        let walked = self.view.walk_image(self.repository, image, ImageParts::Entries, |_, facts| {
            has_all &= facts.is_some();
            let references = facts.unwrap_or_default().references;
            for blob in references.iter().filter(|part| part.kind == ReferenceKind::Blob && !part.foreign) {
                has_all &= self.view.blob(self.repository, &blob.digest)?.is_some();
            }
            Ok::<_, LedgerError>(())
        })?;
        Ok(has_all && walked.is_ok())
    }
}
