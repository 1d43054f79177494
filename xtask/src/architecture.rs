//! The processors for which the image and the packages are made, and their compilers.

use std::path::Path;

use crate::program::Program;

/// A processor architecture of Linux.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Architecture {
    /// Its name in images and in Debian.
    pub(crate) name: &'static str,
    /// Its name in compilers.
    processor: &'static str,
    /// Its number in ELF files.
    pub(crate) machine: u16,
}

impl Architecture {
    pub(crate) const AMD64: Self = Self { name: "amd64", processor: "x86_64", machine: 62 };
    pub(crate) const ARM64: Self = Self { name: "arm64", processor: "aarch64", machine: 183 };
    pub(crate) const ALL: [Self; 2] = [Self::AMD64, Self::ARM64];

    pub(crate) fn named(name: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|one| one.name == name);
        found.ok_or_else(|| format!("unknown architecture {name:?}; there are amd64 and arm64"))
    }

    /// The one for which cargo builds without `--target`.
    pub(crate) fn own() -> Result<Self, String> {
        let host = rustc().arguments(["--print=host-tuple"]).output()?;
        let found = Self::ALL.into_iter().find(|one| one.target() == host.trim());
        found
            .ok_or_else(|| format!("cannot build on {}: use Linux with glibc on amd64 or arm64", host.trim()))
    }

    /// The target of rustc.
    pub(crate) fn target(self) -> String {
        format!("{}-unknown-linux-gnu", self.processor)
    }

    /// Debian's name of a program of gcc or binutils, on a machine of any architecture.
    pub(crate) fn tool(self, name: &str) -> String {
        format!("{}-linux-gnu-{name}", self.processor)
    }

    /// The program that runs its binaries on other machines.
    pub(crate) fn emulator(self) -> String {
        format!("qemu-{}-static", self.processor)
    }

    /// Where Debian has its C library on other machines.
    pub(crate) fn libraries(self) -> String {
        format!("/usr/{}-linux-gnu", self.processor)
    }

    /// What to install to build for it on a machine of another architecture; `None` if all is there.
    pub(crate) fn missing_compiler(self) -> Option<String> {
        let (target, mut steps) = (self.target(), Vec::new());
        let library = rustc().arguments(["--print=target-libdir", "--target", &target]).output();
        if !library.is_ok_and(|path| Path::new(path.trim()).is_dir()) {
            steps.push(format!("`rustup target add {target}`"));
        }
        let libc = Program::new(&self.tool("gcc"), "").arguments(["-print-file-name=libc.a"]).output();
        if !libc.is_ok_and(|path| path.starts_with('/')) {
            let (processor, name) = (self.processor.replace('_', "-"), self.name);
            steps.push(format!("`apt install gcc-{processor}-linux-gnu libc6-dev-{name}-cross`"));
        }
        (!steps.is_empty()).then(|| format!("run {}", steps.join(" and ")))
    }
}

fn rustc() -> Program {
    Program::new(&std::env::var("RUSTC").unwrap_or_else(|_| "rustc".to_owned()), "Rust (rustup)")
}
