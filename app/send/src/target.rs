//! The container engine of a machine, driven by its own command line program.

use std::sync::atomic::Ordering;

use dockless_config::failure::Failure;
use dockless_engines::{TaggedName, choose_namespace, reported_failure};
use dockless_oci::{Digest, Platform};

use crate::background::message;
use crate::codec::Codec;
use crate::image::{Image, parse_platform};
use crate::receiver::RECEIVER_PROTOCOL;
use crate::shell::{CommandError, Shell};
use crate::ssh::quoted;
use crate::store::{
    EngineKind, FOREIGN_NAMESPACES, KUBERNETES, Store, StoreChoice, Survey, is_same_repository,
};

/// The first docker that reads zstd.
const DOCKER_WITH_ZSTD: u32 = 23;

/// The engine that gets the images of a run on one machine.
pub struct Target<'a> {
    pub(crate) shell: &'a Shell,
    pub(crate) kind: EngineKind,
    pub(crate) uses_sudo: bool,
    /// The beginning of its commands, such as `docker` or `ctr -n k8s.io`.
    pub(crate) program: String,
    pub(crate) platform: Platform,
    /// Whether it keeps manifests and compressed layers, as containerd does, also below docker.
    pub(crate) keeps_blobs: bool,
    /// Whether it reads layers and archives that zstd has compressed.
    pub(crate) reads_zstd: bool,
    /// For containerd: the namespace, and the names of the images in it.
    pub(crate) namespace: Option<(String, Vec<String>)>,
    /// The programs that the machine has, of those that matter here.
    programs: Vec<String>,
}

impl<'a> Target<'a> {
    /// The engine of a machine for images with these names. One that does not work is an error: the user would not look
    /// for the image in the next.
    pub fn probe(shell: &'a Shell, choice: &StoreChoice, names: &[&TaggedName]) -> Result<Self, Failure> {
        let mut store = Survey::take(shell)?.choose(shell, choice, names)?;
        let script = format!(
            "uname -m; for p in zstd gzip; do command -v $p >/dev/null && echo $p; done; \
             dockless receive speaks {RECEIVER_PROTOCOL} 2>/dev/null && echo dockless; true"
        );
        let answer = shell.ask(&script).map_err(|error| error.failure("cannot run a shell"))?;
        let (machine, mut programs) = answer.split_once('\n').unwrap_or_default();
        if shell.is_local() {
            programs = "";
        }
        let described = store.with_access(choice, |store| {
            let mut target = Self {
                shell,
                kind: store.kind,
                uses_sudo: store.uses_sudo,
                program: store.program(),
                platform: platform_of(machine, machine),
                keeps_blobs: store.kind.has_namespaces(),
                reads_zstd: true,
                namespace: None,
                programs: programs.lines().map(str::to_owned).collect(),
            };
            target.describe(store, machine, names).map(|()| target)
        });
        described.map_err(|error| {
            error.failure(&format!("{} does not answer", store.kind.name())).hint(
                "it must run, and the user needs access to it, or sudo without a password; `--into` chooses another engine",
            )
        })
    }

    /// Asks the engine what it is.
    fn describe(&mut self, store: &Store, machine: &str, names: &[&TaggedName]) -> Result<(), CommandError> {
        let engine = &self.program;
        match self.kind {
            EngineKind::Docker => {
                let answer = self.shell.ask(&format!(
                    r#"{engine} version -f "{{{{.Server.Version}}}} {{{{.Server.Arch}}}}" && {engine} info -f "{{{{.DriverStatus}}}}""#
                ))?;
                let mut words = answer.split_whitespace();
                let major = words.next().and_then(|version| version.split('.').next()?.parse::<u32>().ok());
                self.reads_zstd = major.is_some_and(|major| major >= DOCKER_WITH_ZSTD);
                self.platform = platform_of(words.next().unwrap_or(machine), machine);
                self.keeps_blobs = answer.contains("io.containerd.snapshotter");
            }
            EngineKind::Podman if store.uses_sudo => drop(self.shell.ask(&format!("{engine} --version"))?),
            EngineKind::Podman => {}
            EngineKind::Containerd | EngineKind::K3s | EngineKind::Rke2 => {
                let answer = self.shell.ask(&format!(
                    r#"all=$({engine} namespaces ls -q) && for n in $all; do {engine} -n $n images ls -q | sed "s/^/$n /"; done"#
                ))?;
                let images = answer.lines().filter_map(|line| line.split_once(' '));
                let images = images.filter(|(namespace, _)| !FOREIGN_NAMESPACES.contains(namespace));
                let images =
                    Vec::from_iter(images.map(|(namespace, name)| (namespace.to_owned(), name.to_owned())));
                let first = names.first().map(|name| complete_name(name)).unwrap_or_default();
                // Pods find an image only there, even if another namespace has got it by mistake.
                let is_of_pods = images.iter().any(|(namespace, held)| {
                    let held = TaggedName::parse(held).filter(|_| namespace == KUBERNETES);
                    held.is_some_and(|held| names.iter().any(|name| is_same_repository(name, &held)))
                });
                let namespace = store
                    .namespace
                    .as_deref()
                    .or(is_of_pods.then_some(KUBERNETES))
                    .unwrap_or_else(|| choose_namespace(&first, &images))
                    .to_owned();
                let names =
                    images.into_iter().filter(|image| image.0 == namespace).map(|image| image.1).collect();
                self.program = format!("{engine} -n {}", quoted(&namespace));
                self.namespace = Some((namespace, names));
            }
        }
        Ok(())
    }

    /// Whether the connection was lost, or the engine has stopped answering.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.shell.is_lost.load(Ordering::Relaxed)
    }

    pub(crate) fn has(&self, program: &str) -> bool {
        self.programs.iter().any(|own| own == program)
    }

    /// The best compression that the machine undoes, and the command before the engine that does so, if one is needed.
    pub(crate) fn codec(&self) -> (Codec, &'static str) {
        match self.kind {
            _ if self.shell.is_local() => (Codec::None, ""),
            _ if self.has("zstd") => (Codec::Zstd, "zstd -dcq | "),
            EngineKind::Docker if self.reads_zstd => (Codec::Zstd, ""),
            EngineKind::Docker | EngineKind::Podman => (Codec::Gzip, ""),
            _ if self.has("gzip") => (Codec::Gzip, "gzip -dc | "),
            _ => (Codec::None, ""),
        }
    }

    /// The command that writes an image as an archive.
    pub(crate) fn export_command(&self, image: &str) -> String {
        export_command(self.kind, &self.program, image)
    }

    /// The command that reads an archive.
    pub(crate) fn load_command(&self) -> String {
        let verb = if self.kind.has_namespaces() { "images import -" } else { "load -q" };
        format!("{} {verb}", self.program)
    }

    /// Gives a loaded image its name if it is complete, and removes its `temporary` one. Returns its id. `said` is the
    /// output of the load.
    pub(crate) fn publish(
        &self,
        image: &Image<'_>,
        manifest: &Digest,
        temporary: &str,
        said: &[u8],
    ) -> Result<Digest, Failure> {
        let engine = &self.program;
        if let Some(failure) = reported_failure(said) {
            self.discard(temporary);
            return Err(Failure::failed(format!(
                "{} cannot load the image: {}",
                self.kind.name(),
                message(failure.as_bytes())
            )));
        }
        let id = if self.keeps_blobs { manifest.clone() } else { image.id() };
        let (inspect, tag) = if self.kind.has_namespaces() {
            ("images ls name==", "images tag --force")
        } else {
            (r#"image inspect -f "{{.ID}}" "#, "tag")
        };
        let names = Vec::from_iter(self.names_for(image).iter().map(|name| quoted(name))).join(" ");
        let (hex, remove) = (id.hex(), self.remove_command(temporary));
        // Only the result counts: a concurrent transfer of the same image may have done these steps.
        let script = format!(
            r#"case $({engine} {inspect}{temporary}) in *{hex}*) for n in {names}; do {engine} {tag} {temporary} "$n"; done;; esac; {remove}; for n in {names}; do case $({engine} {inspect}"$n") in *{hex}*) ;; *) echo "$n does not lead to {hex}" >&2; exit 1;; esac; done"#
        );
        self.shell
            .run(&script)
            .map_err(|error| error.failure(&format!("{} cannot tag the image", self.kind.name())))?;
        Ok(id)
    }

    /// The names under which workloads may ask for an image.
    fn names_for(&self, image: &Image<'_>) -> Vec<String> {
        let name = &image.source.name;
        match self.kind {
            EngineKind::Containerd | EngineKind::K3s | EngineKind::Rke2 => vec![complete_name(name)],
            // For docker, a short name and its full one are the same. podman has both.
            EngineKind::Podman if !image.source.is_local_name && name.typed != name.complete => {
                vec![complete_name(name), name.to_string()]
            }
            EngineKind::Docker | EngineKind::Podman => vec![name.to_string()],
        }
    }

    /// Removes what a failed load has left. If that fails too, the next transfer of the image does it.
    pub(crate) fn discard(&self, temporary: &str) {
        let _ = self.shell.run(&self.remove_command(temporary));
    }

    fn remove_command(&self, name: &str) -> String {
        let verb = if self.kind.has_namespaces() { "images rm" } else { "rmi" };
        format!("{} {verb} {name} >/dev/null 2>&1", self.program)
    }
}

/// The command with which an `engine` writes an image as an archive.
pub(crate) fn export_command(kind: EngineKind, engine: &str, image: &str) -> String {
    if !kind.has_namespaces() {
        return format!("{engine} save {}", quoted(image));
    }
    // Without `--local`, ctr 2 may exit before a slow reader has the whole archive. ctr 1.6 lacks the option.
    format!(
        "{engine} images export $({engine} images export --help | grep -ow -m1 -e --local) - {}",
        quoted(image)
    )
}

/// A name as containerd has it.
pub(crate) fn complete_name(name: &TaggedName) -> String {
    format!("{}:{}", name.complete, name.tag)
}

/// The platform for a processor as Go or `uname -m` names it. `machine` is the output of the latter.
fn platform_of(processor: &str, machine: &str) -> Platform {
    let architecture = match processor {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "i386" | "i686" => "386",
        "loongarch64" => "loong64",
        "arm" | "armv6l" if machine == "armv6l" => "arm/v6",
        "arm" | "armv7l" | "armv8l" => "arm/v7",
        other => other,
    };
    parse_platform(&format!("linux/{architecture}")).unwrap_or_default()
}
