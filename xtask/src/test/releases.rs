//! The binaries of earlier releases, and the tests that need them.

use std::fs;
use std::path::{Path, PathBuf};

use crate::program::Program;

/// Each commit with the filters of its tests.
pub(super) const RELEASES: [(&str, &[&str]); 3] = [
    // The previous release, 0.4.0, works beside this one.
    ("8c74d0a2", &["upgraded_under_load", "with_shared_accounts"]),
    // The one before it is refused.
    ("dc6870ea", &["upgrade::refusal::"]),
    // The credentials that this development build has stored stay valid.
    ("c11e55f", &["credentials_of_c11e55f"]),
];

/// The debug binary of a commit in the history of this repository. It is built once, and kept in `target/releases`.
pub(super) fn binary(root: &Path, target: &Path, commit: &str) -> Result<PathBuf, String> {
    let folder = target.join("releases").join(commit);
    let (binary, sources) = (folder.join("dockless"), folder.join("sources"));
    if binary.is_file() {
        return Ok(binary);
    }
    let failed = |error| format!("{}: {error}", folder.display());
    fs::create_dir_all(&sources).map_err(failed)?;
    let git = Program::new("git", "the Debian package git").within(root);
    git.arguments(["archive", commit, "--output"]).arguments([sources.join("all.tar")]).run()?;
    Program::new("tar", "the Debian package tar").within(&sources).arguments(["-xf", "all.tar"]).run()?;
    Program::cargo(&sources)
        .arguments(["build", "--locked", "--target-dir=target"])
        // The build is used once, and needs no lints.
        .variables([
            ("RUSTC_WORKSPACE_WRAPPER", ""),
            ("CARGO_INCREMENTAL", "0"),
            ("CARGO_PROFILE_DEV_DEBUG", "false"),
        ])
        .run()?;
    fs::rename(sources.join("target/debug/dockless"), &binary).map_err(failed)?;
    fs::remove_dir_all(&sources).map_err(failed)?;
    Ok(binary)
}
