//! Packs, reads and unpacks the layers of the store on a disk.
//!
//! A whole file is removed only after its synced delta was read back and has rebuilt the right digest.

mod files;
mod format;
mod layer;
mod reader;
mod writer;

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dockless_oci::digest::{Algorithm, Digest};
use dockless_runtime::{Lru, Priority, Runtime, async_trait};
use parking_lot::Mutex;

pub use self::files::has_dependants;
pub use self::layer::{PackedCheck, check_packed};

use self::files::{Opened, PackedFiles};
use self::layer::{Found, PackedLayer, Part, Rebuild, is_damage};
use self::reader::{PackedReader, Windows};
use self::writer::{DeltaWriter, NewFile, Progress, Source};
use super::blobs::files::BlobFiles;
use super::blobs::reader::Reader;
use super::incoming::publish;
use super::prepare::Shards;
use crate::blob::Blob;
use crate::chain::ChainList;
use crate::error::StoreError;
use crate::packing::{Form, PackOutcome, PackedTotals, Packing};

/// A layer becomes whole again if it is read this many times within [`READS_COUNT_FOR`].
const READS_MAX: u64 = 3;
const READS_COUNT_FOR: Duration = Duration::from_secs(24 * 3600);

pub(super) struct PackedLayers {
    runtime: Runtime,
    files: PackedFiles,
    shards: Arc<Shards>,
    windows: Mutex<Weak<Windows>>,
    /// The bytes that were read of each packed layer, and since when.
    reads: Lru<Digest, (u64, Duration)>,
    /// When layers became whole because they were read, in milliseconds since 1970.
    unpacked_ms: Lru<Digest, u64>,
    /// Held while a layer is unpacked, so that this takes one processor at most.
    unpacking: tokio::sync::Mutex<()>,
    totals: Mutex<Option<PackedTotals>>,
}

impl PackedLayers {
    pub(super) fn new(files: Arc<BlobFiles>, shards: Arc<Shards>) -> Self {
        Self {
            runtime: files.context().runtime.clone(),
            files: PackedFiles::new(files),
            shards,
            windows: Mutex::default(),
            reads: Lru::default(),
            unpacked_ms: Lru::default(),
            unpacking: tokio::sync::Mutex::default(),
            totals: Mutex::default(),
        }
    }

    fn begin_delta(&self, digest: &Digest, base: &Digest) -> Result<Option<DeltaWriter>, StoreError> {
        let context = self.files.whole.context();
        let disk = context.disk();
        // Only SHA-256 has chain lists, by which parts of a layer are verified.
        if digest == base || [digest, base].iter().any(|one| one.algorithm() != Algorithm::Sha256) {
            return Ok(None);
        }
        let Some(base) = Part::whole(disk, &context.layout, base)? else { return Ok(None) };
        let (original, source, size) = match Part::whole(disk, &context.layout, digest)? {
            // A file with another name belongs to the storage of distribution too, where it would stay.
            Some(whole) if self.files.whole.is_open(digest) || disk.has_other_names(&whole.path)? => {
                return Ok(None);
            }
            Some(whole) => (whole.clone(), Source::Whole(whole.clone()), whole.file.stat()?.size),
            None => {
                let Opened::Packed(Found::Layer(layer)) = self.files.open(digest)? else { return Ok(None) };
                let source = Source::Packed(Box::new(Rebuild::new(layer.clone())), 0, Vec::new());
                (layer.delta.clone(), source, layer.size())
            }
        };
        Ok(Some(DeltaWriter::new(context, original, source, size, base)?))
    }

    /// Opens a blob in either form.
    pub(super) async fn open(self: &Arc<Self>, digest: &Digest) -> Result<Option<Blob>, StoreError> {
        match self.on_disk(digest, |this, digest| this.files.open(digest)).await? {
            Opened::Whole(file) => {
                Ok(Some(Blob::new(file.size, Arc::new(Reader::new(self.files.whole.clone(), file)))))
            }
            Opened::Packed(Found::Nothing) => Ok(None),
            Opened::Packed(Found::Damaged(_)) => Err(Box::pin(self.examine(digest)).await),
            Opened::Packed(Found::Layer(layer)) => {
                let size = layer.size();
                Ok(Some(Blob::new(size, Arc::new(PackedReader::new(self.clone(), layer, self.windows())))))
            }
        }
    }

    /// The chain list of a blob in either form. Blocks.
    pub(super) fn chain_list(&self, digest: &Digest) -> Result<Option<ChainList>, StoreError> {
        Ok(match self.files.open(digest)? {
            Opened::Whole(file) => self.files.whole.list(&file),
            Opened::Packed(Found::Layer(layer)) => chain_list_of(&layer),
            Opened::Packed(Found::Nothing | Found::Damaged(_)) => None,
        })
    }

    /// Deletes a blob in either form, and returns the freed bytes.
    pub(super) async fn remove(self: &Arc<Self>, digest: &Digest) -> Result<u64, StoreError> {
        self.locked(digest, |this, digest| Ok(this.files.remove(digest)?)).await
    }

    /// Implements [`BlobStore::scrub`](crate::BlobStore::scrub) for a blob that had no whole file just now.
    pub(super) async fn scrub(
        self: &Arc<Self>,
        digest: &Digest,
        rate: u64,
    ) -> Result<Option<u64>, StoreError> {
        let damaged = match self.on_disk(digest, |this, digest| this.files.open(digest)).await? {
            // It has been verified and written since.
            Opened::Whole(file) => return Ok(Some(file.size)),
            Opened::Packed(Found::Nothing) => return Ok(None),
            Opened::Packed(Found::Damaged(delta)) => delta,
            Opened::Packed(Found::Layer(layer)) => match self.verify(&layer, rate).await? {
                Ok(()) => return Ok(Some(layer.size())),
                Err(error) if is_damage(&error) => {
                    tracing::warn!(%digest, %error, "a packed layer failed verification");
                    self.runtime.blocking("check a base", move || layer.damaged_part()).await??
                }
                Err(error) => return Err(error.into()),
            },
        };
        self.locked(&damaged.digest.clone(), move |this, _| Ok(this.files.quarantine(&damaged)?)).await?;
        Err(StoreError::Damaged(digest.clone()))
    }

    /// Looks for the cause of a failed read, and puts a damaged file aside. Returns the error for the reader.
    async fn examine(self: &Arc<Self>, digest: &Digest) -> StoreError {
        match self.scrub(digest, u64::MAX).await {
            Ok(Some(_)) => {
                StoreError::Io(format!("reading the packed layer {digest} failed, but it is intact"))
            }
            Ok(None) => StoreError::Damaged(digest.clone()),
            Err(error) => error,
        }
    }

    /// Rebuilds a layer from its files at `rate` bytes per second. The inner error is that of the files.
    async fn verify(&self, layer: &Arc<PackedLayer>, rate: u64) -> Result<io::Result<()>, StoreError> {
        let mut rebuild = Rebuild::new(layer.clone());
        loop {
            let step =
                move || (rebuild.advance().map(|bytes| bytes.map(|bytes| bytes.len() as u64)), rebuild);
            let length;
            (length, rebuild) = self.runtime.at_low_priority("check a packed layer", step).await?;
            match length {
                Ok(Some(length)) => {
                    self.runtime.clock.sleep(Duration::from_micros(length * 1_000_000 / rate.max(1))).await;
                }
                Ok(None) => return Ok(Ok(())),
                Err(error) => return Ok(Err(error)),
            }
        }
    }

    /// Counts bytes that were read of a layer, and begins to unpack one that is read again and again.
    fn note_read(self: &Arc<Self>, layer: &PackedLayer, bytes: u64) {
        let digest = layer.digest().clone();
        let now = self.runtime.clock.monotonic();
        let (before, since) = match self.reads.get(&digest) {
            Some((before, since)) if now < since + READS_COUNT_FOR => (before, since),
            _ => (0, now),
        };
        if before + bytes < READS_MAX * layer.size() {
            self.reads.insert(digest, (before + bytes, since));
            return;
        }
        self.reads.remove(&digest);
        self.unpacked_ms.insert(digest.clone(), self.runtime.clock.unix_ms());
        let this = self.clone();
        self.runtime.spawn("unpack a layer", async move {
            match this.unpack(&digest, Priority::Cache).await {
                Ok(()) | Err(StoreError::DiskFull) => {}
                Err(error) => tracing::warn!(%digest, %error, "unpacking a layer failed; it stays packed"),
            }
        });
    }

    fn windows(&self) -> Arc<Windows> {
        let mut shared = self.windows.lock();
        let windows = shared.upgrade().unwrap_or_else(|| Arc::new(Windows::new(self.runtime.clone())));
        *shared = Arc::downgrade(&windows);
        windows
    }

    /// Runs `job` on a blocking thread.
    async fn on_disk<T: Send + 'static>(
        self: &Arc<Self>,
        digest: &Digest,
        job: impl FnOnce(&Self, &Digest) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let this = self.clone();
        let digest = digest.clone();
        self.runtime.blocking("use the files of a blob", move || job(&this, &digest)).await?
    }

    /// Like [`PackedLayers::on_disk`], with the lock of the digest.
    async fn locked<T: Send + 'static>(
        self: &Arc<Self>,
        digest: &Digest,
        job: impl FnOnce(&Self, &Digest) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let digest_lock = self.files.whole.lock(digest).await;
        self.on_disk(digest, move |this, digest| {
            let _digest_lock = digest_lock;
            job(this, digest)
        })
        .await
    }
}

#[async_trait]
impl Packing for Arc<PackedLayers> {
    fn form(&self, digest: &Digest) -> Result<Form, StoreError> {
        Ok(self.files.form(digest)?)
    }

    fn has_dependants(&self, digest: &Digest) -> Result<bool, StoreError> {
        Ok(!self.files.dependants(digest)?.is_empty())
    }

    fn unpacked_ms(&self, digest: &Digest) -> u64 {
        self.unpacked_ms.get(digest).unwrap_or(0)
    }

    async fn pack(&self, digest: &Digest, base: &Digest) -> Result<PackOutcome, StoreError> {
        let base = base.clone();
        let begun = self.on_disk(digest, move |this, digest| this.begin_delta(digest, &base));
        let Some(mut writer) = begun.await? else { return Ok(PackOutcome::Skipped) };
        let new = loop {
            let progress;
            (progress, writer) =
                self.runtime.at_low_priority("pack a layer", move || (writer.advance(), writer)).await?;
            match progress {
                Ok(Progress::Unfinished) => {}
                Ok(Progress::TooLarge) => return Ok(PackOutcome::TooDifferent),
                Ok(Progress::Written(new)) => break new,
                Err(error) => return skip_if_damaged(digest, error),
            }
        };
        if let Err(error) = self.verify(&new, u64::MAX).await? {
            return skip_if_damaged(digest, error);
        }
        self.locked(digest, move |this, _| {
            let is_replaced = this.files.replace(&writer.original, &new)?;
            let delta_bytes = writer.output.length;
            Ok(if is_replaced { PackOutcome::Packed { delta_bytes } } else { PackOutcome::Skipped })
        })
        .await
    }

    async fn make_base(&self, digest: &Digest) -> Result<(), StoreError> {
        self.on_disk(digest, |this, digest| Ok(this.files.make_base(digest)?)).await
    }

    async fn unpack(&self, digest: &Digest, priority: Priority) -> Result<(), StoreError> {
        let _alone = self.unpacking.lock().await;
        let layer = match self.on_disk(digest, |this, digest| this.files.open(digest)).await? {
            Opened::Packed(Found::Layer(layer)) => layer,
            Opened::Packed(Found::Damaged(_)) => return Err(self.examine(digest).await),
            Opened::Packed(Found::Nothing) | Opened::Whole(_) => return Ok(()),
        };
        let size = layer.size();
        let create = self.on_disk(digest, move |this, _| {
            drop(this.runtime.budget.try_allocate(priority, size)?);
            Ok(NewFile::create(this.files.whole.context(), priority)?)
        });
        let mut state = (Rebuild::new(layer.clone()), create.await?);
        loop {
            let step = move || {
                let (rebuild, output) = &mut state;
                let has_more = match rebuild.advance() {
                    Ok(Some(bytes)) => output.append(&bytes).map(|()| true).map_err(StoreError::from),
                    Ok(None) => output.file.sync_data().map(|()| false).map_err(StoreError::from),
                    Err(error) if is_damage(&error) => Err(StoreError::Damaged(rebuild.digest().clone())),
                    Err(error) => Err(error.into()),
                };
                (has_more, state)
            };
            let has_more;
            (has_more, state) = self.runtime.at_low_priority("unpack a layer", step).await?;
            match has_more {
                Ok(true) => {}
                Ok(false) => break,
                Err(StoreError::Damaged(_)) => return Err(self.examine(digest).await),
                Err(error) => return Err(error),
            }
        }
        let (_, output) = state;
        self.locked(digest, move |this, digest| {
            // A layer that was deleted meanwhile must not come back.
            if this.files.is_in_place(&layer.delta)? {
                publish(&this.files.whole, &this.shards, &output.path, digest, chain_list_of(&layer))?;
                this.files.remove_delta_if_whole(digest)?;
            }
            Ok(())
        })
        .await
    }

    async fn is_deleted_base(&self, digest: &Digest) -> Result<bool, StoreError> {
        self.on_disk(digest, |this, digest| Ok(this.files.is_deleted_base(digest)?)).await
    }

    async fn erase_base(&self, base: &Digest) -> Result<(), StoreError> {
        if !self.is_deleted_base(base).await? {
            return Ok(());
        }
        for digest in self.on_disk(base, |this, base| Ok(this.files.dependants(base)?)).await? {
            match self.unpack(&digest, Priority::Push).await {
                // No base brings a damaged layer back.
                Ok(()) | Err(StoreError::Damaged(_)) => {}
                Err(error) => return Err(error),
            }
        }
        self.on_disk(base, |this, base| {
            this.files.tidy(base)?;
            Ok(this.files.remove_damaged_base(base)?)
        })
        .await
    }

    fn tidy(&self) -> Result<bool, StoreError> {
        let mut has_deleted_base = false;
        for base in self.files.bases()? {
            self.files.tidy(&base)?;
            has_deleted_base |= self.files.is_deleted_base(&base)?;
        }
        Ok(has_deleted_base)
    }

    fn count(&self) -> Result<PackedTotals, StoreError> {
        let mut totals = PackedTotals::default();
        for base in self.files.bases()? {
            self.files.count(&base, &mut totals)?;
        }
        *self.totals.lock() = Some(totals);
        Ok(totals)
    }

    fn counted(&self) -> Option<PackedTotals> {
        *self.totals.lock()
    }
}

/// `None` for a layer of one piece.
fn chain_list_of(layer: &PackedLayer) -> Option<ChainList> {
    ChainList::new(layer.size(), layer.table.list.states().to_vec())
}

/// The result of an attempt to pack that has failed. Damage is left to the scrub, which also repairs it.
fn skip_if_damaged(digest: &Digest, error: io::Error) -> Result<PackOutcome, StoreError> {
    if !is_damage(&error) {
        return Err(error.into());
    }
    tracing::warn!(%digest, %error, "a layer could not be packed, and stays as it is");
    Ok(PackOutcome::Skipped)
}
