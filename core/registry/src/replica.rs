//! Replication within a swarm, a group of nodes (*members*) that share their images. This module copies blobs to this
//! node, and decides which changes of other members the node accepts.
//!
//! A repository *links* a blob if the node's metadata says that the repository has the blob. The blob's file can still
//! be missing. A *source* is a place to fetch content from, such as another member or an upstream registry.

pub(crate) mod copies;
pub(crate) mod links;

use std::sync::{Arc, Weak};

use dockless_contents::Reader;
use dockless_fetch::{Fetcher, RequestContext};
use dockless_local::gc::GarbageCollector;
use dockless_local::gc::eviction::{Evictor, ReplicaHolders};
use dockless_local::{Error, LocalStorage, Missing, is_bucket};
use dockless_meta::{Command, Member, NameChange, Stamp, View};
use dockless_oci::manifest::{ManifestFacts, ReferenceKind};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::BoxFuture;
use dockless_store::{ChainList, Sharing};
use futures_util::future::try_join_all;

/// Copies content from other nodes, and removes local copies that are no longer needed.
pub struct Replicas {
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) gc: Arc<GarbageCollector>,
    pub(crate) evictor: Arc<Evictor>,
    pub(crate) reader: Arc<Reader>,
}

impl Replicas {
    /// Whether the repository links the blob, and the blob's file is in the store of this node.
    pub fn stores_blob<'a>(
        &'a self,
        repository: &'a RepositoryName,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            let is_linked = self.local.view()?.blob(repository, digest)?.is_some();
            Ok(is_linked && self.local.has_file(digest).await?)
        })
    }

    /// Copies a blob from a source unless this node [stores](Replicas::stores_blob) it.
    pub fn replicate_blob<'a>(
        &'a self,
        context: &'a RequestContext,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if !self.stores_blob(&context.repository, digest).await? {
                self.fetcher.copy(context, digest).await?;
            }
            Ok(())
        })
    }

    /// Stores all layers of an image on this member of a swarm, also those that the client did not upload here. For an
    /// index, the layers of its platforms are included.
    ///
    /// Fails with [`Error::ManifestBlobUnknown`] if no member has one of them.
    pub(crate) async fn store_layers(
        &self,
        context: &RequestContext,
        manifest: &Digest,
        facts: &ManifestFacts,
    ) -> Result<(), Error> {
        let repository = &context.repository;
        for digest in self.reader.layers_of(repository, manifest, facts)? {
            match self.replicate_blob(context, &digest).await {
                Ok(()) => continue,
                Err(Error::BlobUnknown | Error::Denied(_)) => {}
                Err(error) => return Err(error),
            }
            let is_linked = self.local.view()?.blob(repository, &digest)?.is_some();
            if is_linked {
                self.local.note_missing(&digest);
            }
            // Behind a load balancer or a guest, the requests of one push may have reached several members.
            let missing = if is_linked { Missing::Blob(&digest) } else { Missing::Upload(&digest) };
            self.fetcher.confirm_absent(repository, missing).await?;
            return Err(Error::ManifestBlobUnknown(vec![digest]));
        }
        Ok(())
    }

    /// In a swarm, [renews](Replicas::renew_push) the platforms of an index that gets a tag.
    pub(crate) async fn renew_platforms(
        &self,
        repository: &RepositoryName,
        facts: &ManifestFacts,
    ) -> Result<(), Error> {
        let view = self.local.view()?;
        if view.member()?.is_none() || is_bucket(repository) {
            return Ok(());
        }
        let mut renewals = Vec::new();
        for platform in facts.references.iter().filter(|one| one.kind == ReferenceKind::Manifest) {
            if view.manifest_head(repository, &platform.digest)?.is_some() {
                renewals.push(self.renew_push(repository, &platform.digest));
            }
        }
        drop(view);
        try_join_all(renewals).await.map(drop)
    }

    /// In a swarm, records a newly tagged manifest as pushed now. Otherwise an earlier deletion that this member does
    /// not know yet would leave the tag without its image.
    pub(crate) async fn renew_push(&self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        let view = self.local.view()?;
        let name = Reference::Digest(digest.clone());
        let Some(Member { node, accounts }) = view.member()? else { return Ok(()) };
        let known = view.change(repository, &name)?;
        drop(view);
        // A change without a target is a deletion: the manifest was deleted meanwhile.
        if known.as_ref().is_some_and(|known| known.target.is_none()) {
            return Err(Error::ManifestUnknown);
        }
        // The later change wins, so the time must be after that of the known change, even if this clock is behind.
        let time_ms =
            self.local.runtime.clock.unix_ms().max(known.map_or(0, |known| known.stamp.time_ms + 1));
        let repository = repository.clone();
        let target = Some(digest.clone());
        let stamp = Stamp { time_ms, node };
        let change =
            NameChange { repository, name, target, stamp, accounts, signature: None, last_target: None };
        self.local.submit(Command::MergeChanges { changes: vec![change] }).await??;
        Ok(())
    }

    /// Whether the change of another member may be merged.
    ///
    /// Only repositories that mirror an upstream registry are restricted. A mirror merges a tag only if the change
    /// comes from another mirror and this node has no image for the tag. The mirror can then serve the tag during an
    /// outage. It merges no deletions, because each mirror evicts on its own.
    pub(crate) fn upstream_permits(&self, view: &View, change: &NameChange) -> Result<bool, Error> {
        let repository = &change.repository;
        if !self.fetcher.sources.is_mirrored(repository) {
            return Ok(true);
        }
        let (Reference::Tag(tag), Some(_)) = (&change.name, &change.target) else { return Ok(false) };
        let has_image = match view.tag(repository, tag)? {
            Some(digest) => view.manifest_head(repository, &digest)?.is_some(),
            None => false,
        };
        Ok(!has_image && self.fetcher.other_mirrors(repository).contains(&change.stamp.node))
    }
}

impl Replicas {
    /// Copies the file of a linked blob from another node if it is missing here.
    ///
    /// Fails with [`Error::BlobUnknown`] or [`Error::Unavailable`] if no other node provides the file.
    pub fn hold_blob<'a>(
        &'a self,
        repository: &'a RepositoryName,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if self.holds_blob(digest).await? {
                return Ok(());
            }
            self.fetcher.copy(&RequestContext::by_owner(repository), digest).await.map(drop)
        })
    }

    /// Whether this node has the file of a blob, so that [`Replicas::hold_blob`] would have nothing to copy.
    pub fn holds_blob<'a>(&'a self, digest: &'a Digest) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            // Take the file's lock: the garbage collector may be about to remove a file that was linked again a moment
            // ago.
            let _file_lock = self.local.file_lock(digest).read().await;
            let is_held = self.local.has_file(digest).await?;
            if is_held && self.local.blobs.sharing(digest) == Sharing::Stored {
                // Mark the blob as present, because another member may have repaired the file in shared storage.
                self.local.note_present(digest);
            }
            Ok(is_held)
        })
    }

    /// The chain list of a blob that is being received. A chain list holds the hashes that verify single pieces of a
    /// blob.
    ///
    /// Until the blob is complete, the list lags up to 2 MiB behind the readable bytes.
    pub fn arriving_chain_list<'a>(
        &'a self,
        repository: &'a RepositoryName,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Option<ChainList>> {
        Box::pin(async move {
            let list = match self.fetcher.downloads.find(repository, digest) {
                Some(download) => download.chain_list(digest).await,
                None => self.local.blobs.chain_list(digest).await,
            };
            list.ok()?
        })
    }

    /// Tells eviction how to find the replicas on other members. Those replicas allow this node to evict its copies.
    pub fn set_replica_holders(&self, holders: Weak<dyn ReplicaHolders>) {
        self.evictor.set_holders(holders);
    }
}
