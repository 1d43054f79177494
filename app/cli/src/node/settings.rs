//! `dockless settings`: the settings of the registry, which are kept in the ledger.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use dockless_config::failure::Failure;
use dockless_config::shared::{Document, TEXT_BYTES_MAX};
use dockless_rest::operations as op;
use dockless_rest::operations::{Request, Typed};
use dockless_rest::settings::{AppliedSettings, EffectKind, NewSettings, SettingsHistory, StoredSettings};
use dockless_runtime::decode_text;
use dockless_runtime::disk::{RealDisk, read_file_or_pipe};

use crate::NodeArgs;
use crate::admin_client::Received;
use crate::terminal::{consent, output, will_ask};

/// `dockless settings`.
#[derive(Args)]
#[command(after_help = "\
Logins, access rules, immutable tags, retention, quotas, trust policies,
upstreams, sync and replication rules and webhooks, in the syntax of the
configuration file. They take effect at once, on all members.

  dockless settings show > settings.toml
  dockless settings diff settings.toml
  dockless settings apply settings.toml
  dockless settings apply --partial ldap.toml
  dockless settings undo")]
pub(crate) struct Command {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Print the settings, without secrets
    Show(NodeArgs),
    /// Validate a file, and show what applying it would change
    Diff(Change),
    /// Replace all settings with those of a file, or with --partial only those that it has
    Apply(Apply),
    /// Show who has changed what, and when
    History(NodeArgs),
    /// Take back a change, with the secrets that it has removed
    Undo(Undo),
}

#[derive(Args)]
struct Change {
    /// The settings, or `-` for standard input. Files of keys and secrets that they name are read and stored
    file: PathBuf,
    /// Refuse unless the stored settings still have this version, which `show` prints
    #[arg(long, value_name = "VERSION")]
    if_version: Option<String>,

    /// Keep what the file does not mention. Its rules are added, or replace those of the same name
    #[arg(long)]
    partial: bool,
    /// First connect to its upstreams, replication targets, webhooks and login provider; change nothing if one fails
    #[arg(long)]
    test: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Apply {
    #[command(flatten)]
    change: Change,

    /// Do not ask on a terminal before a protection or secret is removed, or images are published or deleted
    #[arg(long, short)]
    yes: bool,
}

#[derive(Args)]
struct Undo {
    /// Its id in `history`. Without one, the latest change that is not undone
    change: Option<String>,

    /// Show what would change, and change nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,

    /// Do not ask on a terminal before a protection or secret is removed, or images are published or deleted
    #[arg(long, short)]
    yes: bool,

    #[command(flatten)]
    node: NodeArgs,
}

/// Whether a change is made.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    DryRun,
    /// A dangerous one only after a question.
    Asking,
    Unasked,
}

impl Mode {
    pub(crate) fn of(yes: bool) -> Self {
        if will_ask(yes) { Self::Asking } else { Self::Unasked }
    }
}

impl Command {
    /// Sends the request and prints the result.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        match &self.action {
            Action::Show(node) => {
                let stored: Received<StoredSettings> =
                    node.connect().await?.ask(op::ShowSettings::at()).await?;
                if node.json {
                    return output::json(&stored);
                }
                stored.problems.iter().for_each(|problem| output::note(&format!("warning: {problem}")));
                if !stored.file.is_empty() {
                    output::note(
                        "note: the node's configuration has further rules; `dockless config` shows all",
                    );
                }
                if stored.rules.iter().any(|rule| rule.key.starts_with(dockless_config::organisation::PREFIX))
                {
                    output::note(
                        "note: owners have set further rules, which `apply` keeps; `dockless org rule` shows them",
                    );
                }
                output::document(&stored.text)
            }
            Action::Diff(change) => change.send(Mode::DryRun).await,
            Action::Apply(Apply { change, yes }) => change.send(Mode::of(*yes)).await,
            Action::History(node) => history(node).await,
            Action::Undo(Undo { change, dry_run, yes, node }) => {
                let body = |version, dry_run| dockless_rest::settings::Undo {
                    change: change.clone(),
                    version,
                    dry_run,
                };
                let mode = if *dry_run { Mode::DryRun } else { Mode::of(*yes) };
                send(node, op::UndoSettings::at, mode, None, body).await
            }
        }
    }
}

async fn history(node: &NodeArgs) -> Result<(), Failure> {
    let answer: Received<SettingsHistory> = node.connect().await?.ask(op::ListSettingsChanges::at()).await?;
    if node.json {
        return output::json(&answer);
    }
    if answer.history.is_empty() {
        return output::line("no changes so far");
    }
    let mut lines = Vec::new();
    for past in &answer.history {
        let time = jiff::Timestamp::from_second((past.time_ms / 1000).cast_signed()).unwrap_or_default();
        let undoes = past.undoes.as_ref().map(|id| format!("  undoes {id}")).unwrap_or_default();
        lines.push(format!("{}  {time}  {}{undoes}", past.id, past.user));
        for change in &past.changes {
            lines.extend(change.to_string().lines().map(|line| format!("  {line}")));
        }
        lines.extend((past.more > 0).then(|| format!("  and {} more", past.more)));
    }
    lines.iter().try_for_each(|line| output::line(&output::visible(line)))
}

/// The changes and their effects.
fn described(applied: &AppliedSettings) -> Vec<String> {
    let mut lines = Vec::new();
    for change in &applied.changes {
        lines.extend(change.to_string().lines().map(str::to_owned));
    }
    lines.extend(applied.effects.iter().map(|effect| format!("effect: {}", effect.description)));
    lines.extend(applied.connections.iter().map(ToString::to_string));
    lines
}

/// Sends a change, whose `body` takes the version and whether it is a dry run, and prints the result.
pub(crate) async fn send<O: Typed<Answer = AppliedSettings>>(
    node: &NodeArgs,
    request: impl Fn() -> Request<O>,
    mode: Mode,
    mut version: Option<String>,
    body: impl Fn(Option<String>, bool) -> O::Body,
) -> Result<(), Failure> {
    let mut is_shown = false;
    if mode == Mode::Asking {
        let plan: AppliedSettings =
            node.connect().await?.tell(request(), &body(version.clone(), true)).await?;
        is_shown = plan.effects.iter().any(|effect| effect.kind <= EffectKind::Unprotected);
        if is_shown {
            described(&plan).iter().for_each(|line| output::note(line));
            let hint = "`--partial` keeps what the file does not mention";
            let may_be_partial = O::OPERATION == op::Operation::ApplySettings
                && plan.effects.iter().any(|one| one.kind == EffectKind::Unprotected);
            consent("Apply this?", false, "--yes")
                .map_err(|no| if may_be_partial { no.hint(hint) } else { no })?;
            version = Some(plan.version);
        }
    }
    let applied: Received<AppliedSettings> =
        node.connect().await?.tell(request(), &body(version, mode == Mode::DryRun)).await?;
    report(node, &applied, mode, is_shown)
}

/// Prints the result of a change. `is_shown`: whether the user has seen its plan.
pub(crate) fn report(
    node: &NodeArgs,
    applied: &Received<AppliedSettings>,
    mode: Mode,
    is_shown: bool,
) -> Result<(), Failure> {
    let failures = applied.connections.iter().filter(|test| test.problem.is_some()).count();
    if node.json {
        output::json(applied)?;
    } else {
        print(applied, mode, is_shown)?;
    }
    if failures > 0 {
        return Err(Failure::failed(format!(
            "{failures} of {} connections failed",
            applied.connections.len()
        )));
    }
    Ok(())
}

fn print(applied: &AppliedSettings, mode: Mode, is_shown: bool) -> Result<(), Failure> {
    if !is_shown {
        described(applied).iter().try_for_each(|line| output::line(line))?;
    }
    match (applied.changes.is_empty(), mode) {
        (true, _) => output::line("no changes"),
        (false, Mode::DryRun) => Ok(()),
        (false, _) => output::line(&format!("applied; the version is now {}", applied.version)),
    }
}

impl Change {
    async fn send(&self, mode: Mode) -> Result<(), Failure> {
        let mut document = self.read()?;
        document.read_files(&RealDisk)?;
        let text = document.text("# settings")?;
        let body = |version, dry_run| NewSettings {
            text: text.clone(),
            version,
            dry_run,
            partial: self.partial,
            test: self.test,
        };
        send(&self.node, op::ApplySettings::at, mode, self.if_version.clone(), body).await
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
