//! Imports the manifests of another registry that this node replaces.

use dockless_local::{Error, Manifest};
use dockless_meta::ManifestRecord;
use dockless_meta::command::{Command, PutManifest, TagCondition};
use dockless_oci::manifest::ManifestFacts;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::BoxFuture;

use super::InternalRegistry;
use crate::reservation::Reservation;

impl InternalRegistry {
    /// Stores a manifest as if it had been pushed at `pushed_ms`, and sets `tag` if one is given.
    ///
    /// The other registry has already accepted the manifest. Therefore no trust policy applies, and the referenced
    /// content may be missing.
    ///
    /// Fails with [`Error::TagChanged`], and stores nothing, if the condition that comes with the tag is not met.
    pub fn import_manifest<'a>(
        &'a self,
        repository: &'a RepositoryName,
        (manifest, facts): (Manifest, ManifestFacts),
        tag: Option<(Tag, TagCondition)>,
        pushed_ms: u64,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let local = &self.local;
            let Manifest { digest, media_type, bytes } = manifest;
            local.writable()?;
            let _admission = local.admit(repository).await?;
            let (tags, only_if): (Vec<Tag>, Vec<TagCondition>) = tag.into_iter().unzip();
            // Fetch the tag's latest change from the other nodes, so that this change becomes the latest.
            let names = tags.iter().cloned().map(Reference::Tag).collect();
            let _announced = self.fetcher.names.before_change(repository, names, Some(&digest)).await?;
            // Count the import as a use, which delays garbage collection, because the image's pulls in the other
            // registry are unknown.
            self.views.reader.note_use(repository, &Reference::Digest(digest.clone()), &digest).await;
            let used: Vec<Digest> = facts.references.iter().map(|used| used.digest.clone()).collect();
            let size = bytes.len() as u64;
            let reservation = Reservation::of(local, &self.fetcher, repository, &tags, &digest).await?;
            let record = ManifestRecord { digest: digest.clone(), media_type, bytes, facts };
            let put = PutManifest {
                immutable_tags: tags.iter().all(|tag| local.settings().is_immutable(repository, tag)),
                only_if: only_if.into_iter().next(),
                tags,
                ..PutManifest::of(repository.clone(), record)
            };
            let writer = local.clone();
            let write = async move {
                let _changing = writer.lock_repository(&put.repository).await;
                // Use a time of at least 1, because nodes that exchange changes treat the time 0 as unknown.
                writer.ledger.submit_at(Command::PutManifest(put), Some(pushed_ms.max(1))).await?.outcome?;
                Ok(())
            };
            reservation.commit(local, write).await?;
            self.pusher.quotas.added(repository, size);
            // Tell garbage collection that the manifest now references this content.
            self.pusher.gc.wanted.used(repository, &used, &digest);
            Ok(())
        })
    }
}
