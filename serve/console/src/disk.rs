//! What takes how much space: the largest repositories, and for those who may see it the node's disk.

use std::time::Duration;

use dockless_admin::stored::repository_rows;
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::readable::{count, date, size};
use dockless_registry::gc::forecast::Space;
use dockless_registry::{DiskSpace, DiskUsage, Error, QuotaUse, SearchTerms};
use dockless_rest::operations as op;
use dockless_rest::storage::{Collect, Collected};
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::frame::{ago, bar, page, repository_path, with_query};
use super::{Visit, html as respond};

const PATH: &str = "/disk";

/// Repositories on one page.
const ROWS_MAX: usize = 50;

/// Dates at which space will be freed.
const DATES_MAX: usize = 10;

pub(super) async fn show(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let call = &visit.call;
    visit.permit(op::ListRepositories::at()).await?;
    let after = call.query.get("after").filter(|after| !after.is_empty());
    let found =
        call.registry.stored().largest(&call.caller, &SearchTerms::default(), ROWS_MAX, after).await?;
    let rows: Vec<_> = found.items.iter().zip(repository_rows(call.registry, &found.items)?).collect();
    let node = if after.is_none() && call.may_see_state() { Some(node(visit).await?) } else { None };
    let largest = rows.iter().map(|(_, row)| row.bytes).max().unwrap_or(0);
    let content = html! {
        h1 { "Disk space" }
        @if let Some(node) = node { (node) }
        h2 { "Repositories" }
        @if rows.is_empty() {
            p { "There is none " @if after.is_some() { "more " } "that you may see." }
        } @else {
            table {
                caption { "What this node stores, the largest first. What several repositories hold counts in each of them." }
                thead { tr {
                    th scope="col" { "Repository" } th scope="col" class="number wide" { "Tags" }
                    th scope="col" class="number" { "Size" } th scope="col" { "Retention" }
                } }
                tbody {
                    @for (name, row) in &rows {
                        tr {
                            th scope="row" { a href=(repository_path(name)) { (name) } }
                            td class="number wide" { (row.tags) }
                            td class="number" { (size(row.bytes)) (bar(row.bytes, largest)) }
                            td {
                                a href=(with_query("/retention", &[("repository", name.as_str())]))
                                    aria-label={ "Retention of " (name) } { "Retention" }
                            }
                        }
                    }
                }
            }
        }
        @if let Some(next) = &found.next {
            p class="more" { a class="button" rel="next" href=(with_query(PATH, &[("after", next)])) { "More" } }
        }
    };
    Ok(respond(StatusCode::OK, page(visit, "Disk space", &content)))
}

/// Collects garbage for some seconds. What is within its grace period stays, as a push may rely on it.
pub(super) async fn send(visit: &mut Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    visit.permit(op::Collect::at()).await?;
    let request =
        Collect { after: visit.form().await?.get("after").map(str::to_owned), ..Collect::default() };
    let Collected { deleted, after, warning, .. } =
        dockless_admin::gc::run(visit.call.registry, request).await?;
    let content = html! {
        h1 { "Garbage collection" }
        p class="note" role="status" {
            "This node has deleted " (count(deleted.tags, "tag")) ", " (count(deleted.manifests, "manifest")) " and "
            (count(deleted.files, "file")) ", and freed " (size(deleted.bytes)) "."
        }
        @if let Some(warning) = warning { p class="note bad" { (warning) } }
        @if let Some(after) = &after { p { "It has not finished." } (collect_button("Go on", Some(after))) }
        @else { p { "What became unused only lately stays for its grace period." } }
        p { a href=(PATH) { "Disk space" } }
    };
    Ok(respond(StatusCode::OK, page(visit, "Garbage collection", &content)))
}

fn collect_button(text: &str, after: Option<&str>) -> Markup {
    html! {
        form method="post" action=(PATH) {
            @if let Some(after) = after { input type="hidden" name="after" value=(after); }
            button name="do" value="collect" { (text) }
        }
    }
}

/// How long the page waits to know what will be freed.
const FORECAST_WAIT: Duration = Duration::from_millis(20);

/// How long it waits for the sizes of the files: enough for some ten thousand.
const USAGE_WAIT: Duration = Duration::from_millis(500);

/// The whole node: what it holds, what is free, and what will be freed.
async fn node(visit: &Visit<'_>) -> Result<Markup, ApiError> {
    let registry = visit.call.registry;
    let totals = registry.stored().view()?.totals().map_err(Error::from)?;
    let asked = registry.clone();
    // It asks the disk, which may hang.
    let ask = move || (asked.disk(), asked.quotas());
    let (disk, quotas) = visit.call.runtime.blocking("disk space", ask).await.map_err(Error::from)?;
    let space = registry.collector().recent_space(FORECAST_WAIT).await?;
    let usage = registry.stored().recent_disk_usage(USAGE_WAIT).await?;
    let may_collect = visit.permit(op::Collect::at()).await.is_ok() && !registry.settings().storage.read_only;
    let jobs = dockless_admin::jobs::list(visit.call.runtime).jobs;
    Ok(html! {
        p class="facts" {
            span { (size(totals.bytes)) " in " (count(totals.blobs, "blob")) }
            @if let Some(DiskSpace { free, reserve }) = disk {
                span { (size(free)) " free" }
                span { (size(reserve)) " kept free" }
            }
            @match registry.stored().backup_times()?.last_ms {
                Some(at_ms) => span { "last backup " (ago(visit, at_ms)) },
                None => span { "no backup yet" },
            }
        }
        @if !jobs.is_empty() {
            h2 { "Running jobs" }
            ul { @for job in &jobs { li { (job.to_string()) } } }
        }
        h2 { "Data directory" }
        @if let Some(usage) = usage { (files(&usage)) }
        @else { p { "Its files are being counted. Load the page again in a moment." } }
        @if let Some(packed) = registry.stored().packed_layers().filter(|packed| packed.layers > 0) {
            p {
                "Packing saves " (size(packed.saved_bytes())) ": " (count(packed.layers, "layer")) " of old images in "
                (size(packed.bytes)) " instead of " (size(packed.whole_bytes)) "."
            }
        }
        (used(&quotas?, registry.contents().is_distributed()))
        h2 { "Unused space" }
        @if let Some(space) = space { (freed(&space)) }
        @else { p { "This is being calculated. Load the page again in a moment." } }
        @if may_collect { (collect_button("Run garbage collection", None)) }
    })
}

fn files(usage: &DiskUsage) -> Markup {
    let total = usage.values().sum();
    html! {
        table {
            caption { "Counted within the last minute. Caches give way when the disk is needed." }
            thead { tr { th scope="col" { "Files" } th scope="col" class="number" { "Size" } } }
            tbody {
                @for (content, bytes) in usage {
                    tr { td { (content.names().1) } td class="number" { (size(*bytes)) (bar(*bytes, total)) } }
                }
                tr { td { "all" } td class="number" { (size(total)) } }
            }
        }
    }
}

fn freed(space: &Space) -> Markup {
    html! {
        @if space.bytes.is_empty() { p { "Everything is in use." } } @else {
            table {
                thead { tr { th scope="col" { "After (UTC)" } th scope="col" class="number" { "Size" } } }
                tbody {
                    @for (at_ms, bytes) in space.bytes.iter().take(DATES_MAX) {
                        tr { td { (date(*at_ms)) } td class="number" { (size(*bytes)) } }
                    }
                    @if space.bytes.len() > DATES_MAX {
                        tr {
                            td { "later" }
                            td class="number" { (size(space.bytes.values().skip(DATES_MAX).sum())) }
                        }
                    }
                }
            }
        }
    }
}

fn used(quotas: &[QuotaUse], is_distributed: bool) -> Markup {
    html! {
        @if !quotas.is_empty() {
            h2 { "Quotas" }
            @if is_distributed { p { "These are the bytes on this node. Each member of the swarm checks its own against the quota." } }
            table {
                thead { tr {
                    th scope="col" { "Repositories" } th scope="col" class="number" { "Used" }
                    th scope="col" class="number" { "Of" }
                } }
                tbody {
                    @for QuotaUse { quota, used } in quotas {
                        tr {
                            th scope="row" { (quota.name()) @if quota.each { " (the fullest)" } }
                            td class="number" { (size(*used)) (bar(*used, quota.bytes)) }
                            td class="number" { (size(quota.bytes)) }
                        }
                    }
                }
            }
        }
    }
}
