//! The latest audit events, for administrators and for the owners of organisations.

use std::collections::HashMap;

use dockless_admin::audit;
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::telemetry::kind::Kind;
use dockless_common::telemetry::recent::position;
use dockless_rest::activity::AuditEvent;
use dockless_rest::operations as op;
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::frame::page;
use super::settings::refusal;
use super::{Visit, html as respond};

pub(super) const PATH: &str = "/audit";

/// The details that a sentence leaves out, and that are shown below it.
const DETAILS: [&str; 5] = ["changes", "members", "repositories", "grants", "keys"];

/// How long before its index a platform counts as a part of the same push.
const PUSH_MS_MAX: u64 = 5 * 60_000;

/// Events on one page.
const ROWS_MAX: usize = 50;

pub(super) async fn show(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    visit.permit(op::ListAuditEvents::at()).await?;
    let (query, owned) = (&visit.call.query, audit::visible(&visit.call).await?);
    let mut found = Box::pin(audit::events(&visit.node, &visit.call, ROWS_MAX, true)).await;
    if let (Ok(found), "") = (&mut found, query.get("kind").unwrap_or_default()) {
        omit_platforms(&mut found.events);
    }
    let field = |label: &str, name: &str, kind: &str| {
        html! { label { (label) input name=(name) type=(kind) value=[query.get(name)] autocomplete="off"; } }
    };
    let content = html! {
        h1 { "Audit events" @if let Some(name) = query.get("organisation") { " of " (name) } }
        @if let Some(owned) = &owned { p { "You see those of your organisations: " (owned.join(", ")) "." } }
        form class="filters heading" action=(PATH) {
            @if let Some(name) = query.get("organisation") { input type="hidden" name="organisation" value=(name); }
            label { "Kind" select name="kind" {
                option value="" { "All but uploads" }
                @for kind in Kind::ALL { option value=(kind.name()) selected[query.get("kind") == Some(kind.name())] { (kind.label()) } }
            } }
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
                            th scope="col" { "Event" } th scope="col" { "Time (UTC)" }
                            @if owned.is_none() { th scope="col" { "Origin" } }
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

/// Leaves out the pushes by digest that the same user has completed with a tag: the platforms of an index.
fn omit_platforms(newest_first: &mut Vec<AuditEvent>) {
    let mut tagged_ms = HashMap::new();
    newest_first.retain(|event| {
        if event.kind != Kind::ImagePush.name() || event.result != "done" {
            return true;
        }
        let (at_ms, _) = position(event);
        let pusher = (event.user.clone(), event.repository.clone());
        if !event.target.contains("/manifests/sha256:") {
            tagged_ms.insert(pusher, at_ms);
            return true;
        }
        tagged_ms.get(&pusher).is_none_or(|tagged_ms| *tagged_ms > at_ms + PUSH_MS_MAX)
    });
}

fn row(event: &AuditEvent, has_origin: bool) -> Markup {
    let text = |value: &serde_json::Value| match (value.as_str(), value["repositories"].as_str()) {
        (Some(text), _) => text.to_owned(),
        (None, Some(pattern)) => format!("{} {pattern}", value["permission"].as_str().unwrap_or_default()),
        (None, None) => value.to_string(),
    };
    let details = event.details.iter().filter(|(name, value)| match event.kind == Kind::Settings.name() {
        true => *name == DETAILS[0],
        false => DETAILS.contains(&name.as_str()) && *value != "",
    });
    html! {
        tr {
            th scope="row" class="name" {
                (event.summary)
                @if event.result != "done" { " " span class="badge high" { (event.result) } }
                @for (name, value) in details {
                    @for value in value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice) {
                        div class="second" { @if name != DETAILS[0] { (name) ": " } (text(value)) }
                    }
                }
            }
            td class="short" { (event.time.get(..19).unwrap_or(&event.time).replace('T', " ")) }
            @if has_origin { td { (event.address.as_deref().unwrap_or_default()) div class="second short" { (event.member) } } }
        }
    }
}
