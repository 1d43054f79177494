//! Mounts: adding a blob of another repository without uploading it again.

use dockless_meta::command::{Command, Rejection};
use dockless_meta::view::View;
use dockless_oci::{Digest, RepositoryName};

use crate::access::{Action, Caller};
use crate::error::Error;
use crate::registry::Registry;
use crate::source::RequestContext;
use crate::statistics::Content;

/// The maximum number of repositories that a mount without `from` checks. Thousands may have a base layer, and the
/// caller may have access to few of them. A check takes about a microsecond, and finding none costs an upload.
const SOURCES_MAX: usize = 2_000;

/// Repositories read from the ledger at once.
const SOURCES_PAGE: usize = 200;

impl Registry {
    /// Adds a blob of another repository to `repository`; returns whether that worked. The caller must be allowed to
    /// pull from `from`; without it, repositories that the caller may pull from are searched. After `false` the client
    /// has to upload the blob, and learns nothing about whether it exists.
    pub async fn mount(
        &self,
        caller: &Caller,
        repository: &RepositoryName,
        digest: &Digest,
        from: Option<&RepositoryName>,
    ) -> Result<bool, Error> {
        self.local.writable()?;
        self.require_push(caller, repository)?;
        let mounted = self.try_mount(caller, repository, digest, from).await?;
        self.local.statistics.mount(mounted);
        if mounted {
            self.local.statistics.push(Content::Blob);
        }
        Ok(mounted)
    }

    async fn try_mount(
        &self,
        caller: &Caller,
        repository: &RepositoryName,
        digest: &Digest,
        from: Option<&RepositoryName>,
    ) -> Result<bool, Error> {
        let held = self.want_everywhere(repository, digest).await.is_ok()
            && self.local.view()?.blob(repository, digest)?.is_some();
        let view = self.local.view()?;
        let source = match from {
            _ if held => None,
            Some(from) => Some(from.clone()).filter(|from| caller.may(from, Action::Pull)),
            None => find_source(&view, caller, digest)?,
        };
        drop(view);
        if !held && source.is_none() {
            return Ok(false);
        }
        // If the file is missing, the client must upload it to repair it.
        let owner = source.as_ref().unwrap_or(repository);
        if !self.local.has_file(digest).await? && !self.is_on_the_way(owner, digest).await {
            return Ok(false);
        }
        let Some(from) = source else { return Ok(true) };
        let size = self.local.view()?.blob(&from, digest)?.unwrap_or(0);
        self.quotas.check(repository, size, 0).await?;
        let command = Command::MountBlob { from, repository: repository.clone(), digest: digest.clone() };
        match self.local.submit(command).await? {
            Ok(_) => {
                self.quotas.added(repository, size);
                Ok(true)
            }
            Err(Rejection::SourceUnknown | Rejection::BlobUnknown) => Ok(false),
            Err(rejection) => Err(rejection.into()),
        }
    }

    /// Whether another node of the cluster has the file, so that this one will copy it.
    async fn is_on_the_way(&self, owner: &RepositoryName, digest: &Digest) -> bool {
        self.local.ledger.is_replicated()
            && self.mirror.size(&RequestContext::by_owner(owner), digest).await.is_ok()
    }
}

/// The first repository with the blob that the caller may pull from.
fn find_source(view: &View, caller: &Caller, digest: &Digest) -> Result<Option<RepositoryName>, Error> {
    let mut after = None;
    for _ in 0..SOURCES_MAX / SOURCES_PAGE {
        let holders = view.blob_holders(digest, after.as_ref(), SOURCES_PAGE)?;
        if let Some(found) = holders.iter().find(|holder| caller.may(holder, Action::Pull)) {
            return Ok(Some(found.clone()));
        }
        if holders.len() < SOURCES_PAGE {
            return Ok(None);
        }
        after = holders.last().cloned();
    }
    Ok(None)
}
