//! Shares the reserved names of repositories with a swarm, and frees them. `dockless_meta` decides which are reserved.

use dockless_oci::RepositoryName;

use crate::error::Error;
use crate::fetch::Fetch;
use crate::storage::LocalStorage;

/// The number of names that are read and shared at once.
const PAGE: usize = 200;

impl LocalStorage {
    /// Tells all members of a swarm which names are reserved. The tombstones of a deletion do that only until they are
    /// removed, and only for members that may read the repository.
    pub(crate) async fn share_reserved_names(&self, fetcher: &dyn Fetch) -> Result<(), Error> {
        if self.view()?.member()?.is_none() {
            return Ok(());
        }
        let mut after = None;
        loop {
            let mut changes = Vec::new();
            let view = self.view()?;
            let mut page = view.repositories_with_removals(after.as_ref(), PAGE)?;
            for repository in &page {
                if !fetcher.is_mirrored(repository) && view.usage(repository)?.tags == 0 {
                    changes.extend(view.sharing_of_name(repository)?);
                }
            }
            drop(view);
            // After a conflict with another member, the next run shares what is left.
            if !changes.is_empty() {
                self.change_rows(changes).await?;
            }
            after = page.pop();
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Frees the name of a repository that had images. The caller has checked that it has none now.
    ///
    /// Fails with [`Error::NameUnknown`] if the name is not reserved.
    pub async fn free_name(&self, repository: &RepositoryName) -> Result<(), Error> {
        if !self.view()?.is_reserved(repository)? {
            return Err(Error::NameUnknown);
        }
        let change = self.view()?.freeing_of_name(repository, self.runtime.clock.unix_ms())?;
        if self.change_rows(vec![change]).await? {
            return Ok(());
        }
        Err(Error::Unavailable(format!("another change of the name {repository} came first: try again")))
    }
}
