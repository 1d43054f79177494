//! Shares the reserved names of repositories with a swarm, and frees them. `dockless_meta` decides which are reserved.

use dockless_meta::{AccountChange, LedgerError, View};
use dockless_oci::RepositoryName;

use crate::error::Error;
use crate::fetch::Fetch;
use crate::settings::is_bucket;
use crate::storage::LocalStorage;

/// The number of names that are read and shared at once.
const PAGE: usize = 200;

/// The change that tells all members of a name with tags, if a mirror of docker.io could take it for one of the Hub.
/// Without it, a mirror would do so while the members that store the repository are away.
fn sharing_of_pushed(
    view: &View,
    fetcher: &dyn Fetch,
    repository: &RepositoryName,
) -> Result<Option<AccountChange>, Error> {
    if !fetcher.may_mean_docker_hub(repository) || is_bucket(repository) || view.usage(repository)?.tags == 0
    {
        return Ok(None);
    }
    let change = view.reserving_of_name(repository)?;
    if change.before == change.after { Ok(None) } else { Ok(Some(change)) }
}

/// The change that tells all members of a name that has lost its tags. The tombstones of a deletion do that only until
/// they are removed.
fn sharing_of_emptied(
    view: &View,
    fetcher: &dyn Fetch,
    repository: &RepositoryName,
) -> Result<Option<AccountChange>, Error> {
    if fetcher.is_mirrored(repository) || view.usage(repository)?.tags > 0 {
        return Ok(None);
    }
    Ok(view.sharing_of_name(repository)?)
}

impl LocalStorage {
    /// Reserves the name of a repository at all members of a swarm, after a push to it.
    pub async fn share_pushed_name(
        &self,
        fetcher: &dyn Fetch,
        repository: &RepositoryName,
    ) -> Result<(), Error> {
        if self.view()?.member()?.is_none() {
            return Ok(());
        }
        let change = sharing_of_pushed(&self.view()?, fetcher, repository)?;
        self.share(change.into_iter().collect()).await
    }

    /// Tells all members of a swarm which names are reserved. This includes those that were pushed before the swarm had
    /// a mirror.
    pub(crate) async fn share_reserved_names(&self, fetcher: &dyn Fetch) -> Result<(), Error> {
        if self.view()?.member()?.is_none() {
            return Ok(());
        }
        self.share_all(
            |view, after| view.repositories(after.map(RepositoryName::as_str), PAGE),
            |view, repository| sharing_of_pushed(view, fetcher, repository),
        )
        .await?;
        self.share_all(
            |view, after| view.repositories_with_removals(after, PAGE),
            |view, repository| sharing_of_emptied(view, fetcher, repository),
        )
        .await
    }

    async fn share_all(
        &self,
        page_after: impl Fn(&View, Option<&RepositoryName>) -> Result<Vec<RepositoryName>, LedgerError>,
        sharing_of: impl Fn(&View, &RepositoryName) -> Result<Option<AccountChange>, Error>,
    ) -> Result<(), Error> {
        let mut after = None;
        loop {
            let mut changes = Vec::new();
            let view = self.view()?;
            let mut page = page_after(&view, after.as_ref())?;
            for repository in &page {
                changes.extend(sharing_of(&view, repository)?);
            }
            drop(view);
            self.share(changes).await?;
            after = page.pop();
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// After a conflict with another member, the next collection shares what is left.
    async fn share(&self, changes: Vec<AccountChange>) -> Result<(), Error> {
        if !changes.is_empty() {
            self.change_rows(changes).await?;
        }
        Ok(())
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
