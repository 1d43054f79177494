//! A repository: its overview, how to pull, and its tags.

use dockless_admin::overview::overview;
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::readable::{count, size};
use dockless_oci::{ErrorCode, RepositoryName};
use dockless_registry::access::{Action, Audience, Pattern};
use dockless_registry::kind::IMAGE;
use dockless_rest::operations as op;
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::commands::pull_commands;
use super::form::Done;
use super::frame::{page, repository_path, with_query};
use super::overview::{about, answers};
use super::question::Question;
use super::{ImageName, Visit, html as respond, tags, trust};

pub(super) async fn show(
    visit: &Visit<'_>,
    name: &RepositoryName,
) -> Result<Response<ResponseBody>, ApiError> {
    let call = &visit.call;
    visit.permit(op::ListTags::at(name)).await?;
    if call.query.get("ask") == Some("public") {
        let (title, consequence) = (
            format!("Make {name} public?"),
            "Everybody who reaches the registry can then list and pull its images without a login.",
        );
        return Ok(Question {
            title: &title,
            consequence,
            button: "Make it public",
            fields: &[("public", "true")],
        }
        .ask(visit));
    }
    let (table, total) = Box::pin(tags::section(visit, name)).await?;
    // The table of tags has the note about a gap.
    let (shown, _) = overview(call, name).await?;
    let current = shown.tag.as_ref().map(|tag| ImageName::tagged(name, tag));
    let kind = shown.current.as_ref().map_or(IMAGE, |details| &details.about.kind);
    let actions = visibility(visit, name, &shown.audience).await?;
    let has_untagged_page = !call.registry.is_mirrored(name)
        && shown.manifests + shown.tags > 0
        && call.registry.contents().shows_deleted(&call.caller, name);
    let content = html! {
        h1 { (name) }
        p class="facts" {
            @if shown.current.is_some() { span class="name" { (kind) } }
            span { (count(total.unwrap_or(shown.tags), "tag")) }
            span { (count(shown.manifests, "manifest")) }
            span { (size(shown.bytes)) }
            @if let Some(current) = &current {
                span class="name" { "current tag " a href=(current.path()) { (current.reference.as_str()) } }
            }
        }
        @if let Some(details) = &shown.current { (about(&details.about)) (trust::warning(&details.trust)) }
        (answers(current.as_ref().zip(shown.current.as_ref()), shown.pulls, &shown.audience, &actions))
        @if let Some(current) = &current { (pull_commands(visit, current, kind)) }
        (table)
        @if has_untagged_page { p { a href={ "/untagged/" (name) } { "Untagged images" } } }
        p { a href=(with_query("/retention", &[("repository", name.as_str())])) { "Retention" } }
        @if may_delete(visit, name) {
            p { a class="danger" href=(with_query("/delete", &[("repository", name.as_str())])) { "Delete this repository" } }
        }
    };
    Ok(respond(StatusCode::OK, page(visit, name.as_str(), &content)))
}

/// The button that makes the repository public or private, if the caller may and it would have that effect.
async fn visibility(
    visit: &Visit<'_>,
    name: &RepositoryName,
    audience: &Audience,
) -> Result<Markup, ApiError> {
    let Some(accounts) = visit.access().accounts().filter(|_| !audience.by_configuration) else {
        return Ok(html! {});
    };
    let (public, manages) =
        (accounts.is_public(name).await, accounts.manages(&visit.call.caller, name).await?);
    let patterns = accounts.public_patterns(name).await;
    Ok(html! {
        @if manages && !patterns.is_empty() {
            div class="faint" {
                "by the pattern " code { (patterns.join(", ")) } "; "
                code { "dockless public rm '" (patterns[0]) "'" } " makes all its repositories private"
            }
        } @else if manages && public {
            form method="post" action=(repository_path(name)) {
                button class="plain" name="public" value="false" { "Make it private" }
            }
        } @else if manages {
            form action=(repository_path(name)) { button class="plain" name="ask" value="public" { "Make it public…" } }
        }
    })
}

/// Changes who may see the repository.
pub(super) async fn send(
    visit: &mut Visit<'_>,
    name: &RepositoryName,
) -> Result<Response<ResponseBody>, ApiError> {
    let form = visit.form().await?;
    let pattern = Pattern::parse(name.as_str())
        .map_err(|error| ApiError::bad(ErrorCode::NameInvalid, error.to_string()))?;
    let public = form.get("public") == Some("true");
    visit.accounts()?.set_public(&visit.call.caller, &pattern, public).await?;
    Ok(Done::Saved.then(visit, &repository_path(name)))
}

/// Whether the caller may delete here. Copies of another registry would come back.
pub(super) fn may_delete(visit: &Visit<'_>, name: &RepositoryName) -> bool {
    let registry = visit.call.registry;
    visit.call.caller.may(name, Action::Delete)
        && !registry.settings().storage.read_only
        && !registry.is_mirrored(name)
}

/// Whether the caller may set a tag here.
pub(super) fn may_tag(visit: &Visit<'_>, name: &RepositoryName) -> bool {
    let registry = visit.call.registry;
    visit.call.caller.may(name, Action::Push)
        && !registry.settings().storage.read_only
        && !registry.is_mirrored(name)
}
