//! The trait [`PushObserver`]: work for which the response to a push waits.

use dockless_local::Error;
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_runtime::async_trait;

/// Work that completes a push to this node, such as loading the image into a container engine.
#[async_trait]
pub trait PushObserver: Send + Sync {
    /// Called after a manifest and its tags are stored. An error goes to the client, but does not undo the push.
    async fn on_push(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        tags: &[Tag],
        subject: Option<&Digest>,
    ) -> Result<(), Error>;
}
