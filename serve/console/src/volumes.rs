//! The volumes that the caller may see.

use std::time::Duration;

use dockless_admin::volumes::list;
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::readable::{date, size};
use dockless_rest::volumes::VolumeList;
use dockless_runtime::timeout;
use dockless_volumes::{AccessClass, Status};
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::frame::{bar, page, repository_path, with_query};
use super::{Visit, html as respond};

/// How long every page waits to know whether there are volumes.
const LISTED_WITHIN: Duration = Duration::from_millis(100);

/// Whether the caller may see a volume; also if the answer takes too long.
pub(super) async fn exist(visit: &Visit<'_>) -> bool {
    let Some(service) = visit.node.volumes else { return false };
    match timeout(&*visit.call.runtime.clock, LISTED_WITHIN, service.list()).await {
        Ok(Ok(all)) => all.iter().any(|one| visit.call.caller.sees(&one.volume.name.repository())),
        Ok(Err(_)) => false,
        Err(_) => true,
    }
}

pub(super) async fn show(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    visit.call.require_list()?;
    let VolumeList { volumes, next } = list(&visit.node, &visit.call).await?;
    let mut rows = Vec::new();
    for status in &volumes {
        let (snapshots, _) =
            visit.call.registry.contents().repository(&status.volume.name.repository()).await?.with_gap();
        rows.push(row(status, snapshots.tag_count()?));
    }
    let content = html! {
        h1 { "Volumes" }
        @if rows.is_empty() {
            p { "There is no volume that you may see. On the node's machine, this creates one:" }
            pre { code { "dockless volume create data --size 1GiB" } }
        } @else {
            table {
                thead { tr {
                    @for title in ["Name", "Size", "Used", "Access", "Holder", "Snapshots", "Created (UTC)"] {
                        th scope="col" { (title) }
                    }
                } }
                tbody { @for row in rows { (row) } }
            }
        }
        @if let Some(next) = next {
            p class="more" { a class="button" rel="next" href=(with_query("/volumes", &[("after", &next)])) { "More" } }
        }
    };
    Ok(respond(StatusCode::OK, page(visit, "Volumes", &content)))
}

fn row(Status { volume, problem, .. }: &Status, snapshots: u64) -> Markup {
    html! {
        tr {
            th scope="row" { (volume.name) @if let Some(problem) = problem { p class="note bad" { (problem) } } }
            td class="short" { (size(volume.size)) }
            td class="short" { (size(volume.used)) (bar(volume.used, volume.size)) }
            td { @if volume.access == AccessClass::Shared { "shared" } @else { "single" } }
            td {
                @match &volume.holder {
                    Some(holder) => (holder.node.name),
                    None => span class="faint" { "not in use" },
                }
            }
            td {
                @if snapshots > 0 { a href=(repository_path(&volume.name.repository())) { (snapshots) } } @else { "0" }
            }
            td class="short" { (date(volume.created_ms)) }
        }
    }
}
