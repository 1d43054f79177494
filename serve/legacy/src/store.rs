//! Stores blobs that arrive over older protocols, or are made from what arrived.

use bytes::Bytes;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::{Digest, RepositoryName};
use dockless_registry::Registry;
use dockless_registry::access::Caller;
use dockless_runtime::Runtime;
use dockless_store::{UploadId, UploadWriter};

/// An upload that its client cannot continue. It is cancelled unless it is finished.
pub(super) struct NewBlob {
    registry: Registry,
    runtime: Runtime,
    caller: Caller,
    repository: RepositoryName,
    id: Option<UploadId>,
    writer: Option<Box<dyn UploadWriter>>,
}

impl NewBlob {
    /// Begins a blob of a repository. The caller must be allowed to push.
    pub(super) async fn begin(call: &Call<'_>, repository: &RepositoryName) -> Result<Self, ApiError> {
        let upload = call.registry.uploads().begin_upload(&call.caller, repository, None).await?;
        let mut blob = Self {
            registry: call.registry.clone(),
            runtime: call.runtime.clone(),
            caller: call.caller.clone(),
            repository: repository.clone(),
            id: Some(upload.id.clone()),
            writer: None,
        };
        blob.writer =
            Some(call.registry.uploads().append(&call.caller, repository, &upload.id, Some(0)).await?);
        Ok(blob)
    }

    /// Appends bytes.
    pub(super) async fn write(&mut self, bytes: Bytes) -> Result<(), ApiError> {
        if let Some(writer) = &mut self.writer {
            writer.write(bytes).await?;
        }
        Ok(())
    }

    /// Stores the blob. Refused if its bytes have another digest.
    pub(super) async fn finish(mut self, digest: &Digest) -> Result<(), ApiError> {
        if let Some(writer) = self.writer.take() {
            writer.close().await?;
        }
        if let Some(id) = &self.id {
            self.registry.uploads().finish(&self.caller, &self.repository, id, digest).await?;
        }
        self.id = None;
        Ok(())
    }
}

impl Drop for NewBlob {
    fn drop(&mut self) {
        let Some(id) = self.id.take() else { return };
        let (registry, caller, repository) =
            (self.registry.clone(), self.caller.clone(), self.repository.clone());
        self.runtime.spawn("upload cancel", async move {
            // It may already be gone, and will expire otherwise.
            let _ = registry.uploads().cancel_upload(&caller, &repository, &id).await;
        });
    }
}

/// Stores a small blob that was made here.
pub(super) async fn store(
    call: &Call<'_>,
    repository: &RepositoryName,
    bytes: Vec<u8>,
) -> Result<Digest, ApiError> {
    Ok(call.registry.uploads().store_blob(&call.caller, repository, bytes.into()).await?)
}
