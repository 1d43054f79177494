//! The docker and containerd of the client tests. Each series has a folder of programs among the tools, which the
//! tests put first on their `PATH`.

use std::fs;
use std::path::{Path, PathBuf};

use super::conda::{self, link};
use super::packages;
use crate::program::Program;

/// The variable that tells the tests which series to start.
pub(super) const VARIABLE: &str = "DOCKLESS_ENGINES";

/// Debian 12's runc cannot start the containers of Docker 29.
const CLIENTS: [&str; 4] = ["docker-cli=29", "docker-buildx=0.34", "docker-compose=5", "runc=1.4"];
const CLIENT_PROGRAMS: [&str; 4] = ["docker", "docker-buildx", "docker-compose", "runc"];
const CONTAINERD_PROGRAMS: [&str; 3] = ["containerd", "containerd-shim-runc-v2", "ctr"];

/// The module of Docker 29.6. Its version is set at link time, because clients read it from the API.
const MOBY: &str = "github.com/moby/moby/v2";
const MOBY_VERSION: &str = "v2.0.0-beta.18";
const DOCKER_VERSION: &str = "29.6.0-dev";
const CONTAINERD: &str = "github.com/containerd/containerd/v2";
const CONTAINERD_VERSION: &str = "v2.4.2";

/// A docker with the containerd of its time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Series {
    /// Debian 12's docker 20.10 and containerd 1.6.
    Docker20,
    /// Debian unstable's docker 28 and containerd 2. They need no compiler, so CI runs them.
    Docker28,
    /// Docker 29 and containerd 2.4, which take ten minutes to compile.
    Docker29,
}

impl Series {
    pub(super) const ALL: [Self; 3] = [Self::Docker20, Self::Docker28, Self::Docker29];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Docker20 => "20",
            Self::Docker28 => "28",
            Self::Docker29 => "29",
        }
    }

    /// Installs the programs below `tools`, unless they are there.
    pub(super) fn install(self, tools: &Path) -> Result<(), String> {
        let folder = tools.join(format!("engines-{}", self.name()));
        // Written last, so it tells what is installed completely.
        let stamp = folder.join("installed.txt");
        let wanted = format!("{} {MOBY_VERSION} {CONTAINERD_VERSION}", CLIENTS.join(" "));
        if fs::read_to_string(&stamp).is_ok_and(|installed| installed == wanted) {
            return Ok(());
        }
        let failed = |error: std::io::Error| format!("{}: {error}", folder.display());
        if folder.exists() {
            fs::remove_dir_all(&folder).map_err(failed)?;
        }
        fs::create_dir_all(&folder).map_err(failed)?;
        match self {
            // The tests find Debian 12's programs later on their `PATH`.
            Self::Docker20 => {}
            Self::Docker28 => {
                link_clients(tools, &folder)?;
                unpack_from_unstable(&folder)?;
            }
            Self::Docker29 => {
                link_clients(tools, &folder)?;
                install_modules(&folder)?;
            }
        }
        fs::write(&stamp, wanted).map_err(failed)
    }
}

fn link_clients(tools: &Path, folder: &Path) -> Result<(), String> {
    let environment = tools.join("conda-docker");
    conda::install(&environment, &CLIENTS)?;
    for program in CLIENT_PROGRAMS {
        link(&environment.join("bin").join(program), &folder.join(program))?;
    }
    Ok(())
}

/// Gives apt lists of its own, so that this machine's packages stay as they are.
fn unpack_from_unstable(folder: &Path) -> Result<(), String> {
    let failed = |error: std::io::Error| format!("{}: {error}", folder.display());
    let state = folder.join("apt");
    for name in ["lists/partial", "archives/partial", "packages"] {
        fs::create_dir_all(state.join(name)).map_err(failed)?;
    }
    let keyring = "/usr/share/keyrings/debian-archive-keyring.gpg";
    let source = format!("deb [signed-by={keyring}] {} unstable main\n", packages::mirror()?);
    fs::write(state.join("sources.list"), source).map_err(failed)?;
    fs::write(state.join("status"), "").map_err(failed)?;
    let settings = [
        ("Dir::Etc::sourcelist", state.join("sources.list")),
        ("Dir::Etc::sourceparts", PathBuf::from("-")),
        ("Dir::State::lists", state.join("lists")),
        ("Dir::State::status", state.join("status")),
        ("Dir::Cache", state.clone()),
    ];
    let settings = settings.map(|(name, path)| format!("--option={name}={}", path.display()));
    let apt = || Program::new("apt-get", "a Debian system").arguments(["--quiet"]).arguments(&settings);
    apt().arguments(["update"]).run()?;
    apt().arguments(["download", "docker.io", "containerd"]).within(&state.join("packages")).run()?;

    let root = folder.join("unstable");
    for package in fs::read_dir(state.join("packages")).map_err(failed)? {
        Program::new("dpkg-deb", "the Debian package dpkg")
            .arguments(["--extract"])
            .arguments([&package.map_err(failed)?.path(), &root])
            .run()?;
    }
    for program in CONTAINERD_PROGRAMS {
        link(&root.join("usr/bin").join(program), &folder.join(program))?;
    }
    for program in ["dockerd", "docker-proxy"] {
        link(&root.join("usr/sbin").join(program), &folder.join(program))?;
    }
    fs::remove_dir_all(&state).map_err(failed)
}

fn install_modules(folder: &Path) -> Result<(), String> {
    let install = |tags: &str, version: &str| {
        Program::new("go", "Go 1.26 or newer; Debian 12's is too old")
            .variable("CGO_ENABLED", "0")
            .variable("GOBIN", folder)
            .arguments(["install", "-trimpath", "-gcflags=all=-l -dwarf=false"])
            .arguments([format!("-tags={tags}"), format!("-ldflags=-s -w -X {version}")])
    };
    let version = format!("{MOBY}/dockerversion.Version={DOCKER_VERSION}");
    install("exclude_graphdriver_btrfs,exclude_graphdriver_zfs", &version)
        .arguments(["dockerd", "docker-proxy"].map(|name| format!("{MOBY}/cmd/{name}@{MOBY_VERSION}")))
        .run()?;
    let version = format!("{CONTAINERD}/version.Version={CONTAINERD_VERSION}");
    install("no_btrfs,no_zfs,no_devmapper,no_tracing", &version)
        .arguments(CONTAINERD_PROGRAMS.map(|name| format!("{CONTAINERD}/cmd/{name}@{CONTAINERD_VERSION}")))
        .run()
}
