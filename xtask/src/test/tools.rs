//! Clients that are Go modules, at the versions that `tests/clients/go.mod` pins, and packages from PyPI: in
//! `target/tools`.

use std::path::Path;

use crate::program::Program;

/// Without optimisation and debug information, which take compile time and change nothing that is tested.
const GO_BUILD: [&str; 6] =
    ["build", "-trimpath", "-buildvcs=false", "-gcflags=all=-N -l -dwarf=false", "-ldflags=-s -w", "-o"];

/// A client of object storage, and a server that others wrote, with the packages that it needs as a program.
const OBJECTS: &[&str] = &["boto3==1.45.7", "moto[s3]==5.2.7", "flask==3.1.3", "flask-cors==6.0.5"];

/// An NDN library that others wrote.
const NDN: &[&str] = &["python-ndn==0.5.2"];

/// The schemas of Kubernetes, with a program that checks resources against them.
const SCHEMAS: &[&str] = &["kubernetes-validate==1.37.0"];

/// Builds the tools; Go's own cache makes a second call cheap.
pub(crate) fn build(root: &Path, target: &Path) -> Result<(), String> {
    let folder = target.join("tools");
    build_module(&root.join("tests/clients"), &["crane", "notation", "oras", "regctl"], &folder)?;
    python(&folder.join("python"))?;
    actool(&folder)
}

/// Builds distribution 3, which takes minutes.
pub(crate) fn build_distribution(root: &Path, target: &Path) -> Result<(), String> {
    build_module(&root.join("xtask/peers"), &["registry"], &target.join("tools"))
}

/// Builds the tools of a Go module, which must have these `names` among them.
fn build_module(module: &Path, names: &[&str], folder: &Path) -> Result<(), String> {
    let mut output = folder.as_os_str().to_owned();
    output.push("/"); // a slash makes it a folder to fill
    Program::new("go", "Go 1.26 or newer; Debian 12's is too old")
        .arguments(GO_BUILD)
        .arguments([output])
        .arguments(["tool"])
        .within(module)
        .run()?;
    match names.iter().find(|name| !folder.join(name).is_file()) {
        Some(lost) => Err(format!("{}/go.mod built no {lost}: its tool line is missing", module.display())),
        None => Ok(()),
    }
}

/// Installs packages from PyPI into an environment of their own.
fn python(folder: &Path) -> Result<(), String> {
    Program::new("python3", "Debian's packages python3 and python3-venv")
        .arguments(["-m", "venv"])
        .arguments([folder])
        .run()?;
    Program::new(&folder.join("bin/python").display().to_string(), "Debian's package python3-venv")
        .arguments(["-m", "pip", "install", "--quiet", "--no-compile", "--disable-pip-version-check"])
        .arguments([OBJECTS, NDN, SCHEMAS].concat())
        .run()
}

/// Builds the reference tool of AppC from Debian's source package, which is older than Go's modules.
fn actool(folder: &Path) -> Result<(), String> {
    Program::new("go", "Go 1.26 or newer; Debian 12's is too old")
        .arguments(GO_BUILD)
        .arguments([folder.join("actool")])
        .arguments(["github.com/appc/spec/actool"])
        .variable("GO111MODULE", "off")
        .variable("GOPATH", "/usr/share/gocode")
        .run()
}
