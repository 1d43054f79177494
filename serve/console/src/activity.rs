//! The latest pushes and deletions, and the latest pulls for those who may see who pulled.

use dockless_admin::changes::before;
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::readable::{date, size};
use dockless_oci::{Reference, RepositoryName};
use dockless_registry::jobs::Topology;
use dockless_registry::{Error, PastChange, PulledContent, PulledImage};
use dockless_rest::operations as op;
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::frame::{page, repository_path, short, with_query};
use super::{ImageName, Visit, html as respond};

const PATH: &str = "/activity";

/// Changes on one page.
const ROWS_MAX: usize = 50;

/// Pulls on the first page.
const PULLS_MAX: usize = 25;

pub(super) async fn show(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let call = &visit.call;
    visit.permit(op::ListChanges::at()).await?;
    let after = call.query.get("after").filter(|after| !after.is_empty());
    let listed = call.registry.stored().changes(&call.caller, ROWS_MAX, before(after)?).await?;
    let pulls = if after.is_none() && call.may_see_state() { Some(pulls(visit).await?) } else { None };
    let has_users = listed.changes.iter().any(|change| change.user.is_some());
    let content = html! {
        h1 { "Activity" }
        @if after.is_none() && call.may_see_state() { (super::replication::rules(visit)) }
        h2 { "Pushes and deletions" }
        @if call.registry.jobs().workers().topology == Topology::Swarm {
            p { "These have reached this node. Other members of the swarm may have seen more." }
        }
        @if listed.changes.is_empty() {
            p { "There is nothing " @if after.is_some() { "more " } "that you may see." }
        } @else {
            table {
                caption { "The latest first" }
                thead { tr {
                    th scope="col" { "Time (UTC)" } th scope="col" { "Change" } th scope="col" { "Image" }
                    @if has_users { th scope="col" { "By" } }
                } }
                tbody { @for change in &listed.changes { (changed(change, has_users, call.registry.is_mirrored_by_any(&change.change.repository))) } }
            }
        }
        @if let Some(next) = listed.next {
            p class="more" { a class="button" rel="next" href=(with_query(PATH, &[("after", &next.to_string())])) { "Older" } }
        }
        @if let Some(pulls) = pulls { (pulls) }
    };
    Ok(respond(StatusCode::OK, page(visit, "Activity", &content)))
}

fn changed(PastChange { at_ms, change, user }: &PastChange, has_users: bool, is_cached: bool) -> Markup {
    let reference = match (&change.tag, &change.digest) {
        (Some(tag), _) => Some(Reference::Tag(tag.clone())),
        (None, digest) => digest.clone().map(Reference::Digest),
    };
    let name = reference.map(|reference| ImageName { repository: change.repository.clone(), reference });
    html! {
        tr {
            td class="short" { @if let Some(at_ms) = at_ms { (date(*at_ms)) } }
            td { @if change.deleted { span class="minus" { "deleted" } } @else if is_cached { span class="faint" { "cached" } } @else { span class="plus" { "pushed" } } }
            td class="name" {
                @match &name {
                    Some(name) => (image(name, !change.deleted)),
                    None => (repository(&change.repository)),
                }
            }
            @if has_users { td class="name" { (user.as_deref().unwrap_or_default()) } }
        }
    }
}

fn repository(name: &RepositoryName) -> Markup {
    html! { a href=(repository_path(name)) { (name) } }
}

/// The name of an image, with a digest cut short.
fn image(name: &ImageName, linked: bool) -> Markup {
    let text = match &name.reference {
        Reference::Tag(tag) => format!("{}:{tag}", name.repository),
        Reference::Digest(digest) => format!("{}@{}", name.repository, short(digest)),
    };
    html! { @if linked { a href=(name.path()) { (text) } } @else { (text) } }
}

async fn pulls(visit: &Visit<'_>) -> Result<Markup, ApiError> {
    let registry = visit.call.registry.clone();
    let images = visit.call.runtime.blocking("pulled images", move || registry.pulled_images()).await;
    let images = images.map_err(Error::from)??;
    Ok(html! {
        h2 { "Pulls" }
        @if images.is_empty() {
            p { "There was none since the node was started." }
        } @else {
            table {
                thead { tr {
                    th scope="col" { "Time (UTC)" } th scope="col" { "Image" } th scope="col" class="number" { "Sent" }
                    th scope="col" class="wide" { "From" } th scope="col" class="wide" { "Client" }
                } }
                tbody { @for image in images.iter().take(PULLS_MAX) { (pulled(image)) } }
            }
        }
    })
}

fn pulled(pull: &PulledImage) -> Markup {
    let reference = match &pull.first {
        PulledContent::Manifest(Some(tag)) => Reference::Tag(tag.clone()),
        PulledContent::Manifest(None) | PulledContent::Blob => Reference::Digest(pull.digest.clone()),
    };
    let name = ImageName { repository: pull.repository.clone(), reference };
    let user = pull.principal.user().map(str::to_owned);
    let address = pull.client.address.map(|address| address.to_string());
    let agent = pull.client.agent.as_deref().map(str::to_owned);
    let client: Vec<_> = [user, address, agent].into_iter().flatten().collect();
    html! {
        tr {
            td class="short" { (date(pull.began_ms)) }
            td class="name" { (image(&name, pull.first != PulledContent::Blob)) }
            td class="number" { (size(pull.sent)) @if pull.ended_ms.is_none() { " so far" } }
            td class="wide" { (pull.from.join(", ")) @if pull.saved > 0 { " (deltas saved " (size(pull.saved)) ")" } }
            td class="wide name" { (client.join(" ")) }
        }
    }
}
