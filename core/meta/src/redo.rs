//! Turns commands that have taken effect into commands that repeat the effect on a snapshot of the ledger.
//!
//! Unlike the journal, a log of these may have gaps: a node can fail between applying a command and logging it. So
//! they carry no conditions, and a push brings the links and the manifest that it relies on.

use dockless_oci::manifest::ReferenceKind;

use crate::account::AccountChange;
use crate::bin;
use crate::command::{Command, PutManifest};
use crate::error::LedgerError;
use crate::event::Event;
use crate::ledger::Ledger;
use crate::shared_blob::SharedChange;
use crate::snapshot::RowFilter;
use crate::view::View;

/// The commands that repeat `command`, which has caused `events`. `view` shows a later state. Rows that are
/// `left_out` are omitted.
///
/// # Errors
/// If the tables cannot be read.
pub fn effects(
    view: &View,
    command: Command,
    events: &[Event],
    left_out: RowFilter,
) -> Result<Vec<Command>, LedgerError> {
    let effect = match command {
        Command::PutManifest(put) => return with_links(view, put),
        Command::SetTag { repository, tag, digest, .. } => {
            match view.manifest_record(&repository, &digest)? {
                Some(record) => {
                    return with_links(
                        view,
                        PutManifest { tags: vec![tag], ..PutManifest::of(repository, record) },
                    );
                }
                None => Some(Command::SetTag { repository, tag, digest, immutable: false }),
            }
        }
        Command::DeleteTag { repository, tag, .. } => {
            Some(Command::DeleteTag { repository, tag, only_if: None })
        }
        Command::MountBlob { repository, digest, .. } => {
            view.blob(&repository, &digest)?.map(|size| Command::LinkBlob { repository, digest, size })
        }
        Command::ChangeShared(SharedChange::Link { repository, digest, size }) => {
            Some(Command::LinkBlob { repository, digest, size })
        }
        Command::ChangeAccounts { mut changes } => {
            changes.retain(|change| !left_out(&change.key, change.after.as_deref().unwrap_or_default()));
            changes.iter_mut().for_each(|change| change.before = None);
            (!changes.is_empty()).then_some(Command::ChangeAccounts { changes })
        }
        // It has removed nothing, but might where a command that has kept the content is missing.
        Command::RemoveUnused { since_ms, .. }
            if events.is_empty() && bin::forgotten_until(since_ms).is_none() =>
        {
            None
        }
        // A recovery finds the objects in the bucket, and treats all uses as unknown.
        Command::ExpectBlob { .. }
        | Command::ForgetBlob { .. }
        | Command::ChangeShared(_)
        | Command::NotePulls { .. } => None,
        other => Some(other),
    };
    Ok(effect.into_iter().collect())
}

fn with_links(view: &View, put: PutManifest) -> Result<Vec<Command>, LedgerError> {
    let mut commands = Vec::new();
    for blob in put.facts.references.iter().filter(|reference| reference.kind == ReferenceKind::Blob) {
        if let Some(size) = view.blob(&put.repository, &blob.digest)? {
            let repository = put.repository.clone();
            commands.push(Command::LinkBlob { repository, digest: blob.digest.clone(), size });
        }
    }
    let put = PutManifest { only_if: None, immutable_tags: false, require_references: false, ..put };
    commands.push(Command::PutManifest(put));
    Ok(commands)
}

/// Applies one of the commands of [`effects`] to a ledger that nothing else changes.
///
/// # Errors
/// If the ledger fails. A rejection is no error: what a deletion names may be missing already.
pub async fn apply(ledger: &dyn Ledger, time_ms: u64, mut command: Command) -> Result<(), LedgerError> {
    match &mut command {
        Command::LinkBlob { repository, digest, .. }
            if ledger.view()?.blob(repository, digest)?.is_some() =>
        {
            return Ok(());
        }
        Command::ChangeAccounts { changes } => {
            let view = ledger.view()?;
            for AccountChange { key, before, .. } in changes {
                *before = view.row(key)?;
            }
        }
        _ => {}
    }
    ledger.submit_at(command, Some(time_ms)).await.map(drop)
}
