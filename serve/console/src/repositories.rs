//! The start page: the repositories that were pushed lately, or those that a search and filters find.

use dockless_admin::inspect::summary;
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::readable::{count, size};
use dockless_oci::{Digest, Tag};
use dockless_registry::access::{Action, Caller, Visibility};
use dockless_registry::kind::describing_tag;
use dockless_registry::scans::ScanSummary;
use dockless_registry::{Error, ListOrder, ListQuery, Listed, Registry};
use dockless_rest::images::About;
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::filters::Filters;
use super::frame::{ago, list_gap, page, repository_path};
use super::{ImageName, Visit, html as respond, image, overview, scans, vulnerable};

/// Repositories on one page.
const ROWS_MAX: usize = 50;

/// The repositories whose visibility or scans one page checks, at some 0.1 ms each.
const CHECKED_MAX: usize = 1_000;

/// The longest description in a row.
const DESCRIPTION_CHARS_MAX: usize = 160;

/// A repository. What needs the permission to pull is empty without it.
struct Row {
    listed: Listed,
    visibility: Visibility,
    is_cached: bool,
    tags: u64,
    /// `None` if only a source has the repository.
    bytes: Option<u64>,
    pulls: Option<u64>,
    /// The tag that `scans` and `about` describe.
    tag: Option<Tag>,
    scans: ScanSummary,
    about: Option<About>,
}

pub(super) async fn show(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let call = &visit.call;
    if let Some(hint) = super::login::first_user(visit).await.filter(|_| !call.caller.may_list()) {
        return Ok(respond(
            StatusCode::OK,
            page(visit, "Repositories", &html! { h1 { "Repositories" } (hint) }),
        ));
    }
    if !call.caller.may_list() {
        return Ok(respond(StatusCode::OK, page(visit, "Repositories", &nothing_public(visit))));
    }
    let mut filters = Filters::read(visit)?;
    if vulnerable::is_id(&filters.list.text) {
        return Ok(super::see_other(&vulnerable::path(&filters.list.text)));
    }
    let has_cached = !call.registry.upstream_names().is_empty() || call.registry.contents().is_distributed();
    let has_cached = has_cached && has_any(visit, true).await?;
    // A mere mirror shows its cache.
    if has_cached && call.query.get("source").is_none() && !has_any(visit, false).await? {
        filters.list.is_cached = None;
    }
    let after = call.query.get("after").filter(|after| !after.is_empty());
    let limit = if filters.needs_checks() { CHECKED_MAX } else { ROWS_MAX };
    let (found, completeness) =
        call.registry.contents().list(&call.caller, &filters.list, limit, after).await?.with_gap();
    let gap = list_gap(&completeness);
    // A list must not wait for sources, nor download from them.
    let local = call.registry.with_sources(Vec::new());
    let (mut rows, mut next) = (Vec::<Row>::new(), found.next);
    for listed in found.items {
        let Some(row) = Box::pin(read(visit, &local, &filters, listed)).await? else { continue };
        if rows.len() == ROWS_MAX {
            next = rows.last().map(|last| last.listed.cursor());
            break;
        }
        rows.push(row);
    }
    let sought = &filters.list.text;
    let is_blank = rows.is_empty() && next.is_none() && after.is_none() && filters.is_empty() && !has_cached;
    let content = html! {
        div class="row apart heading" {
            h1 { @if sought.is_empty() { "Repositories" } @else { "Results for “" (sought) "”" } }
            @if !is_blank { (filters.form(visit, has_cached)) }
        }
        (gap)
        @if (filters.list.category.is_some() || filters.severity.is_some()) && call.registry.contents().is_distributed() {
            p class="note" role="status" {
                "The filters by kind and vulnerabilities search only this node. Other members of the swarm may have more "
                "repositories that match."
            }
        }
        @if is_blank { (blank(visit)) }
        @else if !rows.is_empty() { (table(visit, &rows, filters.list.order)) }
        @else if next.is_none() {
            p { "No " @if after.is_some() { "further " } "repository that you may see matches. " a href="/" { "Show all" } }
        }
        @if has_cached && filters.list.is_cached == Some(false) {
            p class="faint" { a href="/?source=cached" { "Cached images" } " of other registries are not shown." }
        }
        @if !sought.is_empty() && vulnerable::has_scanner(visit) {
            p { a href=(vulnerable::path(sought)) { "Search the scans for a package “" (sought) "”" } }
        }
        @if let Some(next) = &next {
            @if rows.len() < ROWS_MAX { p { "Not all repositories have been searched yet." } }
            p class="more" { a class="button" rel="next" href={ "/?" (call.query.with(&[("after", next)])) } { "More" } }
        }
    };
    Ok(respond(StatusCode::OK, page(visit, "Repositories", &content)))
}

/// Whether the caller sees a cached repository, or else one that is not.
async fn has_any(visit: &Visit<'_>, is_cached: bool) -> Result<bool, Error> {
    let query = ListQuery { is_cached: Some(is_cached), ..ListQuery::default() };
    let (page, _) =
        visit.call.registry.contents().list(&visit.call.caller, &query, 1, None).await?.with_gap();
    Ok(!page.items.is_empty() || page.next.is_some())
}

/// The row of a repository; `None` if a filter excludes it.
async fn read(
    visit: &Visit<'_>,
    local: &Registry,
    filters: &Filters,
    listed: Listed,
) -> Result<Option<Row>, ApiError> {
    let (call, name) = (&visit.call, &listed.name);
    // For a caller who manages the repository, all its readers would be collected.
    let visibility = call.access.audience(&Caller::reader(), name).await.visibility;
    if filters.visibility.is_some_and(|wanted| wanted != visibility) {
        return Ok(None);
    }
    let (context, may_pull) = (call.context(name), call.caller.may(name, Action::Pull));
    let current = if may_pull { current(local, &listed)? } else { None };
    let scans = match &current {
        Some((_, digest)) => scans::of_row(local, &context, digest).await?,
        None => ScanSummary::default(),
    };
    let worst = scans.vulnerabilities.as_ref().and_then(|found| found.keys().next_back().copied());
    if worst < filters.severity {
        return Ok(None);
    }
    let described = match &current {
        Some((_, digest)) => summary(local, &call.caller, &context, digest).await?,
        None => None,
    };
    let usage = local.stored().view()?.usage(name).map_err(Error::from)?;
    Ok(Some(Row {
        visibility,
        is_cached: call.registry.is_mirrored_by_any(name),
        tags: listed.tags.map_or(usage.tags, |tags| tags as u64),
        bytes: (usage.manifests > 0).then_some(usage.bytes),
        pulls: may_pull.then(|| local.pull_count(name, None).count),
        tag: current.map(|(tag, _)| tag),
        scans,
        about: described.map(|described| described.about),
        listed,
    }))
}

/// The tag that stands for a repository, if this node has its manifest.
fn current(registry: &Registry, listed: &Listed) -> Result<Option<(Tag, Digest)>, Error> {
    let (view, name) = (registry.stored().view()?, &listed.name);
    let Some(tag) = describing_tag(&view, name, &listed.newest)? else { return Ok(None) };
    let Some(digest) = view.tag(name, &tag)? else { return Ok(None) };
    Ok(view.manifest_head(name, &digest)?.map(|_| (tag, digest)))
}

/// The rows by organisation, each where its first row is. A ranking by pulls or size stays in one piece.
fn groups(rows: &[Row], order: ListOrder) -> Vec<(&str, Vec<&Row>)> {
    let mut groups = Vec::<(&str, Vec<&Row>)>::new();
    for row in rows {
        let organisation = match order {
            ListOrder::Pushed | ListOrder::Name => {
                row.listed.name.as_str().split_once('/').unwrap_or_default().0
            }
            ListOrder::Pulls | ListOrder::Size => "",
        };
        match groups.iter_mut().find(|(name, _)| *name == organisation) {
            Some((_, members)) => members.push(row),
            None => groups.push((organisation, vec![row])),
        }
    }
    groups
}

fn table(visit: &Visit<'_>, rows: &[Row], order: ListOrder) -> Markup {
    let groups = groups(rows, order);
    let has_scans = rows.iter().any(|row| row.scans.state.is_some());
    html! {
        table class="cards repositories" {
            thead { tr {
                th scope="col" { "Repository" }
                @if has_scans { th scope="col" { "Vulnerabilities" } }
                th scope="col" class="number" { "Pulls" }
                th scope="col" class="number" { "Size" }
                th scope="col" { @if rows.iter().any(|row| row.is_cached) { "Last change" } @else { "Last push" } }
            } }
            @for (organisation, rows) in &groups { tbody {
                @if groups.len() > 1 {
                    tr class="group" { th scope="rowgroup" colspan=(4 + u8::from(has_scans)) {
                        @if organisation.is_empty() { "Without an organisation" } @else { (organisation) }
                    } }
                }
                @for row in rows {
                    @let name = &row.listed.name;
                    tr {
                        th scope="row" { (title(row)) }
                        @if has_scans {
                            td {
                                @if let (Some(tag), Some(_)) = (&row.tag, row.scans.state) {
                                    a class="quiet" href=(scans::path(&ImageName::tagged(name, tag))) title={ "Scans of " (tag) } {
                                        (scans::brief(&row.scans))
                                    }
                                }
                            }
                        }
                        td class="number" { @if let Some(pulls) = row.pulls { (overview::pulls(pulls)) } }
                        td class="number" {
                            @match row.bytes {
                                Some(bytes) => { (size(bytes)) div class="second" { (count(row.tags, "tag")) } },
                                None => "elsewhere",
                            }
                        }
                        td class="when" {
                            @if let Some(at_ms) = row.listed.pushed_ms { (ago(visit, at_ms)) }
                            @if let Some(tag) = row.listed.newest.first() {
                                div class="second" { a href=(ImageName::tagged(name, tag).path()) { (tag) } }
                            }
                        }
                    }
                }
            } }
        }
    }
}

/// The name, what it is, and what the search has found in it.
fn title(row: &Row) -> Markup {
    let name = &row.listed.name;
    let text = row.about.as_ref().and_then(|about| about.description.as_ref().or(about.title.as_ref()));
    html! {
        a href=(repository_path(name)) { (name) }
        @if let Some(about) = &row.about { " " span class="badge kind" { (about.kind) } }
        @if row.is_cached { " " span class="badge" { "cached" } }
        " " (overview::visibility(row.visibility))
        @if let Some(text) = text {
            div class="second" {
                @match text.char_indices().nth(DESCRIPTION_CHARS_MAX) {
                    Some((end, _)) => { (&text[..end]) "…" },
                    None => (text),
                }
            }
        }
        @if !row.listed.found.is_empty() {
            div class="second" {
                "Found"
                @for reference in &row.listed.found {
                    @let image = ImageName { repository: name.clone(), reference: reference.clone() };
                    " " a class="tag" href=(image.path()) { (image::rest(&image).trim_start_matches(':')) }
                }
            }
        }
    }
}

/// For a registry without repositories.
fn blank(visit: &Visit<'_>) -> Markup {
    let host = &visit.host;
    html! {
        @if visit.access().required() {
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
