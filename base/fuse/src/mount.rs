//! Mounts and unmounts, directly as root and with `fusermount3` otherwise. All calls block.

use std::ffi::CString;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::fs::{FileType, Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags};

use crate::connection::Connection;
use crate::protocol::TRANSFER_BYTES_MAX;
use crate::{MountOptions, channel};

/// Mounts a new connection of the type `fuse.dockless`. The root of the file system must be of the same kind as
/// `target`: a directory or a regular file. Users of the mount wait until the connection is served.
///
/// # Errors
/// With a message that names the cause and the fix.
pub fn mount(target: &Path, options: MountOptions<'_>) -> io::Result<Connection> {
    if !rustix::process::geteuid().is_root() {
        return mount_as_user(target, options);
    }
    let device =
        rustix::fs::open("/dev/fuse", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty()).map_err(|error| {
            let fix = "run `modprobe fuse`, or give the container the device";
            io::Error::new(error.kind(), format!("cannot open /dev/fuse: {error}; {fix}"))
        })?;
    let kind = FileType::from_raw_mode(rustix::fs::stat(target)?.st_mode).as_raw_mode();
    let (descriptor, access) = (device.as_raw_fd(), "allow_other,default_permissions");
    let data = format!(
        "fd={descriptor},rootmode={kind:o},user_id=0,group_id=0,{access},max_read={TRANSFER_BYTES_MAX}"
    );
    let mut flags = MountFlags::empty();
    flags.set(MountFlags::RDONLY, options.read_only);
    flags.set(MountFlags::NOSUID | MountFlags::NODEV, !options.trusted);
    match rustix::mount::mount(options.source, target, "fuse.dockless", flags, &*CString::new(data)?) {
        Ok(()) => Ok(device.into()),
        Err(Errno::PERM) => Err(io::Error::new(
            ErrorKind::PermissionDenied,
            "this process may not mount: it needs the capability CAP_SYS_ADMIN",
        )),
        Err(error) => Err(error.into()),
    }
}

/// Unmounts any file system.
///
/// # Errors
/// `ResourceBusy` while it is in use, or another error.
pub fn unmount(target: &Path) -> io::Result<()> {
    if rustix::process::geteuid().is_root() {
        return Ok(rustix::mount::unmount(target, UnmountFlags::NOFOLLOW)?);
    }
    fusermount(&["-u"], target, Stdio::null())
}

/// Detaches everything that is mounted on `target`. That sends no request to a FUSE server, and its users keep it.
pub fn detach(target: &Path) {
    while rustix::mount::unmount(target, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW).is_ok() {}
}

fn mount_as_user(target: &Path, options: MountOptions<'_>) -> io::Result<Connection> {
    let (ours, theirs) = UnixStream::pair()?;
    let access = if options.read_only { "ro" } else { "rw" };
    // Without `default_permissions`: only this user can enter, and may read the files that belong to root.
    let list = format!("{access},max_read={TRANSFER_BYTES_MAX},subtype=dockless,fsname={}", options.source);
    fusermount(&["-o", &list], target, OwnedFd::from(theirs).into())?;
    let (_, device) = channel::receive(ours.as_fd())?;
    device.map(Connection::from).ok_or_else(|| io::Error::other("fusermount3 sent no descriptor"))
}

/// Runs `fusermount3`, which sends the descriptor of a new mount to `socket`.
fn fusermount(arguments: &[&str], target: &Path, socket: Stdio) -> io::Result<()> {
    let mut command = Command::new("fusermount3");
    command.args(arguments).arg("--").arg(target).env("_FUSE_COMMFD", "0").stdin(socket);
    let output = command.output().map_err(|error| {
        io::Error::new(
            error.kind(),
            format!("cannot run fusermount3: {error}; install fuse3, or run this as root"),
        )
    })?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}
