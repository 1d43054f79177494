//! A repository: its tags, and how to pull.

use dockless_admin::repositories::{TagRow, tag_rows};
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::readable::{count, date, size};
use dockless_oci::{ErrorCode, RepositoryName, Tag};
use dockless_registry::Error;
use dockless_registry::access::{Action, Pattern};
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::frame::{page, pull_commands, repository_path, short, with_query};
use super::{ImageName, Visit, html as respond, see_other};

/// Tags on one page.
const ROWS_MAX: usize = 100;

pub(super) async fn show(
    visit: &Visit<'_>,
    name: &RepositoryName,
) -> Result<Response<ResponseBody>, ApiError> {
    let call = &visit.call;
    call.require(name, Action::Pull)?;
    let after = call.query.get("after").filter(|after| !after.is_empty());
    let (mut rows, next) = tag_rows(call, name, ROWS_MAX, after).await?;
    let usage = call.registry.snapshot()?.usage(name).map_err(Error::from)?;
    let whole = next.is_none() && after.is_none();
    if whole {
        rows.sort_by_key(|row| std::cmp::Reverse(row.pushed_ms));
    }
    let may_delete = may_delete(visit, name);
    let visibility = visibility(visit, name).await?;
    let path = repository_path(name);
    let content = html! {
        h1 { (name) }
        p class="facts" {
            span { (count(usage.tags, "tag")) }
            span { (count(usage.manifests, "manifest")) }
            span { (size(usage.bytes)) }
        }
        (visibility)
        @if let Some(tag) = usual(&rows) { (pull_commands(visit, &ImageName::tagged(name, tag))) }
        h2 { "Tags" }
        @if rows.is_empty() {
            p { "There are no " @if !whole { "more " } "tags." }
        } @else {
            table {
                caption { @if whole { "The latest first" } @else { "By name" } }
                thead { tr {
                    th scope="col" { "Tag" }
                    th scope="col" class="number" { "Size" }
                    th scope="col" { "Pushed (UTC)" }
                    th scope="col" class="wide" { "Digest" }
                } }
                tbody {
                    @for row in &rows {
                        tr {
                            th scope="row" { a href=(ImageName::tagged(name, &row.tag).path()) { (row.tag) } }
                            td class="number" { @if let Some(bytes) = row.size { (size(bytes)) } }
                            td class="short" { @if let Some(at) = row.pushed_ms { (date(at)) } }
                            td class="wide" {
                                @match &row.digest {
                                    Some(digest) => code { (short(digest)) },
                                    None => "elsewhere",
                                }
                            }
                        }
                    }
                }
            }
        }
        @if let Some(next) = &next {
            p class="more" { a class="button" rel="next" href=(with_query(&path, &[("after", next)])) { "More" } }
        }
        p { a href=(with_query("/retention", &[("repository", name.as_str())])) { "What goes when, and deleting old tags" } }
        @if may_delete {
            p { a class="danger" href=(with_query("/delete", &[("repository", name.as_str())])) { "Delete this repository" } }
        }
    };
    Ok(respond(StatusCode::OK, page(visit, name.as_str(), &content)))
}

/// Whether everybody may pull, and the button that changes it for those who may.
async fn visibility(visit: &Visit<'_>, name: &RepositoryName) -> Result<Markup, ApiError> {
    let Some(accounts) = visit.access().accounts() else { return Ok(html! {}) };
    let (public, manages) =
        (accounts.is_public(name).await, accounts.manages(&visit.call.caller, name).await?);
    let (state, other, value) =
        if public { ("public", "Make it private", "false") } else { ("private", "Make it public", "true") };
    Ok(html! {
        div class="row center" {
            span class="badge" { (state) }
            @if manages {
                form method="post" action=(repository_path(name)) {
                    button class="plain" name="public" value=(value) { (other) }
                }
            }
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
    Ok(see_other(&repository_path(name)))
}

/// Whether the caller may delete here. Copies of another registry would come back.
pub(super) fn may_delete(visit: &Visit<'_>, name: &RepositoryName) -> bool {
    let registry = visit.call.registry;
    visit.call.caller.may(name, Action::Delete)
        && !registry.settings().read_only
        && !registry.is_mirrored(name)
}

/// The tag that a pull without one means, or else the latest.
fn usual(rows: &[TagRow]) -> Option<&Tag> {
    let latest = rows.iter().find(|row| row.tag.as_str() == "latest");
    latest.or(rows.first()).map(|row| &row.tag)
}
