//! The operations on volumes. Each runs to its end even if its caller goes away.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use dockless_fuse::Daemon;
use dockless_oci::{Reference, Tag};
use dockless_registry::{Caller, KeptLists, Page, Registry, RequestContext};
use dockless_rest::volumes::{Status, User};
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{BoxFuture, MetricRegistry, Runtime, Worker, async_trait, timeout};
use dockless_sharing::TICK;
use dockless_volume::{
    Error, HolderService, NewVolume, Scope, Snapshot, SnapshotName, Volume, VolumeName, Volumes,
};
use parking_lot::Mutex;

use crate::local::{CONNECTION_PREFIX, Host, IMAGE_OPTION, Local, canonical, on_disk};
use crate::metrics::Metrics;
use crate::mount_table;
use crate::programs::Programs;
use crate::request::{CreateRequest, Source};
use crate::users;

/// The ticks between two looks at the mount table, which is long on a host with many containers.
const TICKS_PER_TABLE: u32 = 3;
/// How long a stopping node waits for the kernel to write its cache. The machine may be shutting down.
const STOP_PATIENCE: Duration = Duration::from_secs(10);

/// What a [`VolumeService`] needs.
pub struct Parts<'a> {
    /// Clock, tasks and disk.
    pub runtime: Runtime,
    /// The volumes as block devices.
    pub volumes: Arc<dyn Volumes>,
    /// Has the images and the snapshots.
    pub registry: Registry,
    /// Keeps the FUSE connections.
    pub daemon: Arc<Daemon>,
    /// The directory for mount points and the lists of their users.
    pub directory: PathBuf,
    /// The size of a volume for which none is given.
    pub default_size: u64,
    /// Prepares `dockless mount` for this node, or `dockless share-volume`.
    pub own_command: Arc<dyn Fn(&str) -> Command + Send + Sync>,
    /// Where the metrics are registered.
    pub metrics: &'a MetricRegistry,
}

/// The space in the file system of a volume.
#[derive(Clone, Copy, Debug)]
pub struct Space {
    /// All bytes, and the free ones.
    pub bytes: (u64, u64),
    /// All inodes, and the free ones.
    pub inodes: (u64, u64),
}

/// The volumes of a node. It checks no rights: see [`VolumeName::repository`].
pub struct VolumeService {
    /// For a caller to hold while it chooses a free volume and mounts it.
    pub choosing: tokio::sync::Mutex<()>,
    host: Arc<Host>,
    registry: Registry,
    directory: PathBuf,
    default_size: u64,
    /// The volumes that are mounted or being changed on this host.
    locals: Mutex<BTreeMap<VolumeName, Arc<Local>>>,
    snapshot_lists: KeptLists<Arc<[Snapshot]>>,
}

impl VolumeService {
    /// Starts the service, and continues the mounts of the previous node.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn start(parts: Parts<'_>) -> BoxFuture<'_, Result<Arc<Self>, Error>> {
        Box::pin(async move {
            let Parts { runtime, volumes, registry, daemon, directory, default_size, own_command, metrics } =
                parts;
            let directory = canonical(&runtime, &directory).await?;
            let programs = Programs { runtime: runtime.clone(), own_command };
            let host =
                Arc::new(Host { runtime, volumes, daemon, programs, metrics: Metrics::register(metrics) });
            let service = Arc::new(Self {
                choosing: tokio::sync::Mutex::default(),
                host,
                registry,
                directory,
                default_size,
                locals: Mutex::default(),
                snapshot_lists: KeptLists::default(),
            });
            service.host.volumes.serve_calls(Arc::new(Calls(Arc::downgrade(&service))));
            service.resume().await?;
            let mut ticks = (0..TICKS_PER_TABLE).cycle();
            Worker::every(&service.host.runtime, "checking mounted volumes", TICK)
                .spawn(&service, move |service| check(service, ticks.next() == Some(0)));
            Ok(service)
        })
    }

    async fn resume(&self) -> Result<(), Error> {
        let (disk, directory) = (self.host.runtime.disk.clone(), self.directory.clone());
        let list = move || match disk.list(&directory) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
            other => other,
        };
        let mut connections = self.host.daemon.resumed(CONNECTION_PREFIX).await;
        for entry in on_disk(&self.host.runtime, format!("list {}", self.directory.display()), list).await? {
            let Some(name) = entry.name.to_str().and_then(|name| VolumeName::parse(name).ok()) else {
                continue;
            };
            let prefix = format!("{CONNECTION_PREFIX}{name}/");
            let own = connections.extract_if(.., |held| held.name().starts_with(&prefix));
            let own = own.map(|held| (held.name()[prefix.len()..].to_owned(), held)).collect();
            let local = self.local(&name);
            local.report(local.resume(own).await);
        }
        for held in connections {
            held.close().await;
        }
        Ok(())
    }

    /// Makes what was written so far durable. The mounts stay, and wait for the next node.
    pub fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let sync = async {
                for local in self.all_locals().into_iter().filter(|local| local.is_attached()) {
                    local.report(local.sync().await);
                }
            };
            let _: Result<(), _> = timeout(&*self.host.runtime.clock, STOP_PATIENCE, sync).await;
        })
    }

    /// Whether the members of a cluster know the volumes.
    #[must_use]
    pub fn scope(&self) -> Scope {
        self.host.volumes.scope()
    }

    /// The id of this node, as in the holder of a volume.
    #[must_use]
    pub fn node_id(&self) -> String {
        self.host.volumes.node().id
    }

    /// All volumes by name. Waits for nothing.
    pub async fn list(&self) -> Result<Vec<Status>, Error> {
        Ok(self.host.volumes.list().await?.into_iter().map(|volume| self.status(volume)).collect())
    }

    /// One volume. Waits for nothing.
    pub async fn inspect(&self, name: &VolumeName) -> Result<Status, Error> {
        Ok(self.status(self.host.volumes.inspect(name).await?))
    }

    /// Creates a volume. One that starts from an image gets its files with [`VolumeService::fill`], or else when it is
    /// first mounted.
    pub fn create<'a>(
        self: &'a Arc<Self>,
        name: &'a VolumeName,
        request: CreateRequest,
    ) -> BoxFuture<'a, Result<Status, Error>> {
        Box::pin(async move {
            let CreateRequest { size, access, source, labels } = request;
            let (service, options) = (self.clone(), BTreeMap::new());
            let is_copy = matches!(source, Source::Snapshot(_) | Source::Volume(_));
            let size = size.unwrap_or(if is_copy { 0 } else { self.default_size });
            let mut new = NewVolume { name: name.clone(), size, access, options, labels, from: None };
            self.to_the_end(async move {
            let mut temporary = None;
            match source {
                Source::Empty => {}
                Source::Snapshot(snapshot) => new.from = Some(snapshot),
                Source::Image(caller, context, reference) => {
                    new.options
                        .insert(IMAGE_OPTION.to_owned(), service.pin(&caller, &context, &reference).await?);
                }
                Source::Volume(original) => {
                    let tag = format!("clone-{}", hex_id(&*service.host.runtime.entropy, 8));
                    let tag = Tag::parse(&tag).map_err(|error| Error::Failed(error.to_string()))?;
                    new.from = Some(temporary.insert(service.snapshot(&original, &tag).await?).name.clone());
                }
            }
            let created = service.host.volumes.create(new).await;
            if let Some(snapshot) = temporary
                && let Err(error) = service.remove_snapshot(&snapshot).await
            {
                tracing::warn!(snapshot = %snapshot.name, %error, "cannot remove the temporary snapshot of a clone");
            }
            Ok(service.status(created?))
        })
        .await
        })
    }

    /// The name of an image with its digest.
    async fn pin(
        &self,
        caller: &Caller,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<String, Error> {
        may_mount()?;
        let repository = &context.repository;
        match self.registry.gate(caller).resolve_image(context, reference, None).await {
            Ok(image) if image.is_encrypted() => Err(Error::Invalid(format!(
                "{repository} is encrypted, and a volume would store its files in plain text: decrypt the image first"
            ))),
            Ok(image) => Ok(format!("{}@{}", image.repository, image.digest)),
            Err(error) => Err(Error::Invalid(format!(
                "cannot start from {} of {repository}: {error}",
                reference.as_str()
            ))),
        }
    }

    /// Copies the files of its image into a volume that was just created. Does nothing for other volumes.
    pub fn fill<'a>(&'a self, volume: &'a Volume) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if !volume.options.contains_key(IMAGE_OPTION) {
                return Ok(());
            }
            let (local, volume) = (self.local(&volume.name), volume.clone());
            self.to_the_end(async move { local.fill(&volume).await }).await
        })
    }

    /// Mounts a volume for a user, and returns where it finds the files. May be repeated.
    pub fn mount<'a>(&'a self, name: &'a VolumeName, user: User) -> BoxFuture<'a, Result<PathBuf, Error>> {
        Box::pin(async move {
            may_mount()?;
            let local = self.local(name);
            self.to_the_end(async move { local.mount(user).await }).await
        })
    }

    /// Ends the use by a container. May be repeated.
    pub fn unmount_container<'a>(
        &'a self,
        name: &'a VolumeName,
        id: String,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let (local, container) = (self.local(name), User::Container { container: id });
            self.to_the_end(async move { local.unmount(|user| *user == container, false).await }).await
        })
    }

    /// Unmounts a volume from one directory, or from all. With `force`, a directory in use is unmounted too, and without
    /// a directory the containers are forgotten. May be repeated.
    pub fn unmount<'a>(
        &'a self,
        name: &'a VolumeName,
        directory: Option<&'a Path>,
        force: bool,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let directory = match directory {
                Some(directory) => Some(canonical(&self.host.runtime, directory).await?),
                None => None,
            };
            let matches = move |user: &User| match &directory {
                Some(directory) => user.directory() == Some(directory),
                None => force || user.directory().is_some(),
            };
            let local = self.local(name);
            self.to_the_end(async move { local.unmount(matches, force).await }).await
        })
    }

    /// The user that has the volume mounted at this directory.
    pub async fn user_at(&self, name: &VolumeName, directory: &Path) -> Result<Option<User>, Error> {
        let directory = canonical(&self.host.runtime, directory).await?;
        Ok(self.local(name).users().into_iter().find(|user| user.directory() == Some(&directory)))
    }

    /// Forgets the directories that were unmounted by hand, which also happens every few seconds.
    pub async fn forget_unmounted(&self) -> Result<(), Error> {
        for local in self.all_locals() {
            local.follow_table().await?;
        }
        Ok(())
    }

    /// The space in a volume that is mounted on this host.
    pub async fn space(&self, status: &Status) -> Result<Space, Error> {
        let point = status
            .mountpoint
            .clone()
            .ok_or_else(|| Error::Invalid("the volume is not mounted here".to_owned()))?;
        let printed = self.host.programs.run("stat", &[&"-fc", &"%S %b %a %c %d", &point]).await?;
        match printed.split(' ').map_while(|word| word.parse().ok()).collect::<Vec<u64>>()[..] {
            [block, all, free, inodes, free_inodes] => {
                Ok(Space { bytes: (block * all, block * free), inodes: (inodes, free_inodes) })
            }
            _ => Err(Error::Failed(format!("stat printed {printed:?}"))),
        }
    }

    /// Grows a volume. The host that has it mounted grows the file system, or else the next mount does.
    pub fn resize<'a>(&'a self, name: &'a VolumeName, size: u64) -> BoxFuture<'a, Result<Status, Error>> {
        Box::pin(async move {
            let (volume, local) = (self.host.volumes.resize(name, size).await?, self.local(name));
            self.to_the_end(async move { local.grow().await }).await?;
            Ok(self.status(volume))
        })
    }

    /// Removes a volume that is not in use; with `force`, any volume. Its snapshots stay.
    pub fn remove<'a>(&'a self, name: &'a VolumeName, force: bool) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if force {
                self.unmount(name, None, true).await?;
            }
            let local = self.local(name);
            let _change = local.begin_change().await?;
            refuse_if_used(&local)?;
            self.host.volumes.remove(name, force).await
        })
    }

    /// Stores a volume as it is now, with what the kernel of its holder has in its cache.
    pub fn snapshot<'a>(
        &'a self,
        name: &'a VolumeName,
        tag: &'a Tag,
    ) -> BoxFuture<'a, Result<Snapshot, Error>> {
        Box::pin(async move {
            let volumes = &self.host.volumes;
            if let Some(holder) = volumes.inspect(name).await?.holder {
                match volumes.call_holder(name, holder.token, Bytes::new()).await {
                    Ok(error) if !error.is_empty() => {
                        return Err(Error::Failed(String::from_utf8_lossy(&error).into_owned()));
                    }
                    // The cache of a holder that is gone is lost anyway.
                    Ok(_) | Err(Error::LeaseLost(_)) => {}
                    Err(error) => {
                        tracing::warn!(volume = %name, %error, "cannot sync a volume before its snapshot, which may lack the latest writes")
                    }
                }
            }
            volumes.snapshot(name, tag).await
        })
    }

    /// The snapshots of a volume, oldest first. The volume need not exist.
    pub async fn snapshots(&self, name: &VolumeName) -> Result<Vec<Snapshot>, Error> {
        self.host.volumes.snapshots(name).await
    }

    /// At most `limit` of [`VolumeService::snapshots`]. `after` is the `next` of the previous page: `MILLISECONDS:TAG`.
    pub async fn snapshot_page(
        &self,
        name: &VolumeName,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Page<Snapshot>, Error> {
        let clock = &*self.host.runtime.clock;
        let key = |cursor: &str| format!("{name} {cursor}");
        let all = match after.and_then(|after| self.snapshot_lists.take(clock, &key(after))) {
            Some(all) => all,
            None => self.snapshots(name).await?.into(),
        };
        let mut rest = &all[..];
        if let Some(after) = after {
            let last = after.split_once(':').and_then(|(ms, tag)| Some((ms.parse::<u64>().ok()?, tag)));
            let Some(last) = last else {
                return Err(Error::Invalid("`after` must be the `next` of the previous page".to_owned()));
            };
            rest = &all[all.partition_point(|one| (one.created_ms, one.name.reference.as_str()) <= last)..];
        }
        let items = Vec::from_iter(rest.iter().take(limit).cloned());
        let mut next = None;
        if rest.len() > limit
            && let Some(last) = items.last()
        {
            let cursor = format!("{}:{}", last.created_ms, last.name.reference.as_str());
            self.snapshot_lists.keep(clock, key(&cursor), all.clone(), all.len());
            next = Some(cursor);
        }
        Ok(Page { items, next })
    }

    /// Removes the tag of a snapshot, and with its last tag the snapshot.
    pub async fn remove_snapshot(&self, snapshot: &Snapshot) -> Result<(), Error> {
        let SnapshotName { repository, reference } = &snapshot.name;
        let is_other_name = |other: &Snapshot| other.digest == snapshot.digest && other.name != snapshot.name;
        let removed = match reference {
            Reference::Tag(tag) if self.snapshots(&snapshot.volume).await?.iter().any(is_other_name) => {
                self.registry.deleter().delete_tag(repository, tag).await
            }
            _ => self.registry.deleter().delete_manifest(repository, &snapshot.digest).await,
        };
        removed.map_err(|error| Error::Failed(format!("cannot remove {}: {error}", snapshot.name)))
    }

    /// Replaces the content of a volume that is not in use.
    pub fn restore<'a>(
        &'a self,
        name: &'a VolumeName,
        snapshot: &'a SnapshotName,
    ) -> BoxFuture<'a, Result<Status, Error>> {
        Box::pin(async move {
            let local = self.local(name);
            let _change = local.begin_change().await?;
            refuse_if_used(&local)?;
            Ok(self.status(self.host.volumes.restore(name, snapshot).await?))
        })
    }

    fn status(&self, volume: Volume) -> Status {
        let local = self.locals.lock().get(&volume.name).cloned();
        let mounts = local.as_ref().map(|local| local.users()).unwrap_or_default();
        let mountpoint =
            local.as_ref().filter(|_| !mounts.is_empty()).map(|local| local.files(volume.access));
        Status {
            missing_chunks: self.host.volumes.missing_chunks(&volume.name),
            volume,
            scope: self.scope(),
            mounts,
            mountpoint,
            problem: local.and_then(|local| local.problem()),
        }
    }

    fn local(&self, name: &VolumeName) -> Arc<Local> {
        let new = || Arc::new(Local::new(self.host.clone(), &self.directory, name.clone()));
        self.locals.lock().entry(name.clone()).or_insert_with(new).clone()
    }

    fn all_locals(&self) -> Vec<Arc<Local>> {
        self.locals.lock().values().cloned().collect()
    }

    async fn to_the_end<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        let (done, result) = tokio::sync::oneshot::channel();
        self.host.runtime.spawn("change a volume", async move {
            if let Err(Err(error)) = done.send(work.await) {
                tracing::warn!(%error, "a change of a volume failed after its caller had disconnected");
            }
        });
        result.await.unwrap_or_else(|_| Err(Error::Unavailable("the node is stopping".to_owned())))
    }
}

fn may_mount() -> Result<(), Error> {
    if !cfg!(target_os = "linux") {
        return Err(Error::Unsupported(dockless_fuse::NEEDS_LINUX.to_owned()));
    }
    if rustix::process::geteuid().is_root() {
        return Ok(());
    }
    Err(Error::Unsupported(
        "only a node that runs as root can mount volumes: start it with `sudo`, or with the systemd drop-in \
         volumes.conf"
            .to_owned(),
    ))
}

fn refuse_if_used(local: &Local) -> Result<(), Error> {
    let (users, name) = (local.users(), local.name.clone());
    if users.is_empty() {
        return Ok(());
    }
    let mut node = format!("this host, by {}", users::describe(&users));
    if users.iter().any(|user| user.directory().is_none()) {
        node.push_str(&format!(" (after a crash of the engine: `dockless volume unmount {name} --force`)"));
    }
    Err(Error::Held { name, node })
}

/// Checks each local volume in a task of its own, and forgets those that are idle.
async fn check(service: Arc<VolumeService>, reads_table: bool) -> Result<(), Infallible> {
    service.locals.lock().retain(|_, local| {
        let is_needed = Arc::strong_count(local) > 1 || !local.is_idle();
        if !is_needed {
            local.remove_directory();
        }
        is_needed
    });
    let (runtime, locals) = (&service.host.runtime, service.all_locals());
    let table = if reads_table && !locals.is_empty() { mount_table::read(runtime).await.ok() } else { None };
    for local in locals {
        let differs = table.as_ref().is_some_and(|table| local.differs_from(table));
        runtime.spawn("check a volume", async move {
            if differs {
                local.report(local.follow_table().await);
            }
            local.report(local.check().await);
        });
    }
    Ok(())
}

/// Answers the other nodes. An empty request asks for a sync, and is answered with the message of its error. All others
/// are for the server of a shared volume.
struct Calls(Weak<VolumeService>);

#[async_trait]
impl HolderService for Calls {
    async fn call(&self, name: &VolumeName, _: u64, request: Bytes) -> Bytes {
        let Some(local) = self.0.upgrade().map(|service| service.local(name)) else { return Bytes::new() };
        if request.is_empty() {
            return local.sync().await.err().map(|error| error.to_string()).unwrap_or_default().into();
        }
        local.server.send(request).await.unwrap_or_default()
    }
}
