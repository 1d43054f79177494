//! `dockless mirror setup`: lets docker, podman, containerd and BuildKit on this machine pull through a node.

mod buildkit;
pub(super) mod clients;
pub(super) mod config_path;
pub(super) mod containerd;
pub(super) mod docker;
pub(super) mod podman;
pub(super) mod trusted;

use std::io::Write;

use clap::{Args, Subcommand};
use clients::{Client, DEFAULT_NODE, Node};
use dockless_config::failure::Failure;

use super::check::docker::Docker;
use super::check::engine::Engine;
use super::check::finding::Confirmation;
use super::check::node::AskedNode;
use super::check::trials::Trials;
use super::client_files::edit::Edits;
use super::client_files::record::FileChanges;
use super::client_files::setup::{SetupArgs, Subject};
use super::client_files::{Machine, PlannedFile};
use super::snapshotter::containerd::Config;
use crate::block_on;
use crate::terminal::output;

/// `dockless mirror`.
#[derive(Args)]
pub(crate) struct Mirror {
    #[command(subcommand)]
    action: MirrorAction,
}

#[derive(Subcommand)]
enum MirrorAction {
    /// Configure a client to pull through a node, or undo that
    Setup(Setup),
}

/// `dockless mirror setup`.
#[derive(Args)]
#[command(after_help = "\
The node becomes the first mirror; other mirrors and certificates stay. The
difference is shown first, and --undo puts back what was there:
  docker      registry-mirrors in /etc/docker/daemon.json; for docker.io only.
              With HTTPS and the containerd image store, also
              /etc/docker/certs.d/docker.io/hosts.toml
  containerd  REGISTRY/hosts.toml in its config_path, and /etc/containerd/config.toml
              if containerd would not read that directory for pods
  podman      /etc/containers/registries.conf.d/dockless-mirror.conf, which
              skopeo, buildah and CRI-O read too
  buildkit    mirrors in /etc/buildkit/buildkitd.toml
Without root the same files are written below $XDG_CONFIG_HOME or ~/.config.

The node must answer. The command ends with \"Done\" once the engine has pulled a
tiny image through it, and otherwise names the step that is missing.

Example:
  dockless serve --upstream docker.io
  sudo dockless mirror setup --for docker && sudo systemctl reload docker
  dockless check
  docker pull alpine")]
struct Setup {
    /// The client to configure
    #[arg(long = "for", value_enum, value_name = "CLIENT")]
    client: Client,
    /// The node, as this machine reaches it
    #[arg(long, value_name = "URL", default_value = DEFAULT_NODE)]
    node: Node,
    /// A registry that the node mirrors, or `*` for an agent with that upstream; may be given several times
    #[arg(long, value_name = "HOST", default_value = "docker.io")]
    registry: Vec<clients::Registry>,
    /// Where containerd pulls while the node is down, such as a Service of Kubernetes
    ///
    /// The host is resolved now, because the machine itself may not know its name. If that fails, it is left out.
    #[arg(long, value_name = "URL")]
    fallback: Option<Node>,
    #[command(flatten)]
    files: SetupArgs,
}

impl Mirror {
    /// Shows the changes, asks for confirmation, and writes them.
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let MirrorAction::Setup(setup) = &self.action;
        setup.files.on_machine(|machine| setup.run(machine, &mut output::out()))
    }
}

impl Setup {
    fn run(&self, machine: &Machine<'_>, out: &mut dyn Write) -> Result<(), Failure> {
        let subject =
            Subject { command: "mirror", client: self.client.name(), next_step: self.client.next_step() };
        if !self.files.undo {
            self.validate()?;
        }
        if !self.files.is_live() {
            let plan = |record: &FileChanges| self.plan(machine, record, None);
            return self.files.run(machine, subject, plan, || Ok(Confirmation::default()), out);
        }
        let node = block_on(AskedNode::ask(&self.node))?;
        let docker = match self.client {
            Client::Docker => block_on(async { Ok(Docker::find().await.ok()) })?,
            _ => None,
        };
        let plan = |record: &FileChanges| self.plan(machine, record, docker.as_ref());
        self.files.run(machine, subject, plan, || block_on(Box::pin(self.confirm(machine, &node))), out)
    }

    /// Lets the engine pull a probe for each registry.
    async fn confirm(&self, machine: &Machine<'_>, node: &AskedNode) -> Result<Confirmation, Failure> {
        let Some(kind) = self.client.engine() else { return Ok(Confirmation::default()) };
        let mut findings = Vec::new();
        match Engine::find(kind, machine).await {
            Ok(engine) => {
                for registry in &self.registry {
                    findings.push(Trials { machine, node, engine: &engine }.mirror(registry).await);
                }
            }
            Err(absent) => findings.push(absent),
        }
        Ok(Confirmation::new(findings, super::check::command(&self.node, Some(kind))))
    }

    /// Refuses flags that the client cannot follow.
    fn validate(&self) -> Result<(), Failure> {
        if self.fallback.is_some() && self.client != Client::Containerd {
            return Err(Failure::usage("`--fallback` works only with `--for containerd`"));
        }
        if self.client == Client::Docker && self.registry.iter().any(|registry| registry.0 != "docker.io") {
            return Err(Failure::usage("docker uses mirrors only for images of docker.io")
                .hint("pull other images by their full name on the node"));
        }
        if self.client != Client::Containerd && self.registry.iter().any(clients::Registry::is_any) {
            return Err(
                Failure::usage("only containerd has a mirror for all registries").hint("name each one")
            );
        }
        Ok(())
    }

    /// The files with which the client pulls through the node. Does not write them.
    fn plan(
        &self,
        machine: &Machine<'_>,
        record: &FileChanges,
        running: Option<&Docker>,
    ) -> Result<Vec<PlannedFile>, Failure> {
        let fallback = self.fallback.as_ref().and_then(|fallback| {
            let left_out =
                |error: &std::io::Error| output::note(&format!("{} is left out: {error}", fallback.url()));
            fallback.resolved().inspect_err(left_out).ok()
        });
        let mut edits = Edits::new(machine);
        let mut hosts = machine.configuration(containerd::CERTIFICATES);
        if self.client == Client::Containerd && machine.is_whole_and_real() {
            let config = Config::current(machine)?;
            config_path::repair(&mut edits, &config)?;
            hosts = config.hosts_of(machine);
        }
        for registry in &self.registry {
            match self.client {
                Client::Docker => docker::add(&mut edits, &self.node, running, record)?,
                Client::Containerd => {
                    containerd::add(&mut edits, &hosts, (&self.node, fallback.as_ref()), registry, record)?
                }
                Client::Podman => podman::add(&mut edits, &self.node, registry, record)?,
                Client::Buildkit => buildkit::add(&mut edits, &self.node, registry)?,
            }
        }
        edits.finish()
    }
}

#[cfg(test)]
mod tests;
