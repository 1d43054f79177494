//! Checks whether the bucket can be used, even while no client needs it. During an outage, requests fail at once
//! instead of waiting for the bucket.
//!
//! A registry keeps its objects below a prefix of the bucket. It claims the prefix with a marker object, so that no
//! other registry changes them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dockless_runtime::{BoxFuture, timeout};
use futures_util::TryStreamExt as _;
use object_store::ObjectStore;
use object_store::path::Path;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{BucketStore, failed, settings};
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
    /// The prefix does not contain the blobs of this registry.
    #[error("{0}")]
    WrongPrefix(String),
}

/// Whether the service is known not to answer.
#[derive(Default)]
pub(super) struct Outage {
    is_on: watch::Sender<bool>,
    /// Holds the id of the node if the node started during an outage and has not claimed its prefix yet.
    unprepared: Mutex<Option<String>>,
}

fn outage() -> StoreError {
    StoreError::Unavailable("the bucket with the blobs does not answer: try again later".to_owned())
}

fn no_answer() -> StoreError {
    StoreError::Io(format!("the bucket: no answer within {CHECK_MAX:?}"))
}

impl Outage {
    pub(super) fn check(&self) -> Result<(), StoreError> {
        if *self.is_on.borrow() { Err(outage()) } else { Ok(()) }
    }

    /// Runs `read`, but fails as soon as there is an outage.
    pub(super) async fn interrupt<T>(
        &self,
        read: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let mut is_on = self.is_on.subscribe();
        tokio::select! {
            biased;
            _ = is_on.wait_for(|is_on| *is_on) => Err(outage()),
            read = read => read,
        }
    }
}

impl BucketStore {
    /// Claims the prefix. `probe` is the client for the first request.
    ///
    /// `is_known` means that the bucket has worked before. If such a bucket does not answer, the store starts in an
    /// outage, and [`BucketStore::check`] claims the prefix later.
    pub(super) async fn start(
        &self,
        probe: &dyn ObjectStore,
        node: &str,
        is_known: bool,
    ) -> Result<(), StoreError> {
        // List a small folder, only to see whether the bucket answers.
        let mut listed = probe.list(Some(&self.access.deleted()));
        let answer = async { listed.try_next().await.map_err(failed) };
        // A new bucket must answer now. So must a bucket that the node is moving its blobs out of (`leaving`), because
        // that bucket gets no periodic check later.
        if !is_known || self.leaving {
            answer.await?;
            return self.prepare(node).await;
        }
        match timeout(&*self.access.runtime.clock, CHECK_MAX, answer)
            .await
            .unwrap_or_else(|_| Err(no_answer()))
        {
            Ok(_) => self.prepare(node).await,
            Err(error) if settings::is_refusal(&error) => Err(error),
            Err(error) => {
                tracing::warn!(%error, "starting without the bucket; requests that need it get 503 until it answers");
                *self.outage.unprepared.lock() = Some(node.to_owned());
                self.outage.is_on.send_replace(true);
                Ok(())
            }
        }
    }

    /// Whether requests are refused because the service does not answer.
    #[must_use]
    pub fn has_outage(&self) -> bool {
        self.outage.check().is_err()
    }

    /// Claims the prefix for `node`, and tests that blobs can be written.
    async fn prepare(&self, node: &str) -> Result<(), StoreError> {
        let access = &self.access;
        if self.shared.is_none() {
            // Remove the copies of deleted blobs that were kept for the readers of an earlier run.
            let copies: Vec<_> =
                access.bucket.list(Some(&access.deleted())).try_collect().await.map_err(failed)?;
            access.claim().await?;
            for object in copies {
                access.remove(&object.location).await?;
            }
        }
        if !self.leaving {
            access.write_test_blob(node).await?;
        }
        let Some(shared) = &self.shared else { return access.check_owner().await };
        match shared.start(self.leaving).await {
            // Start despite the full disk, so that the node can make room. The registry keeps the id under which it
            // currently owns the prefix.
            Err(StoreError::DiskFull) => Ok(()),
            started => started,
        }
    }

    /// Checks that the bucket answers and that this registry owns the prefix.
    ///
    /// If a recovery is asking whether a node still runs on the prefix, answers with `name`, the name of this machine.
    /// If storing a blob has failed, also writes a test object.
    pub fn check<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), BucketFault>> {
        Box::pin(async move {
            let checks = async {
                let unprepared = self.outage.unprepared.lock().clone();
                if let Some(node) = unprepared {
                    self.prepare(&node).await?;
                    *self.outage.unprepared.lock() = None;
                }
                self.answer_probe(name).await?;
                match &self.shared {
                    Some(shared) => shared.check().await?,
                    None => {
                        if let Some(why) = self.access.other_owner().await? {
                            return Err(BucketFault::Foreign(why));
                        }
                    }
                }
                if self.has_failed_write.load(Ordering::Relaxed) {
                    let place = Path::from(format!("{}/check", self.access.prefix));
                    self.access.put(&place, Bytes::new()).await?;
                    self.has_failed_write.store(false, Ordering::Relaxed);
                    // Ignore a failure: a bucket that refuses only deletions still accepts pushes.
                    let _left_behind = self.access.remove(&place).await;
                }
                Ok(())
            };
            let checked = timeout(&*self.access.runtime.clock, CHECK_MAX, checks).await;
            self.outage.is_on.send_replace(checked.is_err() || self.outage.unprepared.lock().is_some());
            checked.map_err(|_| no_answer())?
        })
    }
}
