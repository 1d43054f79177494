//! Checks that a blob can be read before a member with a hung disk offers it. A disk that accepts no writes may still
//! be readable.

use std::time::Duration;

use dockless_oci::{Digest, RepositoryName};
use dockless_registry::{Error, RequestContext};
use dockless_runtime::timeout;

use super::Peers;

const READ_WITHIN: Duration = Duration::from_millis(500);

impl Peers {
    /// Fails if the disk hangs and a read of the blob times out. Without this check, a client that pushes the blob
    /// would skip the upload, although the stored copy cannot be read.
    pub async fn check_deliverable(&self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        let Err(hung) = self.runtime.disk_watch.check() else { return Ok(()) };
        if self.registry.stored().view()?.blob(repository, digest)?.is_none() {
            return Ok(());
        }
        let context = RequestContext::anonymous(repository);
        let read = async { self.registry.blob(&context, digest).await?.read(0).await };
        let ended = timeout(&*self.runtime.clock, READ_WITHIN, Box::pin(read)).await;
        ended.map(drop).map_err(|_| Error::Unavailable(hung.to_string()))
    }
}
