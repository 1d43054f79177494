//! The form of one rule. A change is saved only from the page that has shown its effect.

use dockless_admin::settings::{self, BODY_BYTES_MAX, Options, SettingsEdit};
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_oci::{Digest, ErrorCode};
use dockless_rest::rules::{KINDS, Kind};
use dockless_rest::settings::ChangeKind;
use http::{Response, StatusCode};
use maud::{Markup, html};
use serde_json::{Value, json};

use super::fields::Mistake;
use super::{Scope, fields};
use crate::account::unknown_form;
use crate::form::Done;
use crate::frame::page;
use crate::settings::{plan, refusal};
use crate::{Visit, html as respond};

/// The rule of a page.
struct Subject<'a> {
    scope: Scope<'a>,
    kind: &'static Kind,
    /// `None` for a new rule.
    id: Option<String>,
    /// Null for a new rule.
    stored: Value,
    version: String,
}

impl<'a> Subject<'a> {
    async fn find(visit: &Visit<'_>, scope: Scope<'a>, kind: &str) -> Result<Self, ApiError> {
        let (version, rules) = scope.rules(visit).await?;
        let found =
            KINDS.iter().find(|one| scope.key(one) == Some(kind)).ok_or_else(ApiError::no_such_endpoint)?;
        let id = visit.call.query.get("id");
        let rule =
            rules.into_iter().find(|rule| rule.key == kind && (found.is_single || Some(&*rule.id) == id));
        if rule.is_none() && id.is_some() {
            return Err(ApiError::no_such_endpoint());
        }
        let (id, stored) = rule.map(|rule| (rule.id, rule.value)).unzip();
        Ok(Self { scope, kind: found, id, stored: stored.unwrap_or_default(), version })
    }

    fn edit(&self, value: Option<Value>) -> SettingsEdit {
        let (key, id) = (self.scope.key(self.kind).unwrap_or_default().to_owned(), self.id.clone());
        match (self.scope.0, id) {
            (Some(name), id) => SettingsEdit::Own { organisation: name.to_owned(), kind: key, id, value },
            (None, Some(id)) => SettingsEdit::Rule { key, id, value },
            (None, None) => SettingsEdit::Add { key, value: value.unwrap_or_default() },
        }
    }

    /// `confirmation` is the button that makes the change that `note` shows.
    fn page(
        &self,
        visit: &Visit<'_>,
        (sent, mistake): (Option<&Query>, Option<&Mistake>),
        note: &Markup,
        confirmation: &Markup,
    ) -> Markup {
        let Self { scope, kind, id, .. } = self;
        let title = format!("{} {}", if id.is_some() { "Change the" } else { "New" }, kind.noun);
        let initial =
            scope.0.filter(|_| id.is_none()).map(|name| json!({ "repositories": format!("{name}/**") }));
        let content = html! {
            h1 { (title) @if let Some(name) = scope.0 { " of " (name) } }
            p { (kind.about) }
            form method="post" action=(scope.form_path(kind, id.as_deref())) class="stack" {
                // Enter in a field presses the first button.
                button name="do" value="preview" class="skip" tabindex="-1" aria-hidden="true" {}
                (note)
                (confirmation)
                (fields::inputs(kind, initial.as_ref().unwrap_or(&self.stored), sent, mistake, scope.0.is_some()))
                div class="row" {
                    button class=[confirmation.0.is_empty().then_some("main")] name="do" value="preview" { "Show the effect" }
                    @if kind.has_address { button name="do" value="test" { "Test the connection" } }
                    @if id.is_some() { button class="danger" name="do" value="ask-remove" formnovalidate { "Remove…" } }
                    a class="button" href=(scope.path()) { "Cancel" }
                }
            }
        };
        page(visit, &title, &content)
    }
}

pub(crate) async fn show(
    visit: &Visit<'_>,
    scope: Scope<'_>,
    kind: &str,
) -> Result<Response<ResponseBody>, ApiError> {
    let subject = Subject::find(visit, scope, kind).await?;
    Ok(respond(StatusCode::OK, subject.page(visit, (None, None), &html! {}, &html! {})))
}

pub(crate) async fn send(
    visit: &mut Visit<'_>,
    scope: Scope<'_>,
    kind: &str,
) -> Result<Response<ResponseBody>, ApiError> {
    let subject = Subject::find(visit, scope, kind).await?;
    let form = visit.form_of(BODY_BYTES_MAX).await?;
    let refuse = |error: ApiError| {
        let mistake = error.body.errors.first().and_then(|first| Mistake::of(subject.kind, &first.message));
        let note = match &mistake {
            Some(mistake) => {
                html! { p class="note bad" role="alert" { "Nothing was saved. Correct “" (mistake.label) "”." } }
            }
            None => refusal(&error, &html! {}),
        };
        Ok(respond(error.status, subject.page(visit, (Some(&form), mistake.as_ref()), &note, &html! {})))
    };
    let action = form.get("do").unwrap_or_default();
    let value = match action {
        "ask-remove" | "remove" if subject.id.is_some() => None,
        "preview" | "test" | "save" => match fields::read(subject.kind, &subject.stored, &form) {
            Ok(value) => Some(value),
            Err(mistake) => return refuse(ApiError::bad(ErrorCode::Unsupported, mistake)),
        },
        _ => return Err(unknown_form()),
    };
    // Whoever changes a field or the settings after the preview gets another preview.
    let shown = Digest::sha256(json!([subject.version, value]).to_string().as_bytes());
    let is_confirmed = matches!(action, "save" | "remove") && form.get("shown") == Some(shown.hex());
    let options =
        Options { version: Some(subject.version.clone()), dry_run: !is_confirmed, test: action == "test" };
    let applied = match settings::change(&visit.node, &visit.call, subject.edit(value.clone()), options).await
    {
        Ok(applied) => applied,
        Err(error) => return refuse(error),
    };
    if is_confirmed {
        let done = if value.is_some() { Done::Saved } else { Done::Deleted };
        return Ok(settings::audited(done.then(visit, &scope.path()), &applied, false));
    }
    // Only a preview leads to the button that saves.
    if subject.id.is_none() && applied.changes.iter().any(|change| change.kind == ChangeKind::Changed) {
        let name = subject.kind.fields[0].name;
        let message = format!("`{name}`: another {} has that already; change that one", subject.kind.noun);
        return refuse(ApiError::bad(ErrorCode::Unsupported, message));
    }
    let confirmation = html! {
        @if !applied.changes.is_empty() {
            input type="hidden" name="shown" value=(shown.hex());
            div class="row" {
                @if value.is_some() { button class="main" name="do" value="save" { "Save" } }
                @else { button class="danger" name="do" value="remove" formnovalidate { "Remove the " (subject.kind.noun) } }
            }
        }
    };
    let page = subject.page(visit, (Some(&form), None), &plan(&applied, true), &confirmation);
    Ok(settings::audited(respond(StatusCode::OK, page), &applied, true))
}
