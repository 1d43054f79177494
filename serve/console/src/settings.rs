//! The settings of the registry as text, with their history, for administrators.

use dockless_admin::settings::{self, BODY_BYTES_MAX, Options, SettingsEdit};
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::readable::date;
use dockless_rest::operations as op;
use dockless_rest::settings::{AppliedSettings, EffectKind, StoredSettings};
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::account::unknown_form;
use super::frame::page;
use super::{Visit, html as respond};

const PATH: &str = "/settings";

/// The changes that the page lists.
const HISTORY_MAX: usize = 20;

pub(super) async fn show(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    visit.permit(op::ShowSettings::at()).await?;
    editor(visit, StatusCode::OK, &settings::of(&visit.node)?.show().await?, &html! {})
}

pub(super) async fn send(visit: &mut Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    visit.permit(op::ApplySettings::at()).await?;
    let form = visit.form_of(BODY_BYTES_MAX).await?;
    // Browsers send each line break as CRLF, which would change the text of keys.
    let (text, change) = (form.get("text").map(|text| text.replace("\r\n", "\n")), form.get("id"));
    let (action, version) = form.get("do").zip(form.get("version")).ok_or_else(unknown_form)?;
    let edit = match (action, &text, change) {
        ("compare" | "test" | "apply", Some(text), _) => SettingsEdit::Whole(text.clone()),
        ("ask-undo" | "undo", _, Some(id)) => SettingsEdit::Undo(Some(id.to_owned())),
        _ => return Err(unknown_form()),
    };
    let dry_run = !matches!(action, "apply" | "undo");
    let options = Options { version: Some(version.to_owned()), dry_run, test: action == "test" };
    let outcome = settings::change(&visit.node, &visit.call, edit, options).await;
    let stored = settings::of(&visit.node)?.show().await?;
    // Unless it was stored, the text stays in the form with the version from which it was made.
    let edited = text.map(|text| StoredSettings { text, version: version.to_owned(), ..stored.clone() });
    match outcome {
        Ok(applied) => {
            let note = html! {
                (plan(&applied, dry_run))
                @if let Some(id) = change.filter(|_| dry_run && !applied.changes.is_empty()) {
                    (undo_button(id, version, "undo", "Undo this change"))
                }
            };
            let shown = edited.as_ref().filter(|_| dry_run).unwrap_or(&stored);
            Ok(settings::audited(editor(visit, StatusCode::OK, shown, &note)?, &applied, dry_run))
        }
        Err(error) => {
            let reload = html! { @if version != stored.version { p { a href=(PATH) { "Load the current settings" } } } };
            editor(visit, error.status, edited.as_ref().unwrap_or(&stored), &refusal(&error, &reload))
        }
    }
}

/// What a change does or has done, and the results of its connection tests.
pub(super) fn plan(applied: &AppliedSettings, dry_run: bool) -> Markup {
    let is_dangerous = applied.effects.iter().any(|effect| effect.kind <= EffectKind::Unprotected);
    html! {
        @for test in &applied.connections {
            p.note.name.bad[test.problem.is_some()] role="status" {
                "The connection to " (test.address)
                @match &test.problem { None => " works.", Some(problem) => { " fails: " (problem) } }
            }
        }
        div.note.name.bad[is_dangerous] role="status" {
            p {
                @if applied.changes.is_empty() { "Nothing differs from the stored settings." }
                @else if dry_run { "Applying these settings would change the following." }
                @else { "These changes are in force." }
            }
            @if !applied.effects.is_empty() { ul { @for effect in &applied.effects { li { (effect.description) } } } }
            @else if dry_run && !applied.changes.is_empty() { p { "No present tag or permission is affected." } }
            @if !applied.changes.is_empty() { pre { @for change in &applied.changes { (change) "\n" } } }
        }
    }
}

/// Why a form was refused, above the same form.
pub(super) fn refusal(error: &ApiError, more: &Markup) -> Markup {
    html! { div class="note bad" role="alert" { @for entry in &error.body.errors { pre { (entry.message) } } (more) } }
}

fn undo_button(id: &str, version: &str, action: &str, text: &str) -> Markup {
    html! {
        form method="post" action=(PATH) {
            input type="hidden" name="id" value=(id);
            input type="hidden" name="version" value=(version);
            button class=(if action == "undo" { "danger" } else { "plain" }) name="do" value=(action) { (text) }
        }
    }
}

fn editor(
    visit: &Visit<'_>,
    status: StatusCode,
    settings: &StoredSettings,
    note: &Markup,
) -> Result<Response<ResponseBody>, ApiError> {
    let history = settings::of(&visit.node)?.past_changes()?.history;
    let content = html! {
        h1 { "Settings" }
        (note)
        @for problem in &settings.problems { p class="note bad" { (problem) } }
        p {
            "These settings apply on all members at once. They have the syntax of the configuration file, with the "
            "text of a key in place of its path. " code { "(secret)" } " keeps a stored secret. "
            "Most have " a href="/rules" { "a form" } " too."
        }
        form method="post" action=(PATH) class="stack wide-form" {
            input type="hidden" name="version" value=(settings.version);
            label {
                "Settings of the registry"
                textarea name="text" rows="24" spellcheck="false" autocomplete="off" { (settings.text) }
            }
            div class="row" {
                button name="do" value="compare" { "Show changes" }
                button name="do" value="test" { "Test connections" }
                button class="main" name="do" value="apply" { "Apply" }
            }
        }
        @if !settings.file.is_empty() {
            h2 { "In the configuration of this node" }
            p { "These apply too, on this node only." }
            pre { (settings.file) }
        }
        @if !history.is_empty() {
            h2 { "History" }
            @for past in history.iter().take(HISTORY_MAX) {
                div class="row center apart" {
                    span class="name" { (date(past.time_ms)) " UTC, " strong { (past.user) } @if past.undoes.is_some() { ", an undo" } }
                    (undo_button(&past.id, &settings.version, "ask-undo", "Undo…"))
                }
                pre { @for change in &past.changes { (change) "\n" } @if past.more > 0 { "and " (past.more) " more" } }
            }
            @if history.len() > HISTORY_MAX { p { code { "dockless settings history" } " has the older ones." } }
        }
    };
    Ok(respond(status, page(visit, "Settings", &content)))
}
