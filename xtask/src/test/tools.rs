//! Clients that are Go modules, at the versions that `tests/clients/go.mod` pins, and packages from PyPI: in
//! `target/tools`.

use std::path::Path;

use crate::program::Program;

/// Which module builds which tools. Several modules, because tools in one module share their dependencies' versions.
const USUAL: (&str, &[&str]) = ("tests/clients", &["crane", "oras", "regctl"]);
const HEAVY: (&str, &[&str]) = ("tests/clients/heavy", &["cosign", "helm", "notation"]);
const REGISTRIES: (&str, &[&str]) = ("xtask/peers", &["registry"]);

/// Without inlining and debug information, which take compile time and change nothing that is tested.
const GO_BUILD: [&str; 6] =
    ["build", "-trimpath", "-buildvcs=false", "-gcflags=all=-l -dwarf=false", "-ldflags=-s -w", "-o"];

/// A client of object storage, and a server that others wrote, with the packages that it needs as a program.
const OBJECTS: &[&str] = &["boto3==1.45.7", "moto[s3]==5.2.7", "flask==3.1.3", "flask-cors==6.0.5"];

/// An NDN library that others wrote.
const NDN: &[&str] = &["python-ndn==0.5.2"];

/// The schemas of Kubernetes, with a program that checks resources against them.
const SCHEMAS: &[&str] = &["kubernetes-validate==1.37.0"];

/// Builds the tools; Go's own cache makes a second call cheap.
pub(crate) fn build(root: &Path, target: &Path) -> Result<(), String> {
    let folder = target.join("tools");
    for (module, names) in [USUAL, HEAVY, REGISTRIES] {
        let mut output = folder.clone().into_os_string();
        output.push("/"); // a slash makes it a folder to fill
        Program::new("go", "Go 1.26 or newer; Debian 12's is too old")
            .arguments(GO_BUILD)
            .arguments([output])
            .arguments(["tool"])
            .within(&root.join(module))
            .run()?;
        if let Some(lost) = names.iter().find(|name| !folder.join(name).is_file()) {
            return Err(format!("{module}/go.mod built no {lost}: its tool line is missing"));
        }
    }
    python(&folder.join("python"))?;
    actool(&folder)
}

/// Installs packages from PyPI into an environment of their own.
fn python(folder: &Path) -> Result<(), String> {
    Program::new("python3", "Debian's packages python3 and python3-venv")
        .arguments(["-m", "venv"])
        .arguments([folder])
        .run()?;
    Program::new(&folder.join("bin/python").display().to_string(), "Debian's package python3-venv")
        .arguments(["-m", "pip", "install", "--quiet", "--disable-pip-version-check"])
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
