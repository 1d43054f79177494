//! `cargo xtask`: the project's checks, tests and benchmarks.

#![expect(
    clippy::disallowed_methods,
    reason = "a tool on the developer's machine: it reads the checkout and runs programs"
)]
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool")]

mod architecture;
mod bench;
mod binary;
mod build;
mod cross;
mod image;
mod linked;
mod package;
mod pages;
mod phases;
mod program;
mod release;
mod test;
mod tidy;
mod verify;
mod workspace;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use test::Share;

const USAGE: &str = "usage: cargo xtask <command>

  verify            reads only: format, tidy, licences and bans, clippy, generated pages, tests
  verify --changed[=COMMIT]
                    the same for the crates that the changes since COMMIT, or since the upstream branch, can affect
  verify --quick    without the tests
  verify --clients  with the real clients
  ci [code|clients]  the same without the tests of the short tier, which `.ci/run` has run before; or one half of it
  fix               writes: clippy's fixes, format, generated pages
  fix pages         writes only the generated pages
  tidy              layers, owners, names and documents, in a second
  test              the short tier: the crates' own tests, conformance, a few seeds, and one test of each feature
  test --all [CRATE] [FILTER]...
                    every test that needs no root, or some, in the optimised build that verify makes
  test [CRATE] [FILTER]...
                    some of those, in the build of `cargo build`. CRATE is a folder, such as swarm, or tests for the
                    tests of the real binary; a FILTER is a part of the names of tests
  test --clients [tests] [FILTER]...
                    with every real client; needs root, installs Debian packages and builds Go tools by name
  test --long [AREA [TEST]...]
                    faults: many seeds and kills, large swarms;
                    simulation: many seeds of whole swarms and clusters in one process;
                    planted [NAME]...: the seeds find each fault of simulation/planted/; edits the working tree;
                    upgrades [COMMIT]...: rolling upgrades under load from 8c74d0a2 (0.4.0); if named, the refusal of
                    dc6870ea (0.3.0) and the credentials of c11e55f;
                    docs: rustdoc finds no broken link;
                    volumes: databases on volumes under faults; needs root;
                    clients: real clients with large images and repositories; needs root;
                    kubernetes: the Helm chart on a real Kubernetes; needs root;
                    installs: the image and the package as they ship, and cargo install; needs root;
                    platforms: `cross`, then the arm64 binary under qemu
  cross [arm64|macos]  builds for arm64 and checks for macOS, with the oldest Rust that is supported; needs micromamba
  bench [KEY=VALUE]...  this registry against its peers, interleaved; writes docs/benchmarks/; most of an hour with rounds=1;
                    needs root. group=TITLE,… rounds=3 seconds=2 large_mib=1024 mbit=50 hosts=16 build=yes output=DIR
                    only=TEXT measures the rows with this text in their names
                    profile=dist measures what ships; profile=tune builds incrementally and with symbols, for a profiler
  image             the node as one container image for amd64 and arm64, target/image/dockless.tar, for docker load,
                    podman load and skopeo, and its static binaries beside it; no engine is needed to make them. --json
  package           the node as Debian packages with its service, manual and completions, target/package/
  release           both, the static binaries and the chart, with checksums, an SBOM and licence notices,
                    in target/dockless-VERSION/

These three build for each architecture whose compilers are installed, and take these arguments:
  --architecture=NAME  build for amd64 or arm64, and fail without its compilers; can be repeated
  --binary=FILE        take this binary instead of building; once for each architecture; not for a release
  --profile=NAME       build in less time, with release or dev; a release takes only the former";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let root = root();
    let outcome = match words.as_slice() {
        ["verify" | "ci" | "fix", ..] | ["test", "--all" | "--clients" | "--clients=all" | "--long", ..]
            if !build::is_checked(&root) =>
        {
            build::rerun_checked(&root, &words)
        }
        ["verify", rest @ ..] => verify::run(&root, rest, Share::All),
        ["ci"] => verify::run(&root, &["--clients"], Share::Rest),
        ["ci", "code"] => verify::run(&root, &[], Share::Rest),
        ["ci", "clients"] => test::run_clients(&root),
        ["fix"] => verify::fix(&root),
        ["fix", "pages"] => verify::write_pages(&root),
        ["tidy"] => tidy::run(&root),
        ["test", "--long", rest @ ..] => test::long::run(&root, rest),
        ["test", rest @ ..] => test::run(&root, rest),
        ["cross", rest @ ..] => cross::run(&root, rest),
        ["bench", rest @ ..] => bench::run(&root, rest),
        ["image", rest @ ..] => test::target(&root).and_then(|target| image::run(&root, &target, rest)),
        ["package", rest @ ..] => test::target(&root).and_then(|target| package::run(&root, &target, rest)),
        ["release", rest @ ..] => test::target(&root).and_then(|target| release::run(&root, &target, rest)),
        [] | ["help" | "--help" | "-h"] => {
            println!("{USAGE}");
            Ok(())
        }
        other => Err(format!("unknown command: {}\n\n{USAGE}", other.join(" "))),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // The error is empty if it was already printed in a summary.
            if !error.is_empty() {
                eprintln!("{error}");
            }
            ExitCode::FAILURE
        }
    }
}

/// The root of the checkout that contains this crate.
fn root() -> PathBuf {
    let own = Path::new(env!("CARGO_MANIFEST_DIR"));
    own.parent().unwrap_or(own).to_path_buf()
}
