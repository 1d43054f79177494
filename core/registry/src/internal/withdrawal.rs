//! Undoes (*withdraws*) pushes and deletions that this node should not have accepted. These are changes made without a
//! login in a swarm that requires one, and changes from a machine that was excluded from the swarm.
//!
//! A *swarm* is a group of nodes (*members*) that each keep their own metadata and exchange changes. The *ledger* is
//! the node's metadata store.

use std::collections::HashSet;

use dockless_local::gc::bin;
use dockless_local::{Error, scan};
use dockless_meta::{CHANGES_MAX, Command, NameChange, PutManifest, View};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::BoxFuture;

use crate::internal::InternalRegistry;

/// The prefix of the repositories that keep withdrawn images. No user can have this name, and the images are not sent
/// to other members.
pub const WITHDRAWN_PREFIX: &str = "withdrawn.local/";

/// A set of tags and digests, each with its repository.
type Names = HashSet<(RepositoryName, Reference)>;

fn contains_name_of(names: &Names, change: &NameChange) -> bool {
    names.contains(&(change.repository.clone(), change.name.clone()))
}

/// Withdraws pushes. The node must not be connected to its swarm meanwhile.
pub struct Withdrawal<'a> {
    /// The registry of the node.
    pub registry: &'a InternalRegistry,
    /// Whether a push or deletion is withdrawn. Takes the same arguments as the filter of [`View::find_changes`].
    pub applies_to: &'a (dyn Fn(&NameChange, Option<u64>) -> bool + Sync),
}

impl Withdrawal<'_> {
    /// Moves the withdrawn images into repositories whose names start with [`WITHDRAWN_PREFIX`], and returns the number
    /// of images. Can be repeated after an interruption.
    ///
    /// The records of the withdrawn changes are removed too. Otherwise such a record would override the legitimate
    /// image with the same tag.
    pub fn run(&self) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move {
            let view = self.registry.local.view()?;
            let mut count = 0;
            let withdrawn = view.find_changes(self.applies_to)?.into_iter();
            let withdrawn: Names = withdrawn.map(|change| (change.repository, change.name)).collect();
            if withdrawn.is_empty() {
                return Ok(0);
            }
            let deletions = view
                .find_changes(|change, _| change.target.is_none() && !contains_name_of(&withdrawn, change))?;
            let names = |after: Option<&RepositoryName>, limit| {
                view.repositories(after.map(|name| name.as_str()), limit)
            };
            let repositories: Vec<_> = scan(names).collect::<Result<_, _>>()?;
            for repository in repositories.iter().filter(|name| !name.as_str().starts_with(WITHDRAWN_PREFIX))
            {
                count += self.withdraw_from(&view, repository, &withdrawn).await?;
            }
            // The ledger forgets deletions only by age, so forget all of them and record the valid ones again.
            self.registry.forget_deletions(u64::MAX).await?;
            for changes in deletions.chunks(CHANGES_MAX) {
                self.registry.local.submit(Command::MergeChanges { changes: changes.to_vec() }).await??;
            }
            Ok(count)
        })
    }

    async fn withdraw_from(
        &self,
        view: &View,
        repository: &RepositoryName,
        withdrawn: &Names,
    ) -> Result<u64, Error> {
        let applies_to = |change: &NameChange| contains_name_of(withdrawn, change);

        // Find the withdrawn tags and manifests.
        let mut tags = Vec::new();
        let mut after = None;
        loop {
            let (changes, next) = view.changes(repository, after.as_ref(), usize::MAX)?;
            for change in changes.into_iter().filter(applies_to) {
                if let (Reference::Tag(tag), Some(digest)) = (change.name, change.target) {
                    tags.push((tag, digest));
                }
            }
            after = next;
            if after.is_none() {
                break;
            }
        }
        let stored: Vec<_> =
            scan(|after, limit| view.manifests(repository, after, limit)).collect::<Result<_, _>>()?;
        let mut manifests = Vec::new();
        for digest in stored {
            let change = view.change(repository, &Reference::Digest(digest.clone()))?;
            // A manifest without a recorded change is a copy from another member. Withdraw such a copy only if a
            // withdrawn tag points to it.
            let is_tagged = tags.iter().any(|(_, target)| *target == digest);
            if change.as_ref().map_or(is_tagged, applies_to) {
                manifests.push(digest);
            }
        }

        // Copy the withdrawn images to the prefixed repository. If the repository name is too long with the prefix, the
        // images are deleted without a copy.
        let local = &self.registry.local;
        if let Ok(aside) = RepositoryName::parse(&format!("{WITHDRAWN_PREFIX}{repository}")) {
            for digest in &manifests {
                self.copy(view, repository, &aside, digest).await?;
            }
            for (tag, digest) in tags.iter().cloned() {
                // Ignore a rejection, which happens if only another member has the manifest.
                let _ = local
                    .submit(Command::SetTag { repository: aside.clone(), tag, digest, immutable: false })
                    .await?;
            }
        }

        // Delete the originals.
        let withdrawn_images = manifests.iter().chain(tags.iter().map(|(_, image)| image)).cloned().collect();
        for (tag, _) in tags {
            local.submit(Command::DeleteTag { repository: repository.clone(), tag, only_if: None }).await??;
        }
        let count = manifests.len() as u64;
        // Delete in rounds: the platforms of an index can be deleted only after the index.
        loop {
            let before = manifests.len();
            let mut refused = Vec::new();
            for digest in manifests {
                let delete =
                    Command::DeleteManifest { repository: repository.clone(), digest: digest.clone() };
                if local.submit(delete).await?.is_err() {
                    refused.push(digest);
                }
            }
            // Stop after a round that has deleted nothing.
            if refused.len() == before {
                // Remove the images from the recycle bin too, so that nobody can restore them.
                bin::forget(local, repository, &withdrawn_images, u64::MAX).await?;
                return Ok(count);
            }
            manifests = refused;
        }
    }

    async fn copy(
        &self,
        view: &View,
        from: &RepositoryName,
        to: &RepositoryName,
        digest: &Digest,
    ) -> Result<(), Error> {
        let local = &self.registry.local;
        let Some(record) = view.manifest_record(from, digest)? else { return Ok(()) };
        for blob in record.facts.references.iter().filter(|part| part.kind == ReferenceKind::Blob) {
            let mount = Command::MountBlob {
                from: from.clone(),
                repository: to.clone(),
                digest: blob.digest.clone(),
            };
            // Ignore a rejection, which happens if this node does not have the blob.
            let _ = local.submit(mount).await?;
        }
        let put = PutManifest::of(to.clone(), record);
        local.submit(Command::PutManifest(put)).await??;
        Ok(())
    }
}
