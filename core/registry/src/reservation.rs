//! Reserves new immutable tags among the members of a swarm, before this node sets them.

use dockless_fetch::Fetcher;
use dockless_local::{AnnouncedChange, Error, LocalStorage};
use dockless_oci::{Digest, RepositoryName, Tag};

/// Tags that no other member gives to another image until this is dropped.
pub(crate) struct Reservation(Vec<AnnouncedChange>);

impl Reservation {
    /// Reserves those of `tags` that are immutable and have no image yet. A tag may turn out to have one, so the caller
    /// must still check the ledger (the node's metadata store) when it writes.
    pub(crate) async fn of(
        local: &LocalStorage,
        fetcher: &Fetcher,
        repository: &RepositoryName,
        tags: &[Tag],
        image: &Digest,
    ) -> Result<Self, Error> {
        let mut immutable =
            Vec::from_iter(tags.iter().filter(|tag| local.settings().is_immutable(repository, tag)));
        if immutable.is_empty() || fetcher.sources.is_mirrored(repository) {
            return Ok(Self(Vec::new()));
        }
        // With one order, two pushes of the same tags cannot wait for each other.
        immutable.sort_unstable();
        let mut reserved = Vec::new();
        for tag in immutable {
            if local.view()?.tag(repository, tag)?.is_none() {
                reserved.push(fetcher.names.reserve(repository, tag, image).await?);
            }
        }
        Ok(Self(reserved))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Runs the write that sets the tags, and keeps them reserved until its end, even if the client disconnects.
    pub(crate) async fn commit(
        self,
        local: &LocalStorage,
        write: impl Future<Output = Result<(), Error>> + Send + 'static,
    ) -> Result<(), Error> {
        let work = async move {
            let _reserved = self;
            write.await
        };
        local.detached("set reserved tags", work).await
    }
}
