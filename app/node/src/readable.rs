//! Keeps the images in distribution's volume readable for the user who backs it up.
//!
//! A data directory is private. Where everybody can read the old storage beside it, its ledger and its store are opened
//! too, but only while the ledger has no secrets. The mode of the data directory itself is the one switch for that.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_meta::{Ledger, RowKind};
use dockless_oci::distribution::ROOT;
use dockless_runtime::disk::{DiskEntry, Stat};
use dockless_runtime::{Disk, DiskFile, OpenMode, Runtime, Worker};
use rustix::fs::Mode;

use super::{Context, failed};

/// The folders of a data directory that have the images.
const FOLDERS: [&str; 2] = ["ledger", "store"];

/// The rows that can have a password, a key or the hash of one.
const SECRET_ROWS: [RowKind; 4] = [RowKind::User, RowKind::Token, RowKind::Key, RowKind::Setting];

const OPEN_FOLDER: Mode = Mode::from_raw_mode(0o755);
const OPEN_FILE: Mode = Mode::from_raw_mode(0o644);

/// Whether everybody can read the old storage in whose volume `data` is.
fn is_in_open_volume(settings: &Settings, data: &Path) -> bool {
    let Some(root) = &settings.distribution.directory else { return false };
    data.starts_with(root) && is_open(&root.join(ROOT))
}

fn is_open(folder: &Path) -> bool {
    rustix::fs::stat(folder).is_ok_and(|stat| Mode::from_raw_mode(stat.st_mode).contains(Mode::ROTH))
}

/// The runtime that creates the files of images with modes that let everybody read, if the volume is like that.
pub(super) fn for_backups(runtime: Runtime, settings: &Settings, data: &Path) -> Runtime {
    if !is_in_open_volume(settings, data) {
        return runtime;
    }
    Runtime { disk: Arc::new(ReadableDisk { disk: runtime.disk, data: data.to_owned() }), ..runtime }
}

/// Opens the data directory unless its ledger has secrets, and closes it when it gets some.
pub(super) async fn keep_secrets(context: &Context<'_>, ledger: &Arc<dyn Ledger>) -> Result<(), Failure> {
    let Context { runtime, settings, data, .. } = context;
    if !is_in_open_volume(settings, data) {
        return Ok(());
    }
    if settings.access.accounts || has_secrets(&**ledger) {
        close(data);
        return Ok(());
    }
    let (disk, folder) = (runtime.disk.clone(), data.clone());
    let opened = runtime.blocking("open the data directory", move || open(&*disk, &folder)).await;
    if let Err(error) = opened.map_err(failed("cannot change the modes of the data directory"))? {
        tracing::warn!(%error, "cannot let other users read `{}`, as they can the old images", data.display());
    }
    let mut worker =
        Worker::on_demand(runtime, "checking the ledger for secrets").woken_by_changes(ledger.applied());
    let (ledger, data) = (Arc::downgrade(ledger), data.clone());
    runtime.spawn("keep the secrets of the ledger", async move {
        while worker.next_round().await {
            if ledger.upgrade().is_some_and(|ledger| has_secrets(&*ledger)) {
                return close(&data);
            }
        }
    });
    Ok(())
}

/// Deleted rows count too, because the journal still has them.
fn has_secrets(ledger: &dyn Ledger) -> bool {
    !matches!(ledger.view().and_then(|view| view.revision(&SECRET_ROWS)), Ok(0))
}

fn close(data: &Path) {
    match rustix::fs::chmod(data, Mode::RWXU) {
        Ok(()) => tracing::warn!(
            "`{}` has accounts, keys or settings, so only its owner can read it; back the volume up as that user or as root",
            data.display()
        ),
        Err(error) => tracing::warn!(%error, "cannot keep other users from reading `{}`", data.display()),
    }
}

/// Opens what earlier starts have left closed. Blocks.
fn open(disk: &dyn Disk, data: &Path) -> io::Result<()> {
    for folder in FOLDERS.map(|name| data.join(name)) {
        if !is_open(&folder) {
            open_tree(disk, &folder)?;
        }
    }
    Ok(rustix::fs::chmod(data, OPEN_FOLDER)?)
}

/// The folder itself comes last, so that an interrupted walk is repeated.
fn open_tree(disk: &dyn Disk, folder: &Path) -> io::Result<()> {
    for entry in disk.list(folder)? {
        let path = folder.join(entry.name);
        let opened = if entry.is_dir {
            open_tree(disk, &path)
        } else {
            rustix::fs::chmod(&path, OPEN_FILE).map_err(io::Error::from)
        };
        // The ledger replaces files meanwhile, and old images may belong to another user.
        if let Err(error) = opened
            && !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied)
        {
            return Err(error);
        }
    }
    Ok(rustix::fs::chmod(folder, OPEN_FOLDER)?)
}

/// Creates what is inside the [`FOLDERS`] with open modes.
struct ReadableDisk {
    disk: Arc<dyn Disk>,
    data: PathBuf,
}

impl ReadableDisk {
    fn has_images(&self, path: &Path) -> bool {
        let inner = path.parent().and_then(|parent| parent.strip_prefix(&self.data).ok());
        inner.is_some_and(|inner| FOLDERS.iter().any(|folder| inner.starts_with(folder)))
    }
}

impl Disk for ReadableDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        if mode == OpenMode::CreateNewPrivate && self.has_images(path) {
            return self.disk.open(path, OpenMode::CreateNew);
        }
        self.disk.open(path, mode)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir_all(path)?;
        for folder in path.ancestors().take_while(|folder| self.has_images(folder)) {
            // Some file systems have no modes.
            let _unchanged = rustix::fs::chmod(folder, OPEN_FOLDER);
        }
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DiskEntry>> {
        self.disk.list(path)
    }

    fn stat(&self, path: &Path) -> io::Result<Stat> {
        self.disk.stat(path)
    }

    fn cached_size(&self, path: &Path) -> Option<u64> {
        self.disk.cached_size(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.disk.free_bytes(path)
    }

    fn used_bytes(&self, path: &Path) -> io::Result<u64> {
        self.disk.used_bytes(path)
    }

    fn has_other_names(&self, path: &Path) -> io::Result<bool> {
        self.disk.has_other_names(path)
    }
}
