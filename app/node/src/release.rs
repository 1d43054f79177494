//! Which build this is, and from which release a data directory was upgraded.

use std::path::Path;
use std::sync::OnceLock;

use dockless_runtime::{Disk, FormatError, Runtime, StateFile};
use dockless_store::DataDirectory;
pub use dockless_transport::{Incompatible, PREVIOUS_RELEASE, Protocol};

/// The commit that the program was built from, if its source had one. Set once by `main`.
pub static COMMIT: OnceLock<&str> = OnceLock::new();

const OWN_RELEASE: &str = env!("CARGO_PKG_VERSION");

/// For how long after an upgrade its steps are shown: 30 days.
const SHOWN_FOR_MS: u64 = 30 * 24 * 3_600_000;

/// The last upgrade of a data directory.
struct Upgrade {
    from: String,
    at_ms: u64,
    to: String,
}

impl Upgrade {
    fn file(data: &Path) -> StateFile<Self> {
        let encode = |Self { from, at_ms, to }: &Self| Ok(format!("{from} {at_ms} {to}\n").into_bytes());
        StateFile::with_format(data.join("upgraded"), 256, encode, Self::decode).public()
    }

    fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let (from, at_ms, to) = match Vec::from_iter(std::str::from_utf8(bytes)?.split_whitespace())[..] {
            [from, at_ms, to, ..] => (from, at_ms, to),
            // The first release did not record its own name.
            [from, at_ms] => (from, at_ms, "0.2.0"),
            _ => return Err("it is incomplete".into()),
        };
        Ok(Self { from: from.to_owned(), at_ms: at_ms.parse()?, to: to.to_owned() })
    }
}

/// The major and minor number of a release. `None`, which comes first, for the commit of a development build.
fn series(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// Whether a release is too old to work beside this one.
pub fn is_before_previous(release: &str) -> bool {
    series(release) < series(PREVIOUS_RELEASE)
}

/// The earlier release that was the last to use a data directory; `None` once this one has. Blocks.
pub fn pending_upgrade(disk: &dyn Disk, data: &Path) -> Option<String> {
    let last = match Upgrade::file(data).load(disk) {
        Ok(Some(upgrade)) => upgrade.to,
        _ if disk.stat(&data.join("format")).is_err() => return None,
        // Development builds recorded no release, and called themselves 0.1.0.
        _ => DataDirectory::created_by(disk, data).unwrap_or_else(|| "0.1.0".to_owned()),
    };
    (series(&last) < series(OWN_RELEASE)).then_some(last)
}

/// The earlier release from which a data directory will be upgraded, or was a short time ago. Blocks.
pub fn upgraded_from(disk: &dyn Disk, data: &Path, now_ms: u64) -> Option<String> {
    pending_upgrade(disk, data).or_else(|| {
        let last = Upgrade::file(data).load(disk).ok()??;
        (now_ms.saturating_sub(last.at_ms) < SHOWN_FOR_MS).then_some(last.from)
    })
}

/// Records that this release now uses the directory of an earlier one. Blocks.
pub(super) fn note_upgrade(runtime: &Runtime, data: &Path) {
    let Some(from) = pending_upgrade(&*runtime.disk, data) else { return };
    tracing::info!("this node was upgraded from {from}; `dockless config` shows the steps that concern it");
    let upgrade = Upgrade { from, at_ms: runtime.clock.unix_ms(), to: OWN_RELEASE.to_owned() };
    if let Err(error) = Upgrade::file(data).save(&*runtime.disk, &upgrade) {
        tracing::warn!(%error, "cannot record the upgrade; `dockless config` shows its steps for longer");
    }
}
