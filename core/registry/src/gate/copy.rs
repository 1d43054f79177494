//! Copies an image from one repository to another. Blobs are linked, not copied.
//!
//! A `Gate` checks the caller's permissions and the trust policy before it reads content. A *source* is another place
//! that has content: an upstream registry, a container engine or another node.

use dockless_access::Action;
use dockless_fetch::RequestContext;
use dockless_local::{Actor, Error, Manifest};
use dockless_meta::ImageParts;
use dockless_meta::command::{Command, PutManifest, Rejection, TagCondition};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::BoxFuture;

use super::Gate;
use crate::push::PutRequest;
use crate::signatures::with_signatures;

/// The maximum depth of nested indexes.
const DEPTH_MAX: usize = 3;

/// What happens to the original image after the copy. This decides whether quotas are checked for each blob.
#[derive(Clone, Copy)]
pub(super) enum Original {
    /// The original stays, so the copy must fit the quotas of the target repository.
    Stays,
    /// The original is deleted, as in a rename, which has already checked the quotas for the whole repository.
    ///
    /// A check here would count the image twice in a quota that covers both the old and the new name.
    IsDeleted,
}

impl<'a> Gate<'a> {
    /// Copies a manifest from the repository `from` to `repository`, with its referrers and everything that it
    /// references. Content that only sources have is fetched first.
    ///
    /// Fails with [`Error::ManifestUnknown`] if `from` does not have the manifest, and with [`Error::Denied`] if the
    /// caller may not pull the whole image.
    pub fn copy_manifest(
        self,
        from: &'a RequestContext,
        repository: &'a RepositoryName,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<(), Error>> {
        self.copy_image(from, repository, digest, Original::Stays)
    }

    /// Like [`Gate::copy_manifest`], but `original` says whether the copy is part of a rename.
    pub(super) fn copy_image(
        self,
        from: &'a RequestContext,
        repository: &'a RepositoryName,
        digest: &'a Digest,
        original: Original,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.registry.local.writable()?;
            self.require(repository, Action::Push)?;
            let copy = ImageCopy { source: self.for_source(), from, repository, original };
            copy.source.require(&from.repository, Action::Pull)?;
            copy.check_all(digest).await?;
            self.registry.views.reader.fetch_parts(from, digest).await?;
            // Check again: the policy also applies to the platforms that were just fetched.
            copy.check_all(digest).await?;
            let _admission = self.registry.local.admit(repository).await?;
            Actor::current().admitted().run(copy.copy(digest.clone(), DEPTH_MAX)).await
        })
    }
}

struct ImageCopy<'a> {
    /// The gate through which the repository `from` is read.
    source: Gate<'a>,
    from: &'a RequestContext,
    repository: &'a RepositoryName,
    original: Original,
}

impl ImageCopy<'_> {
    /// Applies the trust policy to all manifests of an image that this node has. Runs before the copy, so that a
    /// refused copy changes nothing.
    async fn check_all(&self, digest: &Digest) -> Result<(), Error> {
        let mut manifests = Vec::new();
        let view = self.source.registry.local.view()?;
        view.walk_image(&self.from.repository, digest, ImageParts::Entries, |digest, facts| {
            if facts.is_some() {
                manifests.push(digest);
            }
            Ok::<_, Error>(())
        })??;
        drop(view);
        for digest in manifests {
            self.source.admit_manifest(self.from, &Reference::Digest(digest.clone()), &digest).await?;
        }
        Ok(())
    }

    fn copy(&self, digest: Digest, levels_left: usize) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let registry = self.source.registry;
            let from = &self.from.repository;
            let repository = self.repository;
            let record =
                registry.local.view()?.manifest_record(from, &digest)?.ok_or(Error::ManifestUnknown)?;
            let reference = Reference::Digest(digest.clone());
            self.source.admit_manifest(self.from, &reference, &digest).await?;
            for rule in registry.policy.policy_rules(repository) {
                let media_type = record.media_type.clone();
                let bytes = record.bytes.clone();
                let manifest = Manifest { digest: digest.clone(), media_type, bytes };
                registry.policy.apply_to_push(&rule, self.from, &manifest, repository, &reference).await?;
            }
            let mut is_complete = true;
            for (digest, kind) in registry.local.missing_references(repository, &record.facts).await? {
                let copied = match kind {
                    ReferenceKind::Blob => self.copy_blob(digest).await,
                    ReferenceKind::Manifest if levels_left == 0 => Err(Error::ManifestInvalid(format!(
                        "the image has more than {DEPTH_MAX} levels of indexes"
                    ))),
                    ReferenceKind::Manifest => self.copy(digest, levels_left - 1).await,
                };
                match copied {
                    // `from` may have only some platforms of an index.
                    Err(Error::ManifestUnknown) => is_complete = false,
                    copied => copied?,
                }
            }
            let announced =
                registry.fetcher.names.before_change(repository, Vec::new(), Some(&digest)).await?;
            let put = PutManifest {
                repository: repository.clone(),
                digest: record.digest,
                media_type: record.media_type,
                bytes: record.bytes,
                facts: record.facts,
                tags: Vec::new(),
                only_if: None,
                immutable_tags: false,
                require_references: is_complete || registry.settings().require_blobs,
            };
            registry.pusher.commit(put).await?;
            drop(announced);
            let Some(levels_left) = levels_left.checked_sub(1) else { return Ok(()) };
            let attached = match self.original {
                Original::Stays => registry.views.reader.attachments(from, &digest)?,
                // A rename comes to each manifest by itself, but the trust policy needs the signatures first.
                Original::IsDeleted => registry.views.reader.signature_holders(from, &digest)?,
            };
            for (signature, tag) in attached {
                match self.copy(signature.clone(), levels_left).await {
                    // Skip a signature that only other nodes have. Also skip a refused image that poses as a signature.
                    Err(Error::ManifestUnknown | Error::ManifestBlobUnknown(_) | Error::Denied(_)) => {
                        continue;
                    }
                    copied => copied?,
                }
                if let Some(tag) = tag {
                    self.attach(tag, &signature).await?;
                }
            }
            Ok(())
        })
    }

    /// Points one of cosign's tags to a copied manifest. Signatures that the tag has already stay.
    async fn attach(&self, tag: Tag, copied: &Digest) -> Result<(), Error> {
        let registry = self.source.registry;
        let Some(tagged) = registry.local.view()?.tag(self.repository, &tag)? else {
            return registry.pusher.set_tag(self.repository, &tag, copied).await.map(drop);
        };
        if tagged == *copied {
            return Ok(());
        }
        let context = RequestContext::by_owner(self.repository);
        let reader = &registry.views.reader;
        let current = reader.find_manifest(&context, &Reference::Digest(tagged.clone())).await?;
        let new = reader.find_manifest(&context, &Reference::Digest(copied.clone())).await?;
        let Some(merged) = with_signatures(Some(&current), &new) else { return Ok(()) };
        let request = PutRequest {
            if_match: Some(TagCondition::MatchOneOf(vec![tagged])),
            ..PutRequest::new(Reference::Tag(tag), &merged.media_type, merged.bytes)
        };
        registry.pusher.put_manifest(&context, request).await.map(drop)
    }

    async fn copy_blob(&self, digest: Digest) -> Result<(), Error> {
        self.source.admit_blob(self.from, &digest).await?;
        let from = self.from.repository.clone();
        let repository = self.repository.clone();
        let mounted = match self.original {
            Original::Stays => self.source.mount_within_quota(&from, &repository, &digest).await?,
            Original::IsDeleted => {
                let mount = Command::MountBlob { from, repository, digest: digest.clone() };
                self.source.registry.local.submit(mount).await?.map(drop)
            }
        };
        match mounted {
            Ok(()) => Ok(()),
            Err(Rejection::SourceUnknown) => Err(Error::ManifestBlobUnknown(vec![digest])),
            Err(rejection) => Err(rejection.into()),
        }
    }
}
