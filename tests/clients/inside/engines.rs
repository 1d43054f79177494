//! Which docker and containerd the tests start. `cargo xtask test --long engines` chooses others than CI's.

use std::path::PathBuf;

use super::sandbox::tools;

/// The major version of docker.
pub(crate) fn docker_version() -> u32 {
    std::env::var("DOCKLESS_ENGINES").map_or(28, |series| series.parse().expect("20, 28 or 29"))
}

/// Whether these are Debian 12's docker 20.10 and containerd 1.6, which lack containerd's image store and buildx.
pub(crate) fn are_old() -> bool {
    docker_version() == 20
}

/// The directory with their programs.
pub(crate) fn programs() -> PathBuf {
    let folder = tools().join(format!("engines-{}", docker_version()));
    assert!(
        folder.join("installed.txt").is_file(),
        "{} is missing or incomplete: `cargo xtask test --clients` or `--long engines` installs it",
        folder.display()
    );
    folder
}

/// A `PATH` with the engines, the other clients, and this machine's programs.
pub(crate) fn search_path() -> String {
    format!("{}:{}:/usr/sbin:/usr/bin:/sbin:/bin", programs().display(), tools().display())
}

/// Where a docker keeps its images.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ImageStore {
    /// containerd's content store, which keeps the bytes of an image.
    Containerd,
    /// overlay2, which keeps only the unpacked layers.
    Classic,
}

impl Default for ImageStore {
    fn default() -> Self {
        if are_old() { Self::Classic } else { Self::Containerd }
    }
}

impl ImageStore {
    /// The argument of dockerd that chooses this store.
    pub(crate) fn argument(self) -> &'static str {
        match self {
            Self::Containerd => "--feature=containerd-snapshotter=true",
            Self::Classic => "--storage-driver=overlay2",
        }
    }
}
