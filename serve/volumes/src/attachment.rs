//! A volume's lease as a block device of this host: the FUSE file, and the loop device over it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use dockless_fuse::{Errno, Held, MountOptions};
use dockless_runtime::OpenMode;
use dockless_runtime::disk::{read_kernel_file, write_all_at};
use dockless_volume::{BLOCK_BYTES, Device, Error, VolumeName};
use rustix::fs::{Mode, OFlags};
use tokio::sync::Notify;

use crate::block_file::BlockFile;
use crate::local::{Host, on_disk};

/// What the name of the FUSE file begins with.
pub(crate) const FILE_PREFIX: &str = "device-";

/// The most that the kernel caches of writes to a volume. With cgroup v1, an allocation in a full cgroup waits for pages
/// that are being written. If the node is in that cgroup and finds no clean pages, it waits for itself.
const DIRTY_BYTES_MAX: u64 = 32 << 20;

pub(crate) struct Attachment {
    /// Its name is unique among all hosts, which may be containers that share the loop devices.
    file: PathBuf,
    /// `None` if the lease has ended while the node was away. The kernel then gets errors.
    pub(crate) served: Option<Served>,
    pub(crate) loop_device: Option<PathBuf>,
    /// The size that the loop device has.
    pub(crate) size: u64,
}

pub(crate) struct Served {
    pub(crate) blocks: Arc<BlockFile>,
    /// Dropping this, as a stopping node does, keeps the connection open.
    close: Arc<Notify>,
}

impl Attachment {
    /// Nothing is attached yet, but [`Attachment::detach`] undoes each step of [`Attachment::attach`].
    pub(crate) fn new(file: PathBuf) -> Self {
        Self { file, served: None, loop_device: None, size: 0 }
    }

    /// What an earlier node has left.
    pub(crate) async fn find(host: &Host, file: PathBuf) -> Result<Self, Error> {
        Ok(Self { loop_device: find_loop_device(host, &file).await?, ..Self::new(file) })
    }

    /// Returns the loop device. `connection` is the name under which the next node finds the FUSE file.
    pub(crate) async fn attach(
        &mut self,
        host: &Host,
        name: &VolumeName,
        connection: &str,
        device: Arc<dyn Device>,
    ) -> Result<PathBuf, Error> {
        let (disk, file) = (host.runtime.disk.clone(), self.file.clone());
        let mount = move || {
            disk.open(&file, OpenMode::CreateNewPrivate)?;
            dockless_fuse::mount(&file, MountOptions { source: "volume", read_only: false, trusted: false })
        };
        let fuse = on_disk(&host.runtime, "mount the volume".to_owned(), mount).await?;
        let held =
            host.daemon.hold(connection, fuse).await.map_err(|error| Error::Failed(error.to_string()))?;
        self.size = device.size();
        self.serve(host, name, device, held);
        let block = BLOCK_BYTES.to_string();
        let attach = host
            .programs
            .run("losetup", &[&"-f", &"--show", &"-b", &block, &"--direct-io=on", &self.file])
            .await;
        let loop_device = attach.map_err(|error| match error {
            Error::Failed(message) => Error::Unsupported(format!(
                "volumes need loop devices: run `modprobe loop`, or give the container the host's /dev; {message}"
            )),
            other => other,
        })?;
        limit_dirty_pages(host, Path::new(&loop_device), true);
        Ok(self.loop_device.insert(loop_device.into()).clone())
    }

    pub(crate) fn serve(
        &mut self,
        host: &Host,
        name: &VolumeName,
        device: Arc<dyn Device>,
        held: Held,
    ) -> Arc<BlockFile> {
        let blocks =
            Arc::new(BlockFile::new(name.clone(), device, host.runtime.clock.clone(), host.metrics.clone()));
        let close = Arc::new(Notify::new());
        self.served = Some(Served { blocks: blocks.clone(), close: close.clone() });
        let (attached, file) = (host.metrics.attached.clone(), blocks.clone());
        host.runtime.spawn("serve a volume", async move {
            attached.inc();
            held.serve_on_own_thread(file, close.notified()).await;
            attached.dec();
        });
        blocks
    }

    /// Whether a file system or a program has the loop device, in any mount namespace.
    pub(crate) fn is_in_use(&self) -> bool {
        let open =
            |device| rustix::fs::open(device, OFlags::RDONLY | OFlags::EXCL | OFlags::CLOEXEC, Mode::empty());
        self.loop_device
            .as_ref()
            .is_some_and(|device| !matches!(open(device), Ok(_) | Err(Errno::NOENT | Errno::NXIO)))
    }

    /// Gives the loop device the size of the volume.
    pub(crate) async fn update_size(&mut self, host: &Host, size: u64) -> Result<(), Error> {
        if let Some(device) = &self.loop_device {
            // Showing the device makes the kernel ask for the size of its file.
            host.programs.run("losetup", &[device]).await?;
            host.programs.run("losetup", &[&"-c", device]).await?;
        }
        self.size = size;
        Ok(())
    }

    /// Removes the loop device and the file, and gives the lease back. The device is not in use.
    pub(crate) async fn detach(&mut self, host: &Host) -> Result<(), Error> {
        if let Some(device) = find_loop_device(host, &self.file).await? {
            limit_dirty_pages(host, &device, false);
            host.programs.run("losetup", &[&"-d", &device]).await?;
        }
        self.loop_device = None;
        dockless_fuse::detach(&self.file);
        // This also removes the copies of the mount in other namespaces.
        let _: Result<(), Errno> = rustix::fs::unlink(&self.file);
        let Some(Served { blocks, close }) = self.served.take() else { return Ok(()) };
        close.notify_one();
        match blocks.device.release().await {
            Err(Error::LeaseLost(_)) => Ok(()),
            other => other,
        }
    }
}

/// Sets or lifts the limit, which would outlast the attachment. Linux has it since 6.2.
fn limit_dirty_pages(host: &Host, device: &Path, is_limited: bool) {
    let directory = Path::new("/sys/block").join(device.file_name().unwrap_or_default()).join("bdi");
    let settings = match is_limited {
        true => [("strict_limit", 1), ("max_bytes", DIRTY_BYTES_MAX)],
        false => [("strict_limit", 0), ("max_ratio", 100)],
    };
    for (name, value) in settings {
        let file = host.runtime.disk.open(&directory.join(name), OpenMode::ReadWrite);
        if let Err(error) = file.and_then(|file| write_all_at(&*file, value.to_string().as_bytes(), 0)) {
            tracing::debug!(%error, name, "cannot limit the cache of a loop device");
        }
    }
}

/// `losetup --associated` would wait for the files of all other loop devices.
async fn find_loop_device(host: &Host, file: &Path) -> Result<Option<PathBuf>, Error> {
    let (disk, name) = (host.runtime.disk.clone(), file.file_name().unwrap_or_default().to_owned());
    let find = move || {
        let devices = Path::new("/sys/block");
        let found = disk.list(devices)?.into_iter().find(|device| {
            let file = read_kernel_file(&*disk, &devices.join(&device.name).join("loop/backing_file"), 8192);
            file.is_ok_and(|file| Path::new(file.trim_end()).file_name() == Some(&name))
        });
        Ok(found.map(|device| Path::new("/dev").join(device.name)))
    };
    on_disk(&host.runtime, "list the loop devices".to_owned(), find).await
}
