//! Copying an image from one repository to another. Blobs are linked, not copied.

use dockless_meta::command::{Command, PutManifest, Rejection};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::BoxFuture;
use futures_util::FutureExt as _;

use crate::content::Manifest;
use crate::error::Error;
use crate::registry::Registry;
use crate::source::RequestContext;

/// The maximum depth of nested indexes.
const DEPTH_MAX: usize = 3;

impl Registry {
    /// Adds a manifest of `from` with everything that it references and its signatures to `repository`, for the owner of the node, who may
    /// read and write everywhere. What is missing in `from` is missing in the copy too.
    ///
    /// [`Error::ManifestUnknown`] if `from` does not have the manifest.
    pub async fn copy_manifest(
        &self,
        from: &RepositoryName,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<(), Error> {
        self.local.writable()?;
        self.copy(from.clone(), repository.clone(), digest.clone(), DEPTH_MAX).await
    }

    fn copy(
        &self,
        from: RepositoryName,
        repository: RepositoryName,
        digest: Digest,
        depth: usize,
    ) -> BoxFuture<'static, Result<(), Error>> {
        let this = self.clone();
        async move {
            let record = this.local.view()?.manifest(&from, &digest)?.ok_or(Error::ManifestUnknown)?;
            let manifest = Manifest {
                digest: digest.clone(),
                media_type: record.media_type.clone(),
                bytes: record.bytes.clone(),
            };
            let source = (&RequestContext::by_owner(&from), &manifest);
            this.admit_push(source, &repository, &Reference::Digest(digest.clone())).await?;
            for (digest, kind) in this.local.missing_references(&repository, &record.facts).await? {
                let (from, repository) = (from.clone(), repository.clone());
                let copied = match kind {
                    ReferenceKind::Blob => this.copy_blob(from, repository, digest).await,
                    ReferenceKind::Manifest if depth == 0 => continue,
                    ReferenceKind::Manifest => this.copy(from, repository, digest, depth - 1).await,
                };
                match copied {
                    // Images may be incomplete: `from` may have only some platforms of an index.
                    Err(Error::BlobUnknown | Error::ManifestUnknown) => {}
                    copied => copied?,
                }
            }
            this.commit(PutManifest {
                repository: repository.clone(),
                digest: record.digest,
                media_type: record.media_type,
                bytes: record.bytes,
                facts: record.facts,
                tags: Vec::new(),
                only_if: None,
                immutable_tags: false,
                require_references: this.settings().require_blobs,
            })
            .await?;
            let Some(depth) = depth.checked_sub(1) else { return Ok(()) };
            for (holder, tag) in this.signature_holders(&from, &digest)? {
                match this.copy(from.clone(), repository.clone(), holder.clone(), depth).await {
                    // Only other members of the swarm have it.
                    Err(Error::ManifestUnknown) => continue,
                    copied => copied?,
                }
                if let Some(tag) = tag
                    && this.local.view()?.tag(&repository, &tag)?.is_none()
                {
                    this.set_tag(&repository, &tag, &holder).await?;
                }
            }
            Ok(())
        }
        .boxed()
    }

    async fn copy_blob(
        &self,
        from: RepositoryName,
        repository: RepositoryName,
        digest: Digest,
    ) -> Result<(), Error> {
        match self.local.submit(Command::MountBlob { from, repository, digest }).await? {
            Ok(_) => Ok(()),
            Err(Rejection::SourceUnknown) => Err(Error::BlobUnknown),
            Err(rejection) => Err(rejection.into()),
        }
    }
}
