//! The images of a repository that have no tag.

use std::time::Duration;

use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::readable::{count, size};
use dockless_oci::RepositoryName;
use dockless_rest::operations as op;
use http::{Response, StatusCode};
use maud::html;

use super::frame::{page, repository_path, with_query};
use super::repository::may_delete;
use super::tags::ROWS_MAX;
use super::{ImageName, Visit, html as respond};

pub(super) async fn show(
    visit: &Visit<'_>,
    name: &RepositoryName,
) -> Result<Response<ResponseBody>, ApiError> {
    visit.permit(op::PlanCollection::at().with("repository", name)).await?;
    // This also asks the members with a replica.
    let (mut digests, bytes) =
        visit.call.registry.retention().prune_untagged(name, Duration::ZERO, true).await?;
    let (total, selects) = (digests.len(), may_delete(visit, name));
    digests.sort();
    let after = visit.call.query.get("after").unwrap_or_default();
    digests.retain(|digest| digest.as_str() > after);
    let next = digests.get(ROWS_MAX).and(digests.get(ROWS_MAX - 1));
    let content = html! {
        h1 { "Untagged images of " a href=(repository_path(name)) { (name) } }
        @if total == 0 { p { "There is none. The platforms and signatures of tagged images do not count." } } @else {
            p {
                (count(total as u64, "image")) ", which take " (size(bytes)) " of their own. "
                a href=(with_query("/retention", &[("repository", name.as_str())])) { "When they are deleted" }
            }
            form action="/delete" {
                input type="hidden" name="from" value=(name);
                table {
                    thead { tr { @if selects { td class="select" {} } th scope="col" { "Image" } } }
                    tbody {
                        @for digest in digests.iter().take(ROWS_MAX) {
                            tr {
                                @if selects {
                                    td class="select" { input type="checkbox" name="digest" value=(digest) aria-label={ "Select " (digest) }; }
                                }
                                td { a href=(ImageName::by_digest(name, digest).path()) { code { (digest) } } }
                            }
                        }
                    }
                }
                @if selects { p { button class="danger" { "Delete selected…" } } }
            }
        }
        @if let Some(next) = next {
            p class="more" { a class="button" rel="next" href=(with_query(visit.path, &[("after", next.as_str())])) { "More" } }
        }
    };
    Ok(respond(StatusCode::OK, page(visit, "Untagged images", &content)))
}
