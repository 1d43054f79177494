//! One volume on this host: its users, and the mounts that they need.
//!
//! Its directory has the FUSE file, the mount points `ext4` and `shared`, and the list of users. The kernel and the
//! holder know the rest, so any step can be interrupted: [`Local::check`] undoes what no user needs.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dockless_fuse::{Daemon, Errno, Held};
use dockless_rest::volumes::User;
use dockless_runtime::disk::MountTable;
use dockless_runtime::{Runtime, timeout};
use dockless_sharing::Socket;
use dockless_volume::{AccessClass, Error, Volume, VolumeName, Volumes};
use parking_lot::Mutex;
use rustix::fs::Mode;

use crate::attachment::{Attachment, FILE_PREFIX};
use crate::block_file::BlockFile;
use crate::ext4::{self, FILES, Superblock};
use crate::metrics::Metrics;
use crate::mount_table;
use crate::programs::Programs;
use crate::shared;
use crate::users::{self, ID_BYTES_MAX, USERS_MAX};

/// The option of a volume that names the image with its first files.
pub(crate) const IMAGE_OPTION: &str = "from";
/// What the names of the FUSE connections of volumes begin with. `NAME/FILE` follows.
pub(crate) const CONNECTION_PREFIX: &str = "volume/";

/// How long an unmount waits for the last process that has the file system, such as a container that is just ending.
const RELEASE_PATIENCE: Duration = Duration::from_secs(3);
/// The polling interval for that.
const RELEASE_POLL: Duration = Duration::from_millis(20);
/// The pause before a busy directory is unmounted again.
const BUSY_RETRY: Duration = Duration::from_millis(100);
/// How long a change waits for an earlier one before it asks whether there is a quorum.
const QUEUE_BEFORE_PROBE: Duration = Duration::from_millis(50);
/// How long it waits with a quorum: less than docker waits for a mount.
const QUEUE_PATIENCE: Duration = Duration::from_secs(100);

/// What the volumes of a host share.
pub(crate) struct Host {
    pub(crate) runtime: Runtime,
    pub(crate) volumes: Arc<dyn Volumes>,
    pub(crate) daemon: Arc<Daemon>,
    pub(crate) programs: Programs,
    pub(crate) metrics: Metrics,
}

pub(crate) struct Local {
    pub(crate) host: Arc<Host>,
    pub(crate) name: VolumeName,
    pub(crate) directory: PathBuf,
    /// The server of a shared volume, while this host has the lease.
    pub(crate) server: Socket,
    /// The connections of a shared volume. One may outlive its mount point in a container.
    pub(crate) clients: AtomicUsize,
    /// Held while users change. Taken before `attachment`.
    changing: tokio::sync::Mutex<()>,
    attachment: tokio::sync::Mutex<Option<Attachment>>,
    /// Readable without waiting for a change.
    users: Mutex<BTreeSet<User>>,
    blocks: Mutex<Option<Result<Arc<BlockFile>, Error>>>,
}

impl Local {
    pub(crate) fn new(host: Arc<Host>, root: &Path, name: VolumeName) -> Self {
        let directory = root.join(name.as_str());
        Self {
            server: Socket::new(directory.join(shared::SOCKET)),
            host,
            name,
            directory,
            clients: AtomicUsize::new(0),
            changing: tokio::sync::Mutex::default(),
            attachment: tokio::sync::Mutex::default(),
            users: Mutex::default(),
            blocks: Mutex::default(),
        }
    }

    pub(crate) fn users(&self) -> BTreeSet<User> {
        self.users.lock().clone()
    }

    /// Whether this host has the volume's block device.
    pub(crate) fn is_attached(&self) -> bool {
        self.blocks.lock().is_some()
    }

    pub(crate) fn is_idle(&self) -> bool {
        !self.is_attached() && self.users.lock().is_empty()
    }

    pub(crate) fn problem(&self) -> Option<String> {
        self.blocks
            .lock()
            .as_ref()?
            .as_ref()
            .map_or_else(|error| Some(error.to_string()), |blocks| blocks.problem())
    }

    /// Why the attached device is of no more use.
    fn failure(&self) -> Option<Error> {
        let blocks = self.blocks.lock().clone()?;
        blocks.map_or_else(Some, |blocks| blocks.failure().map(Error::Failed))
    }

    pub(crate) fn ext4(&self) -> PathBuf {
        self.directory.join("ext4")
    }

    pub(crate) fn shared(&self) -> PathBuf {
        self.directory.join("shared")
    }

    /// Where the files of the volume are while it has users.
    pub(crate) fn files(&self, access: AccessClass) -> PathBuf {
        match access {
            AccessClass::Single => self.ext4().join(FILES),
            AccessClass::Shared => self.shared(),
        }
    }

    fn is_bound(&self, table: &MountTable, target: &Path) -> bool {
        table.is_bound(&self.ext4(), target) || table.is_bound(&self.shared(), target)
    }

    /// Takes over what an earlier node has left. `connections` are those that the holder has kept.
    pub(crate) async fn resume(self: &Arc<Self>, mut connections: Vec<(String, Held)>) -> Result<(), Error> {
        let (host, disk, directory) = (&self.host, self.host.runtime.disk.clone(), self.directory.clone());
        let entries =
            on_disk(&host.runtime, format!("list {}", directory.display()), move || disk.list(&directory));
        let mut names = entries.await?.into_iter().filter_map(|entry| entry.name.into_string().ok());
        if let Some(file) = names.find(|name| name.starts_with(FILE_PREFIX)) {
            let mut attachment = Attachment::find(host, self.directory.join(&file)).await?;
            let token = file.rsplit('-').next().and_then(|token| token.parse().ok());
            let mut blocks = Err(Error::Failed(format!(
                "the mount of the volume {} has ended with the node: unmount it here, then mount it again",
                self.name
            )));
            if let Some((index, token)) = connections.iter().position(|(name, _)| *name == file).zip(token) {
                blocks = match host.volumes.resume(&self.name, token).await {
                    Ok(device) => Ok(attachment.serve(host, &self.name, device, connections.remove(index).1)),
                    Err(error) => Err(error),
                };
            }
            *self.blocks.lock() = Some(blocks);
            *self.attachment.lock().await = Some(attachment);
        }
        for (name, held) in connections {
            shared::resume(self, &name, held).await;
        }
        // After a restart of the machine, nothing is mounted and the users are gone.
        let table = mount_table::read(&host.runtime).await?;
        if table.has(&self.ext4()) || table.has(&self.shared()) {
            *self.users.lock() = users::load(&host.runtime, &self.directory).await?;
            return Ok(());
        }
        self.set_users(BTreeSet::new()).await?;
        if self.failure().is_some() { self.check().await } else { Ok(()) }
    }

    /// Waits for earlier changes, but not for a quorum that they may be waiting for.
    pub(crate) async fn begin_change(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, Error> {
        let (clock, mut turn) = (&*self.host.runtime.clock, std::pin::pin!(self.changing.lock()));
        if let Ok(guard) = timeout(clock, QUEUE_BEFORE_PROBE, &mut turn).await {
            return Ok(guard);
        }
        if let Err(error @ Error::Unavailable(_)) = self.host.volumes.set_options(&self.name, [].into()).await
        {
            return Err(error);
        }
        let busy = format!("the volume {} is still being mounted or unmounted: try again later", self.name);
        timeout(clock, QUEUE_PATIENCE, turn).await.map_err(|_| Error::Unavailable(busy))
    }

    /// Adds a user, and returns where it finds the files. Does nothing for one that the volume has.
    pub(crate) async fn mount(self: &Arc<Self>, user: User) -> Result<PathBuf, Error> {
        let _change = self.begin_change().await?;
        let volume = self.host.volumes.inspect(&self.name).await?;
        let mounted = self.add_user(&volume, user).await;
        if mounted.is_err() && self.users.lock().is_empty() {
            self.report(self.put_away().await);
        }
        mounted
    }

    async fn add_user(self: &Arc<Self>, volume: &Volume, mut user: User) -> Result<PathBuf, Error> {
        let runtime = &self.host.runtime;
        let (before, table) = (self.users(), mount_table::read(runtime).await?);
        let invalid = |message: String| Err(Error::Invalid(message));
        match &mut user {
            _ if before.len() >= USERS_MAX => {
                return invalid(format!("a volume has at most {USERS_MAX} users on a host"));
            }
            User::Container { container } if container.len() > ID_BYTES_MAX => {
                return invalid(format!("the id of a mount has at most {ID_BYTES_MAX} bytes"));
            }
            User::Container { .. } => {}
            User::Directory { directory, .. } => *directory = canonical(runtime, directory).await?,
        }
        if let Some(target) = user.directory() {
            if before.contains(&user) && self.is_bound(&table, target) {
                return self.failure().map_or(Ok(target.to_owned()), Err);
            }
            refuse_unless_empty(runtime, &table, target).await?;
        }
        match volume.access {
            AccessClass::Single => self.attach(volume).await?,
            AccessClass::Shared if table.has(&self.shared()) && self.clients.load(Ordering::Relaxed) > 0 => {}
            AccessClass::Shared => shared::mount(self, &volume.id).await?,
        }
        self.set_users(before.iter().cloned().chain([user.clone()]).collect()).await?;
        let files = self.files(volume.access);
        let User::Directory { directory, read_only } = user else { return Ok(files) };
        let options = if read_only { "bind,nosuid,nodev,ro" } else { "bind" };
        let bind = async {
            create_directory(runtime, &directory).await?;
            self.host.programs.run("mount", &[&"-o", &options, &files, &directory]).await
        };
        if let Err(error) = bind.await {
            self.set_users(before).await?;
            return Err(error);
        }
        Ok(directory)
    }

    /// Removes the users that match. After the last one, the lease is given back as soon as no process has the file
    /// system. With `lazily`, a directory is unmounted even if it is in use.
    pub(crate) async fn unmount(&self, matches: impl Fn(&User) -> bool, lazily: bool) -> Result<(), Error> {
        let _change = self.changing.lock().await;
        let table = mount_table::read(&self.host.runtime).await?;
        let mut users = self.users();
        for user in self.users().into_iter().filter(matches) {
            if let Some(target) = user.directory().filter(|target| self.is_bound(&table, target)) {
                self.unbind(target, lazily).await?;
            }
            users.remove(&user);
            self.set_users(users.clone()).await?;
        }
        if users.is_empty() { self.put_away().await } else { Ok(()) }
    }

    /// Unmounts the directory of a user. Even a lookup of its path, as by a concurrent request, makes it busy for a
    /// moment, so a busy directory is tried again.
    async fn unbind(&self, target: &Path, lazily: bool) -> Result<(), Error> {
        let clock = &self.host.runtime.clock;
        let flags = if lazily { "-cl" } else { "-c" };
        let until = clock.monotonic() + RELEASE_PATIENCE;
        loop {
            match self.host.programs.run("umount", &[&flags, &target]).await {
                Err(Error::Failed(message)) if message.contains("busy") => {}
                other => return other.map(drop),
            }
            if clock.monotonic() >= until {
                let node = format!("this host, by a process with a file in {}", target.display());
                return Err(Error::Held { name: self.name.clone(), node });
            }
            clock.sleep(BUSY_RETRY).await;
        }
    }

    async fn set_users(&self, users: BTreeSet<User>) -> Result<(), Error> {
        users::store(&self.host.runtime, &self.directory, users.clone()).await?;
        *self.users.lock() = users;
        Ok(())
    }

    /// Takes the lease, and mounts ext4. The server of a shared volume is started.
    pub(crate) async fn attach(&self, volume: &Volume) -> Result<(), Error> {
        let mut attachment = self.attachment.lock().await;
        if let Some(failure) = self.failure() {
            return Err(failure);
        }
        if attachment.is_none() {
            self.acquire(volume, &mut attachment).await?;
        }
        if let Some(attachment) = &mut *attachment
            && !mount_table::read(&self.host.runtime).await?.has(&self.ext4())
        {
            self.mount_ext4(attachment).await?;
        }
        if volume.access == AccessClass::Shared { shared::start_server(self).await } else { Ok(()) }
    }

    async fn acquire(&self, volume: &Volume, slot: &mut Option<Attachment>) -> Result<(), Error> {
        let host = &self.host;
        create_directory(&host.runtime, &self.directory).await?;
        let device = host.volumes.acquire(&self.name).await?;
        let file = format!("{FILE_PREFIX}{}-{}", volume.id, device.token());
        let attachment = slot.insert(Attachment::new(self.directory.join(&file)));
        let connection = format!("{CONNECTION_PREFIX}{}/{file}", self.name);
        let attached = attachment.attach(host, &self.name, &connection, device.clone()).await;
        let Some(served) = &attachment.served else {
            self.report(attachment.detach(host).await.and(device.release().await));
            *slot = None;
            return attached.map(drop);
        };
        *self.blocks.lock() = Some(Ok(served.blocks.clone()));
        let prepare = async {
            let loop_device = attached?;
            match Superblock::read(&*device).await? {
                None => self.format(volume, &loop_device).await,
                Some(superblock) if superblock.has_errors => ext4::check(&host.programs, &loop_device).await,
                Some(_) => Ok(()),
            }
        };
        // A full disk says more than the I/O error of a program.
        let prepared = prepare.await.map_err(|error| self.failure().unwrap_or(error));
        if prepared.is_err() {
            self.report(self.detach(slot).await);
        }
        prepared
    }

    /// Makes the file system, with the files of the volume's image if it has one.
    async fn format(&self, volume: &Volume, loop_device: &Path) -> Result<(), Error> {
        let (programs, content) = (&self.host.programs, self.directory.join("content"));
        let files = content.join(FILES);
        dockless_fuse::detach(&files);
        create_directory(&self.host.runtime, &files).await?;
        for directory in [&content, &files] {
            let _: Result<(), Errno> = rustix::fs::chmod(directory, Mode::from_raw_mode(0o755));
        }
        let format = async {
            if let Some(image) = volume.options.get(IMAGE_OPTION) {
                programs.run_own("mount", &[&"--read-only", image, &files]).await?;
            }
            ext4::format(programs, loop_device, &content).await
        };
        let formatted = format.await;
        dockless_fuse::detach(&files);
        let _: Result<(), Errno> = rustix::fs::rmdir(&files).and_then(|()| rustix::fs::rmdir(&content));
        formatted
    }

    async fn mount_ext4(&self, attachment: &mut Attachment) -> Result<(), Error> {
        let (programs, point) = (&self.host.programs, self.ext4());
        let (Some(served), Some(loop_device)) = (&attachment.served, attachment.loop_device.clone()) else {
            return Err(Error::Unavailable(format!(
                "the volume {} is being unmounted: try again",
                self.name
            )));
        };
        let (device, was_in_use) = (served.blocks.device.clone(), attachment.is_in_use());
        let can_grow =
            Superblock::read(&*device).await?.is_some_and(|found| found.can_grow_to(device.size()));
        if can_grow {
            attachment.update_size(&self.host, device.size()).await?;
        }
        create_directory(&self.host.runtime, &point).await?;
        ext4::mount(programs, &loop_device, &point).await?;
        // Growing a mounted file system goes through its journal, so it is preferred.
        if !can_grow || ext4::grow(programs, &loop_device).await.is_ok() || was_in_use {
            return Ok(());
        }
        self.unmount_ext4().await?;
        if self.wait_until_unused(attachment).await {
            ext4::check(programs, &loop_device).await?;
            ext4::grow(programs, &loop_device).await?;
        }
        create_directory(&self.host.runtime, &point).await?;
        ext4::mount(programs, &loop_device, &point).await
    }

    async fn unmount_ext4(&self) -> Result<(), Error> {
        if mount_table::read(&self.host.runtime).await?.has(&self.ext4()) {
            self.host.programs.run("umount", &[&"-cl", &self.ext4()]).await?;
        }
        // This also removes the copies of the mount in other namespaces. The last one writes to the volume, so it is
        // left to a program.
        if rustix::fs::lstat(self.ext4()).is_ok() {
            self.host.programs.run("rmdir", &[&self.ext4()]).await?;
        }
        Ok(())
    }

    async fn wait_until_unused(&self, attachment: &Attachment) -> bool {
        let clock = &*self.host.runtime.clock;
        let unused = async {
            while attachment.is_in_use() {
                clock.sleep(RELEASE_POLL).await;
            }
        };
        timeout(clock, RELEASE_PATIENCE, unused).await.is_ok()
    }

    /// Unmounts what the last user has left.
    async fn put_away(&self) -> Result<(), Error> {
        shared::unmount(self, RELEASE_PATIENCE).await;
        let mut attachment = self.attachment.lock().await;
        // Other hosts may still use a shared volume.
        if self.clients.load(Ordering::Relaxed) > 0 || self.server.tick(true).await.is_ok_and(|ended| !ended)
        {
            return Ok(());
        }
        if let Some(attached) = &*attachment {
            self.unmount_ext4().await?;
            self.wait_until_unused(attached).await;
        }
        self.detach(&mut attachment).await
    }

    /// Unmounts ext4, and gives the lease back unless a process still has the file system.
    async fn detach(&self, slot: &mut Option<Attachment>) -> Result<(), Error> {
        let Some(attachment) = slot else { return Ok(()) };
        self.unmount_ext4().await?;
        if attachment.is_in_use() {
            return Ok(());
        }
        let detached = attachment.detach(&self.host).await;
        if attachment.served.is_none() && attachment.loop_device.is_none() {
            (*slot, *self.blocks.lock()) = (None, None);
        }
        detached
    }

    /// Fills a new volume with the files of its image.
    pub(crate) async fn fill(&self, volume: &Volume) -> Result<(), Error> {
        let _change = self.changing.lock().await;
        let mut attachment = self.attachment.lock().await;
        if attachment.is_some() {
            return Ok(());
        }
        self.acquire(volume, &mut attachment).await?;
        self.detach(&mut attachment).await
    }

    /// Makes the file system as large as the volume.
    pub(crate) async fn grow(&self) -> Result<(), Error> {
        match &mut *self.attachment.lock().await {
            Some(attachment) => self.grow_attached(attachment).await,
            None => Ok(()),
        }
    }

    async fn grow_attached(&self, attachment: &mut Attachment) -> Result<(), Error> {
        let (Some(served), Some(loop_device)) = (&attachment.served, attachment.loop_device.clone()) else {
            return Ok(());
        };
        let blocks = served.blocks.clone();
        attachment.update_size(&self.host, blocks.device.size()).await?;
        let is_mounted = mount_table::read(&self.host.runtime).await?.has(&self.ext4());
        if is_mounted
            && Superblock::read(&*blocks.device)
                .await?
                .is_some_and(|found| found.can_grow_to(attachment.size))
        {
            *blocks.not_grown.lock() = ext4::grow(&self.host.programs, &loop_device).await.err().map(|error| {
                tracing::warn!(volume = %self.name, %error, "cannot grow a mounted file system; it grows when it is mounted again");
                "the file system gets the new size when it is mounted again: growing it in use failed, which needs \
                 the capability CAP_SYS_RESOURCE"
            });
        }
        Ok(())
    }

    /// Writes the kernel's cache to the volume.
    pub(crate) async fn sync(&self) -> Result<(), Error> {
        let (host, point) = (&self.host, self.ext4());
        let attachment = self.attachment.lock().await;
        if mount_table::read(&host.runtime).await?.has(&point) {
            return host.programs.run("sync", &[&"-f", &point]).await.map(drop);
        }
        // A container keeps the file system after the last user is gone, as after `docker cp`. Mounting the device
        // again reaches the same cache.
        let in_use = attachment.as_ref().filter(|found| found.served.is_some() && found.is_in_use());
        let Some(loop_device) = in_use.and_then(|found| found.loop_device.as_ref()) else { return Ok(()) };
        create_directory(&host.runtime, &point).await?;
        ext4::mount(&host.programs, loop_device, &point).await?;
        let synced = host.programs.run("sync", &[&"-f", &point]).await;
        self.unmount_ext4().await.and(synced.map(drop))
    }

    fn is_unmounted(&self, table: &MountTable, user: &User) -> bool {
        user.directory().is_some_and(|directory| !self.is_bound(table, directory))
    }

    /// Whether [`Local::follow_table`] has something to do. The table may be out of date.
    pub(crate) fn differs_from(&self, table: &MountTable) -> bool {
        self.users().iter().any(|user| self.is_unmounted(table, user))
            || (table.refuses_writes(&self.ext4()) && self.failure().is_none())
    }

    /// Forgets the directories that were unmounted by hand, and notices that ext4 has given up.
    pub(crate) async fn follow_table(&self) -> Result<(), Error> {
        let _change = self.begin_change().await?;
        let table = mount_table::read(&self.host.runtime).await?;
        if table.refuses_writes(&self.ext4()) && self.failure().is_none() {
            let message = format!(
                "the volume {} is read-only after an I/O error: unmount it here, then mount it again",
                self.name
            );
            if let Some(blocks) = &mut *self.blocks.lock() {
                *blocks = Err(Error::Failed(message));
            }
        }
        let (before, mut users) = (self.users(), self.users());
        users.retain(|user| !self.is_unmounted(&table, user));
        if users == before { Ok(()) } else { self.set_users(users).await }
    }

    /// Follows what has happened outside of this node: a lost lease, another size, and the end of the last process or
    /// host that used the volume. Called once in each tick.
    pub(crate) async fn check(&self) -> Result<(), Error> {
        let (Ok(_change), Ok(mut slot)) = (self.changing.try_lock(), self.attachment.try_lock()) else {
            return Ok(());
        };
        let has_users = !self.users.lock().is_empty();
        if !has_users {
            shared::unmount(self, Duration::ZERO).await;
        }
        let Some(attachment) = &mut *slot else { return Ok(()) };
        let device = attachment.served.as_ref().map(|served| served.blocks.device.clone());
        if let Some(device) = &device {
            match timeout(&*self.host.runtime.clock, Duration::ZERO, device.lost()).await {
                Ok(error) => *self.blocks.lock() = Some(Err(error)),
                Err(_) if device.size() != attachment.size => self.grow_attached(attachment).await?,
                Err(_) => {}
            }
        }
        let has_clients = self.clients.load(Ordering::Relaxed) > 0;
        if self.failure().is_some() {
            // The clients then go to a new holder, which may be this host.
            self.server.abort().await;
        }
        let is_needed = match self.server.tick(!has_clients).await {
            Ok(has_ended) => !has_ended,
            Err(_) => has_users && !has_clients,
        };
        if is_needed { Ok(()) } else { self.detach(&mut slot).await }
    }

    /// Removes the directory of an idle volume.
    pub(crate) fn remove_directory(&self) {
        let _: Result<(), Errno> = rustix::fs::unlink(self.directory.join(shared::SOCKET));
        let _: Result<(), Errno> = rustix::fs::rmdir(&self.directory);
    }

    pub(crate) fn report(&self, result: Result<(), Error>) {
        if let Err(error) = result {
            tracing::warn!(volume = %self.name, %error, "cannot bring the mounts of a volume into their recorded state");
        }
    }
}

/// Runs file operations. An error says that the node cannot do `what`.
pub(crate) async fn on_disk<T: Send + 'static>(
    runtime: &Runtime,
    what: String,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    let result =
        runtime.blocking("files of a volume's mount", work).await.map_err(io::Error::other).flatten();
    result.map_err(|error| match error.kind() {
        io::ErrorKind::StorageFull => {
            Error::Full(format!("cannot {what}: the disk is full; free some space"))
        }
        _ => Error::Failed(format!("cannot {what}: {error}")),
    })
}

pub(crate) async fn create_directory(runtime: &Runtime, path: &Path) -> Result<(), Error> {
    let (disk, path) = (runtime.disk.clone(), path.to_owned());
    on_disk(runtime, format!("create {}", path.display()), move || disk.create_dir_all(&path)).await
}

/// The path as the mount table has it. Its end need not exist.
pub(crate) async fn canonical(runtime: &Runtime, path: &Path) -> Result<PathBuf, Error> {
    #[cfg(not(target_os = "linux"))]
    fn resolve(path: &Path) -> io::Result<PathBuf> {
        Ok(dockless_runtime::disk::resolve_links(path))
    }
    #[cfg(target_os = "linux")]
    fn resolve(path: &Path) -> io::Result<PathBuf> {
        use std::os::fd::AsRawFd as _;

        use rustix::fs::OFlags;
        match (
            rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()),
            path.parent(),
            path.file_name(),
        ) {
            (Err(Errno::NOENT), Some(parent), Some(name)) => Ok(resolve(parent)?.join(name)),
            (file, ..) => {
                let file = file?;
                let target = rustix::fs::readlink(format!("/proc/self/fd/{}", file.as_raw_fd()), Vec::new())?;
                Ok(target.into_string().map_err(io::Error::other)?.into())
            }
        }
    }
    if !path.is_absolute() {
        return Err(Error::Invalid(format!("{} is not an absolute path", path.display())));
    }
    let path = path.to_owned();
    on_disk(runtime, format!("use {}", path.display()), move || resolve(&path)).await
}

/// A mount would hide what is there.
async fn refuse_unless_empty(runtime: &Runtime, table: &MountTable, target: &Path) -> Result<(), Error> {
    let refuse = |reason: &str| {
        Err(Error::Invalid(format!("{} {reason}: choose another directory", target.display())))
    };
    if table.has(target) {
        return refuse("is a mount point already");
    }
    let (disk, path) = (runtime.disk.clone(), target.to_owned());
    match on_disk(runtime, String::new(), move || Ok(disk.list(&path))).await? {
        Ok(entries) if !entries.is_empty() => refuse("is not empty"),
        Err(error) if error.kind() != io::ErrorKind::NotFound => refuse(&format!("cannot be used ({error})")),
        _ => Ok(()),
    }
}
