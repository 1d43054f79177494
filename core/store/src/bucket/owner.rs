//! The marker that gives a prefix to one node. Each node deletes the blobs that it does not need, so two nodes with one
//! prefix would destroy each other's images.

use dockless_runtime::Runtime;
use dockless_runtime::entropy::hex_id;
use object_store::ObjectStoreExt as _;
use object_store::path::Path;

use super::{Inside, existing, failed};
use crate::error::StoreError;

/// A node's claim to a prefix.
pub(super) struct Owner {
    /// The id of the data directory.
    node: String,
    /// The marker, `NODE RUN`. The run is new at each start, which tells copies of one data directory apart. `None` for
    /// a bucket that is only emptied.
    marker: Option<String>,
}

impl Owner {
    pub(super) fn new(runtime: &Runtime, node: &str, leaving: bool) -> Self {
        let marker = (!leaving).then(|| format!("{node} {}\n", hex_id(&*runtime.entropy, 8)));
        Self { node: node.to_owned(), marker }
    }
}

impl Inside {
    fn marker(&self) -> Path {
        Path::from(format!("{}/owner", self.prefix))
    }

    /// The marker, if there is one; an error if it is that of another node.
    async fn read_marker(&self, owner: &Owner) -> Result<Option<String>, StoreError> {
        let Some(found) = existing(self.bucket.get(&self.marker()).await)? else { return Ok(None) };
        let text = String::from_utf8_lossy(&found.bytes().await.map_err(failed)?).into_owned();
        if text.split_whitespace().next() == Some(&owner.node) {
            return Ok(Some(text));
        }
        Err(StoreError::Io(format!(
            "another node keeps its blobs below `{}/`: give each node its own `prefix`, or delete the object `{}` if \
             that node is gone for good",
            self.prefix,
            self.marker()
        )))
    }

    /// Claims the prefix. Not every service has conditional writes, so the loser of a race is stopped by
    /// [`Inside::check_owner`].
    pub(super) async fn claim(&self) -> Result<(), StoreError> {
        let Some(owner) = &self.owner else { return Ok(()) };
        self.read_marker(owner).await?;
        match &owner.marker {
            Some(marker) => self.put(&self.marker(), marker.clone().into()).await,
            None => self.release_if_empty().await,
        }
    }

    /// Fails if the prefix is no longer this node's. Every stored and every deleted blob depends on it.
    pub(super) async fn check_owner(&self) -> Result<(), StoreError> {
        let Some(owner) = &self.owner else { return Ok(()) };
        if self.read_marker(owner).await? == owner.marker || owner.marker.is_none() {
            return Ok(());
        }
        Err(StoreError::Io(format!(
            "the object `{}` was deleted, or replaced by a copy of this node: give each node its own `prefix`, then \
             restart this one",
            self.marker()
        )))
    }

    /// Gives up the prefix of a bucket that is being left, once it has no blobs.
    pub(super) async fn release_if_empty(&self) -> Result<(), StoreError> {
        let Some(owner) = self.owner.as_ref().filter(|owner| owner.marker.is_none()) else { return Ok(()) };
        let blobs = Path::from(format!("{}/blobs/sha256", self.prefix));
        let left = self.bucket.list_with_delimiter(Some(&blobs)).await.map_err(failed)?;
        if left.common_prefixes.is_empty() && self.read_marker(owner).await?.is_some() {
            self.remove(&self.marker()).await?;
        }
        Ok(())
    }
}
