//! Validates new settings of the registry, and stores them.

use std::path::Path;
use std::sync::Arc;

use dockless_api::{SettingsApi as _, SettingsRefusal};
use dockless_config::failure::Failure;
use dockless_config::shared::Document;
use dockless_config::shared::rows::Rows;
use dockless_meta::{ACCOUNT_CHANGES_MAX, AccountChange, Command, Rejection, WebhookCursor};
use dockless_registry::scans::offered_scans;
use dockless_rest::settings::{AppliedSettings, NewSettings};
use dockless_runtime::entropy::hex_id;

use super::state::InForce;
use super::{LiveSettings, named, unavailable, upstreams};

/// How often a change is tried again when another one came first.
const ATTEMPTS_MAX: usize = 5;

/// Replaces the settings in the ledger.
pub(super) async fn apply(
    live: Arc<LiveSettings>,
    new: NewSettings,
    is_operator: bool,
) -> Result<AppliedSettings, SettingsRefusal> {
    if live.is_agent {
        let why =
            "this node is an agent, which has only its configuration file; change the registry with `--host`";
        return Err(SettingsRefusal::Conflict(why.to_owned()));
    }
    let written = Document::parse(Path::new("settings"), &new.text).map_err(|error| invalid(error.into()))?;
    for _ in 0..ATTEMPTS_MAX {
        let rows = live.rows()?;
        let version = rows.version();
        if let Some(expected) = new.version.as_ref().filter(|expected| **expected != version) {
            return Err(SettingsRefusal::Conflict(format!(
                "the settings have changed since version {expected}: read them again, and repeat the change"
            )));
        }
        let (stored, mut document) = (rows.document(), written.clone());
        document.keep_secrets(&stored).map_err(|error| invalid(error.into()))?;
        let changes = stored.changes_to(&document);
        let mut changed_rows = rows.changes_to(&document, &hex_id(&*live.runtime.entropy, 16));
        if changed_rows.is_empty() {
            return Ok(AppliedSettings { version, changes });
        }
        let (within, after, current) =
            (live.clone(), document.clone(), live.state.lock().await.in_force.clone());
        let before = current.clone();
        let validate = move || validate(&within, &after, &rows, &current);
        let in_force = live
            .runtime
            .blocking("validate settings", validate)
            .await
            .map_err(unavailable)?
            .map_err(invalid)?;
        upstreams::check_names(&live, &before, &in_force).await.map_err(invalid)?;
        // Removing a setting is right for a member that ignores it.
        let outdated = live.outdated_members();
        if !outdated.is_empty() && changes.iter().any(|change| change.after.is_some()) {
            return Err(SettingsRefusal::Conflict(format!(
                "{} would ignore these settings, or has not said that it applies them: upgrade or remove it first",
                named(&outdated)
            )));
        }
        if !is_operator && live.access.would_lock_out(&in_force.access_rules()).await.map_err(unavailable)? {
            let why = "no administrator could log in with these settings: keep one, or apply them on the node's own \
                       machine";
            return Err(SettingsRefusal::Conflict(why.to_owned()));
        }
        changed_rows.extend(start_of_webhooks(&live, &stored, &document)?);
        if changed_rows.len() > ACCOUNT_CHANGES_MAX {
            let why = "this changes about 1,000 entries or more at once; apply it in several steps";
            return Err(SettingsRefusal::Invalid(why.to_owned()));
        }
        if new.dry_run {
            return Ok(AppliedSettings { version, changes });
        }
        if live.store(changed_rows).await? {
            return Ok(AppliedSettings { version: live.rows()?.version(), changes });
        }
    }
    Err(SettingsRefusal::Conflict("too many concurrent changes of the settings: try again".to_owned()))
}

/// What would be in force on this node if `document` replaced `rows`. Blocks.
fn validate(
    live: &LiveSettings,
    document: &Document,
    rows: &Rows,
    current: &InForce,
) -> Result<InForce, Failure> {
    let shared = document.settings()?;
    let file = &current.file.settings;
    if shared.access.open && shared.access.accounts {
        return Err(Failure::usage("`access.open` and `access.accounts` are both set; remove one"));
    }
    if rows.usable().settings.access.accounts && !shared.access.accounts && !shared.access.open {
        let why = "these settings would switch logins off: everybody could pull, push and delete all images";
        return Err(Failure::usage(why).hint("add `accounts = true` to `[access]`, or else `open = true`"));
    }
    shared
        .check_shared(!file.scan.is_empty() || !offered_scans(&live.registry.jobs().workers()).is_empty())?;
    let shared = Arc::new(live.loader.all(shared, 1, &current.shared)?);
    let in_force = InForce::new(&live.loader, current.file.clone(), shared, Some(current)).valid()?;
    if !file.s3.keys.is_empty() && !file.s3.listen.is_empty() && !in_force.settings.has_logins() {
        return Err(Failure::usage(
            "without logins, `s3.keys` of this node would protect nothing; remove them first",
        ));
    }
    Ok(in_force)
}

/// The changes that make each new webhook begin with the next event, even if one had its address before.
fn start_of_webhooks(
    live: &LiveSettings,
    before: &Document,
    after: &Document,
) -> Result<Vec<AccountChange>, SettingsRefusal> {
    let (view, file) = (live.ledger.view().map_err(unavailable)?, live.shown().file);
    let running: Vec<_> = before
        .webhook_urls()
        .chain(file.settings.webhook.iter().map(|webhook| webhook.url.as_str()))
        .collect();
    let mut all = Vec::new();
    for url in after.webhook_urls().filter(|url| !running.contains(url)) {
        if let Command::ChangeAccounts { changes } =
            WebhookCursor::new(url).move_to(&view, view.index()).map_err(unavailable)?
        {
            all.extend(changes);
        }
    }
    Ok(all)
}

impl LiveSettings {
    /// After this node has founded a cluster: if its own configuration has accounts, all members get them.
    pub(crate) async fn share_accounts(self: &Arc<Self>) -> Result<(), SettingsRefusal> {
        if !self.shown().file.settings.access.accounts {
            return Ok(());
        }
        for _ in 0..ATTEMPTS_MAX {
            let changes = self.rows()?.changes_for_accounts();
            if changes.is_empty() || self.store(changes).await? {
                return Ok(());
            }
        }
        Err(SettingsRefusal::Conflict("too many concurrent changes of the settings: try again".to_owned()))
    }

    /// Stores and applies changes; `false` if another change came first.
    async fn store(self: &Arc<Self>, changes: Vec<AccountChange>) -> Result<bool, SettingsRefusal> {
        match self.ledger.submit(Command::ChangeAccounts { changes }).await.map_err(unavailable)?.outcome {
            Ok(_) => self.clone().refresh().await.map(|()| true),
            Err(Rejection::AccountChanged { .. }) => Ok(false),
            Err(rejection) => Err(SettingsRefusal::Invalid(rejection.to_string())),
        }
    }
}

fn invalid(failure: Failure) -> SettingsRefusal {
    SettingsRefusal::Invalid(match failure.hint {
        Some(hint) => format!("{}; {hint}", failure.message),
        None => failure.message,
    })
}
