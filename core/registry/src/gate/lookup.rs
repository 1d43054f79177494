//! Reads manifests by tag or digest for one caller.
//!
//! Each read is one [lookup](dockless_contents::Contents::lookup), so no server can get the image of a tag without its
//! verdict. The gate adds the permission, the trust policy and the records of pulls.

use std::sync::Arc;

use dockless_contents::{ClientInfo, Delivery, Lookup, TagUse};
use dockless_fetch::RequestContext;
use dockless_local::{Error, Manifest, ManifestHead, Origin};
use dockless_oci::{Digest, Reference};
use dockless_runtime::BoxFuture;

use super::{Gate, Purpose};

/// The name of the source that had a manifest; `None` for this node.
type SourceLabel = Option<Arc<str>>;

impl<'a> Gate<'a> {
    /// What a tag or digest means now, and how sure that is. The trust policy does not apply, as in a list of tags.
    pub fn lookup(
        self,
        context: &'a RequestContext,
        name: &'a Reference,
        tag_use: TagUse,
    ) -> BoxFuture<'a, Result<Lookup<Digest>, Error>> {
        Box::pin(async move {
            let registry = self.registry;
            let repository = &context.repository;
            let read = |stand_in: Option<Reference>| async move {
                // Only the ledger has the tags of records, so their manifests need not be fetched.
                if let (TagUse::Record, Reference::Tag(tag)) = (tag_use, name) {
                    return registry.stored().latest_target(repository, tag)?.ok_or(Error::ManifestUnknown);
                }
                Ok(registry.fetcher.find_head(context, stand_in.as_ref().unwrap_or(name)).await?.digest)
            };
            self.require(repository, self.permission)?;
            let lookup = registry.contents().lookup(repository, name, tag_use, read).await?;
            // The lookup may have shown that a cached repository has become private.
            self.require(repository, self.permission)?;
            Ok(lookup)
        })
    }

    /// Looks a name up, and returns its manifest from the repository or from a source. Counts as a pull by `client`.
    pub fn pull(
        self,
        context: &'a RequestContext,
        name: &'a Reference,
        tag_use: TagUse,
        client: ClientInfo,
    ) -> BoxFuture<'a, Result<Lookup<(Manifest, Delivery)>, Error>> {
        Box::pin(async move {
            let registry = self.registry;
            let reader = &registry.views.reader;
            let repository = &context.repository;
            let began = registry.local.runtime.clock.monotonic();
            let read = |stand_in: Option<Reference>| async move {
                let (manifest, origin) =
                    registry.fetcher.find_manifest(context, stand_in.as_ref().unwrap_or(name)).await?;
                if matches!(origin, Origin::Source(_)) || registry.is_mirrored(repository) {
                    // The lookup may have shown that a cached repository has become private.
                    self.require(repository, self.permission)?;
                }
                // The trust policy checks an earlier image as if the tag still pointed to it.
                let warning = self.admit_for_client(context, name, &manifest.digest, &client).await?;
                if self.is_use_by(&client) {
                    reader.note_pull(context, name, &manifest, origin, &client).await;
                }
                let mut delivery = reader.record_manifest(context, name, &manifest, origin, client, began);
                delivery.warning = warning;
                Ok((manifest, delivery))
            };
            self.require(repository, self.permission)?;
            registry.contents().lookup(repository, name, tag_use, read).await
        })
    }

    /// Like [`Gate::pull`], for a reader that sees no mark.
    pub fn manifest(
        self,
        context: &'a RequestContext,
        name: &'a Reference,
        client: ClientInfo,
    ) -> BoxFuture<'a, Result<(Manifest, Delivery), Error>> {
        Box::pin(async move { Ok(self.pull(context, name, self.tag_use(), client).await?.found()?.0) })
    }

    /// Like [`Gate::pull`], with only the digest, type and size of the manifest. Any permission for the repository
    /// suffices, because clients check what exists before they push or delete.
    pub fn manifest_head(
        self,
        context: &'a RequestContext,
        name: &'a Reference,
        tag_use: TagUse,
        client: &'a ClientInfo,
    ) -> BoxFuture<'a, Result<Lookup<ManifestHead>, Error>> {
        Box::pin(async move {
            let registry = self.registry;
            let repository = &context.repository;
            let read = |stand_in: Option<Reference>| async move {
                let head = registry.fetcher.find_head(context, stand_in.as_ref().unwrap_or(name)).await?;
                if registry.is_mirrored(repository) {
                    self.require_any(repository)?;
                }
                self.admit_for_client(context, name, &head.digest, client).await?;
                // Count the request as a use, because an engine that already has the image pulls it with only a HEAD
                // request.
                if self.is_use_by(client) {
                    registry.views.reader.note_use(repository, name, &head.digest).await;
                }
                // Remember the tag for the list of pulls, because many clients go on to pull by digest.
                if let Reference::Tag(tag) = name {
                    registry
                        .views
                        .pulls
                        .lookups
                        .insert((repository.clone(), head.digest.clone()), tag.clone());
                }
                Ok(head)
            };
            self.require_any(repository)?;
            registry.contents().lookup(repository, name, tag_use, read).await
        })
    }

    /// Like [`Gate::manifest`], with the label of its source if this node did not have it. Does not count as a pull.
    pub fn read_manifest<'f>(
        self,
        context: &'f RequestContext,
        name: &'f Reference,
    ) -> BoxFuture<'f, Result<(Manifest, SourceLabel), Error>>
    where
        'a: 'f,
    {
        Box::pin(async move {
            let registry = self.registry;
            self.require(&context.repository, self.permission)?;
            let read = |_| registry.fetcher.find_manifest(context, name);
            let lookup = registry.contents().lookup(&context.repository, name, self.tag_use(), read).await?;
            let ((manifest, origin), _) = lookup.found()?;
            self.admit_manifest(context, name, &manifest.digest).await?;
            let is_from_source = matches!(origin, Origin::Source(_));
            let label = is_from_source.then(|| registry.views.pulls.label(origin));
            Ok((manifest, label))
        })
    }

    /// Whether a pull of a manifest would succeed. Counts neither as a pull nor as a violation of the trust policy.
    pub fn would_serve(
        self,
        context: &'a RequestContext,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            self.require(&context.repository, self.permission)?;
            match self.registry.fetcher.find_head(context, &Reference::Digest(digest.clone())).await {
                Err(Error::ManifestUnknown) => return Ok(false),
                found => found?,
            };
            Ok(self.registry.policy.manifest_refusal(context, digest).await?.is_none())
        })
    }

    /// The use of a tag by a caller that has not named one.
    fn tag_use(self) -> TagUse {
        match self.purpose {
            Purpose::Report => TagUse::Report,
            Purpose::Data => TagUse::Record,
            Purpose::Pull | Purpose::ReadBack(_) | Purpose::Replication => TagUse::Unmarked,
        }
    }

    /// Whether a read counts as a use of the image. Replication does not, whether between members or between
    /// registries.
    fn is_use_by(self, client: &ClientInfo) -> bool {
        !self.is_for_member() && client.agent.as_deref() != Some(dockless_fetch::REPLICATION_AGENT)
    }
}
