//! The disk cache of deltas: one file for each pair of layers, evicted when the space is needed. A delta rebuilds a
//! target layer from a base layer. It consists of *windows*, each of which rebuilds one range of the target.
//!
//! An agent (a cache in front of a cluster) also stores here the pushed layers that it keeps as [bases](super::pushed).

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use dockless_delta::{HEAD_BYTES, Window, WindowHead};
use dockless_local::LocalStorage;
use dockless_oci::Digest;
use dockless_runtime::disk::{read_exact_at, write_all_at};
use dockless_runtime::{
    CacheEntry, Disk, DiskFile, Evictable, OpenMode, Priority, Runtime, Worker, async_trait,
};

use super::{DELTA_WINDOWS_MAX, Deltas, Pair, RESPONSE_BYTES};

/// How long a delta is kept. Most nodes have pulled a new image by then. If a node asks later, the delta is made again.
const KEPT_MS: u64 = 7 * 24 * 3_600 * 1_000;

/// How often old deltas, and those of deleted layers, are removed.
pub(super) const TRIM_EVERY: Duration = Duration::from_secs(10 * 60);

/// The extension of [`Stage::Pushed`].
const PUSHED: &str = ".pushed";

/// The state of a delta, which determines the extension of its file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// This node is encoding the delta.
    Making,
    /// The file is being received.
    Arriving,
    Complete,
    /// The file is not a delta but a whole pushed layer. In its `Pair`, `target` is the layer's digest and `base`
    /// identifies the repository.
    Pushed,
}

/// The cached deltas, in the directory `deltas` of the data directory.
pub(crate) struct DeltaCache {
    runtime: Runtime,
    directory: PathBuf,
}

/// A delta that is being written. Dropping an unfinished writer removes the file.
pub(crate) struct DeltaWriter {
    cache: Arc<DeltaCache>,
    pair: Pair,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    length: u64,
    is_finished: bool,
}

struct CacheFile {
    path: PathBuf,
    written_ms: u64,
    bytes: u64,
}

impl DeltaCache {
    pub(super) fn new(runtime: Runtime, directory: PathBuf) -> Arc<Self> {
        Arc::new(Self { runtime, directory })
    }

    /// The path of a delta's file. The base's digest is cut to 64 digits: two SHA-512 digests are too long for a name.
    fn path(&self, Pair { base, target }: &Pair, stage: Stage) -> PathBuf {
        let extension = match stage {
            Stage::Making => ".making",
            Stage::Arriving => ".arriving",
            Stage::Complete => "",
            Stage::Pushed => PUSHED,
        };
        self.directory.join(format!(
            "{}-{}-{}{extension}",
            target.algorithm(),
            target.hex(),
            &base.hex()[..64]
        ))
    }

    pub(super) async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disk) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let disk = self.runtime.disk.clone();
        self.runtime.blocking("delta file", move || work(&*disk)).await.map_err(io::Error::other)?
    }

    pub(super) async fn has(&self, pair: &Pair) -> bool {
        let path = self.path(pair, Stage::Complete);
        self.on_disk(move |disk| disk.stat(&path)).await.is_ok()
    }

    /// Reads windows, starting with the one that covers `offset` in a target of `size` bytes; `None` if there are none
    /// yet. A damaged file is removed.
    pub(super) async fn read(&self, pair: &Pair, stage: Stage, size: u64, offset: u64) -> Option<Bytes> {
        let path = self.path(pair, stage);
        let read = move |disk: &dyn Disk| {
            let file = disk.open(&path, OpenMode::Read)?;
            match read_windows(&*file, size, offset) {
                Ok(windows) if !windows.is_empty() => Ok(Some(windows.into())),
                _ if stage != Stage::Complete => Ok(None),
                _ => {
                    tracing::warn!(file = %path.display(), "a cached delta is damaged; making it again");
                    disk.remove(&path).map(|()| None)
                }
            }
        };
        self.on_disk(read).await.ok()?
    }

    /// The pushed layers of the repository that `owner` identifies, with their sizes, the newest first.
    pub(super) async fn pushed(&self, owner: &Digest) -> Vec<(Digest, u64)> {
        let mut files = self.list().await;
        let suffix = format!("-{}{PUSHED}", owner.hex());
        files.retain(|file| file.has_suffix(&suffix));
        files.sort_by_key(|file| std::cmp::Reverse(file.written_ms));
        files.into_iter().filter_map(|file| Some((file.target()?, file.bytes))).collect()
    }

    pub(super) async fn open_pushed(&self, pair: &Pair) -> io::Result<Arc<dyn DiskFile>> {
        let path = self.path(pair, Stage::Pushed);
        self.on_disk(move |disk| disk.open(&path, OpenMode::Read)).await
    }

    pub(super) async fn remove_pushed(&self, pair: &Pair) {
        self.remove(self.path(pair, Stage::Pushed)).await;
    }

    /// Creates the file of a delta. Fails with `AlreadyExists` if the delta is being written.
    pub(crate) async fn create(self: &Arc<Self>, pair: &Pair, stage: Stage) -> io::Result<DeltaWriter> {
        let (cache, pair, path) = (self.clone(), pair.clone(), self.path(pair, stage));
        let create = move |disk: &dyn Disk| {
            disk.create_dir_all(&cache.directory)?;
            let file = disk.open(&path, OpenMode::CreateNewPrivate)?;
            Ok(DeltaWriter { cache, pair, path, file, length: 0, is_finished: false })
        };
        self.on_disk(create).await
    }

    async fn remove_if(&self, is_unwanted: impl Fn(&CacheFile) -> bool) {
        for file in self.list().await.into_iter().filter(is_unwanted) {
            self.remove(file.path).await;
        }
    }

    async fn remove(&self, path: PathBuf) -> bool {
        let removed = self.on_disk(move |disk| disk.remove(&path)).await;
        if let Err(error) = &removed
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!(%error, "removing a cached delta failed; retrying later");
        }
        removed.is_ok()
    }

    /// Lists the cached files. The list is empty if the directory cannot be read, for example before the first delta.
    async fn list(&self) -> Vec<CacheFile> {
        let directory = self.directory.clone();
        let list = move |disk: &dyn Disk| {
            let describe = |path: PathBuf| {
                let stat = disk.stat(&path).ok()?;
                Some(CacheFile {
                    path,
                    written_ms: u64::try_from(stat.changed_ns / 1_000_000).ok()?,
                    bytes: stat.size,
                })
            };
            Ok(disk
                .list(&directory)?
                .into_iter()
                .filter_map(|entry| describe(directory.join(entry.name)))
                .collect())
        };
        self.on_disk(list).await.unwrap_or_default()
    }
}

impl Deltas {
    /// The layers that the cached deltas rebuild, and the pushed layers.
    pub async fn cached_targets(&self) -> Vec<Digest> {
        let Some(cache) = &self.cache else { return Vec::new() };
        cache.list().await.iter().filter(|file| file.is_complete()).filter_map(CacheFile::target).collect()
    }

    /// Removes the deltas that rebuild these layers, and the pushed layers among them.
    pub async fn remove_cached(&self, layers: &BTreeSet<Digest>) {
        let Some(cache) = &self.cache else { return };
        let is_meant = |file: &CacheFile| file.target().is_some_and(|target| layers.contains(&target));
        cache.remove_if(|file| file.is_complete() && is_meant(file)).await;
    }
}

impl CacheFile {
    fn is_complete(&self) -> bool {
        self.path.extension().is_none() || self.has_suffix(PUSHED)
    }

    fn has_suffix(&self, suffix: &str) -> bool {
        self.path.to_str().is_some_and(|path| path.ends_with(suffix))
    }

    /// Parses the target's digest from the file name, which is `ALGORITHM-TARGET_HEX-BASE_HEX` and an extension.
    fn target(&self) -> Option<Digest> {
        let (target, _base) = self.path.file_name()?.to_str()?.rsplit_once('-')?;
        Digest::parse(&target.replacen('-', ":", 1)).ok()
    }
}

/// Reads and verifies the complete windows for one response, starting with the window that covers `offset`.
fn read_windows(file: &dyn DiskFile, size: u64, offset: u64) -> io::Result<Vec<u8>> {
    let length = file.stat()?.size;
    let mut at = 0;
    let mut windows = Vec::new();
    let mut count = 0;
    while windows.len() < RESPONSE_BYTES && count < DELTA_WINDOWS_MAX && at + HEAD_BYTES as u64 <= length {
        let mut head = [0; HEAD_BYTES];
        read_exact_at(file, &mut head, at)?;
        let head = WindowHead::parse(&head, size).map_err(io::Error::other)?;
        if at + head.bytes as u64 > length {
            break;
        }
        if head.target.end > offset {
            let start = windows.len();
            count += 1;
            windows.resize(start + head.bytes, 0);
            read_exact_at(file, &mut windows[start..], at)?;
            Window::take(&mut &windows[start..], size).map_err(io::Error::other)?;
        }
        at += head.bytes as u64;
    }
    Ok(windows)
}

impl DeltaWriter {
    /// Appends a window. Fails with `StorageFull` if the disk has no room for cached content.
    pub(crate) async fn append(&mut self, window: Vec<u8>) -> io::Result<()> {
        let allocation = self.cache.runtime.budget.allocate(Priority::Cache, window.len() as u64).await?;
        let file = self.file.clone();
        let offset = self.length;
        self.length += window.len() as u64;
        self.cache.on_disk(move |_| write_all_at(&*file, &window, offset).map(|()| drop(allocation))).await
    }

    /// Marks the delta as complete. The file is not synced, because each window is verified whenever it is read.
    pub(crate) async fn finish(self) -> io::Result<()> {
        let pair = self.pair.clone();
        self.finish_as(&pair, Stage::Complete).await
    }

    pub(super) fn file(&self) -> Arc<dyn DiskFile> {
        self.file.clone()
    }

    pub(super) async fn finish_as(mut self, pair: &Pair, stage: Stage) -> io::Result<()> {
        let from = self.path.clone();
        let to = self.cache.path(pair, stage);
        self.cache.on_disk(move |disk| disk.rename(&from, &to)).await?;
        self.is_finished = true;
        Ok(())
    }
}

impl Drop for DeltaWriter {
    fn drop(&mut self) {
        if !self.is_finished {
            let cache = self.cache.clone();
            let path = self.path.clone();
            self.cache.runtime.spawn("remove a delta", async move { _ = cache.remove(path).await });
        }
    }
}

#[async_trait]
impl Evictable for DeltaCache {
    async fn entries(self: Arc<Self>) -> Vec<CacheEntry> {
        let entry = |CacheFile { path, written_ms, bytes }| {
            let cache = self.clone();
            CacheEntry::new(written_ms, bytes, async move { cache.remove(path).await })
        };
        self.list().await.into_iter().filter(CacheFile::is_complete).map(entry).collect()
    }
}

/// Removes the unfinished files of an earlier run. Then regularly removes old files, and deltas whose target layer is
/// gone.
pub(crate) async fn trim(local: Weak<LocalStorage>, cache: Arc<DeltaCache>, mut worker: Worker) {
    cache.remove_if(|file| !file.is_complete()).await;
    let clock = &cache.runtime.clock;
    while worker.next_round().await
        && let Some(local) = local.upgrade()
    {
        let is_gone = |target: Digest| {
            local
                .view()
                .is_ok_and(|view| view.blob_holders(&target, None, 1).is_ok_and(|holders| holders.is_empty()))
        };
        let is_old = |file: &CacheFile| file.written_ms + KEPT_MS < clock.unix_ms();
        let is_useless = |file: &CacheFile| !file.has_suffix(PUSHED) && file.target().is_none_or(is_gone);
        cache.remove_if(|file| file.is_complete() && (is_old(file) || is_useless(file))).await;
    }
}
