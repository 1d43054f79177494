//! Limits the size of the span cache, evicts layers when the disk is full, and removes the layers of deleted images.
//!
//! The span cache has a directory for each layer, with the parts (spans) of the layer that this node has fetched.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::disk::remove_tree;
use dockless_runtime::{CacheEntry, Disk, Evictable, Worker, async_trait};

use crate::cache::CacheState;
use crate::error::SpanError;
use crate::{Layers, found};

/// The span cache is trimmed at least this often.
const TRIM_INTERVAL: Duration = Duration::from_secs(60);
/// The cache is also trimmed as soon as it has grown by more than `1 / TRIM_SHARE` of its size limit.
const TRIM_SHARE: u64 = 16;
/// The polling interval for the growth of the cache.
const POLL: Duration = Duration::from_secs(1);

/// Tells which layers are still part of an image.
pub trait IsReferenced: Sync {
    /// Whether a manifest of the repository references the layer.
    fn is_referenced(&self, repository: &RepositoryName, layer: &Digest) -> Result<bool, SpanError>;
}

/// A directory of the span cache.
struct ListedLayer {
    /// When it was last used, in nanoseconds since 1970.
    used_ns: i128,
    record: CacheState,
    directory: PathBuf,
}

impl Layers {
    /// Allows trimming. Before this call, the mounts that survived the restart must [protect](Layers::keep_directories)
    /// their directories.
    pub fn allow_trimming(&self) {
        self.may_trim.store(true, Ordering::Relaxed);
    }

    /// Trims the span cache regularly; never returns.
    pub async fn keep_trimming(&self, images: &dyn IsReferenced) {
        let mut worker = Worker::every(&self.runtime, "trimming the span cache", TRIM_INTERVAL);
        while worker.next_round_or(self.until_grown()).await {
            worker.record(&self.trim(images).await);
        }
    }

    async fn until_grown(&self) {
        while self.shared.written.load(Ordering::Relaxed) <= self.settings.cache_bytes_max / TRIM_SHARE {
            self.runtime.clock.sleep(POLL).await;
        }
    }

    /// Removes the layers that no image uses any more, and the least recently used layers beyond the size limit. Open
    /// layers stay, and do not count towards the limit.
    pub async fn trim(&self, images: &dyn IsReferenced) -> Result<(), SpanError> {
        self.shared.written.store(0, Ordering::Relaxed);
        let mut bytes = 0;
        for ListedLayer { record, directory, .. } in self.list().await? {
            let _write_lock = self.directories.write().await;
            if self.is_in_use(&directory) {
                continue;
            }
            if bytes + record.bytes <= self.settings.cache_bytes_max
                && is_referenced(images, &record, &directory)?
            {
                bytes += record.bytes;
            } else {
                self.on_disk(move |disk| remove_tree(disk, &directory)).await?;
            }
        }
        Ok(())
    }

    /// The layers in the span cache, each with the repositories that have it.
    pub async fn cached_layers(&self) -> Result<Vec<(Digest, Vec<RepositoryName>)>, SpanError> {
        let mut layers = Vec::new();
        if self.data.is_none() {
            return Ok(layers);
        }
        for ListedLayer { record, directory, .. } in self.read_directories().await? {
            layers.extend(digest_of(&directory).map(|digest| (digest, record.repositories)));
        }
        Ok(layers)
    }

    /// Removes the layers that were deleted from all their repositories. A mounted layer stays.
    pub async fn remove_cached(
        &self,
        deleted_from: &BTreeMap<Digest, Vec<RepositoryName>>,
    ) -> Result<(), SpanError> {
        if self.data.is_none() {
            return Ok(());
        }
        for ListedLayer { record, directory, .. } in self.list().await? {
            let Some(deleted) = digest_of(&directory).and_then(|digest| deleted_from.get(&digest)) else {
                continue;
            };
            let _write_lock = self.directories.write().await;
            if record.repositories.iter().all(|name| deleted.contains(name)) && !self.is_in_use(&directory) {
                self.on_disk(move |disk| remove_tree(disk, &directory)).await?;
            }
        }
        Ok(())
    }

    /// Closes the layers that nobody reads, and lists all cached layers with the time of their last use, most recent
    /// first. The list is empty until trimming is allowed.
    async fn list(&self) -> Result<Vec<ListedLayer>, SpanError> {
        if !self.may_trim.load(Ordering::Relaxed) {
            return Ok(Vec::new());
        }
        let open: Vec<_> = self.open.lock().values().filter_map(Weak::upgrade).collect();
        for layer in open.into_iter().filter(|layer| !layer.is_rejected()) {
            // Ignore an error: if the disk is full, the layer keeps its old record.
            let _: Result<(), SpanError> = layer.save().await;
            self.recent.remove(&layer.cached.directory);
        }
        self.read_directories().await
    }

    async fn read_directories(&self) -> Result<Vec<ListedLayer>, SpanError> {
        let root = self.directory("spans")?;
        let list = move |disk: &dyn Disk| {
            let mut entries = Vec::new();
            for entry in found(disk.list(&root))?.unwrap_or_default() {
                let directory = root.join(entry.name);
                let mut record = CacheState::read(disk, &directory).unwrap_or_default();
                // Check the size of the data file too, because spans may have been written after the record was saved.
                record.bytes = record.bytes.max(disk.used_bytes(&directory.join("data")).unwrap_or(0));
                entries.push(ListedLayer { used_ns: used_ns(disk, &directory), record, directory });
            }
            entries.sort_by_key(|layer| -layer.used_ns);
            Ok(entries)
        };
        self.on_disk(list).await
    }

    /// Removes a layer unless it was used after `listed_ns`; returns whether the layer was removed.
    async fn evict(self: Arc<Self>, directory: PathBuf, listed_ns: i128) -> bool {
        let _write_lock = self.directories.write().await;
        if self.is_in_use(&directory) {
            return false;
        }
        let remove = move |disk: &dyn Disk| {
            let is_unused = used_ns(disk, &directory) <= listed_ns;
            if is_unused { remove_tree(disk, &directory).map(|()| true) } else { Ok(false) }
        };
        self.on_disk(remove).await.unwrap_or(false)
    }

    /// Whether the layer in `directory` is open, or is protected for a mount whose image is not open yet.
    fn is_in_use(&self, directory: &Path) -> bool {
        let mut kept = self.kept.lock();
        kept.retain(|names| names.strong_count() > 0);
        let is_kept = kept
            .iter()
            .filter_map(Weak::upgrade)
            .any(|names| names.iter().any(|name| directory.ends_with(name)));
        is_kept || self.open_now(directory).is_some()
    }
}

#[async_trait]
impl Evictable for Layers {
    async fn entries(self: Arc<Self>) -> Vec<CacheEntry> {
        // Ignore an error: a failure of the disk is already logged.
        let layers = self.list().await.unwrap_or_default();
        let entry = |ListedLayer { used_ns, record, directory }| {
            let used_ms = u64::try_from(used_ns / 1_000_000).unwrap_or(0);
            CacheEntry::new(used_ms, record.bytes, self.clone().evict(directory, used_ns))
        };
        layers.into_iter().filter(|layer| !self.is_in_use(&layer.directory)).map(entry).collect()
    }
}

/// When a layer was last used, in nanoseconds since 1970.
fn used_ns(disk: &dyn Disk, directory: &Path) -> i128 {
    disk.stat(&CacheState::path(directory)).map_or(0, |stat| stat.changed_ns)
}

/// The layer in a directory, whose name is `ALGORITHM-HEX-SUFFIX`.
fn digest_of(directory: &Path) -> Option<Digest> {
    let (digest, _suffix) = directory.file_name()?.to_str()?.rsplit_once('-')?;
    Digest::parse(&digest.replacen('-', ":", 1)).ok()
}

fn is_referenced(
    images: &dyn IsReferenced,
    record: &CacheState,
    directory: &Path,
) -> Result<bool, SpanError> {
    let Some(digest) = digest_of(directory) else { return Ok(false) };
    for repository in &record.repositories {
        if images.is_referenced(repository, &digest)? {
            return Ok(true);
        }
    }
    Ok(false)
}
