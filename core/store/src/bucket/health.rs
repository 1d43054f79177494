//! Finds out whether the bucket can be used, also while no client needs it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dockless_runtime::{BoxFuture, timeout};
use object_store::path::Path;

use super::BucketStore;
use crate::error::StoreError;

/// How long a check may take. Requests themselves are retried for a minute.
const CHECK_MAX: Duration = Duration::from_secs(8);

/// Why a node cannot store blobs in its bucket.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BucketFault {
    /// The service does not answer, or refuses the key.
    #[error(transparent)]
    Unusable(#[from] StoreError),
    /// The prefix belongs to another registry, but its blobs can be read.
    #[error("{0}")]
    Foreign(String),
    /// The prefix is not the one with the blobs of this registry.
    #[error("{0}")]
    WrongPrefix(String),
}

impl BucketStore {
    /// Answers the probe of a recovery as the node on the machine `name`, and checks the owner of the prefix. After a
    /// blob could not be stored, it also writes.
    ///
    /// # Errors
    /// [`BucketFault`].
    pub fn check<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), BucketFault>> {
        Box::pin(async move {
            let checks = async {
                self.answer_probe(name).await?;
                match &self.shared {
                    Some(shared) => shared.check().await?,
                    None => self
                        .inside
                        .other_owner()
                        .await?
                        .map_or(Ok(()), |why| Err(BucketFault::Foreign(why)))?,
                }
                if self.has_failed_write.load(Ordering::Relaxed) {
                    let place = Path::from(format!("{}/check", self.inside.prefix));
                    self.inside.put(&place, Bytes::new()).await?;
                    self.has_failed_write.store(false, Ordering::Relaxed);
                    // A bucket that refuses only deletions takes pushes.
                    let _left_behind = self.inside.remove(&place).await;
                }
                Ok(())
            };
            let silent = |_| StoreError::Io(format!("the bucket: no answer within {CHECK_MAX:?}"));
            timeout(&*self.inside.runtime.clock, CHECK_MAX, checks).await.map_err(silent)?
        })
    }
}
