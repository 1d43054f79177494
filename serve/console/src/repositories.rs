//! The start page: repositories, all or those that a search finds.

use dockless_admin::repositories::repository_row;
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::readable::{count, size};
use dockless_registry::SearchTerms;
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::frame::{page, repository_path, with_query};
use super::{Visit, html as respond};

/// Repositories on one page.
const ROWS_MAX: usize = 50;

pub(super) async fn show(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let call = &visit.call;
    let sought = call.query.get("q").unwrap_or_default().trim();
    let after = call.query.get("after").filter(|after| !after.is_empty());
    if !call.caller.may_list() {
        return Ok(respond(StatusCode::OK, page(visit, "Repositories", &nothing_public(visit))));
    }
    let found = call.registry.search(&call.caller, &SearchTerms::new(sought), Some(ROWS_MAX), after).await?;
    let view = call.registry.snapshot()?;
    let rows = found.items.iter().map(|name| Ok((name, repository_row(name, &view)?)));
    let rows = rows.collect::<Result<Vec<_>, dockless_registry::Error>>()?;
    let content = html! {
        h1 { @if sought.is_empty() { "Repositories" } @else { "Repositories with “" (sought) "”" } }
        @if rows.is_empty() && found.next.is_none() && after.is_none() { (empty(visit, sought)) }
        @if !rows.is_empty() {
            ul class="list" {
                @for (name, row) in &rows {
                    li {
                        a href=(repository_path(name)) { (name) }
                        span class="facts" {
                            @if row.held {
                                span { (count(row.tags, "tag")) }
                                span { (size(row.bytes)) }
                            } @else {
                                span { "elsewhere" }
                            }
                        }
                    }
                }
            }
        }
        @if let Some(next) = &found.next {
            p class="more" { a class="button" rel="next" href=(with_query("/", &[("q", sought), ("after", next)])) { "More" } }
        }
    };
    Ok(respond(StatusCode::OK, page(visit, "Repositories", &content)))
}

fn empty(visit: &Visit<'_>, sought: &str) -> Markup {
    let host = &visit.host;
    html! {
        @if !sought.is_empty() {
            p { "No repository that you may see has this in its name. " a href="/" { "Show all" } }
        } @else if visit.access().required() {
            p { "There is no repository that you may see." }
        } @else {
            p { "Nothing is here yet. Push an image:" }
            pre { code { "docker tag IMAGE " (host) "/IMAGE" } }
            pre { code { "docker push " (host) "/IMAGE" } }
        }
    }
}

/// For callers without the right to list repositories.
fn nothing_public(visit: &Visit<'_>) -> Markup {
    html! {
        h1 { "Container registry" }
        @if visit.call.caller.user().is_some() {
            p { "You may not list the repositories. Open or pull what you know by name." }
        } @else {
            p { "What it holds is not public. " a href="/login" { "Log in" } " here, and in your container engine:" }
            pre { code { "docker login " (visit.host) } }
        }
    }
}
