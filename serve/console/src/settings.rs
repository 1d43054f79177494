//! The settings of the registry as text, for administrators.

use dockless_admin::settings::{self, BODY_BYTES_MAX};
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_rest::settings::{NewSettings, StoredSettings};
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::account::unknown_form;
use super::frame::page;
use super::{Visit, html as respond};

const PATH: &str = "/settings";

pub(super) async fn show(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let stored = settings::show(&visit.node, &visit.call).await?;
    Ok(editor(visit, StatusCode::OK, &stored, &html! {}))
}

pub(super) async fn send(visit: &mut Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    visit.call.require_administrator()?;
    let form = visit.form_of(BODY_BYTES_MAX).await?;
    let (dry_run, text, version) = match (form.get("do"), form.get("text"), form.get("version")) {
        // Browsers send each line break as CRLF, which would change the text of keys.
        (Some(action @ ("compare" | "apply")), Some(text), Some(version)) => {
            (action == "compare", text.replace("\r\n", "\n"), version.to_owned())
        }
        _ => return Err(unknown_form()),
    };
    let new = NewSettings { text: text.clone(), version: Some(version.clone()), dry_run, partial: false };
    let outcome = settings::apply(&visit.node, &visit.call, new).await;
    let stored = settings::show(&visit.node, &visit.call).await?;
    // Unless it was stored, the text stays in the form with the version from which it was made.
    let edited = StoredSettings { text, version, ..stored.clone() };
    match outcome {
        Ok(applied) => {
            let note = html! {
                p class="note" role="status" {
                    @if applied.changes.is_empty() { "Nothing differs from the stored settings." }
                    @else if dry_run { "Applying these settings would change the following." }
                    @else { "These changes are in force." }
                }
                @if !applied.changes.is_empty() { pre { @for change in &applied.changes { (change) "\n" } } }
                @if !applied.effects.is_empty() { ul { @for effect in &applied.effects { li { (effect.description) } } } }
            };
            let response = editor(visit, StatusCode::OK, if dry_run { &edited } else { &stored }, &note);
            Ok(settings::audited(response, &applied, dry_run))
        }
        Err(error) => {
            let note = html! {
                div class="note bad" role="alert" {
                    @for entry in &error.body.errors { pre { (entry.message) } }
                    @if edited.version != stored.version { p { a href=(PATH) { "Load the current settings" } } }
                }
            };
            Ok(editor(visit, error.status, &edited, &note))
        }
    }
}

fn editor(
    visit: &Visit<'_>,
    status: StatusCode,
    settings: &StoredSettings,
    note: &Markup,
) -> Response<ResponseBody> {
    let content = html! {
        h1 { "Settings" }
        (note)
        @for problem in &settings.problems { p class="note bad" { (problem) } }
        p {
            "These settings apply on all members at once. They have the syntax of the configuration file, with the "
            "text of a key in place of its path. " code { "(secret)" } " keeps a stored secret."
        }
        form method="post" action=(PATH) class="stack wide-form" {
            input type="hidden" name="version" value=(settings.version);
            label {
                "Settings of the registry"
                textarea name="text" rows="24" spellcheck="false" autocomplete="off" { (settings.text) }
            }
            div class="row" {
                button name="do" value="compare" { "Show changes" }
                button class="main" name="do" value="apply" { "Apply" }
            }
        }
        @if !settings.file.is_empty() {
            h2 { "In the configuration of this node" }
            p { "These apply too, on this node only." }
            pre { (settings.file) }
        }
    };
    respond(status, page(visit, "Settings", &content))
}
