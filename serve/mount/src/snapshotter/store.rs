//! The snapshots on disk: `snapshots/ID/` has `info.json`, the directory `fs`, and `work` for overlayfs. A directory
//! without `info.json` is left from a crash. A lazy snapshot is mounted below `mounts/ID/`. All calls but the lookups
//! block.

#![expect(
    clippy::disallowed_methods,
    reason = "the directories hold containers' files, with links and mounts"
)]

use std::collections::{BTreeMap, HashSet};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use dockless_grpc::Status;
use dockless_runtime::disk::create_dir_durable;
use dockless_runtime::{DiskFile, OpenMode, Runtime, StateFile};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::messages::{Commit, Create, IdMapping, Info, Kind, Timestamp, Update};
use crate::Error;

/// Far more than the labels of a snapshot need, each of which containerd limits to 4 KiB.
const INFO_BYTES_MAX: usize = 64 << 20;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Snapshot {
    /// The name of its directory. It is short, because the options of an overlay must fit into a page.
    id: u64,
    pub(super) name: String,
    /// Empty for the lowest layer.
    pub(super) parent: String,
    pub(super) kind: Kind,
    pub(super) labels: BTreeMap<String, String>,
    created_ms: u64,
    updated_ms: u64,
    /// The node's pin, for a lazy snapshot.
    pub(super) pin: Option<String>,
    /// Whether its pin is mounted alone. Earlier releases merged it with those of its ancestors.
    #[serde(default)]
    is_stacked: bool,
}

/// Where pins are mounted.
#[derive(Clone)]
pub(super) struct MountPoint {
    pub(super) directory: PathBuf,
    /// The FUSE file behind EROFS. It stays mounted, so that it can be probed.
    pub(super) device: PathBuf,
}

impl MountPoint {
    /// Creates it, or detaches what is mounted there.
    pub(super) fn clear(&self) -> io::Result<()> {
        [&self.directory, &self.device].into_iter().for_each(|path| dockless_fuse::detach(path));
        fs::create_dir_all(self.device.parent().unwrap_or(&self.device))?;
        fs::create_dir_all(&self.directory)
    }
}

impl Snapshot {
    /// Whether it is lazy, and has the files of its ancestors too.
    pub(super) fn is_merged(&self) -> bool {
        self.pin.is_some() && !self.is_stacked
    }

    pub(super) fn info(&self) -> Info {
        let time = |ms: u64| Some(Timestamp { seconds: ms / 1000 });
        let Self { name, parent, kind, labels, created_ms, updated_ms, .. } = self.clone();
        Info { name, parent, kind: kind.into(), created: time(created_ms), updated: time(updated_ms), labels }
    }
}

pub(super) struct Store {
    runtime: Runtime,
    root: PathBuf,
    state: Mutex<State>,
    _lock: Arc<dyn DiskFile>,
}

#[derive(Default)]
struct State {
    snapshots: BTreeMap<String, Snapshot>,
    last_id: u64,
}

impl State {
    fn get(&self, name: &str) -> Result<&Snapshot, Status> {
        self.snapshots.get(name).ok_or_else(|| Status::not_found(format!("there is no snapshot {name}")))
    }

    fn check_new(&self, name: &str) -> Result<(), Status> {
        self.get(name).map_or(Ok(()), |_| Err(Status::already_exists(format!("the snapshot {name} exists"))))
    }
}

impl Store {
    pub(super) fn open(runtime: Runtime, root: &Path) -> Result<Self, Error> {
        create_dir_durable(&*runtime.disk, &root.join("snapshots"))?;
        create_dir_durable(&*runtime.disk, &root.join("mounts"))?;
        let (root, mut state) = (fs::canonicalize(root)?, State::default());
        if root.to_str().is_none_or(|text| text.contains([':', ',', '\\'])) {
            return Err(Error::Failed("overlayfs cannot use a path with `:`, `,` or `\\`".to_owned()));
        }
        let lock = runtime.disk.open(&root.join("lock"), OpenMode::ReadWriteOrCreate)?;
        if !lock.try_lock()? {
            return Err(Error::Failed("another snapshotter uses it".to_owned()));
        }
        for entry in fs::read_dir(root.join("snapshots"))? {
            let directory = entry?.path();
            match info_file(&directory).load(&*runtime.disk)? {
                None => remove_directories(&root, &directory)?,
                Some(snapshot) => {
                    state.last_id = state.last_id.max(snapshot.id);
                    state.snapshots.insert(snapshot.name.clone(), snapshot);
                }
            }
        }
        Ok(Self { runtime, root, state: Mutex::new(state), _lock: lock })
    }

    /// Tells this snapshotter's pins from those of others on the same node.
    pub(super) fn owner(&self) -> String {
        self.root.display().to_string()
    }

    pub(super) fn files(&self, snapshot: &Snapshot) -> PathBuf {
        self.directory(snapshot).join("fs")
    }

    /// The mount of a lazy snapshot's own layer.
    pub(super) fn layer_mount(&self, snapshot: &Snapshot) -> MountPoint {
        self.mount_point(snapshot, "layer")
    }

    /// The mount that has its layer and those of its ancestors side by side.
    pub(super) fn chain_mount(&self, snapshot: &Snapshot) -> MountPoint {
        self.mount_point(snapshot, "chain")
    }

    /// An absolute link to [`Store::chain_mount`] among the snapshots. To look up a container's user, containerd adds the
    /// upper directory to the lower ones. It then maps a copy of `snapshots/` without mounts, which the link leads out of.
    pub(super) fn link_chain(&self, snapshot: &Snapshot) -> io::Result<PathBuf> {
        let (link, target) = (self.directory(snapshot).join("chain"), self.chain_mount(snapshot).directory);
        if !fs::read_link(&link).is_ok_and(|known| known == target) {
            // The root may have moved.
            let _: io::Result<()> = fs::remove_file(&link);
            std::os::unix::fs::symlink(target, &link)?;
        }
        Ok(link)
    }

    /// The mount of a snapshot that [is merged](Snapshot::is_merged).
    pub(super) fn merged_mount(&self, snapshot: &Snapshot) -> MountPoint {
        MountPoint { directory: self.files(snapshot), ..self.layer_mount(snapshot) }
    }

    fn mount_point(&self, snapshot: &Snapshot, name: &str) -> MountPoint {
        let directory = self.root.join("mounts").join(snapshot.id.to_string()).join(name);
        MountPoint { device: directory.with_extension("device"), directory }
    }

    /// The owner and group of a snapshot's root directory.
    pub(super) fn root_owner(&self, snapshot: &Snapshot) -> io::Result<(u32, u32)> {
        if snapshot.pin.is_some() {
            return Ok((0, 0));
        }
        fs::metadata(self.files(snapshot)).map(|metadata| (metadata.uid(), metadata.gid()))
    }

    /// Makes a lazy snapshot an ordinary one, after its files were unpacked.
    pub(super) fn unpin(&self, name: &str) -> Result<(), Status> {
        let mut state = self.state.lock();
        let snapshot = Snapshot { pin: None, ..state.get(name)?.clone() };
        let snapshot = self.put(&mut state, snapshot)?;
        drop(state);
        Ok(remove_mounts(&self.root, &self.directory(&snapshot))?)
    }

    pub(super) fn get(&self, name: &str) -> Result<Snapshot, Status> {
        self.state.lock().get(name).cloned()
    }

    pub(super) fn infos(&self) -> Vec<Info> {
        self.state.lock().snapshots.values().map(Snapshot::info).collect()
    }

    pub(super) fn has_pin(&self, pin: &str) -> bool {
        self.state.lock().snapshots.values().any(|snapshot| snapshot.pin.as_deref() == Some(pin))
    }

    /// A snapshot, its parent, and so on; nothing for the empty name.
    pub(super) fn ancestors(&self, top: &str) -> Result<Vec<Snapshot>, Status> {
        let (state, mut found, mut name) = (self.state.lock(), Vec::new(), top);
        while !name.is_empty() {
            let snapshot = state.get(name)?;
            found.push(snapshot.clone());
            name = &snapshot.parent;
        }
        Ok(found)
    }

    pub(super) fn create(
        &self,
        Create { key, parent, labels }: Create,
        kind: Kind,
        pin: Option<String>,
    ) -> Result<Snapshot, Status> {
        let (mut state, now_ms) = (self.state.lock(), self.runtime.clock.unix_ms());
        state.check_new(&key)?;
        let mapping = IdMapping::of(&labels)?;
        if !parent.is_empty() && state.get(&parent)?.kind != Kind::Committed {
            return Err(Status::invalid_argument(format!("the parent {parent} is not committed")));
        }
        state.last_id += 1;
        let snapshot = Snapshot {
            id: state.last_id,
            name: key,
            parent,
            kind,
            labels,
            created_ms: now_ms,
            updated_ms: now_ms,
            is_stacked: pin.is_some(),
            pin,
        };
        let files = self.files(&snapshot);
        create_dir_durable(&*self.runtime.disk, &self.directory(&snapshot))?;
        fs::create_dir(&files)?;
        fs::set_permissions(&files, fs::Permissions::from_mode(0o755))?;
        // The root of an overlay shows the owner of its upper directory.
        let inherited = state.get(&snapshot.parent).ok().map(|parent| self.root_owner(parent)).transpose()?;
        if let Some((uid, gid)) =
            mapping.map(|mapping| mapping.root).or(inherited).filter(|owner| *owner != (0, 0))
        {
            std::os::unix::fs::chown(&files, Some(uid), Some(gid))?;
        }
        if kind == Kind::Active {
            fs::create_dir(files.with_file_name("work"))?;
        }
        self.put(&mut state, snapshot)
    }

    pub(super) fn commit(&self, Commit { name, key, labels, parent }: Commit) -> Result<(), Status> {
        let (mut state, now_ms) = (self.state.lock(), self.runtime.clock.unix_ms());
        state.check_new(&name)?;
        let active = state.get(&key)?.clone();
        if active.kind != Kind::Active {
            return Err(Status::failed_precondition(format!("the snapshot {key} is not active")));
        }
        if !parent.is_empty() && parent != active.parent {
            return Err(Status::invalid_argument("a snapshot cannot get another parent"));
        }
        self.put(
            &mut state,
            Snapshot {
                name,
                kind: Kind::Committed,
                labels,
                created_ms: now_ms,
                updated_ms: now_ms,
                ..active
            },
        )?;
        state.snapshots.remove(&key);
        Ok(())
    }

    pub(super) fn update(&self, Update { info, mask }: Update) -> Result<Snapshot, Status> {
        let (info, mut state) = (info.unwrap_or_default(), self.state.lock());
        let mut snapshot =
            Snapshot { updated_ms: self.runtime.clock.unix_ms(), ..state.get(&info.name)?.clone() };
        let paths = mask.map(|mask| mask.paths).filter(|paths| !paths.is_empty());
        for path in paths.unwrap_or_else(|| vec!["labels".to_owned()]) {
            match path.strip_prefix("labels.").map(|label| (label, info.labels.get(label))) {
                Some((label, Some(value))) if !value.is_empty() => {
                    drop(snapshot.labels.insert(label.to_owned(), value.clone()))
                }
                Some((label, _)) => drop(snapshot.labels.remove(label)),
                None if path == "labels" => snapshot.labels.clone_from(&info.labels),
                None => return Err(Status::invalid_argument(format!("the field {path} cannot be changed"))),
            }
        }
        self.put(&mut state, snapshot)
    }

    pub(super) fn remove(&self, name: &str) -> Result<Snapshot, Status> {
        let mut state = self.state.lock();
        let snapshot = state.get(name)?.clone();
        if state.snapshots.values().any(|child| child.parent == name) {
            return Err(Status::failed_precondition(format!("other snapshots are built on {name}")));
        }
        info_file(&self.directory(&snapshot)).remove(&*self.runtime.disk)?;
        state.snapshots.remove(name);
        drop(state);
        if let Err(error) = remove_directories(&self.root, &self.directory(&snapshot)) {
            tracing::warn!(name, %error, "cannot remove the files of a snapshot; the next start removes them");
        }
        Ok(snapshot)
    }

    /// The bytes and inodes of a snapshot's own files. Those of a lazy one are in the node's span cache.
    pub(super) fn usage(&self, name: &str) -> Result<(u64, u64), Status> {
        let snapshot = self.get(name)?;
        let (mut bytes, mut seen) = (0, HashSet::new());
        let mut open = Vec::from_iter(snapshot.pin.is_none().then(|| self.files(&snapshot)));
        // A running container removes files meanwhile.
        while let Some(path) = open.pop() {
            let Ok(metadata) = fs::symlink_metadata(&path) else { continue };
            if seen.insert(metadata.ino()) {
                bytes += metadata.blocks() * 512;
            }
            if metadata.is_dir() {
                open.extend(fs::read_dir(&path).into_iter().flatten().flatten().map(|entry| entry.path()));
            }
        }
        Ok((bytes, seen.len() as u64))
    }

    fn put(&self, state: &mut State, snapshot: Snapshot) -> Result<Snapshot, Status> {
        info_file(&self.directory(&snapshot)).save(&*self.runtime.disk, &snapshot)?;
        state.snapshots.insert(snapshot.name.clone(), snapshot.clone());
        Ok(snapshot)
    }

    fn directory(&self, snapshot: &Snapshot) -> PathBuf {
        self.root.join("snapshots").join(snapshot.id.to_string())
    }
}

fn info_file(directory: &Path) -> StateFile<Snapshot> {
    StateFile::json(directory.join("info.json"), INFO_BYTES_MAX)
}

/// Removes the mounts of the snapshot in `directory`.
fn remove_mounts(root: &Path, directory: &Path) -> io::Result<()> {
    let mounts = root.join("mounts").join(directory.file_name().unwrap_or_default());
    let Ok(entries) = fs::read_dir(&mounts) else { return Ok(()) };
    entries.flatten().for_each(|entry| dockless_fuse::detach(&entry.path()));
    fs::remove_dir_all(mounts)
}

fn remove_directories(root: &Path, directory: &Path) -> io::Result<()> {
    dockless_fuse::detach(&directory.join("fs"));
    remove_mounts(root, directory)?;
    fs::remove_dir_all(directory)
}

#[cfg(test)]
mod tests {
    use dockless_grpc::Code;

    use super::super::messages::filter;
    use super::*;

    fn create(key: &str, parent: &str) -> Create {
        Create { key: key.to_owned(), parent: parent.to_owned(), labels: BTreeMap::new() }
    }

    #[tokio::test]
    async fn snapshots_survive_a_restart_and_keep_their_parents() {
        let root = tempfile::tempdir().unwrap();
        let store = Store::open(Runtime::real(), root.path()).unwrap();
        let active = store.create(create("extract", ""), Kind::Active, None).unwrap();
        std::os::unix::fs::symlink(root.path(), store.files(&active).join("link")).unwrap();
        assert_eq!(
            store.create(create("child", "extract"), Kind::Active, None).unwrap_err().code(),
            Code::InvalidArgument
        );
        let labels = BTreeMap::from([("a.b".to_owned(), "c".to_owned())]);
        store
            .commit(Commit {
                name: "base".to_owned(),
                key: "extract".to_owned(),
                labels,
                parent: String::new(),
            })
            .unwrap();
        store.create(create("child", "base"), Kind::Active, None).unwrap();
        fs::create_dir_all(root.path().join("snapshots/9/fs")).unwrap();
        assert!(Store::open(Runtime::real(), root.path()).is_err());
        drop(store);

        let store = Store::open(Runtime::real(), root.path()).unwrap();
        let names = |text: &str| {
            filter(store.infos(), &[text.to_owned()])
                .map(|infos| Vec::from_iter(infos.into_iter().map(|info| info.name)))
        };
        assert_eq!(names(r#"labels."a.b"==c,parent=="""#).unwrap(), ["base"]);
        assert_eq!(names("name~=b").unwrap_err().code(), Code::InvalidArgument);
        assert_eq!(store.usage("base").unwrap().1, 2);
        assert_eq!(store.remove("base").unwrap_err().code(), Code::FailedPrecondition);
        for name in ["child", "base"] {
            store.remove(name).unwrap();
        }
        assert_eq!(fs::read_dir(root.path().join("snapshots")).unwrap().count(), 0);
        assert!(root.path().join("lock").exists(), "a link was followed");
    }
}
