//! The latest audit events, for administrators and for the owners of organisations.

use dockless_admin::audit;
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_rest::activity::AuditEvent;
use dockless_rest::operations as op;
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::frame::page;
use super::settings::refusal;
use super::{Visit, html as respond};

pub(super) const PATH: &str = "/audit";

/// The detail that says what a request has changed in the settings.
const CHANGES: &str = "changes";

/// Events on one page.
const ROWS_MAX: usize = 50;

pub(super) async fn show(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    visit.permit(op::ListAuditEvents::at()).await?;
    let (query, owned) = (&visit.call.query, audit::visible(&visit.call).await?);
    let found = Box::pin(audit::events(&visit.node, &visit.call, ROWS_MAX)).await;
    let field = |label: &str, name: &str, kind: &str| {
        html! { label { (label) input name=(name) type=(kind) value=[query.get(name)] autocomplete="off"; } }
    };
    let content = html! {
        h1 { "Audit events" @if let Some(name) = query.get("organisation") { " of " (name) } }
        @if let Some(owned) = &owned { p { "You see those of your organisations: " (owned.join(", ")) "." } }
        form class="filters heading" action=(PATH) {
            @if let Some(name) = query.get("organisation") { input type="hidden" name="organisation" value=(name); }
            (field("User", "user", "text"))
            (field("Repository or pattern", "repository", "text"))
            (field("From (UTC)", "since", "date"))
            (field("Until", "until", "date"))
            button { "Filter" }
        }
        @match &found {
            Err(error) => (refusal(error, &html! {})),
            Ok(found) => {
                @for member in &found.missing { p class="note bad name" role="status" { "Events are missing of " (member) "." } }
                @if found.events.is_empty() { p { "No recent event matches." } } @else {
                    table class="cards events" {
                        thead { tr {
                            th scope="col" { "What" } th scope="col" { "User" } th scope="col" { "Time (UTC)" }
                            @if owned.is_none() { th scope="col" { "From" } }
                        } }
                        tbody { @for event in &found.events { (row(event, owned.is_none())) } }
                    }
                }
                @if let Some(next) = &found.next {
                    p class="more" { a class="button" rel="next" href={ (PATH) "?" (query.with(&[("after", next)])) } { "Older" } }
                }
            }
        }
    };
    let status = found.map_or_else(|error| error.status, |_| StatusCode::OK);
    Ok(respond(status, page(visit, "Audit events", &content)))
}

fn row(event: &AuditEvent, has_origin: bool) -> Markup {
    let text = |value: &serde_json::Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    // Forms have many fields that are empty or that the log leaves out, and the changes of settings repeat the others.
    let details = event.details.iter().filter(|(name, value)| match changes_settings(event) {
        true => *name == CHANGES,
        false => *name != "version" && *value != "[redacted]" && *value != "",
    });
    html! {
        tr {
            th scope="row" class="name" {
                (what(event))
                @if event.result != "done" { " " span class="badge high" { (event.result) } }
                @for (name, value) in details {
                    @for value in value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice) {
                        div class="second" { (name) ": " (text(value)) }
                    }
                }
            }
            td class="name" { (event.claimed.as_ref().unwrap_or(&event.user)) }
            td class="short" { (event.time.get(..19).unwrap_or(&event.time).replace('T', " ")) }
            @if has_origin { td { (event.address.as_deref().unwrap_or_default()) div class="second short" { (event.member) } } }
        }
    }
}

/// Logins, pushes, deletions and changes of settings in words; for the rest, the request.
fn what(event: &AuditEvent) -> String {
    let path = event.target.split('?').next().unwrap_or_default();
    let image = event
        .repository
        .as_ref()
        .zip(path.strip_prefix("/v2/").and_then(|rest| rest.rsplit_once("/manifests/")));
    let image = image.map(|(name, (_, reference))| {
        format!("{name}{}{reference}", if reference.contains(':') { '@' } else { ':' })
    });
    match (&event.event, event.method.as_str(), image) {
        (Some(event), ..) => event.clone(),
        _ if changes_settings(event) => "change settings".to_owned(),
        (None, "PUT", Some(image)) => format!("push {image}"),
        (None, "DELETE", Some(image)) => format!("delete {image}"),
        (None, _, Some(image)) => format!("pull {image}"),
        (None, "PUT", None) if path.contains("/blobs/uploads/") => {
            format!("upload to {}", event.repository.as_deref().unwrap_or_default())
        }
        (None, method, None) => format!("{method} {}", event.target),
    }
}

/// A preview has an empty list of changes.
fn changes_settings(event: &AuditEvent) -> bool {
    event.details.get(CHANGES).is_some_and(|changes| changes.get(0).is_some())
}
