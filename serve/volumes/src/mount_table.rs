//! Reads the kernel's table of mounts. Unlike `stat`, that never waits for a file system.

use std::path::{Path, PathBuf};

use dockless_runtime::Runtime;
use dockless_runtime::disk::read_kernel_file;
use dockless_volume::Error;

/// The size of the table on a host with some hundred thousand mounts.
const BYTES_MAX: usize = 64 << 20;

/// The options by which ext4 shows that it takes no more writes. Newer kernels still say `rw` beside them.
const FAILED_OPTIONS: [&str; 3] = ["ro", "emergency_ro", "shutdown"];

/// The mounts. Later ones hide earlier ones.
pub(crate) struct MountTable(Vec<Mount>);

struct Mount {
    point: PathBuf,
    /// The number of the device.
    device: String,
    refuses_writes: bool,
}

impl MountTable {
    pub(crate) async fn read(runtime: &Runtime) -> Result<Self, Error> {
        if !cfg!(target_os = "linux") {
            // No volume is ever mounted there.
            return Ok(Self(Vec::new()));
        }
        let disk = runtime.disk.clone();
        let read = move || read_kernel_file(&*disk, Path::new("/proc/self/mountinfo"), BYTES_MAX);
        Ok(Self::parse(&crate::local::on_disk(runtime, "read the mount table".to_owned(), read).await?))
    }

    fn parse(text: &str) -> Self {
        let mount = |line: &str| {
            let [_, _, device, _, point, _] = line.splitn(6, ' ').collect::<Vec<_>>()[..] else {
                return None;
            };
            let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
            let point = escapes.iter().fold(point.to_owned(), |point, (from, to)| point.replace(from, to));
            let mut options = line.rsplit(' ').next()?.split(',');
            let refuses_writes = options.any(|option| FAILED_OPTIONS.contains(&option));
            Some(Mount { point: point.into(), device: device.to_owned(), refuses_writes })
        };
        Self(text.lines().filter_map(mount).collect())
    }

    /// What is mounted at this canonical path.
    fn find(&self, point: &Path) -> Option<&Mount> {
        self.0.iter().rfind(|mount| mount.point == point)
    }

    fn device(&self, point: &Path) -> Option<&str> {
        self.find(point).map(|mount| mount.device.as_str())
    }

    pub(crate) fn refuses_writes(&self, point: &Path) -> bool {
        self.find(point).is_some_and(|mount| mount.refuses_writes)
    }

    pub(crate) fn has(&self, point: &Path) -> bool {
        self.device(point).is_some()
    }

    /// Whether `target` shows the file system that is mounted at `source`.
    pub(crate) fn is_bound(&self, source: &Path, target: &Path) -> bool {
        self.device(source).is_some_and(|device| self.device(target) == Some(device))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_paths_and_stacked_mounts_are_understood() {
        let table = MountTable::parse(
            "1 0 7:1 / /a rw - ext4 /dev/loop1 rw\n2 0 7:1 /data /b\\040c\\134040 rw - ext4 /dev/loop1 rw\n\
             3 0 7:1 /data /d rw - ext4 /dev/loop1 rw\n4 3 0:9 / /d rw - tmpfs tmpfs rw\n",
        );
        let is_bound = |source, target| table.is_bound(Path::new(source), Path::new(target));
        assert!(is_bound("/a", "/b c\\040"));
        assert!(!is_bound("/a", "/d") && !is_bound("/none", "/other"));
    }

    #[test]
    fn a_failed_file_system_is_told_from_a_read_only_bind() {
        let table = MountTable::parse(
            "1 0 7:1 / /a ro - ext4 /dev/loop1 rw,errors=remount-ro\n\
             2 0 7:2 / /b rw - ext4 /dev/loop2 rw,errors=remount-ro,emergency_ro\n",
        );
        assert_eq!(["/a", "/b"].map(|point| table.refuses_writes(Path::new(point))), [false, true]);
    }
}
