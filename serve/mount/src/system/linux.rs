//! Mounts, device files and the page cache on Linux. All calls block.

#![expect(clippy::disallowed_methods, reason = "mount points are not data, and cannot be simulated")]

use std::ffi::CString;
use std::path::Path;
use std::process::Command;
use std::{fs, io};

use rustix::fs::{Advice, AtFlags, CWD, FileType, FsWord, Mode, OFlags, StatxFlags};
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_bind, mount_change};

/// The type of a FUSE file system in `statfs`.
const FUSE_MAGIC: FsWord = 0x6573_5546;

pub(crate) fn mount_overlay(source: &str, target: &Path, options: &str, read_only: bool) -> io::Result<()> {
    let flags = if read_only { MountFlags::RDONLY } else { MountFlags::empty() };
    Ok(mount(source, target, "overlay", flags, &*CString::new(options)?)?)
}

pub(crate) fn mount_private_tmpfs(target: &Path) -> io::Result<()> {
    mount("dockless", target, "tmpfs", MountFlags::empty(), c"mode=700")?;
    Ok(mount_change(target, MountPropagationFlags::PRIVATE)?)
}

/// Binds `source` without the mounts below it.
pub(crate) fn bind_privately(source: &Path, target: &Path) -> io::Result<()> {
    mount_bind(source, target)?;
    Ok(mount_change(target, MountPropagationFlags::PRIVATE)?)
}

/// Linux mounts EROFS from a file since 6.12, and through a loop device since 6.4. With direct I/O, the page cache has no
/// second copy of each file as part of the device.
pub(crate) fn mount_erofs(device: &Path, target: &Path) -> io::Result<()> {
    let mounted = match mount(device, target, "erofs", MountFlags::RDONLY, c"directio") {
        Err(rustix::io::Errno::INVAL) => mount(device, target, "erofs", MountFlags::RDONLY, None),
        mounted => mounted,
    };
    match mounted {
        Err(rustix::io::Errno::NOTBLK) => {}
        mounted => return Ok(mounted?),
    }
    let output = Command::new("losetup")
        .args(["--find", "--show", "--read-only", "--direct-io=on"])
        .arg(device)
        .output()?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned()));
    }
    let looped = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    let mounted = mount(&looped, target, "erofs", MountFlags::RDONLY, None);
    // A device in use is detached when its file system is unmounted.
    Command::new("losetup").args(["--detach", &looped]).output()?;
    Ok(mounted?)
}

/// Whether something is mounted on `path`. It does not wait for a FUSE server.
pub(crate) fn is_mount_point(path: &Path) -> bool {
    let device = |path: &Path| {
        let found = rustix::fs::statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::empty()).ok()?;
        Some((found.stx_dev_major, found.stx_dev_minor))
    };
    device(path).is_some_and(|own| Some(own) != path.parent().and_then(device))
}

/// Whether `path` is a FUSE mount that its server answers for. Blocks while the server hangs.
pub(crate) fn is_served(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|found| found.f_type == FUSE_MAGIC)
}

pub(crate) fn mount_table() -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read("/proc/self/mountinfo")?).into_owned())
}

/// Creates an empty file, a pipe or a device, without permissions. The type is that in `mode`.
pub(crate) fn create_node(path: &Path, mode: u32, device: u32) -> io::Result<()> {
    Ok(rustix::fs::mknodat(CWD, path, FileType::from_raw_mode(mode), Mode::empty(), device.into())?)
}

pub(crate) fn sync_file_system(directory: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(fs::File::open(directory)?)?)
}

/// Advises the kernel to drop the clean pages of a file.
pub(crate) fn drop_cached_pages(path: &Path) {
    let _: Result<(), _> = rustix::fs::open(path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())
        .and_then(|file| rustix::fs::fadvise(file, 0, None, Advice::DontNeed));
}
