//! `dockless mirror setup`: lets docker, podman, containerd and BuildKit on this machine pull through a node.

mod buildkit;
mod clients;
mod containerd;
mod docker;
mod edit;
mod podman;
pub(super) mod trusted;

use std::io::Write;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use dockless_runtime::disk::RealDisk;
use serde::Serialize;

use super::client_files::record::{Record, Removal};
use super::client_files::{Change, Machine, PlannedFile, consent, diff, whose_clients};
use crate::failure::{Exit, Failure};
use crate::output;
use clients::{Client, Node};
use edit::Edits;

/// `dockless mirror`.
#[derive(Args)]
pub(crate) struct Mirror {
    #[command(subcommand)]
    action: MirrorAction,
}

#[derive(Subcommand)]
enum MirrorAction {
    /// Write the configuration that makes a client pull through a node, or take it back
    Setup(Setup),
}

/// `dockless mirror setup`.
#[derive(Args)]
#[command(after_help = "\
The node becomes the first mirror; other mirrors and certificates stay. The
difference is shown first, and --undo puts back what was there:
  docker      registry-mirrors in /etc/docker/daemon.json; for docker.io only
  containerd  /etc/containerd/certs.d/REGISTRY/hosts.toml
  podman      /etc/containers/registries.conf.d/dockless-mirror.conf, which
              skopeo, buildah and CRI-O read too
  buildkit    mirrors in /etc/buildkit/buildkitd.toml
Without root the same files below $XDG_CONFIG_HOME or ~/.config are meant.

Example:
  dockless serve --upstream docker.io
  sudo dockless mirror setup --for docker && sudo systemctl reload docker
  docker pull alpine")]
struct Setup {
    /// The client to configure
    #[arg(long = "for", value_enum, value_name = "CLIENT")]
    client: Client,
    /// The node, as this machine reaches it
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:5000")]
    node: Node,
    /// A registry that the node mirrors; may be given several times
    #[arg(long, value_name = "HOST", default_value = "docker.io")]
    registry: Vec<clients::Registry>,
    /// Put back what was there before
    #[arg(long)]
    undo: bool,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
    /// Show what would be written, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Write below this directory instead of `/`, for example into the file system of an image
    #[arg(long, value_name = "DIR", default_value = "/")]
    root: PathBuf,
}

/// The output with `--json`.
#[derive(Serialize)]
struct Output {
    files: Vec<OutputFile>,
    written: bool,
}

#[derive(Serialize)]
#[serde(untagged)]
enum OutputFile {
    Planned(PlannedFile),
    TakenBack { path: PathBuf, change: Removal },
}

impl Mirror {
    /// Shows the changes, asks for confirmation, and writes them.
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let MirrorAction::Setup(setup) = &self.action;
        let root = std::path::absolute(&setup.root);
        let root = root.map_err(|error| Failure::usage(format!("`{}`: {error}", setup.root.display())))?;
        let (shared, user) = whose_clients(&root)?;
        let machine = Machine { disk: &RealDisk, root: &root, shared, user };
        setup.run(&machine, &mut std::io::stdout())
    }
}

impl Setup {
    fn run(&self, machine: &Machine<'_>, out: &mut dyn Write) -> Result<(), Failure> {
        let record = machine.record("mirror", self.client.name());
        if self.undo { self.take_back(machine, &record, out) } else { self.write(machine, &record, out) }
    }

    /// The files with which the client pulls through the node. Does not write them.
    fn plan(&self, machine: &Machine<'_>, record: &Record) -> Result<Vec<PlannedFile>, Failure> {
        let mut edits = Edits::new(machine);
        for registry in &self.registry {
            match self.client {
                Client::Docker if registry.0 != "docker.io" => {
                    let message = "docker uses mirrors only for images of docker.io";
                    return Err(
                        Failure::usage(message).hint("pull other images by their full name on the node")
                    );
                }
                Client::Docker => {
                    let path = machine.configuration("docker/daemon.json");
                    let text = docker::with_mirror(&edits.text(&path)?, &self.node.url());
                    edits.set(&path, text.map_err(|why| edit::unsupported(&path, &why))?);
                }
                Client::Containerd => containerd::add(&mut edits, &self.node, registry, record)?,
                Client::Podman => podman::add(&mut edits, &self.node, registry, record)?,
                Client::Buildkit => buildkit::add(&mut edits, &self.node, registry)?,
            }
        }
        edits.finish()
    }

    fn write(
        &self,
        machine: &Machine<'_>,
        place: &std::path::Path,
        out: &mut dyn Write,
    ) -> Result<(), Failure> {
        let record = Record::read(machine, place)?.unwrap_or_default();
        let files = self.plan(machine, &record)?;
        let changed = files.iter().filter(|file| file.change != Change::Keep);
        let changed: Vec<_> = changed.map(|file| (&*file.path, &*file.content)).collect();
        let needed = !changed.is_empty();
        let written = needed && !self.dry_run;
        if !self.json {
            say(out, &diff(&files));
        }
        if written {
            consent("Write these files?", self.yes, "`--yes`")?;
            record.write(machine, place, &changed)?;
        }
        if self.json {
            return self.answer(out, files.into_iter().map(OutputFile::Planned).collect(), written);
        }
        let done = match (needed, written) {
            (false, _) => "Nothing to do.\n".to_owned(),
            (true, false) => "Nothing was written.\n".to_owned(),
            (true, true) => format!("Done. {}\n", self.client.next_step()),
        };
        say(out, &done);
        Ok(())
    }

    fn take_back(
        &self,
        machine: &Machine<'_>,
        place: &std::path::Path,
        out: &mut dyn Write,
    ) -> Result<(), Failure> {
        let Some(record) = Record::read(machine, place)? else {
            let message = format!("nothing was written for {}", self.client.name());
            return Err(Failure { exit: Exit::NotFound, message, hint: None });
        };
        let removals = record.removals(machine)?;
        if !self.json {
            removals.iter().for_each(|(path, removal)| say(out, &removal.line(path)));
        }
        if !self.dry_run {
            consent("Put back what was there?", self.yes, "`--yes`")?;
            record.undo(machine, place)?;
        }
        if self.json {
            let files = removals.into_iter().map(|(path, change)| OutputFile::TakenBack { path, change });
            return self.answer(out, files.collect(), !self.dry_run);
        }
        let done = format!("Done. {}\n", self.client.next_step());
        say(out, if self.dry_run { "Nothing was changed.\n" } else { &done });
        Ok(())
    }

    fn answer(&self, out: &mut dyn Write, files: Vec<OutputFile>, written: bool) -> Result<(), Failure> {
        say(out, &output::json_text(&Output { files, written })?);
        Ok(())
    }
}

/// Writes text. It is not an error if the reader is gone.
fn say(out: &mut dyn Write, text: &str) {
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

#[cfg(test)]
mod tests;
