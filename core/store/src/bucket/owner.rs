//! The marker object `PREFIX/owner`, which reserves a prefix for one node. Each node deletes the blobs that it does not
//! need, so two nodes with one prefix would destroy each other's images.

use dockless_runtime::Runtime;
use dockless_runtime::entropy::hex_id;
use futures_util::TryStreamExt as _;
use object_store::path::Path;

use super::{BucketAccess, BucketStore, failed};
use crate::error::StoreError;

/// A node appends this word to its marker when it has saved everything and stopped.
pub(super) const STOPPED: &str = "stopped";

/// A node's claim to a prefix.
pub(super) struct Owner {
    /// The id of the data directory.
    node: String,
    /// The text of the marker, `NODE RUN`. `RUN` is a random id that is new at each start, so that copies of one data
    /// directory write different markers.
    ///
    /// `None` if the node only moves its blobs out of this bucket (`leaving`).
    marker: Option<String>,
}

impl Owner {
    pub(super) fn new(runtime: &Runtime, node: &str, leaving: bool) -> Self {
        let marker = (!leaving).then(|| format!("{node} {}\n", hex_id(&*runtime.entropy, 8)));
        Self { node: node.to_owned(), marker }
    }

    /// The random id that distinguishes this start of the node from all other starts.
    pub(super) fn run(&self) -> Option<&str> {
        self.marker.as_deref()?.split_whitespace().next_back()
    }
}

pub(super) fn marker_in(prefix: &Path) -> Path {
    Path::from(format!("{prefix}/owner"))
}

/// The error for a prefix of another registry. The text is logged, and is also shown by clients and commands.
pub(super) fn refused(why: String) -> StoreError {
    tracing::warn!("{why}");
    StoreError::Unavailable(why)
}

impl BucketStore {
    /// Marks the prefix as stopped, after the node has saved its last metadata snapshot. Afterwards the node cannot
    /// store or delete blobs.
    ///
    /// A node that recovers the registry from the bucket then need not wait to see whether this node still runs.
    ///
    /// # Errors
    /// [`StoreError::Io`]; [`StoreError::Unavailable`] if the prefix is no longer this node's.
    pub async fn leave_to_successor(&self) -> Result<(), StoreError> {
        let access = &self.access;
        let Some(marker) = access.owner.as_ref().and_then(|owner| owner.marker.as_deref()) else {
            return Ok(());
        };
        access.check_owner().await?;
        access.put(&access.marker(), format!("{} {STOPPED}\n", marker.trim_end()).into()).await
    }
}

impl BucketAccess {
    pub(super) fn marker(&self) -> Path {
        marker_in(&self.prefix)
    }

    /// The text of the marker, whoever wrote it.
    pub(super) async fn marker_text(&self) -> Result<Option<String>, StoreError> {
        self.text(&self.marker()).await
    }

    /// Whether the prefix belongs to `node` and has blobs.
    pub(super) async fn has_blobs_of(&self, node: &str) -> Result<bool, StoreError> {
        let marker = self.marker_text().await?;
        if marker.as_ref().is_some_and(|text| text.split_whitespace().next() != Some(node)) {
            return Ok(false);
        }
        let blobs = Path::from(format!("{}/blobs/sha256", self.prefix));
        let has_blobs = self.bucket.list(Some(&blobs)).try_next().await.map_err(failed)?.is_some();
        if has_blobs && marker.is_none() {
            // Refuse: moving the blobs would delete them here, and they may belong to a node of an earlier release.
            return Err(StoreError::Io(format!(
                "`{}/` has blobs, but no owner: if they are this node's, start it once without `shared_prefix`; \
                 otherwise set another `prefix`",
                self.prefix
            )));
        }
        Ok(has_blobs)
    }

    /// The marker, if there is one; an error if another node wrote it.
    async fn read_marker(&self, owner: &Owner) -> Result<Option<String>, StoreError> {
        let Some(text) = self.marker_text().await? else { return Ok(None) };
        if text.split_whitespace().next() == Some(&owner.node) {
            return Ok(Some(text));
        }
        Err(refused(self.foreign_prefix_message()))
    }

    fn foreign_prefix_message(&self) -> String {
        format!(
            "another node keeps its blobs below `{}/`: give each node its own `prefix`, or the members of a cluster one \
             `shared_prefix`. If that node is gone for good, run `dockless restore --from-bucket`, or delete the object \
             `{}`",
            self.prefix,
            self.marker()
        )
    }

    /// Claims the prefix. Not every service has conditional writes, so two nodes may both write the marker.
    /// [`BucketAccess::check_owner`] later stops the node whose marker was overwritten.
    pub(super) async fn claim(&self) -> Result<(), StoreError> {
        let Some(owner) = &self.owner else { return Ok(()) };
        self.read_marker(owner).await?;
        match &owner.marker {
            Some(marker) => self.put(&self.marker(), marker.clone().into()).await,
            None => self.release_if_empty().await,
        }
    }

    /// Fails if the prefix is no longer this node's. Storing or deleting a blob succeeds only if this check does.
    pub(super) async fn check_owner(&self) -> Result<(), StoreError> {
        match self.other_owner().await? {
            Some(why) => Err(refused(why)),
            None => Ok(()),
        }
    }

    /// Why the prefix is no longer this node's; `None` if it still is.
    pub(super) async fn other_owner(&self) -> Result<Option<String>, StoreError> {
        let Some(owner) = &self.owner else { return Ok(None) };
        let marker = self.marker_text().await?;
        if marker.as_ref().is_some_and(|text| text.split_whitespace().next() != Some(&owner.node)) {
            return Ok(Some(self.foreign_prefix_message()));
        }
        let was_replaced = owner.marker.is_some() && marker != owner.marker;
        Ok(was_replaced.then(|| {
            format!(
                "the object `{}` was deleted, or replaced by a copy of this node: give each node its own `prefix`, \
                 then restart this one",
                self.marker()
            )
        }))
    }

    /// If the node is moving its blobs out of this bucket and none remain, gives up the prefix: deletes the metadata
    /// snapshots and the marker.
    pub(super) async fn release_if_empty(&self) -> Result<(), StoreError> {
        let Some(owner) = self.owner.as_ref().filter(|owner| owner.marker.is_none()) else { return Ok(()) };
        let blobs = Path::from(format!("{}/blobs/sha256", self.prefix));
        let remaining = self.bucket.list_with_delimiter(Some(&blobs)).await.map_err(failed)?;
        if remaining.common_prefixes.is_empty() && self.read_marker(owner).await?.is_some() {
            self.remove_saved().await?;
            self.remove(&self.marker()).await?;
        }
        Ok(())
    }
}
