//! The container engine of another machine, driven by its own command line program.

use std::str::FromStr;

use dockless_config::failure::{Failure, InvalidArgument};
use dockless_engines::{TaggedName, choose_namespace, reported_failure};
use dockless_oci::{Digest, Platform};

use crate::codec::Codec;
use crate::image::{Image, parse_platform};
use crate::receiver::RECEIVER_PROTOCOL;
use crate::ssh::{CommandError, Ssh, message, quoted};

/// The first docker that reads zstd.
const DOCKER_WITH_ZSTD: u32 = 23;

/// A kind of container engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "they are the names of products")]
pub enum EngineKind {
    Docker,
    Podman,
    Containerd,
}

impl EngineKind {
    /// In the order of preference. docker brings a containerd with it.
    const ALL: [Self; 3] = [Self::Docker, Self::Podman, Self::Containerd];

    /// The name of the product.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Docker => "docker",
            Self::Podman => "podman",
            Self::Containerd => "containerd",
        }
    }

    fn program(self) -> &'static str {
        if self == Self::Containerd { "ctr" } else { self.name() }
    }
}

impl FromStr for EngineKind {
    type Err = InvalidArgument;

    fn from_str(text: &str) -> Result<Self, InvalidArgument> {
        let found = Self::ALL.into_iter().find(|kind| kind.name() == text);
        found.ok_or_else(|| InvalidArgument::new(text, "docker, podman or containerd"))
    }
}

pub(crate) struct Target<'a> {
    pub(crate) ssh: &'a Ssh,
    pub(crate) kind: EngineKind,
    /// The beginning of its commands, such as `sudo -n docker` or `ctr -n k8s.io`.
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
    /// The `wanted` engine of a machine, or else the first that is installed. One that does not work is an error: the
    /// user would not look for the image in the next.
    pub(crate) fn probe(
        ssh: &'a Ssh,
        wanted: Option<EngineKind>,
        name: &TaggedName,
    ) -> Result<Self, Failure> {
        let script = format!(
            "uname -m; for p in podman ctr zstd gzip; do command -v $p >/dev/null && echo $p; done; \
             case $(docker --version 2>/dev/null) in Docker*) echo docker;; esac; \
             dockless receive speaks {RECEIVER_PROTOCOL} 2>/dev/null && echo dockless; true"
        );
        let answer = ssh.run(&script).map_err(|error| error.failure("cannot run a shell"))?;
        let mut lines = answer.lines().map(str::to_owned);
        let (machine, programs) = (lines.next().unwrap_or_default(), Vec::from_iter(lines));
        let mut kinds =
            EngineKind::ALL.into_iter().filter(|kind| wanted.is_none_or(|wanted| wanted == *kind));
        let Some(kind) = kinds.find(|kind| programs.iter().any(|program| program == kind.program())) else {
            let missing = wanted.map_or("docker, podman or ctr", EngineKind::program);
            return Err(Failure::failed(format!("there is no {missing} on the PATH of its shell")));
        };
        let (program, platform) = (kind.program().to_owned(), platform_of(&machine, &machine));
        let keeps_blobs = kind == EngineKind::Containerd;
        let mut target =
            Self { ssh, kind, program, platform, keeps_blobs, reads_zstd: true, namespace: None, programs };
        let described = match target.describe(&machine, name) {
            Err(CommandError::Failed(denied)) if denied.contains("permission denied") => {
                target.program = format!("sudo -n {}", kind.program());
                target.describe(&machine, name).map_err(|error| match error {
                    CommandError::Failed(said) => {
                        CommandError::Failed(format!("{denied}; with sudo: {said}"))
                    }
                    error => error,
                })
            }
            described => described,
        };
        described.map_err(|error| {
            error.failure(&format!("{} does not answer", kind.name())).hint(
                "it must run, and the user needs access to it, or sudo without a password; `--into` chooses another engine",
            )
        })?;
        Ok(target)
    }

    /// Asks the engine what it is.
    fn describe(&mut self, machine: &str, name: &TaggedName) -> Result<(), CommandError> {
        let engine = &self.program;
        match self.kind {
            EngineKind::Docker => {
                let answer = self.ssh.run(&format!(
                    r#"{engine} version -f "{{{{.Server.Version}}}} {{{{.Server.Arch}}}}" && {engine} info -f "{{{{.DriverStatus}}}}""#
                ))?;
                let mut words = answer.split_whitespace();
                let major = words.next().and_then(|version| version.split('.').next()?.parse::<u32>().ok());
                self.reads_zstd = major.is_some_and(|major| major >= DOCKER_WITH_ZSTD);
                self.platform = platform_of(words.next().unwrap_or(machine), machine);
                self.keeps_blobs = answer.contains("io.containerd.snapshotter");
            }
            EngineKind::Podman => {}
            EngineKind::Containerd => {
                let answer = self.ssh.run(&format!(
                    r#"all=$({engine} namespaces ls -q) && for n in $all; do {engine} -n $n images ls -q | sed "s/^/$n /"; done"#
                ))?;
                let images = answer.lines().filter_map(|line| line.split_once(' '));
                // Those are the namespaces of docker and BuildKit.
                let images = images.filter(|(namespace, _)| !matches!(*namespace, "moby" | "buildkit"));
                let images =
                    Vec::from_iter(images.map(|(namespace, name)| (namespace.to_owned(), name.to_owned())));
                let namespace =
                    choose_namespace(&format!("{}:{}", name.complete, name.tag), &images).to_owned();
                let names =
                    images.into_iter().filter(|image| image.0 == namespace).map(|image| image.1).collect();
                self.program = format!("{engine} -n {}", quoted(&namespace));
                self.namespace = Some((namespace, names));
            }
        }
        Ok(())
    }

    pub(crate) fn has(&self, program: &str) -> bool {
        self.programs.iter().any(|own| own == program)
    }

    /// The best compression that the machine undoes, and the command before the engine that does so, if one is needed.
    pub(crate) fn codec(&self) -> (Codec, &'static str) {
        match self.kind {
            _ if self.has("zstd") => (Codec::Zstd, "zstd -dcq | "),
            EngineKind::Docker if self.reads_zstd => (Codec::Zstd, ""),
            EngineKind::Docker | EngineKind::Podman => (Codec::Gzip, ""),
            EngineKind::Containerd if self.has("gzip") => (Codec::Gzip, "gzip -dc | "),
            EngineKind::Containerd => (Codec::None, ""),
        }
    }

    /// The command that writes an image as an archive.
    pub(crate) fn export_command(&self, image: &str) -> String {
        let verb = match self.kind {
            // Without `--local`, ctr 2 may exit before a slow reader has the whole archive. ctr 1.6 lacks the option.
            EngineKind::Containerd => "images export $(ctr images export --help | grep -ow -m1 -e --local) -",
            EngineKind::Docker | EngineKind::Podman => "save",
        };
        format!("{} {verb} {}", self.program, quoted(image))
    }

    /// The command that reads an archive.
    pub(crate) fn load_command(&self) -> String {
        let verb = if self.kind == EngineKind::Containerd { "images import -" } else { "load -q" };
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
        let (engine, name) = (&self.program, &image.source.name);
        if let Some(failure) = reported_failure(said) {
            self.discard(temporary);
            return Err(Failure::failed(format!(
                "{} cannot load the image: {}",
                self.kind.name(),
                message(failure.as_bytes())
            )));
        }
        let id = if self.keeps_blobs { manifest.clone() } else { image.id() };
        let (inspect, tag, name) = match self.kind {
            EngineKind::Containerd => {
                ("images ls name==", "images tag --force", format!("{}:{}", name.complete, name.tag))
            }
            _ => (r#"image inspect -f "{{.ID}}" "#, "tag", name.to_string()),
        };
        let (name, hex, remove) = (quoted(&name), id.hex(), self.remove_command(temporary));
        // Only the result counts: a concurrent transfer of the same image may have done these steps.
        let script = format!(
            "case $({engine} {inspect}{temporary}) in *{hex}*) {engine} {tag} {temporary} {name};; esac; {remove}; \
             case $({engine} {inspect}{name}) in *{hex}*) ;; *) echo the name does not lead to {hex} >&2; exit 1;; esac"
        );
        self.ssh
            .run(&script)
            .map_err(|error| error.failure(&format!("{} cannot tag the image", self.kind.name())))?;
        Ok(id)
    }

    /// Removes what a failed load has left. If that fails too, the next transfer of the image does it.
    pub(crate) fn discard(&self, temporary: &str) {
        let _ = self.ssh.run(&self.remove_command(temporary));
    }

    fn remove_command(&self, name: &str) -> String {
        let verb = if self.kind == EngineKind::Containerd { "images rm" } else { "rmi" };
        format!("{} {verb} {name} >/dev/null 2>&1", self.program)
    }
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
