//! Measures the disk usage of the data directory, by kind of file.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dockless_local::Error;
use dockless_local::gc::USAGE_JOB;
use dockless_meta::View;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::budget::BALLAST_FILE;
use dockless_runtime::disk::{MountTable, resolve_links};
use dockless_runtime::{BoxFuture, Disk, timeout};
use dockless_store::PackedTotals;
use parking_lot::Mutex;

use crate::stored::Stored;

/// How long a result counts as recent.
const AGE_MAX: Duration = Duration::from_secs(60);

/// The maximum number of a blob's holders (the repositories that have it) that are checked. A blob that reaches this
/// limit does not count as cached.
const HOLDERS_MAX: usize = 1_000;

/// A kind of file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskContent {
    /// The blobs of pushed images and S3 objects, and of replicas.
    Images,
    /// The deltas of packed layers, and the deleted bases that they depend on.
    Packed,
    /// Blobs that no repository has.
    Unreferenced,
    /// Unfinished uploads and downloads.
    Transfers,
    /// The chunks and logs of volumes.
    Volumes,
    /// The blobs of mirrored registries, and cached blobs whose replicas are on other members of a swarm.
    CachedImages,
    /// The cache of spans (parts of layers), including the layers of mounted images.
    Spans,
    /// Deltas between layers.
    Deltas,
    /// Layers that container engines exported.
    Exports,
    /// The indexes of layers, and the checksums that verify blobs.
    Indexes,
    /// The ledger (the metadata database), and the Raft log of a cluster.
    Ledger,
    /// Damaged files.
    Quarantine,
    /// The file that reserves space, so that deletions still work on a full disk.
    Ballast,
    /// Keys, logs, directories and files of other programs.
    Other,
}

impl DiskContent {
    /// Its name in the REST API, and its description for people.
    pub fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Images => ("images", "pushed images and replicas"),
            Self::Packed => ("packed", "packed layers of old images"),
            Self::Unreferenced => ("unreferenced", "blobs of no repository"),
            Self::Transfers => ("transfers", "unfinished uploads and downloads"),
            Self::Volumes => ("volumes", "volumes"),
            Self::CachedImages => ("cached_images", "cache: images of mirrors and other members"),
            Self::Spans => ("spans", "cache: spans of layers, and mounted images"),
            Self::Deltas => ("deltas", "cache: deltas between layers"),
            Self::Exports => ("exports", "cache: exports of engines"),
            Self::Indexes => ("indexes", "indexes and checksums of layers"),
            Self::Ledger => ("ledger", "ledger: tags, manifests and accounts"),
            Self::Quarantine => ("quarantine", "damaged blobs in quarantine"),
            Self::Ballast => ("ballast", "ballast: room for deletions on a full disk"),
            Self::Other => ("other", "keys, logs and other files"),
        }
    }

    /// The kind of a path below the data directory; `None` for a blob, whose kind must be looked up in the ledger.
    fn of(path: &Path) -> Option<Self> {
        let mut names = path.iter().map(|name| name.to_str().unwrap_or_default());
        Some(match (names.next().unwrap_or_default(), names.next().unwrap_or_default()) {
            ("store", "blobs") if path.extension().is_some_and(|extension| extension == "base") => {
                Self::Packed
            }
            ("store", "blobs") => return None,
            ("store", "uploads" | "incoming") | ("swarm", "pieces") => Self::Transfers,
            ("store", "packed" | "bases") => Self::Packed,
            ("store", "chains") | ("index", _) => Self::Indexes,
            ("store", "quarantine") => Self::Quarantine,
            ("volumes", _) => Self::Volumes,
            ("spans", _) => Self::Spans,
            ("deltas", _) => Self::Deltas,
            ("engines", _) => Self::Exports,
            ("ledger" | "raft", _) => Self::Ledger,
            (BALLAST_FILE, _) => Self::Ballast,
            _ => Self::Other,
        })
    }
}

/// The bytes that each kind of file takes on the disk, in whole blocks.
pub type DiskUsage = BTreeMap<DiskContent, u64>;

/// The latest usage, with the time of its calculation.
#[derive(Default)]
pub(crate) struct RecentUsage {
    known: Mutex<Option<(Duration, DiskUsage)>>,
    calculating: tokio::sync::Mutex<()>,
}

impl Stored {
    /// The disk usage of the data directory; empty for a registry in memory. Looks at every file.
    pub fn disk_usage(&self) -> BoxFuture<'_, Result<DiskUsage, Error>> {
        Box::pin(async move {
            let this = self.clone();
            self.local.runtime.blocking("disk usage", move || this.measure()).await?
        })
    }

    /// Like [`Stored::disk_usage`], but reuses a result that is at most a minute old. If a new measurement takes longer
    /// than `wait`, returns an older result or `None`.
    pub fn recent_disk_usage(&self, wait: Duration) -> BoxFuture<'_, Result<Option<DiskUsage>, Error>> {
        Box::pin(async move {
            let clock = &*self.local.runtime.clock;
            let known = self.usage.known.lock().clone();
            if let Some((_, usage)) = known.as_ref().filter(|(at, _)| clock.monotonic() < *at + AGE_MAX) {
                return Ok(Some(usage.clone()));
            }
            let this = self.clone();
            let recent = self.usage.clone();
            let calculating = self.local.detached("disk usage", async move {
                // If another measurement is running, fall back to the older result.
                let Ok(_calculating) = recent.calculating.try_lock() else { return Ok(None) };
                let usage = this.disk_usage().await?;
                let known = Some((this.local.runtime.clock.monotonic(), usage.clone()));
                *recent.known.lock() = known;
                Ok(Some(usage))
            });
            let new = timeout(clock, wait, calculating).await.unwrap_or(Ok(None))?;
            Ok(new.or(known.map(|(_, usage)| usage)))
        })
    }

    /// The packed layers, as of the latest measurement of the disk usage or a later count.
    pub fn packed_layers(&self) -> Option<PackedTotals> {
        self.local.blobs.packing()?.counted()
    }

    /// Walks the data directory, and adds up the sizes of its files. Blocks.
    fn measure(&self) -> Result<DiskUsage, Error> {
        let disk = &*self.local.runtime.disk;
        let mut usage = DiskUsage::new();
        let Some(data) = &self.local.settings.data_directory else { return Ok(usage) };
        let mounts = mounts_below(disk, data);
        let mut cached = HashMap::new();
        let failed =
            |error: io::Error| Error::Internal(format!("reading the data directory failed: {error}"));
        let job = self.local.runtime.job(USAGE_JOB);
        job.begin_step("files measured", None);
        let mut waiting = vec![PathBuf::new()];
        while let Some(directory) = waiting.pop() {
            let entries = unless_gone(disk.list(&data.join(&directory))).map_err(failed)?;
            let view = self.local.view()?;
            for entry in entries {
                job.advance(1);
                let path = directory.join(entry.name);
                if mounts.contains(&path) {
                    continue;
                }
                let kind = match DiskContent::of(&path) {
                    // Count directories as `Other`, so that an empty one is not reported as damaged blobs or unfinished
                    // uploads.
                    _ if entry.is_dir => DiskContent::Other,
                    Some(kind) => kind,
                    None => self.kind_of_blob(&view, &path, &mut cached)?,
                };
                let bytes = unless_gone(disk.used_bytes(&data.join(&path))).map_err(failed)?;
                *usage.entry(kind).or_default() += bytes;
                // Follow top-level links: operators move directories such as `store` to another disk, and leave a link.
                let is_link =
                    || path.iter().count() == 1 && disk.stat(&data.join(&path)).is_ok_and(|stat| stat.is_dir);
                if entry.is_dir || is_link() {
                    waiting.push(path);
                }
            }
        }
        usage.retain(|_, bytes| *bytes > 0);
        if let Some(packing) = self.local.blobs.packing() {
            packing.count()?;
        }
        Ok(usage)
    }

    /// Whether a blob is stored, cached or unreferenced. `path` is `store/blobs/ALGORITHM/SHARD/HEX`. `cached`
    /// remembers which repositories are caches.
    fn kind_of_blob(
        &self,
        view: &View,
        path: &Path,
        cached: &mut HashMap<RepositoryName, bool>,
    ) -> Result<DiskContent, Error> {
        let name = |position| path.iter().nth(position).unwrap_or_default().to_string_lossy();
        let algorithm = name(2);
        let hex = name(4);
        let Ok(digest) = Digest::parse(&format!("{algorithm}:{hex}")) else {
            return Ok(DiskContent::Other);
        };
        let holders = view.blob_holders(&digest, None, HOLDERS_MAX)?;
        if holders.is_empty() {
            return Ok(DiskContent::Unreferenced);
        }
        let mut is_cache =
            |holder| *cached.entry(holder).or_insert_with_key(|name| self.evictor.is_cached(name));
        let is_cached = holders.len() < HOLDERS_MAX && holders.into_iter().all(&mut is_cache);
        Ok(if is_cached { DiskContent::CachedImages } else { DiskContent::Images })
    }
}

/// Treats a missing or forbidden path as empty: files may be deleted during the walk, and `lost+found` belongs to root.
fn unless_gone<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
            Ok(T::default())
        }
        result => result,
    }
}

/// The mount points of volumes and images below `data`, as relative paths.
///
/// The walk skips them, because this node serves these file systems and must not wait for itself. A mount point
/// directly in `data` is a disk, and is not returned.
fn mounts_below(disk: &dyn Disk, data: &Path) -> HashSet<PathBuf> {
    let table = MountTable::read(disk).unwrap_or_default();
    let data = resolve_links(data);
    let below = table.points().filter_map(|point| Some(point.strip_prefix(&data).ok()?.to_owned()));
    below.filter(|point| point.iter().count() > 1).collect()
}
