//! Programs from conda-forge: those that Debian 12 lacks, and that would take minutes to build.

use std::fs;
use std::path::Path;

use crate::program::Program;

/// Installs the clients below `tools`. Two versions of cosign need two environments.
pub(crate) fn install_clients(tools: &Path) -> Result<(), String> {
    let (clients, cosign3) = (tools.join("conda-clients"), tools.join("conda-cosign3"));
    let packages = ["apptainer=1.4", "traefik=3", "ollama=0.24.0=cpu*", "cosign=2", "kubernetes-helm=3"];
    install(&clients, &packages)?;
    install(&cosign3, &["cosign=3"])?;
    link(&clients.join("bin/cosign"), &tools.join("cosign"))?;
    link(&clients.join("bin/helm"), &tools.join("helm"))?;
    link(&cosign3.join("bin/cosign"), &tools.join("cosign3"))
}

/// Makes `folder` an environment with these packages, unless it is one.
pub(super) fn install(folder: &Path, packages: &[&str]) -> Result<(), String> {
    // Written last, so it tells what is installed completely.
    let (stamp, wanted) = (folder.join("installed.txt"), packages.join("\n"));
    if fs::read_to_string(&stamp).is_ok_and(|installed| installed == wanted) {
        return Ok(());
    }
    Program::new("micromamba", "micromamba, which installs programs from conda-forge")
        .arguments(["create", "--quiet", "--yes", "--channel=conda-forge", "--prefix"])
        .arguments([folder])
        .arguments(packages)
        .run()?;
    fs::write(&stamp, wanted).map_err(|error| format!("{}: {error}", stamp.display()))
}

pub(super) fn link(program: &Path, name: &Path) -> Result<(), String> {
    Program::new("ln", "coreutils").arguments(["--symbolic", "--force"]).arguments([program, name]).run()
}
