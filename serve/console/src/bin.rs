//! Deleted images, and bringing them back.

use dockless_admin::bin::{list, restore};
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::readable::{count, date, duration};
use dockless_common::telemetry::audit::Concerns;
use dockless_oci::RepositoryName;
use dockless_rest::bin::{DeletedImage, Restore, Restored};
use dockless_rest::operations as op;
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::account::unknown_form;
use super::form::Done;
use super::frame::{by, page, repository_path, short, with_query};
use super::repository::may_tag;
use super::{Visit, html as respond};

pub(super) const PATH: &str = "/bin";

/// Images on one page.
const ROWS_MAX: usize = 50;

/// A form that restores what one deletion has taken from a repository, or only one `image` of it.
fn restore_form(repository: &RepositoryName, deleted_ms: u64, image: Option<&DeletedImage>) -> Markup {
    html! {
        form method="post" action=(PATH) {
            input type="hidden" name="repository" value=(repository);
            input type="hidden" name="deleted_ms" value=(deleted_ms);
            @if let Some(image) = image {
                input type="hidden" name="image" value=(image.reference());
                button aria-label={ "Restore " (image.name()) } { "Restore" }
            } @else {
                button { "Undo" }
            }
        }
    }
}

/// The button with which a confirmed deletion is undone, for those who may.
pub(super) fn undo_button(visit: &Visit<'_>, repository: &RepositoryName, deleted_ms: u64) -> Markup {
    html! { @if may_tag(visit, repository) { (restore_form(repository, deleted_ms, None)) } }
}

pub(super) async fn show(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    visit.permit(op::ListBin::at()).await?;
    let listed = list(&visit.call, ROWS_MAX).await?;
    let repository = visit.call.query.get("repository").unwrap_or_default();
    let content = html! {
        h1 { "Bin" @if !repository.is_empty() { " of " (repository) } }
        @for why in &listed.missing { p class="note bad name" { "Deleted images may be missing: " (why) } }
        @if listed.images.is_empty() {
            p {
                "It is empty. Deleted images wait here for " (duration(visit.call.registry.bin().grace()))
                ", and are shown to those who may push to their repository."
            }
        } @else {
            table {
                caption { "Deleted images: the 1,000 latest first, then the others by repository. They go earlier if the disk is short." }
                thead { tr {
                    th scope="col" { "Image" } th scope="col" { "Deleted (UTC)" }
                    th scope="col" class="wide" { "Kept until" } th scope="col" { "Undo" }
                } }
                tbody {
                    @for image in &listed.images {
                        tr {
                            th scope="row" class="name" {
                                (image.repository)
                                @if let Some(tag) = &image.tag { ":" (tag) } @else { " " code { (short(&image.digest)) } }
                            }
                            td { (date(image.deleted_ms)) (by(image.deleted_by.as_deref())) }
                            td class="wide" { (date(image.until_ms)) }
                            td {
                                @if may_tag(visit, &image.repository) {
                                    (restore_form(&image.repository, image.deleted_ms, Some(image)))
                                }
                            }
                        }
                    }
                }
            }
        }
        @if let Some(next) = &listed.next {
            @let more = with_query(PATH, &[("repository", repository), ("after", next)]);
            p class="more" { a class="button" rel="next" href=(more) { "More" } }
        }
    };
    Ok(respond(StatusCode::OK, page(visit, "Bin", &content)))
}

pub(super) async fn send(visit: &mut Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let form = visit.form().await?;
    let repository = form.get("repository").and_then(|name| RepositoryName::parse(name).ok());
    let repository = repository.ok_or_else(unknown_form)?;
    visit.permit(op::RestoreImages::at().with("repository", &repository)).await?;
    let deleted_ms = form.get("deleted_ms").and_then(|text| text.parse().ok()).ok_or_else(unknown_form)?;
    let image = form.get("image").map(str::to_owned);
    let request = Restore { image, deleted_ms: Some(deleted_ms), within_ms: None };
    let done = restore(&visit.call, &repository, request).await?;
    let response = if done.replaced.is_empty() && done.lost.is_empty() && done.expiring.is_empty() {
        Done::Restored.then(visit, &repository_path(&repository))
    } else {
        respond(StatusCode::OK, page(visit, "Bin", &report(&repository, &done)))
    };
    Ok(Concerns::repository(response, repository.as_str()))
}

fn report(repository: &RepositoryName, done: &Restored) -> Markup {
    html! {
        h1 { (count(done.succeeded(), "image")) " restored" }
        @for image in &done.replaced {
            p class="note bad name" { (image.name()) " has another image by now, and keeps it." }
        }
        @for image in &done.lost { p class="note bad name" { (image.name()) " is gone: a part of it was removed." } }
        @for name in &done.expiring {
            p class="note bad name" { "The retention rule will remove " (name) " again, unless you change the rule." }
        }
        @let omitted = done.omitted.replaced + done.omitted.lost + done.omitted.expiring;
        @if omitted > 0 { p class="note bad" { "There are " (omitted) " more such images." } }
        p { a href=(repository_path(repository)) { "Back to " (repository) } }
    }
}
