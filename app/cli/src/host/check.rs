//! `dockless check`: finds out whether the engines of this machine use a node.
//!
//! Only an engine can say so. It pulls a probe, a tiny image that the node makes up and no other registry has
//! ([`dockless_common::probe`]). The setups end with the same trials.

pub(super) mod containerd;
pub(super) mod docker;
pub(super) mod engine;
pub(super) mod finding;
pub(super) mod node;
mod program;
pub(super) mod trials;

use std::path::Path;

use clap::Args;
use dockless_config::failure::Failure;
use dockless_runtime::disk::RealDisk;
use serde_json::json;

use self::engine::{Engine, Kind};
use self::finding::{Finding, State};
use self::node::AskedNode;
use self::trials::Trials;
use super::client_files::{Machine, whose_clients};
use super::mirror::clients::{DEFAULT_NODE, Node};
use crate::terminal::output;

/// `dockless check`.
#[derive(Args)]
#[command(after_help = "\
Each engine that runs here pulls a tiny image, which is removed again. The node
makes it up, and stores nothing. These are tried:
  mirror       each registry for which the engine's configuration names the node
  certificate  a pull by the node's own name; called `pull` without TLS
  login        the login of docker or podman, if the node has users
  build        the same with `docker build`, which fetches tokens by itself
  snapshotter  the way from containerd through the snapshotter to the node, on
               which lazy start depends, if it is set up
Each failure names its fix. The exit code is 0 only if all were confirmed.

Example:
  sudo dockless check --for containerd
  dockless check --node https://registry.lan:5000")]
pub(crate) struct Check {
    /// The node, as this machine reaches it
    #[arg(long, value_name = "URL", default_value = DEFAULT_NODE)]
    node: Node,
    /// Try only this engine; may be given several times
    #[arg(long = "for", value_enum, value_name = "ENGINE")]
    engines: Vec<Kind>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Check {
    /// Tries the engines, and prints the findings.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let root = Path::new("/");
        let (shared, user) = whose_clients(root)?;
        let machine = Machine { disk: &RealDisk, root, shared, user };
        let node = AskedNode::ask_with_either_scheme(&self.node).await?;
        let mut findings = Vec::new();
        let kinds = if self.engines.is_empty() { &Kind::ALL[..] } else { &self.engines };
        for kind in kinds {
            match Engine::find(*kind, &machine).await {
                Ok(engine) => {
                    findings.extend(Trials { machine: &machine, node: &node, engine: &engine }.all().await?)
                }
                Err(_) if self.engines.is_empty() && !kind.is_installed() => {}
                Err(absent) if self.engines.is_empty() => {
                    output::note(&format!("{} is left out: it {}", absent.engine, absent.message));
                }
                Err(absent) => findings.push(absent),
            }
        }
        if findings.is_empty() {
            return Err(Failure::failed("no docker, podman or containerd answers on this machine")
                .hint("start one, or run this command as root"));
        }
        let open = findings.iter().filter(|finding| finding.state != State::Confirmed).count();
        if self.json {
            output::json(&json!({ "node": node.address.url(), "checks": findings, "confirmed": open == 0 }))?;
        } else {
            output::text(&String::from_iter(findings.iter().map(Finding::lines)))?;
        }
        if open > 0 {
            return Err(Failure::failed(format!("{open} of {} checks did not pass", findings.len())));
        }
        Ok(())
    }
}

/// The command line that tries an engine, or all, with a node.
pub(super) fn command(node: &Node, engine: Option<Kind>) -> String {
    let mut line = "dockless check".to_owned();
    if node.url() != DEFAULT_NODE {
        line.push_str(&format!(" --node {}", node.url()));
    }
    if let Some(engine) = engine {
        line.push_str(&format!(" --for {}", engine.name()));
    }
    line
}
