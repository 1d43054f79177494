//! What the `setup` commands share: they show changes of files, ask, write them, and can take them back.

use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Args;
use dockless_config::failure::{Exit, Failure};
use dockless_runtime::disk::RealDisk;
use serde::Serialize;

use super::record::{FileChanges, Removal};
use super::{Change, Machine, PlannedFile, diff, whose_clients};
use crate::host::check::finding::Confirmation;
use crate::terminal::{consent, output};

#[derive(Args, Clone)]
pub(crate) struct SetupArgs {
    /// Restore the previous configuration
    #[arg(long)]
    pub(crate) undo: bool,
    /// Do not ask
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Show what would be written, and write nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Write below this directory, for example into the file system of an image. Neither node nor engine is tried then, also with `/`
    #[arg(long, value_name = "DIR")]
    root: Option<PathBuf>,
}

/// What is set up.
#[derive(Clone, Copy)]
pub(crate) struct Subject {
    /// The command before `setup`.
    pub(crate) command: &'static str,
    /// The program whose files are changed.
    pub(crate) client: &'static str,
    /// How the changes take effect.
    pub(crate) next_step: &'static str,
}

/// The output with `--json`.
#[derive(Serialize)]
struct Output<'a> {
    files: Vec<OutputFile>,
    written: bool,
    #[serde(flatten)]
    confirmation: Option<&'a Confirmation>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum OutputFile {
    Planned(PlannedFile),
    TakenBack { path: PathBuf, change: Removal },
}

impl SetupArgs {
    /// For this machine, without questions.
    pub(crate) fn unattended(undo: bool) -> Self {
        Self { undo, yes: true, dry_run: false, json: false, root: Some("/".into()) }
    }

    /// Whether the node and the engine are asked, and not only files written.
    pub(crate) fn is_live(&self) -> bool {
        self.root.is_none() && !self.undo
    }

    /// Calls `act` with the machine below `--root`.
    pub(crate) fn on_machine(
        &self,
        act: impl FnOnce(&Machine<'_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let root = absolute_root(self.root.as_deref())?;
        let (shared, user) = whose_clients(&root)?;
        act(&Machine { disk: &RealDisk, root: &root, shared, user })
    }

    /// Writes the files of `plan` for a client, or takes them back. `confirm` tries the client with the files in place.
    pub(crate) fn run(
        &self,
        machine: &Machine<'_>,
        subject: Subject,
        plan: impl FnOnce(&FileChanges) -> Result<Vec<PlannedFile>, Failure>,
        confirm: impl FnOnce() -> Result<Confirmation, Failure>,
        out: &mut dyn Write,
    ) -> Result<(), Failure> {
        let record = machine.record(subject.command, subject.client);
        if self.undo {
            self.take_back(machine, &record, subject, out)
        } else {
            self.write(machine, &record, subject.next_step, plan, confirm, out)
        }
    }

    fn write(
        &self,
        machine: &Machine<'_>,
        place: &Path,
        next_step: &str,
        plan: impl FnOnce(&FileChanges) -> Result<Vec<PlannedFile>, Failure>,
        confirm: impl FnOnce() -> Result<Confirmation, Failure>,
        out: &mut dyn Write,
    ) -> Result<(), Failure> {
        let record = FileChanges::read(machine, place)?.unwrap_or_default();
        let files = plan(&record)?;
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
        let confirmation = if self.dry_run { Confirmation::default() } else { confirm()? };
        if self.json {
            let files = files.into_iter().map(OutputFile::Planned).collect();
            say(out, &output::json_text(&Output { files, written, confirmation: Some(&confirmation) })?);
        } else if needed && self.dry_run {
            say(out, "Nothing was written.\n");
        } else {
            say(out, &confirmation.text(written, next_step));
        }
        confirmation.result()
    }

    fn take_back(
        &self,
        machine: &Machine<'_>,
        place: &Path,
        Subject { client, next_step, .. }: Subject,
        out: &mut dyn Write,
    ) -> Result<(), Failure> {
        let Some(record) = FileChanges::read(machine, place)? else {
            let message = format!("nothing was written for {client}");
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
            let answer = Output { files: files.collect(), written: !self.dry_run, confirmation: None };
            say(out, &output::json_text(&answer)?);
            return Ok(());
        }
        let done = format!("Done. {next_step}\n");
        say(out, if self.dry_run { "Nothing was changed.\n" } else { &done });
        Ok(())
    }
}

/// The directory that `--root` names, or `/`.
pub(crate) fn absolute_root(root: Option<&Path>) -> Result<PathBuf, Failure> {
    let root = root.unwrap_or(Path::new("/"));
    std::path::absolute(root).map_err(|error| Failure::usage(format!("`{}`: {error}", root.display())))
}

/// Writes text. It is not an error if the reader is gone.
fn say(out: &mut dyn Write, text: &str) {
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}
