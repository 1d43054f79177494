//! Where an image runs.

use dockless_admin::running::shown_places;
use dockless_common::readable::date;
use dockless_oci::{Digest, RepositoryName};
use dockless_registry::fleet::runs_on;
use dockless_registry::{Error, machine_names};
use dockless_rest::running::containers;
use maud::{Markup, html};

use super::Visit;
use super::frame::ago;

/// The rows of the table. `dockless running` lists all.
const PLACES_MAX: usize = 100;

/// A badge with the number of machines; empty if there are none.
pub(super) fn badge(machines: usize) -> Markup {
    html! { @if machines > 0 { span class="badge" { (runs_on(machines)) } " " } }
}

/// The section of an image's page; empty if it does not run.
pub(super) async fn section(
    visit: &Visit<'_>,
    repository: &RepositoryName,
    image: &Digest,
) -> Result<Markup, Error> {
    let places = visit.call.registry.running().places_of(repository, image).await?;
    let Some(since_ms) = places.iter().map(|place| place.containers().since_ms).min() else {
        return Ok(html! {});
    };
    let shown = shown_places(&visit.call, &places);
    Ok(html! {
        h2 id="running" { "Containers" }
        p { "It " (runs_on(machine_names(&places).len())) ", since " (date(since_ms)) " UTC. Retention keeps it." }
        @if !shown.is_empty() {
            table class="cards" {
                thead { tr { @for title in ["Machine", "Workload", "Containers", "Created"] { th scope="col" { (title) } } } }
                tbody {
                    @for place in shown.iter().take(PLACES_MAX) {
                        tr {
                            th scope="row" class="name" {
                                (place.machine)
                                @if let Some(at_ms) = place.silent_since_ms {
                                    div class="second" { "last report " (ago(visit, at_ms)) }
                                }
                            }
                            td class="name" { (place.owner()) }
                            td { (containers(place.running, place.stopped)) }
                            td { (ago(visit, place.since_ms)) }
                        }
                    }
                }
            }
            @if shown.len() > PLACES_MAX {
                p class="name" { code { "dockless running " (repository) "@" (image) } " lists all " (shown.len()) "." }
            }
        }
    })
}
