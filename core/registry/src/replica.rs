//! The registry as a replica in a swarm: what it holds durably, and which changes of other members it takes.

pub(crate) mod copies;
pub(crate) mod immutable;
pub(crate) mod links;
pub(crate) mod withdrawal;

use std::collections::BTreeSet;

use dockless_meta::{CHANGES_MAX, Command, Member, NameChange, NodeId, View};
use dockless_oci::manifest::{ManifestFacts, ReferenceKind};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::BoxFuture;

use crate::content::Manifest;
use crate::error::Error;
use crate::internal::InternalRegistry;
use crate::registry::Registry;
use crate::source::RequestContext;

/// The maximum number of blobs that a pushed image may lack, because each costs a request to all members.
const MISSING_MAX: usize = 1_000;

impl Registry {
    /// Whether the repository links a blob and its file is in the store of this node.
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

    /// Copies a blob from a source unless this node [stores](Registry::stores_blob) it.
    pub fn replicate_blob<'a>(
        &'a self,
        context: &'a RequestContext,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if !self.stores_blob(&context.repository, digest).await? {
                self.mirror.copy(context, digest).await?;
            }
            Ok(())
        })
    }

    /// Before a member of a swarm accepts a manifest, stores the layers that the client did not upload, also those of
    /// the platforms of an index. Fails if the client had reason to rely on a layer that cannot be copied.
    pub(crate) async fn secure_layers(
        &self,
        context: &RequestContext,
        facts: &ManifestFacts,
    ) -> Result<(), Error> {
        if self.local.view()?.member()?.is_none() {
            return Ok(());
        }
        let repository = &context.repository;
        let (mut open, mut seen, mut missing) = (facts.references.clone(), BTreeSet::new(), 0);
        while let Some(reference) = open.pop() {
            let digest = reference.digest;
            if reference.foreign || !seen.insert(digest.clone()) {
                continue;
            }
            if reference.kind == ReferenceKind::Manifest {
                open.extend(self.local.view()?.facts(repository, &digest)?.unwrap_or_default().references);
                continue;
            }
            match self.replicate_blob(context, &digest).await {
                Ok(()) => continue,
                Err(Error::BlobUnknown | Error::Denied(_)) => missing += 1,
                Err(error) => return Err(error),
            }
            let is_linked = self.local.view()?.blob(repository, &digest)?.is_some();
            if is_linked {
                // The next attempt of the client then uploads it.
                self.local.note_missing(&digest);
            }
            self.confirm_absent(repository, Some(&Reference::Digest(digest.clone()))).await?;
            let is_promised = self.promised.get(&(repository.clone(), digest.clone())).is_some();
            if is_linked || is_promised || missing > MISSING_MAX {
                return Err(Error::ManifestBlobUnknown(vec![digest]));
            }
        }
        Ok(())
    }

    /// Confirms that a tag or digest that was not found does not exist; without a name, that the lists of the
    /// repository are complete.
    ///
    /// [`Error::Unavailable`] if members of the swarm that may have it are unreachable.
    pub fn confirm_absent<'a>(
        &'a self,
        repository: &'a RepositoryName,
        name: Option<&'a Reference>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.mirror.confirm_absent(repository, name).await })
    }

    /// Whether a repository may have content that its upstream registry hides from anonymous callers. If that is
    /// unknown, as after a restart, the registry is asked in the background.
    pub fn is_private_upstream(&self, repository: &RepositoryName) -> bool {
        self.mirror.is_private_upstream(repository)
    }

    /// Updates [`Registry::is_private_upstream`] on a member of a swarm: if it is unknown, or before a `new` manifest
    /// is stored, because the repository may have become private.
    pub fn check_visibility<'a>(
        &'a self,
        repository: &'a RepositoryName,
        new: Option<&'a Digest>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            self.mirror.check_visibility(repository, new).await;
        })
    }

    /// The names of the registries that this node mirrors.
    pub fn upstream_names(&self) -> Vec<String> {
        self.mirror.upstream_names()
    }

    /// [`Error::Denied`] if this node or another member mirrors the repository, or it is the decrypted form of another,
    /// so that nothing can be pushed to it.
    pub fn check_not_mirrored(&self, repository: &RepositoryName) -> Result<(), Error> {
        if let Some(encrypted) = self.encrypted_repository(repository) {
            return Err(Error::Denied(format!(
                "{repository} is read-only: push to {encrypted}, or delete there"
            )));
        }
        let place = match self.other_mirrors(repository).first() {
            _ if self.is_mirrored(repository) => String::new(),
            Some(member) => format!(" on the member {:.8}", member.to_string()),
            None => return Ok(()),
        };
        Err(Error::Denied(format!("{repository} mirrors another registry{place}: push to that registry")))
    }

    /// Whether the change of another member may be merged. A mirror takes only tags of other mirrors for which it has no
    /// image, to serve them during an outage. It takes no deletions, because each mirror evicts on its own.
    fn upstream_permits(&self, view: &View, change: &NameChange) -> Result<bool, Error> {
        let repository = &change.repository;
        if !self.is_mirrored(repository) {
            return Ok(true);
        }
        let (Reference::Tag(tag), Some(_)) = (&change.name, &change.target) else { return Ok(false) };
        let image = view.tag(repository, tag)?.map(|digest| view.manifest_head(repository, &digest));
        Ok(image.transpose()?.flatten().is_none()
            && self.other_mirrors(repository).contains(&change.stamp.node))
    }

    fn other_mirrors(&self, repository: &RepositoryName) -> Vec<NodeId> {
        self.mirror.names.0.as_ref().map(|names| names.mirrors_of(repository)).unwrap_or_default()
    }
}

impl InternalRegistry {
    /// Copies an image or index from other nodes, with everything that it references, but without a tag.
    ///
    /// [`Error::ManifestUnknown`] if no node has it, or it is known to be deleted.
    pub fn copy_image<'a>(
        &'a self,
        repository: &'a RepositoryName,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.mirror.copy_image(repository, digest).await })
    }

    /// Copies a manifest from another node, without what it references. The caller has verified its digest.
    pub fn keep_copy<'a>(
        &'a self,
        repository: &'a RepositoryName,
        manifest: &'a Manifest,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.mirror.keep_copy(repository, manifest).await })
    }

    /// From now on, changes of this registry are stamped as those of `member`, or not stamped if it is `None`.
    pub fn set_member(&self, member: Option<Member>) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            if self.local.view()?.member()? != member {
                self.local.submit(Command::SetMember { member }).await??;
            }
            Ok(())
        })
    }

    /// Applies changes of other nodes that are newer than what is known here. The caller has to verify their
    /// signatures.
    pub fn merge_changes(&self, changes: Vec<NameChange>) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let view = self.local.view()?;
            let mut newer = Vec::new();
            for change in changes {
                let known = view.change(&change.repository, &change.name)?;
                if known.is_none_or(|known| known.stamp < change.stamp)
                    && self.upstream_permits(&view, &change)?
                {
                    newer.push(change);
                }
            }
            for changes in newer.chunks(CHANGES_MAX) {
                self.local.submit(Command::MergeChanges { changes: changes.to_vec() }).await??;
            }
            self.unlink_deleted(&newer).await
        })
    }

    /// Forgets deletions from before a time (milliseconds since 1970), which all nodes must have received by now.
    pub fn forget_deletions(&self, before_ms: u64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let job = self.local.runtime.job("forgetting old deletions");
            let view = self.local.view()?.for_job(&job);
            // Reading does not hold up the writer, and usually finds nothing.
            let find = move || view.has_deletions_before(before_ms);
            let mut has_more = self.local.runtime.blocking("find old deletions", find).await??;
            while has_more {
                self.local.submit(Command::ForgetDeletions { before_ms }).await??;
                job.advance(0);
                has_more = self.local.view()?.is_forgetting_deletions()?;
            }
            Ok(())
        })
    }
}
