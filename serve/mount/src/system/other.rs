//! Other systems, where no image is ever mounted.

use std::io;
use std::path::Path;

pub(crate) fn mount_overlay(_: &str, _: &Path, _: &str, _: bool) -> io::Result<()> {
    refuse()
}

pub(crate) fn mount_private_tmpfs(_: &Path) -> io::Result<()> {
    refuse()
}

pub(crate) fn bind_privately(_: &Path, _: &Path) -> io::Result<()> {
    refuse()
}

pub(crate) fn mount_erofs(_: &Path, _: &Path) -> io::Result<()> {
    refuse()
}

pub(crate) fn is_mount_point(_: &Path) -> bool {
    false
}

pub(crate) fn is_served(_: &Path) -> bool {
    false
}

pub(crate) fn mount_table() -> io::Result<String> {
    Ok(String::new())
}

pub(crate) fn create_node(_: &Path, _: u32, _: u32) -> io::Result<()> {
    refuse()
}

pub(crate) fn sync_file_system(_: &Path) -> io::Result<()> {
    refuse()
}

pub(crate) fn drop_cached_pages(_: &Path) {}

fn refuse() -> io::Result<()> {
    Err(io::Error::new(io::ErrorKind::Unsupported, dockless_fuse::NEEDS_LINUX))
}
