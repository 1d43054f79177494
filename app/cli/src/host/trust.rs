//! `dockless trust`: makes the clients on this machine accept a node's own authority.

mod certificate;
mod files;
mod other_clients;
mod served;

#[cfg(test)]
mod tests;

use std::io::Write;
use std::path::PathBuf;

use certificate::Authority;
use clap::Args;
use dockless_config::failure::{Exit, Failure};
use dockless_runtime::Runtime;
use dockless_runtime::disk::RealDisk;
use files::Client;
use other_clients::Usage;
use serde::Serialize;

use super::check::engine::Engine;
use super::check::finding::Confirmation;
use super::check::node::AskedNode;
use super::check::trials::Trials;
use super::client_files::record::{FileChanges, Removal};
use super::client_files::setup::absolute_root;
use super::client_files::{self, Change, Machine, PlannedFile, whose_clients};
use super::mirror::clients::Node;
use super::mirror::trusted::MirrorFiles;
use crate::admin_client::host::Host;
use crate::block_on;
use crate::terminal::output;

/// `dockless trust HOST[:PORT]`.
#[derive(Args)]
#[command(after_help = "\
Compare the fingerprint with what `dockless status` prints on the node itself.
Then these files are written, and recorded in /etc/dockless/trust, so that
--undo removes exactly them:
  /etc/docker/certs.d/HOST:PORT/ca.crt
      for Docker Engine, which needs no restart
  /etc/containers/certs.d/HOST:PORT/ca.crt
      for podman, skopeo and buildah
  /etc/containerd/certs.d/HOST:PORT/ca.crt and hosts.toml
      for nerdctl, `ctr --hosts-dir /etc/containerd/certs.d`, and Kubernetes
      nodes whose containerd has that directory as its config_path
  /etc/ssl/certs/dockless-HOST:PORT
      for `docker build`, helm, oras, crane, apptainer and other programs written
      in Go; valid only for this host name, or for this address and loopback
Without root the first three go below $XDG_CONFIG_HOME or ~/.config, where a
rootless docker, podman and nerdctl look. For the programs that cannot be
configured, such as curl, the flag is printed. The command ends with \"Done\" once
each engine that runs here has reached the node.")]
pub(crate) struct Trust {
    /// The node's address, as used in image names, such as registry.lan:5000
    #[arg(value_name = "HOST[:PORT]")]
    host: Host,
    /// Remove what an earlier `dockless trust` wrote for this host
    #[arg(long, conflicts_with_all = ["fingerprint", "only"])]
    undo: bool,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
    /// Trust only an authority with this SHA-256 fingerprint, and do not ask
    #[arg(long, value_name = "SHA256")]
    fingerprint: Option<String>,
    /// Write only the files of this client; may be given several times
    #[arg(long, value_enum, value_name = "CLIENT")]
    only: Vec<Client>,
    /// Show what would be written, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Write below this directory, for example into the file system of an image. No engine is tried then, also with `/`
    #[arg(long, value_name = "DIR")]
    root: Option<PathBuf>,
}

/// The output with `--json`.
#[derive(Serialize)]
struct Output<'a> {
    host: String,
    authority: &'a Authority,
    files: &'a [PlannedFile],
    flags: &'a [Usage],
    written: bool,
    #[serde(flatten)]
    confirmation: &'a Confirmation,
}

/// The output with `--undo --json`.
#[derive(Serialize)]
struct UndoOutput {
    host: String,
    files: Vec<RemovedFile>,
    removed: bool,
}

/// A file that is undone.
#[derive(Serialize)]
struct RemovedFile {
    path: PathBuf,
    change: Removal,
}

impl Trust {
    /// Shows the changes, asks for confirmation, and writes them.
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let root = absolute_root(self.root.as_deref())?;
        let (shared, user) = whose_clients(&root)?;
        let machine = Machine { disk: &RealDisk, root: &root, shared, user };
        let mut out = output::out();
        if self.undo {
            self.take_back(&machine, &mut out)
        } else {
            let authority = block_on(self.authority())?;
            self.establish(&machine, &authority, &mut out)
        }
    }

    /// The authority of the host, if clients would accept the host with it.
    async fn authority(&self) -> Result<Authority, Failure> {
        let runtime = &Runtime::real();
        let chain = served::certificates(runtime, &self.host).await?;
        let certificate = certificate::authority(&chain)?;
        let mut authority = certificate::describe(certificate)?;
        self.check_fingerprint(&authority)?;
        served::would_be_accepted(runtime, &self.host, &chain, certificate)?;
        // Nodes behind NAT send a certificate with further names, which the constraints refuse.
        authority.constrained_pem = dockless_tls::constrained_authority(certificate, self.host.name())
            .filter(|constrained| served::would_be_accepted(runtime, &self.host, &chain, constrained).is_ok())
            .map(|constrained| dockless_tls::certificate_pem(&constrained));
        Ok(authority)
    }

    /// Lets those of `clients` that run here pull a probe.
    async fn confirm(
        &self,
        machine: &Machine<'_>,
        node: &AskedNode,
        clients: &[Client],
    ) -> Result<Confirmation, Failure> {
        let mut findings = Vec::new();
        for kind in clients.iter().filter_map(|client| client.engine()) {
            match Engine::find(kind, machine).await {
                Ok(Engine::Docker(docker)) if !docker.reads_files_of(machine) => {}
                Ok(engine) => findings.push(Trials { machine, node, engine: &engine }.certificate().await),
                // The files are written for all engines, whichever the machine has.
                Err(_) => {}
            }
        }
        Ok(Confirmation::new(findings, super::check::command(&node.address, None)))
    }

    /// The host under its shortest name, for which users log in.
    fn node(&self) -> Node {
        Node { https: true, host: self.host.names().last().unwrap_or_default() }
    }

    /// Shows the authority and the changes, asks for confirmation, and writes them.
    fn establish(
        &self,
        machine: &Machine<'_>,
        authority: &Authority,
        out: &mut dyn Write,
    ) -> Result<(), Failure> {
        let is_live = self.root.is_none() && !self.dry_run;
        let node = if is_live { Some(block_on(AskedNode::ask(&self.node()))?) } else { None };
        let place = machine.record("trust", &self.host.to_string());
        let record = FileChanges::read(machine, &place)?;
        let clients = if self.only.is_empty() { &Client::ALL[..] } else { &self.only };
        let mirrors = MirrorFiles::read(machine)?;
        let files = files::plan(machine, &self.host, authority, clients, record.as_ref(), &mirrors)?;
        let flags = files::usages(machine, &self.host, authority, &files)?;
        let changed =
            files.iter().filter(|file| file.change != Change::Keep && !mirrors.contains(&file.path));
        let changed: Vec<_> = changed.map(|file| (&*file.path, &*file.content)).collect();
        let needed = files.iter().any(|file| file.change != Change::Keep);
        if !self.json {
            say(out, &shown(&self.host, authority, &files));
        }
        let written = needed && !self.dry_run;
        if written {
            self.consent("Write these files?")?;
            record.unwrap_or_default().write(machine, &place, &changed)?;
            mirrors.write(machine, &files)?;
        }
        let confirmation = match &node {
            Some(node) => block_on(Box::pin(self.confirm(machine, node, clients)))?,
            None => Confirmation::default(),
        };
        if self.json {
            let host = self.host.to_string();
            let answer = Output {
                host,
                authority,
                files: &files,
                flags: &flags,
                written,
                confirmation: &confirmation,
            };
            say(out, &output::json_text(&answer)?);
            return confirmation.result();
        }
        say(out, &other_clients::shown(&flags));
        if written {
            say(out, &format!("`dockless trust --undo {}` takes it back.\n", self.host));
        }
        if needed && self.dry_run {
            say(out, "Nothing was written.\n");
        } else {
            let check = super::check::command(&self.node(), None);
            say(out, &confirmation.text(written, &format!("No engine was tried; once one runs: {check}")));
        }
        if !machine.shared {
            say(
                out,
                &format!(
                    "Engines that root runs read /etc: for them, `sudo dockless trust {}`.\n",
                    self.host
                ),
            );
        }
        confirmation.result()
    }

    /// Undoes the changes for the host.
    fn take_back(&self, machine: &Machine<'_>, out: &mut dyn Write) -> Result<(), Failure> {
        let place = machine.record("trust", &self.host.to_string());
        let Some(record) = FileChanges::read(machine, &place)? else {
            let message = format!("nothing was written for {}", self.host);
            return Err(Failure { exit: Exit::NotFound, message, hint: None });
        };
        let removals = record.removals(machine)?;
        let mirrors = MirrorFiles::read(machine)?;
        let gone =
            removals.iter().filter(|(_, removal)| matches!(removal, Removal::Removed | Removal::Missing));
        let of_mirrors = mirrors.plan(machine, &[], &gone.map(|(path, _)| &**path).collect::<Vec<_>>())?;
        if !self.json {
            removals.iter().for_each(|(path, removal)| say(out, &removal.line(path)));
            say(out, &client_files::diff(&of_mirrors));
        }
        if !self.dry_run {
            self.consent("Remove these files?")?;
            mirrors.write(machine, &of_mirrors)?;
            record.undo(machine, &place)?;
        }
        if self.json {
            let files = removals.into_iter().map(|(path, change)| RemovedFile { path, change }).collect();
            let answer = UndoOutput { host: self.host.to_string(), files, removed: !self.dry_run };
            say(out, &output::json_text(&answer)?);
            return Ok(());
        }
        say(out, if self.dry_run { "Nothing was removed.\n" } else { "Done.\n" });
        Ok(())
    }

    /// Rejects an authority with another fingerprint than the expected one.
    fn check_fingerprint(&self, authority: &Authority) -> Result<(), Failure> {
        match &self.fingerprint {
            Some(given) if !certificate::same_fingerprint(given, &authority.fingerprint) => {
                let message = format!("{} presents another authority: {}", self.host, authority.fingerprint);
                Err(Failure::failed(message)
                    .hint("`dockless status` on the node prints the fingerprint to expect"))
            }
            _ => Ok(()),
        }
    }

    /// Asks for confirmation on the terminal, unless a flag already gives it.
    fn consent(&self, question: &str) -> Result<(), Failure> {
        let answered = self.yes || self.fingerprint.is_some();
        let flags = if self.undo { "`--yes`" } else { "`--yes`, or better `--fingerprint SHA256`" };
        crate::terminal::consent(question, answered, flags)
    }
}

/// Writes text. It is not an error if the reader is gone.
fn say(out: &mut dyn Write, text: &str) {
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

/// The text that is shown before the confirmation.
fn shown(host: &Host, authority: &Authority, files: &[PlannedFile]) -> String {
    format!(
        "{host} presents this authority:\n  subject      {}\n  valid        {} to {}\n  fingerprint  {}\n\n{}\n",
        output::visible(&authority.subject),
        authority.not_before,
        authority.not_after,
        authority.fingerprint,
        client_files::diff(files)
    )
}
