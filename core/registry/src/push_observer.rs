//! The trait [`PushObserver`]: a hook that runs after a push. The response to the push waits until the hook returns.

use dockless_local::Error;
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_runtime::async_trait;

/// Work that completes a push to this node, such as loading the image into a container engine.
#[async_trait]
pub trait PushObserver: Send + Sync {
    /// Called after a manifest and its tags are stored. An error goes to the client, but does not undo the push.
    /// `subject` is the digest in the manifest's `subject` field, if it has one.
    async fn on_push(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        tags: &[Tag],
        subject: Option<&Digest>,
    ) -> Result<(), Error>;
}
