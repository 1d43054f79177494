//! Validates new settings of the registry, and stores them.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dockless_api::{SettingsApi as _, SettingsEdit, SettingsRefusal, SettingsRequest};
use dockless_config::failure::Failure;
use dockless_config::shared::history::{self, History};
use dockless_config::shared::rows::{Rows, Usable};
use dockless_config::shared::{Document, Edit, OwnEdit};
use dockless_meta::{ACCOUNT_CHANGES_MAX, AccountChange, Command, Rejection, WebhookCursor};
use dockless_registry::scans::offered_scans;
use dockless_rest::settings::{AppliedSettings, Change, ChangeKind, Effect, PastChange};
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{Backoff, decode_text};

use super::loaded::Loaded;
use super::state::InForce;
use super::{LiveSettings, connections, effects, named, restrictions, unavailable, upstreams};

/// How often a change is tried again when one at another member came first, and the pauses in between.
const ATTEMPTS_MAX: usize = 30;
const PAUSES: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));

/// What a request makes of the stored settings.
struct Outcome {
    document: Document,
    /// The lists that it settles after concurrent changes.
    confirmed: Vec<&'static str>,
    /// The id of the change that it undoes.
    undoes: Option<String>,
    /// The entries with an address that it names.
    addresses: Document,
}

fn outcome(live: &LiveSettings, edit: &SettingsEdit, rows: &Rows) -> Result<Outcome, SettingsRefusal> {
    let refused = |error: dockless_config::ConfigError| invalid(error.into());
    let parse = |file: &str| {
        // A client may send a file as it is. One with only a byte-order mark must count as empty.
        let text =
            decode_text(file.as_bytes()).map_err(|error| SettingsRefusal::Invalid(error.to_string()))?;
        Document::parse(Path::new("settings"), &text).map_err(refused)
    };
    if !matches!(edit, SettingsEdit::Whole(_)) && rows.has_unreadable() {
        let why = "this node cannot read all settings, which `dockless status` explains: upgrade it, or apply them whole";
        return Err(SettingsRefusal::Conflict(why.to_owned()));
    }
    let edit = match edit {
        SettingsEdit::Whole(text) => Edit::Whole(parse(text)?),
        SettingsEdit::Partial(text) => Edit::Partial(parse(text)?),
        SettingsEdit::Add { key, value } => Edit::Add(Document::of_entry(key, value).map_err(refused)?),
        SettingsEdit::Rule { key, id, value } => {
            let new =
                value.as_ref().map(|value| Document::of_entry(key, value)).transpose().map_err(refused)?;
            Edit::Entry { key: key.clone(), id: id.clone(), new }
        }
        SettingsEdit::Own { organisation, kind, id, value } => Edit::Own(OwnEdit {
            organisation: organisation.clone(),
            kind: kind.clone(),
            id: id.clone(),
            value: value.clone(),
        }),
        SettingsEdit::Undo(id) => {
            let view = live.ledger.view().map_err(unavailable)?;
            let history = History::read(&view).map_err(unavailable)?;
            let Some(PastChange { id, .. }) = history.find(id.as_deref()) else {
                let why = "there is no such change to undo; `dockless settings history` lists the last ones";
                return Err(SettingsRefusal::Unknown(why.to_owned()));
            };
            let document = history::undone(&view, rows, id).map_err(unavailable)?;
            let document = document.map_err(|error| SettingsRefusal::Conflict(error.to_string()))?;
            return Ok(Outcome {
                document,
                confirmed: Vec::new(),
                undoes: Some(id.clone()),
                addresses: Document::default(),
            });
        }
    };
    let document = edit.apply_to(&rows.document()).map_err(refused)?.ok_or_else(|| {
        SettingsRefusal::Unknown(match &edit {
            Edit::Own(own) => {
                let (name, rule) = (&own.organisation, own.id.as_deref().unwrap_or_default());
                format!("{name} has no rule `{rule}` of this kind; `dockless org rule {name}` lists them")
            }
            _ => "the list has no entry with this id or name; `GET /api/v1/settings` has all".to_owned(),
        })
    })?;
    document.check_new_times(&rows.document()).map_err(refused)?;
    Ok(Outcome {
        addresses: edit.addresses_in(&document),
        document,
        confirmed: rows.confirmed_by(&edit),
        undoes: None,
    })
}

/// Refuses `changes` that the edit would not have made to the rows at its arrival. They would overwrite a change that
/// came first, such as the removal of a permission, which the sender cannot have seen here.
fn check_intended(
    live: &LiveSettings,
    edit: &SettingsEdit,
    at_arrival: &Rows,
    changes: &[Change],
) -> Result<(), SettingsRefusal> {
    let intended = match outcome(live, edit, at_arrival) {
        Ok(Outcome { document, .. }) => at_arrival.document().changes_to(&document),
        Err(_) => Vec::new(),
    };
    match changes.iter().find(|change| !intended.contains(change)) {
        Some(Change { key, .. }) => Err(SettingsRefusal::Conflict(format!(
            "another change of `{key}` came first, so this one was not applied: read the settings again, and repeat it"
        ))),
        None => Ok(()),
    }
}

/// Changes the settings in the ledger.
pub(super) async fn apply(
    live: Arc<LiveSettings>,
    request: SettingsRequest,
) -> Result<AppliedSettings, SettingsRefusal> {
    if live.is_agent {
        let why =
            "this node is an agent, which has only its configuration file; change the registry with `--host`";
        return Err(SettingsRefusal::Conflict(why.to_owned()));
    }
    let at_arrival = live.rows()?;
    // A test of connections may take long.
    let _alone = if request.dry_run || request.test { None } else { Some(live.changing.lock().await) };
    let mut pauses = PAUSES;
    let mut may_be_behind = live.ledger.is_replicated() && !request.dry_run;
    for _ in 0..ATTEMPTS_MAX {
        let rows = live.rows()?;
        let version = rows.version();
        if let Some(expected) = request.version.as_ref().filter(|expected| **expected != version) {
            return Err(SettingsRefusal::Conflict(format!(
                "the settings have changed since version {expected}: read them again, and repeat the change"
            )));
        }
        let (stored, Outcome { document, confirmed, undoes, addresses }) =
            (rows.document(), outcome(&live, &request.edit, &rows)?);
        let mut changes = stored.changes_to(&document);
        if version != at_arrival.version() {
            check_intended(&live, &request.edit, &at_arrival, &changes)?;
        }
        let confirmation = |key: &&str| Change {
            key: (*key).to_owned(),
            kind: ChangeKind::Confirmed,
            before: None,
            after: None,
        };
        changes.extend(confirmed.iter().map(confirmation));
        let mut changed_rows = rows.changes_to(&document, &confirmed, &hex_id(&*live.runtime.entropy, 16));
        let connections = if request.test {
            Box::pin(connections::test(&live, &addresses)).await.map_err(invalid)?
        } else {
            Vec::new()
        };
        if let Some(failed) = connections.iter().find(|one| one.problem.is_some() && !request.dry_run) {
            return Err(SettingsRefusal::Conflict(format!("{failed}; nothing was changed")));
        }
        if changed_rows.is_empty() {
            // Only the quorum knows that nothing needs to change, and an empty command asks it.
            if std::mem::take(&mut may_be_behind) {
                live.store(Vec::new()).await?;
                continue;
            }
            return Ok(AppliedSettings { version, changes, effects: Vec::new(), connections });
        }
        let (before, after) = check(&live, &request, (rows, &changed_rows), &document, &changes).await?;
        changed_rows.extend(start_of_webhooks(&live, &stored, &document)?);
        let mut effects: Vec<Effect> = stored.losses_in(&document);
        effects.extend(Box::pin(effects::of_settings(&live, &before, &after)).await);
        if request.dry_run {
            effects.extend(Box::pin(restrictions::of_settings(&live, &before, &after)).await);
        }
        effects.sort_by_key(|effect| effect.kind);
        let past = PastChange {
            id: hex_id(&*live.runtime.entropy, 4),
            time_ms: live.runtime.clock.unix_ms(),
            user: request.user.clone(),
            changes: changes.clone(),
            more: 0,
            undoes,
        };
        let recorded = live.history()?.rows_for(past, &changed_rows, upstreams::removed(&before, &after));
        changed_rows.extend(recorded);
        if changed_rows.len() > ACCOUNT_CHANGES_MAX {
            let why = "this changes about 1,000 entries or more at once; apply it in several steps";
            return Err(SettingsRefusal::Invalid(why.to_owned()));
        }
        if request.dry_run {
            return Ok(AppliedSettings { version, changes, effects, connections });
        }
        if live.store(changed_rows).await? {
            live.runtime.spawn("trim the history of the settings", trim_history(live.clone()));
            return Ok(AppliedSettings { version: live.rows()?.version(), changes, effects, connections });
        }
        live.runtime.clock.sleep(pauses.next_delay(&*live.runtime.entropy)).await;
    }
    Err(SettingsRefusal::Conflict("too many concurrent changes of the settings: try again".to_owned()))
}

/// Refuses a change that is invalid or unsafe. Returns the settings in force before and after it.
async fn check(
    live: &Arc<LiveSettings>,
    request: &SettingsRequest,
    (rows, changed_rows): (Rows, &[AccountChange]),
    document: &Document,
    changes: &[Change],
) -> Result<(InForce, InForce), SettingsRefusal> {
    let before = live.state.lock().await.in_force.clone();
    let changed = rows.with(changed_rows.iter().map(|change| (&change.key, &change.after)));
    let (within, document, current) = (live.clone(), document.clone(), before.clone());
    let validate = move || validate(&within, &document, &rows, &changed, &current);
    let after =
        live.runtime.blocking("validate settings", validate).await.map_err(unavailable)?.map_err(invalid)?;
    upstreams::check_names(live, &before, &after).await.map_err(invalid)?;
    // Removing a setting is right for a member that ignores it.
    let outdated = live.outdated_members();
    if !outdated.is_empty() && changes.iter().any(|change| change.after.is_some()) {
        return Err(SettingsRefusal::Conflict(format!(
            "{} would ignore these settings, or has not said that it applies them: upgrade or remove it first",
            named(&outdated)
        )));
    }
    if !request.is_operator && live.access.would_lock_out(&after.access_rules()).await.map_err(unavailable)? {
        let why = "no administrator could log in with these settings: keep one, or apply them on the node's own machine";
        return Err(SettingsRefusal::Conflict(why.to_owned()));
    }
    Ok((before, after))
}

/// Deletes the oldest changes. What is left goes after the next change.
async fn trim_history(live: Arc<LiveSettings>) {
    let surplus = live.ledger.view().and_then(|view| History::read(&view)?.surplus(&view));
    for changes in surplus.unwrap_or_default() {
        if let Err(error) = live.ledger.submit(Command::ChangeAccounts { changes }).await {
            return tracing::debug!(%error, "deleting old changes of the settings failed");
        }
    }
}

/// What would be in force on this node if `document` made the rows `changed` of `rows`. Blocks.
fn validate(
    live: &LiveSettings,
    document: &Document,
    rows: &Rows,
    changed: &Rows,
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
    let has_scans = !file.scan.is_empty() || !offered_scans(&live.registry.jobs().workers()).is_empty();
    shared.check_shared(has_scans)?;
    let available = (has_scans, live.registry.settings().announces_signature_api());
    shared.organisation.check_policy(
        &current.shared.settings.organisation,
        &*live.runtime.disk,
        available,
    )?;
    let loaded = live.loader.all(shared, 1, &current.shared)?;
    let Usable { contested, has_lost_rules, .. } = changed.usable();
    let shared = Arc::new(Loaded { contested, has_lost_rules, ..loaded });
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
        .chain(file.settings.webhook.iter().map(|webhook| webhook.url.reveal()))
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
    /// After this node has founded a cluster: if its own configuration has logins, all members need some.
    pub(crate) async fn share_accounts(self: &Arc<Self>) -> Result<(), SettingsRefusal> {
        if self.store_marks().await.is_err() {
            // The task that keeps the marks may have come first.
            self.store_marks().await?;
        }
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
    pub(super) async fn store(
        self: &Arc<Self>,
        changes: Vec<AccountChange>,
    ) -> Result<bool, SettingsRefusal> {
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
