//! Which build this is, and from which one a data directory was upgraded.

use std::path::Path;
use std::sync::OnceLock;

use dockless_runtime::disk::{read_file, write_file_durable};
use dockless_runtime::{Disk, Runtime};
use dockless_store::DataDirectory;

/// The commit that the program was built from, if its source had one. Set once by `main`.
pub static COMMIT: OnceLock<&str> = OnceLock::new();

/// The file with the earlier build, the time of the upgrade, and the release that it led to.
const FILE: &str = "upgraded";
const FILE_BYTES_MAX: usize = 256;

/// For how long after an upgrade its steps are shown: 30 days.
const SHOWN_FOR_MS: u64 = 30 * 24 * 3_600_000;

/// The release that did not record its own name in [`FILE`].
const FIRST_RELEASE: &str = "0.2.0";

/// The releases with steps for their upgrade, newest first.
const EARLIER_RELEASES: [&str; 3] = ["0.4.0", "0.3.0", FIRST_RELEASE];

/// The development builds, which called themselves 0.1.0, newest first, each with a file that it was the first to create.
const DEVELOPMENT_BUILDS: [(&str, &str); 3] =
    [("b0a1575a", "ballast"), ("19208d8d", "mounts.socket"), ("c11e55f", "ledger")];

/// The releases and development builds with steps for their upgrade, newest first.
pub fn earlier_builds() -> impl Iterator<Item = &'static str> {
    EARLIER_RELEASES.into_iter().chain(DEVELOPMENT_BUILDS.map(|(build, _)| build))
}

/// The last upgrade of a data directory.
struct Upgrade {
    from: String,
    at_ms: u64,
    to: String,
}

impl Upgrade {
    fn read(disk: &dyn Disk, data: &Path) -> Option<Self> {
        let record = read_file(disk, &data.join(FILE), FILE_BYTES_MAX).ok()?;
        let mut words = std::str::from_utf8(&record).ok()?.split_whitespace();
        let (from, at_ms) = (words.next()?.to_owned(), words.next()?.parse().ok()?);
        Some(Self { from, at_ms, to: words.next().unwrap_or(FIRST_RELEASE).to_owned() })
    }
}

/// The one of [`earlier_builds`] whose steps concern a data directory, unless its upgrade was long ago. Blocks.
pub fn earlier_build(disk: &dyn Disk, data: &Path, now_ms: u64) -> Option<&'static str> {
    let name = match Upgrade::read(disk, data) {
        Some(last) if now_ms.saturating_sub(last.at_ms) < SHOWN_FOR_MS => last.from,
        Some(last) => last.to,
        None => DataDirectory::created_by(disk, data).or_else(|| {
            let found = DEVELOPMENT_BUILDS.into_iter().find(|(_, file)| disk.stat(&data.join(file)).is_ok());
            found.map(|(build, _)| build.to_owned())
        })?,
    };
    earlier_builds().find(|known| *known == name)
}

/// Records which earlier build has used the directory. Must come first, because this build creates the same files. Blocks.
pub(super) fn note_upgrade(runtime: &Runtime, data: &Path) {
    let (disk, now_ms, own) = (&*runtime.disk, runtime.clock.unix_ms(), env!("CARGO_PKG_VERSION"));
    let is_noted = Upgrade::read(disk, data).is_some_and(|last| last.to == own);
    let Some(build) = earlier_build(disk, data, now_ms).filter(|_| !is_noted) else { return };
    tracing::info!(
        "this node was upgraded from a build up to {build}; `dockless config` shows the steps that concern it"
    );
    let record = format!("{build} {now_ms} {own}\n");
    if let Err(error) = write_file_durable(disk, &data.join(FILE), record.as_bytes(), false) {
        tracing::warn!(%error, "cannot record the upgrade; `dockless config` may omit steps of docs/upgrade.md");
    }
}
