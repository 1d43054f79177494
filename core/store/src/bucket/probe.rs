//! Finds out whether a node still uses a prefix of the bucket, before the registry is recovered from that prefix.
//!
//! The recovery writes a request into the object `PREFIX/probe`, and any running node replaces the request with its
//! name. Unlike a heartbeat, this needs no common clock and no regular write.

use std::time::Duration;

use dockless_runtime::Clock;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _};

use super::owner::{STOPPED, marker_in};
use super::{BucketStore, failed, read_text};
use crate::error::StoreError;

/// How often a node must call [`BucketStore::check`].
pub const PROBE_LOOK_EVERY: Duration = Duration::from_secs(5);

/// How long a recovery waits for an answer.
const WAITED_SECONDS: u32 = 15;
/// How often a recovery looks for an answer.
const POLL_EVERY: Duration = Duration::from_secs(1);

const REQUEST: &str = "which node runs here?\n";

fn place_in(prefix: &Path) -> Path {
    Path::from(format!("{prefix}/probe"))
}

impl BucketStore {
    /// Answers a waiting recovery with `name`, the machine on which this node runs.
    ///
    /// A node does not answer if the prefix is shared and belongs to another registry. For example, a member that was
    /// removed from its cluster only reads there.
    pub(super) async fn answer_probe(&self, name: &str) -> Result<(), StoreError> {
        let place = place_in(&self.access.prefix);
        if self.access.text(&place).await?.as_deref() != Some(REQUEST) {
            return Ok(());
        }
        if let Some(shared) = &self.shared
            && matches!(shared.refuse_foreign().await, Err(StoreError::Unavailable(_)))
        {
            return Ok(());
        }
        self.access.put(&place, format!("{name}\n").into()).await
    }
}

/// The side of the probe that asks: used by a recovery.
pub(super) struct Probe<'a> {
    pub(super) bucket: &'a dyn ObjectStore,
    pub(super) prefix: &'a Path,
}

impl Probe<'_> {
    /// Writes the request, and fails if a node answers in time.
    pub(super) async fn ask(&self, clock: &dyn Clock) -> Result<(), StoreError> {
        self.bucket.put(&place_in(self.prefix), REQUEST.into()).await.map_err(failed)?;
        for _ in 0..WAITED_SECONDS {
            if self.has_stopped().await? {
                return Ok(());
            }
            clock.sleep(POLL_EVERY).await;
            self.check().await?;
        }
        Ok(())
    }

    /// Whether the owner of the prefix has stopped. Its marker object then reads `NODE RUN stopped`.
    async fn has_stopped(&self) -> Result<bool, StoreError> {
        let marker = read_text(self.bucket, &marker_in(self.prefix)).await?;
        Ok(marker.is_some_and(|text| text.split_whitespace().nth(2) == Some(STOPPED)))
    }

    /// Fails if a node has answered so far.
    pub(super) async fn check(&self) -> Result<(), StoreError> {
        // A node replaces the request with its name. Another recovery deletes the request when that recovery ends.
        let who = match read_text(self.bucket, &place_in(self.prefix)).await? {
            Some(text) if text == REQUEST => return Ok(()),
            Some(name) => format!("a node on {}", name.trim().escape_debug()),
            None => "another recovery".to_owned(),
        };
        Err(StoreError::Unavailable(format!("{who} still runs on `{}/`", self.prefix)))
    }

    pub(super) async fn end(self) {
        // Ignore a failure: the next recovery overwrites the object.
        let _ = self.bucket.delete(&place_in(self.prefix)).await;
    }
}
