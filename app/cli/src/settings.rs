//! `dockless settings`: the settings of the registry, which are kept in the ledger.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use dockless_config::failure::Failure;
use dockless_config::shared::{Document, TEXT_BYTES_MAX};
use dockless_registry::access::decode_text;
use dockless_rest::settings::{AppliedSettings, NewSettings, StoredSettings};
use dockless_runtime::disk::{RealDisk, read_file_or_pipe};

use super::NodeArgs;
use super::admin_client::Received;
use crate::output;

/// `dockless settings`.
#[derive(Args)]
#[command(after_help = "\
Logins, access rules, immutable tags, retention, quotas, trust policies,
upstreams, sync and replication rules and webhooks, in the syntax of the
configuration file. They take effect at once, on all members.

  dockless settings show > settings.toml
  dockless settings diff settings.toml
  dockless settings apply settings.toml")]
pub(crate) struct Command {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Print the settings, without secrets
    Show(Show),
    /// Validate a file, and show what applying it would change
    Diff(Change),
    /// Replace all settings with those of a file
    Apply(Change),
}

#[derive(Args)]
struct Show {
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Change {
    /// The settings, or `-` for standard input. Files of keys and secrets that they name are read and stored
    file: PathBuf,
    /// Refuse unless the stored settings still have this version, which `show` prints
    #[arg(long, value_name = "VERSION")]
    if_version: Option<String>,
    #[command(flatten)]
    node: NodeArgs,
}

impl Command {
    /// Sends the request and prints the result.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        match &self.action {
            Action::Show(Show { node }) => {
                let stored: Received<StoredSettings> = node.connect().await?.get("settings").await?;
                if node.json {
                    return output::json(&stored);
                }
                stored.problems.iter().for_each(|problem| output::note(&format!("warning: {problem}")));
                if !stored.file.is_empty() {
                    output::note(
                        "note: the node's configuration has further rules; `dockless config` shows all",
                    );
                }
                output::text(&stored.text)
            }
            Action::Diff(change) => change.send(true).await,
            Action::Apply(change) => change.send(false).await,
        }
    }
}

impl Change {
    async fn send(&self, dry_run: bool) -> Result<(), Failure> {
        let mut document = self.read()?;
        document.read_files(&RealDisk)?;
        let text = document.text("# settings")?;
        let new = NewSettings { text, version: self.if_version.clone(), dry_run };
        let applied: Received<AppliedSettings> = self.node.connect().await?.post("settings", &new).await?;
        if self.node.json {
            return output::json(&applied);
        }
        for change in &applied.changes {
            change.to_string().lines().try_for_each(|line| output::line(&output::visible(line)))?;
        }
        match (applied.changes.is_empty(), dry_run) {
            (true, _) => output::line("no changes"),
            (false, true) => Ok(()),
            (false, false) => output::line(&format!("applied; the version is now {}", applied.version)),
        }
    }

    fn read(&self) -> Result<Document, Failure> {
        let (name, bytes) = if self.file.as_os_str() == "-" {
            let mut bytes = Vec::new();
            let read = std::io::stdin().lock().take(TEXT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes);
            (Path::new("standard input"), read.map(|_| bytes))
        } else {
            (self.file.as_path(), read_file_or_pipe(&RealDisk, &self.file, TEXT_BYTES_MAX))
        };
        let unreadable = |error: &dyn std::fmt::Display| {
            Failure::usage(format!("cannot read `{}`: {error}", name.display()))
        };
        let bytes = bytes.map_err(|error| unreadable(&error))?;
        let text = decode_text(&bytes).map_err(|error| unreadable(&error))?;
        Ok(Document::parse(name, &text.replace("\r\n", "\n"))?)
    }
}
