//! The transfer of one blob. It goes on at its offset after an outage, and after a restart, as the layer or as a delta.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dockless_oci::manifest::ReferenceFact;
use dockless_oci::{Digest, RepositoryName};
use dockless_registry::{BlobUpload, SourceError};
use futures_util::future::pending;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::delta::Base;
use super::side::{ATTEMPTS_MAX, RETRY};
use super::{Copier, Route, UploadJournal};

/// A smaller blob is not worth a long wait, or an entry in the journal.
const LARGE_BYTES_MIN: u64 = 1 << 20;

/// How long the transfer of a large blob waits for a registry. Then it fails, and the next copy continues it.
const OUTAGE_MAX: Duration = Duration::from_secs(30);

/// The same for a small one. It outlasts the restart of a registry.
const SMALL_OUTAGE_MAX: Duration = Duration::from_secs(3);

/// An upload is written to the journal once it has lasted this long.
const JOURNALED_AFTER: Duration = Duration::from_secs(2);

/// A delta is given up if it breaks off so often without progress while both registries answer.
const DELTA_BREAKS_MAX: usize = 2;

/// An entry of the journal.
#[derive(Serialize, Deserialize)]
struct JournalLine {
    location: String,
    base: Option<Base>,
}

pub(super) struct Transfer<'a> {
    copier: &'a Copier,
    route: &'a Route,
    blob: &'a ReferenceFact,
    holder: Option<&'a RepositoryName>,
    upload: BlobUpload,
    /// Set while `upload` gets a delta.
    base: Option<Base>,
    /// The upload of the layer itself, which goes on if the delta fails.
    replaced: Option<BlobUpload>,
    /// Whether the layer may still be left for a delta.
    may_change: bool,
    delta_bytes: u64,
    is_journaled: AtomicBool,
}

impl<'a> Transfer<'a> {
    /// Mounts or transfers a blob that the target's repository lacks; returns the bytes that were transferred. Every
    /// blob of every copy goes through here.
    pub(super) async fn run(
        copier: &'a Copier,
        route: &'a Route,
        blob: &'a ReferenceFact,
        holder: Option<&'a RepositoryName>,
    ) -> Result<u64, SourceError> {
        let (repository, digest) = (route.to.clone(), blob.digest.clone());
        let mut transfer = Self {
            copier,
            route,
            blob,
            holder,
            upload: BlobUpload { repository, digest, location: String::new(), from: None },
            base: None,
            replaced: None,
            may_change: true,
            delta_bytes: 0,
            is_journaled: AtomicBool::new(false),
        };
        let mut held = None;
        if let Some(JournalLine { location, base }) = transfer.read_journal().await {
            (transfer.upload.location, transfer.base, transfer.is_journaled) = (location, base, true.into());
            held = transfer.held().await?;
        }
        let sent = match held {
            Some(offset) => transfer.send_all(offset).await,
            None => transfer.begin_and_send().await,
        };
        if let Some(replaced) = &transfer.replaced {
            copier.target.endpoint.cancel(replaced).await;
        }
        if !matches!(sent, Err(SourceError::Unavailable(_))) && transfer.is_journaled.load(Ordering::Relaxed)
        {
            transfer.write_journal(None).await;
        }
        copier
            .progress()
            .blobs
            .fetch_add(u64::from(sent.as_ref().is_ok_and(|bytes| *bytes > 0)), Ordering::Relaxed);
        sent
    }

    async fn begin_and_send(&mut self) -> Result<u64, SourceError> {
        if !self.begin().await? {
            return Ok(0);
        }
        self.base = self.copier.base_at_once(self.route, self.blob).await;
        self.send_all(0).await
    }

    /// Begins a new upload; `false` if the blob was mounted instead.
    async fn begin(&mut self) -> Result<bool, SourceError> {
        let (to, digest, holder) = (&self.route.to, &self.blob.digest, self.holder);
        let begun = self.copier.target.ask(|target| target.mount_or_begin(to, digest, holder)).await?;
        Ok(begun.map(|upload| self.upload = upload).is_some())
    }

    /// The bytes that the upload has; `None` if it cannot go on.
    async fn held(&mut self) -> Result<Option<u64>, SourceError> {
        match self.copier.target.endpoint.upload_offset(&mut self.upload).await {
            Err(error @ SourceError::Unavailable(_)) => Err(error),
            held => Ok(held.ok().flatten().filter(|held| *held <= self.blob.size)),
        }
    }

    async fn send_all(&mut self, first: u64) -> Result<u64, SourceError> {
        let target = &self.copier.target.endpoint;
        let (mut offset, mut furthest, mut failures, mut breaks) = (first, first, 0, 0);
        loop {
            let error = match self.attempt(offset).await {
                Ok(None) if self.base.is_some() => return Ok(self.delta_bytes),
                Ok(None) => return Ok(self.blob.size - first + self.delta_bytes),
                Ok(Some(base)) => {
                    // A delta begins at the first byte.
                    let layer = self.upload.clone();
                    if !self.begin().await? {
                        target.cancel(&layer).await;
                        return Ok(self.blob.size);
                    }
                    (self.base, self.replaced) = (Some(base), Some(layer));
                    continue;
                }
                Err(error) => error,
            };
            let is_temporary = matches!(error, SourceError::Unavailable(_));
            if self.base.is_some() && (!is_temporary || breaks >= DELTA_BREAKS_MAX) {
                self.leave_delta(&error).await;
                (furthest, failures) = (0, 0);
            } else if !is_temporary {
                target.cancel(&self.upload).await;
                return Err(error);
            }
            let Some((held, was_outage)) = self.await_registries(failures).await else {
                self.suspend().await;
                return Err(error);
            };
            offset = held.unwrap_or(0);
            (failures, breaks) = (failures + 1, breaks + usize::from(!was_outage));
            if offset > furthest {
                (furthest, failures, breaks) = (offset, 0, 0);
            }
            if held.is_none() {
                target.cancel(&self.upload).await;
            }
            if failures == ATTEMPTS_MAX {
                match held {
                    Some(_) => self.suspend().await,
                    None => self.write_journal(None).await,
                }
                return Err(error);
            }
            if held.is_none() && !self.begin().await? {
                return Ok(self.blob.size);
            }
        }
    }

    /// Sends the blob from `offset` on, or stops with the base of a delta that should replace it.
    async fn attempt(&mut self, offset: u64) -> Result<Option<Base>, SourceError> {
        let (copier, route, blob) = (self.copier, self.route, self.blob);
        let (entry, base, may_change) =
            (self.entry(), self.base.clone(), std::mem::take(&mut self.may_change));
        let (mut upload, mut delta_bytes) = (self.upload.clone(), self.delta_bytes);
        let sending = Box::pin(async {
            match base {
                Some(base) => {
                    copier.patch(route, &mut upload, blob, (base, offset), &mut delta_bytes).await?
                }
                None if may_change && offset == 0 => {
                    return copier.send_until_slow(route, &mut upload, blob).await;
                }
                None => copier.send(route, &mut upload, offset..blob.size).await?,
            }
            Ok(None)
        });
        let journaling = async {
            copier.runtime.clock.sleep(JOURNALED_AFTER).await;
            self.write_journal(Some(entry)).await;
            pending().await
        };
        let sent = tokio::select! {
            biased;
            sent = sending => sent,
            never = journaling => never,
        };
        (self.upload, self.delta_bytes) = (upload, delta_bytes);
        sent
    }

    /// Goes back to the layer itself. What the delta has rebuilt may be wrong.
    async fn leave_delta(&mut self, error: &SourceError) {
        tracing::info!(digest = %self.blob.digest, %error, "a delta cannot be used; copying the whole layer");
        self.copier.target.endpoint.cancel(&self.upload).await;
        self.base = None;
        self.upload.location = self.replaced.take().map(|layer| layer.location).unwrap_or_default();
    }

    /// Waits until both registries answer. Returns what the upload holds, and whether one did not answer at first.
    async fn await_registries(&mut self, failures: usize) -> Option<(Option<u64>, bool)> {
        if self.upload.location.is_empty() {
            return Some((None, false));
        }
        let (copier, clock) = (self.copier, &self.copier.runtime.clock);
        let limit = if self.blob.size >= LARGE_BYTES_MIN { OUTAGE_MAX } else { SMALL_OUTAGE_MAX };
        let (until, mut waits) = (clock.monotonic() + limit, 0);
        while clock.monotonic() < until {
            clock.sleep(RETRY.delay((failures + waits) as u32)).await;
            if copier.source.is_reachable().await
                && copier.target.is_reachable().await
                && let Ok(held) = self.held().await
            {
                return Some((held, waits > 0));
            }
            waits += 1;
        }
        None
    }

    /// Leaves the upload for the next copy, if that will find it.
    async fn suspend(&self) {
        match self.journal() {
            Some(_) => self.write_journal(Some(self.entry())).await,
            None => self.copier.target.endpoint.cancel(&self.upload).await,
        }
    }

    fn entry(&self) -> JournalLine {
        JournalLine { location: self.upload.location.clone(), base: self.base.clone() }
    }

    fn journal(&self) -> Option<&dyn UploadJournal> {
        self.copier.options.transfers.journal.as_deref().filter(|_| self.blob.size >= LARGE_BYTES_MIN)
    }

    fn journal_key(&self) -> String {
        let name = format!("{}/{}@{}", self.copier.target.endpoint.name(), self.route.to, self.blob.digest);
        format!("{:.32}", Digest::sha256(name.as_bytes()).hex())
    }

    async fn read_journal(&self) -> Option<JournalLine> {
        serde_json::from_str(&self.journal()?.read(&self.journal_key()).await?).ok()
    }

    async fn write_journal(&self, entry: Option<JournalLine>) {
        if let Some(journal) = self.journal() {
            self.is_journaled.store(entry.is_some(), Ordering::Relaxed);
            journal.write(&self.journal_key(), entry.map(|entry| json!(entry).to_string())).await;
        }
    }
}
