//! The sweep deletes the objects in a cluster's shared bucket prefix that garbage collection cannot know of. They come
//! from abandoned pushes, from uploads that arrived after their deletion, and from deletions that a lost member did not
//! finish.
//!
//! Each object name ends in a random number, the generation. A row of the ledger (the metadata database) records the
//! current generation of a blob, and when a push last claimed (announced) the blob. An object is deleted only after the
//! ledger has retired its generation.

use std::sync::Arc;
use std::time::Duration;

use dockless_meta::{LedgerError, RETIRED_MAX};
use futures_util::{StreamExt as _, TryStreamExt as _};
use object_store::ObjectMeta;
use object_store::path::Path;

use super::{Shared, parse_name};
use crate::bucket::{failed, of_ledger};
use crate::error::StoreError;

impl Shared {
    /// The object that records when the last sweep ended or, during a sweep, the last object that was checked.
    pub(super) fn sweep_marker(&self) -> Path {
        Path::from(format!("{}/sweep", self.access.prefix))
    }

    /// Deletes stray objects that are older than `grace`, at most once per `grace`. Returns how many were deleted.
    pub(in crate::bucket) async fn sweep_if_due(
        self: &Arc<Self>,
        grace: Duration,
    ) -> Result<u64, StoreError> {
        // Skip an unused prefix: `confirm_ownership` would claim it, and a sweep is no reason for that.
        if self.view()?.shared_blobs(None, 1).map_err(of_ledger)?.is_empty()
            && self.access.marker_text().await?.is_none()
        {
            return Ok(0);
        }
        self.confirm_ownership(Duration::ZERO).await?;
        let marker = self.sweep_marker();
        let clock = &self.access.runtime.clock;
        let until_ms = clock.unix_ms().saturating_sub(u64::try_from(grace.as_millis()).unwrap_or(u64::MAX));
        let text = self.access.text(&marker).await?.unwrap_or_default();
        // The first line is the time at which the last sweep ended, or 0 during a sweep. The second line is the last
        // object that an unfinished sweep checked.
        let (ended_ms, after) = text.split_once('\n').unwrap_or_default();
        let deleted = match ended_ms.parse::<u64>() {
            Ok(ended_ms) if ended_ms > until_ms && after.is_empty() => return Ok(0),
            Ok(_) => self.sweep_rows(until_ms).await? + self.sweep_objects(until_ms, after).await?,
            // No sweep is recorded yet. Only record the time, so that the first sweep runs after `grace`.
            Err(_) => 0,
        };
        self.access.put(&marker, format!("{}\n", clock.unix_ms()).into()).await?;
        Ok(deleted)
    }

    /// Deletes the blobs that no repository links, unless they were claimed after `until_ms`. Skips the blobs in this
    /// member's list of orphans, which garbage collection handles.
    pub(super) async fn sweep_rows(self: &Arc<Self>, until_ms: u64) -> Result<u64, StoreError> {
        let mut after = None;
        let mut deleted = 0;
        loop {
            let view = self.view()?;
            let read = move || -> Result<_, LedgerError> {
                let page = view.shared_blobs(after.as_ref(), RETIRED_MAX)?;
                let mut due = Vec::new();
                let last = page.last().map(|(digest, _)| digest.clone());
                for (digest, row) in page {
                    if row.claimed_ms <= until_ms
                        && view.blob_holders(&digest, None, 1)?.is_empty()
                        && view.orphan(&digest)?.is_none()
                    {
                        due.push((digest, row));
                    }
                }
                Ok((due, last))
            };
            let (due, last) =
                self.access.runtime.blocking("sweep a bucket", read).await?.map_err(of_ledger)?;
            deleted += self.delete_rows(due, until_ms).await?.len() as u64;
            after = last;
            if after.is_none() {
                return Ok(deleted);
            }
        }
    }

    /// Deletes the objects whose generation is not current and that were written no later than `until_ms`. The listing
    /// starts after the object name `after`.
    pub(super) async fn sweep_objects(&self, until_ms: u64, after: &str) -> Result<u64, StoreError> {
        let bucket = &self.access.bucket;
        let prefix = &self.access.prefix;
        let listed = match Path::parse(after) {
            Ok(after) if !after.as_ref().is_empty() => bucket.list_with_offset(Some(prefix), &after),
            _ => bucket.list(Some(prefix)),
        };
        let mut pages = listed.try_chunks(RETIRED_MAX);
        let mut deleted = 0;
        let job = self.access.runtime.job("sweep of the shared bucket");
        job.begin_step("objects checked", None);
        while let Some(page) = pages.next().await {
            let page = page.map_err(|error| failed(error.1))?;
            job.advance(page.len());
            let last = page.last().map(|object| object.location.to_string()).unwrap_or_default();
            deleted += self.sweep_page(page, until_ms).await?;
            self.access.put(&self.sweep_marker(), format!("0\n{last}").into()).await?;
        }
        Ok(deleted)
    }

    async fn sweep_page(&self, page: Vec<ObjectMeta>, until_ms: u64) -> Result<u64, StoreError> {
        let view = self.view()?;
        let access = self.access.clone();
        let find = move || -> Result<_, LedgerError> {
            let mut strays = Vec::new();
            for ObjectMeta { location, last_modified, .. } in page {
                let Some((digest, generation)) = parse_name(&location) else { continue };
                // Compare the full path, because another registry may have its prefix below this prefix.
                let name = location.as_ref().rsplit_once('.').map(|(name, _)| name);
                let is_own = [access.blob(&digest), access.chain(&digest)]
                    .iter()
                    .any(|own| name == Some(own.as_ref()));
                let is_old = u64::try_from(last_modified.timestamp_millis()).is_ok_and(|at| at <= until_ms);
                if is_own
                    && is_old
                    && view.shared_blob(&digest)?.is_none_or(|row| row.generation != generation)
                {
                    strays.push((location, (digest, generation)));
                }
            }
            Ok(strays)
        };
        let strays = self.access.runtime.blocking("sweep a bucket", find).await?.map_err(of_ledger)?;
        let (places, objects): (Vec<_>, Vec<_>) = strays.into_iter().unzip();
        // Retire the generations through the cluster's log, because this member's view may be outdated. The 0 means
        // that no claim counts as abandoned.
        let is_gone = self.retire(objects, 0).await?;
        let places: Vec<_> =
            places.into_iter().zip(is_gone).filter_map(|(place, gone)| gone.then_some(place)).collect();
        let deleted = places.len() as u64;
        self.remove_all(places).await.map(|()| deleted)
    }
}
