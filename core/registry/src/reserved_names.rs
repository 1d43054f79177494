//! A name that has or had images stays reserved: it falls neither to an upstream registry nor to a new account, until
//! an administrator hands it over.

use dockless_access::Namespaces;
use dockless_local::Error;
use dockless_meta::BinScope;
use dockless_oci::RepositoryName;
use dockless_runtime::{BoxFuture, async_trait};

use crate::registry::Registry;

impl Registry {
    /// Frees the name of a removed repository.
    ///
    /// Fails with [`Error::Denied`] if it still has images, and with [`Error::NameUnknown`] if it is not reserved.
    pub fn unreserve<'a>(&'a self, repository: &'a RepositoryName) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let exists = self.contents().repository(repository).await?.complete()?.0.exists()?;
            if exists {
                return Err(Error::Denied(format!(
                    "{repository} still has content: first run `dockless rm {repository}`"
                )));
            }
            self.local.free_name(repository).await
        })
    }

    async fn had_images_below(&self, name: &str) -> Result<bool, Error> {
        // The sources come first, because a repository may arrive from them meanwhile.
        if self.fetcher.sources.hand_over_below(name).await?
            || self.views.contents.has_namespace(name).await?
            || self.local.view()?.has_reserved_name_below(name)?
        {
            return Ok(true);
        }
        // A new owner could restore deleted images. This also finds deletions that only other members know.
        let deleted = self.bin().list(&BinScope::Namespace(name.to_owned()), &|_| true).await?;
        Ok(!deleted.images.is_empty())
    }
}

#[async_trait]
impl Namespaces for Registry {
    async fn had_images(&self, name: &str) -> Option<bool> {
        let found = self.had_images_below(name).await;
        found.inspect_err(|error| tracing::warn!(name, %error, "cannot tell whether a name had images; it gets no account")).ok()
    }
}
