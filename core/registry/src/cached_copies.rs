//! Lists and deletes what an agent or guest has of its servers' content. `deleted/purge_notices.rs` decides
//! which copies go.

use std::collections::BTreeSet;

use dockless_local::Error;
use dockless_local::gc::copies::CachedCopy;
use dockless_runtime::BoxFuture;

use crate::registry::Registry;

impl Registry {
    /// The content of the repositories whose names begin with `prefix`, and the files that belong to no repository.
    pub fn cached_copies<'a>(
        &'a self,
        prefix: &'a str,
    ) -> BoxFuture<'a, Result<BTreeSet<CachedCopy>, Error>> {
        Box::pin(async move {
            let mut copies = self.upkeep.gc.list_copies(prefix).await?;
            for digest in self.deltas().cached_targets().await {
                if self.local.view()?.blob_holders(&digest, None, 1)?.is_empty() {
                    copies.insert((None, digest));
                }
            }
            Ok(copies)
        })
    }

    /// Deletes copies, with their tags. A file stays while another repository has it.
    pub fn delete_copies<'a>(&'a self, copies: &'a [CachedCopy]) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.upkeep.gc.delete_copies(copies).await?;
            let mut gone = BTreeSet::new();
            for (_, digest) in copies {
                if self.local.view()?.blob_holders(digest, None, 1)?.is_empty() {
                    gone.insert(digest.clone());
                }
            }
            self.deltas().remove_cached(&gone).await;
            Ok(())
        })
    }
}
