//! Keeps secrets out of a bucket, unless `storage.metadata_key_file` encrypts them.
//!
//! Without that key, snapshots and changes leave out every row with a secret. A restore would silently lack those that
//! the operator has stored, so the node refuses to store them, and to start with them. The others it makes again itself.

use std::sync::Arc;

use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_config::shared::{history, rows};
use dockless_meta::snapshot::{RowEdits, RowFilter};
use dockless_meta::{AccountChange, Applied, Command, Event, Ledger, LedgerError, RowKind, View};
use dockless_runtime::async_trait;
use dockless_swarm::LOGIN_KEY_ROWS;
use tokio::sync::watch;

pub(super) const REMEDY: &str = "create a key with `openssl rand -hex 32 > FILE`, keep a copy elsewhere, and start the \
                                 node with `storage.metadata_key_file = \"FILE\"`; in the chart, set `bucket.keySecret`";

/// The keys of signed files, without which the encrypted ones are lost.
const FILE_KEY_ROWS: &str = "key/files/";

/// Whoever reads the bucket must get no secret, and a restored node must know whether it had logins.
pub(super) fn snapshot_rows(protection: String, has_key: bool) -> RowEdits {
    RowEdits {
        left_out: Some(left_out(has_key)),
        added: vec![(RowKind::Protection.prefix().to_owned(), protection)],
        added_blobs: Vec::new(),
    }
}

/// The rows that stay out of a bucket. Even with a key, a restore must not bring back the keys that sign logins.
pub(super) fn left_out(has_key: bool) -> RowFilter {
    if has_key { |key, _| LOGIN_KEY_ROWS.iter().any(|prefix| key.starts_with(prefix)) } else { has_secret }
}

fn has_secret(key: &str, value: &str) -> bool {
    match RowKind::of(key) {
        // The key of a cursor has the address of its webhook. A row of a later release may have anything.
        Some(RowKind::Key | RowKind::ScanKey | RowKind::WebhookCursor) | None => !key.is_empty(),
        Some(RowKind::SettingsUndo) => history::has_secret(value),
        Some(RowKind::MergeRecord) => is_record_of_secret(key),
        Some(_) => is_stored_secret(key, value),
    }
}

/// A merge record also has earlier values of its rows. A row without one gets a new one.
fn is_record_of_secret(key: &str) -> bool {
    let row = key[RowKind::MergeRecord.prefix().len()..].lines().next().unwrap_or_default();
    match RowKind::of(row) {
        Some(RowKind::Setting) => rows::may_have_secret(row),
        Some(RowKind::SettingsUndo) => true,
        // The record of an account has no kind, and so counts.
        _ => has_secret(row, ""),
    }
}

/// Whether a row has a secret that the node cannot make again.
fn is_stored_secret(key: &str, value: &str) -> bool {
    match RowKind::of(key) {
        Some(RowKind::User | RowKind::Token) => true,
        Some(RowKind::Setting) => rows::has_secret(key, value),
        Some(RowKind::Key) => key.starts_with(FILE_KEY_ROWS),
        _ => false,
    }
}

/// What the operator has stored that only an encrypted snapshot may have.
pub(super) fn stored(view: &View) -> Result<Option<&'static str>, LedgerError> {
    let kinds = [
        (RowKind::User.prefix(), "accounts"),
        (RowKind::Token.prefix(), "accounts"),
        (FILE_KEY_ROWS, "keys of signed files"),
    ];
    for (prefix, what) in kinds {
        if !view.accounts(prefix, None, 1)?.is_empty() {
            return Ok(Some(what));
        }
    }
    let settings = view.rows_below(RowKind::Setting.prefix())?;
    Ok(settings.iter().any(|(key, value)| is_stored_secret(key, value)).then_some("settings with secrets"))
}

/// Wraps `ledger` so that it takes no secrets, if the node saves its metadata into a bucket without a key.
///
/// # Errors
/// If it has some already.
pub(crate) fn refuse_unencrypted(
    settings: &Settings,
    ledger: Arc<dyn Ledger>,
) -> Result<Arc<dyn Ledger>, Failure> {
    if settings.has_metadata_key() || !super::saves_metadata(settings) {
        return Ok(ledger);
    }
    // A member that is joining its cluster has no view yet. Its snapshots report what it gets.
    if let Ok(Some(what)) = ledger.view().and_then(|view| stored(&view)) {
        let why = format!("this registry has {what}, which must not be saved into its bucket unencrypted");
        return Err(Failure::usage(why).hint(REMEDY));
    }
    Ok(Arc::new(WithoutSecrets(ledger)))
}

/// A ledger that takes no new secret. What other members have stored can still be changed, and above all revoked.
struct WithoutSecrets(Arc<dyn Ledger>);

fn adds_secret(AccountChange { key, before, after }: &AccountChange) -> bool {
    let is_secret = |value: &Option<String>| value.as_ref().is_some_and(|value| is_stored_secret(key, value));
    is_secret(after) && !is_secret(before)
}

#[async_trait]
impl Ledger for WithoutSecrets {
    async fn submit_at(&self, command: Command, time_ms: Option<u64>) -> Result<Applied, LedgerError> {
        if matches!(&command, Command::ChangeAccounts { changes } if changes.iter().any(adds_secret)) {
            return Err(LedgerError::Unavailable(format!(
                "accounts and secrets must not be saved into the bucket unencrypted, so nothing was changed: {REMEDY}"
            )));
        }
        self.0.submit_at(command, time_ms).await
    }

    async fn until_saved(&self) -> Result<(), LedgerError> {
        self.0.until_saved().await
    }

    fn check(&self) -> Result<(), LedgerError> {
        self.0.check()
    }

    fn view(&self) -> Result<View, LedgerError> {
        self.0.view()
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.0.applied()
    }

    async fn events(&self, after: u64, limit: usize) -> Result<Vec<(u64, Event)>, LedgerError> {
        self.0.events(after, limit).await
    }

    fn is_replicated(&self) -> bool {
        self.0.is_replicated()
    }

    async fn stop(&self) -> Result<(), LedgerError> {
        self.0.stop().await
    }
}
