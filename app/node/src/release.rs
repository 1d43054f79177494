//! Which build this is, and from which one a data directory was upgraded.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::OnceLock;

use dockless_runtime::disk::{read_file, write_file_durable};
use dockless_runtime::{Disk, Runtime};
use dockless_store::DataDirectory;

/// The commit that the program was built from, if its source had one. Set once by `main`.
pub static COMMIT: OnceLock<&str> = OnceLock::new();

/// The file with the earlier build and the time of the upgrade.
const FILE: &str = "upgraded";
const FILE_BYTES_MAX: usize = 256;

/// For how long after an upgrade its steps are shown: 30 days.
const SHOWN_FOR_MS: u64 = 30 * 24 * 3_600_000;

/// The builds that called themselves 0.1.0, newest first, each with a file that it was the first to create.
pub const EARLIER_BUILDS: [(&str, &str); 3] =
    [("b0a1575a", "ballast"), ("19208d8d", "mounts.socket"), ("c11e55f", "ledger")];

/// The last of [`EARLIER_BUILDS`] that has used a data directory, unless its upgrade was long ago. Blocks.
pub fn earlier_build(disk: &dyn Disk, data: &Path, now_ms: u64) -> Option<&'static str> {
    let Ok(record) = read_file(disk, &data.join(FILE), FILE_BYTES_MAX) else {
        return by_its_files(disk, data);
    };
    let (build, upgraded_ms) = std::str::from_utf8(&record).ok()?.trim().split_once(' ')?;
    let is_recent = now_ms.saturating_sub(upgraded_ms.parse().ok()?) < SHOWN_FOR_MS;
    EARLIER_BUILDS.into_iter().map(|(known, _)| known).find(|known| *known == build && is_recent)
}

fn by_its_files(disk: &dyn Disk, data: &Path) -> Option<&'static str> {
    let (build, _) = EARLIER_BUILDS.into_iter().find(|(_, file)| disk.stat(&data.join(file)).is_ok())?;
    (!DataDirectory::names_its_release(disk, data)).then_some(build)
}

/// Records which earlier build has used the directory. Must come first, because this build creates the same files. Blocks.
pub(super) fn note_upgrade(runtime: &Runtime, data: &Path) {
    let (disk, path) = (&*runtime.disk, data.join(FILE));
    let is_first_start = disk.stat(&path).is_err_and(|error| error.kind() == ErrorKind::NotFound);
    let Some(build) = by_its_files(disk, data).filter(|_| is_first_start) else { return };
    tracing::info!(
        "this node was upgraded from a build up to {build}; `dockless config` shows the steps that concern it"
    );
    let record = format!("{build} {}\n", runtime.clock.unix_ms());
    if let Err(error) = write_file_durable(disk, &path, record.as_bytes(), false) {
        tracing::warn!(%error, "cannot record the upgrade; `dockless config` may omit steps of docs/upgrade.md");
    }
}
