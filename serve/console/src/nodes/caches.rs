//! The agents and guests of the registry, with the subscribed tags that they lack.

use dockless_admin::nodes::get;
use dockless_rest::operations as op;
use maud::{Markup, html};

use crate::Visit;
use crate::frame::ago;

/// The number of rows. Those with a subscription come first.
const ROWS_MAX: usize = 200;

/// Empty without caches. The page has checked the permission to see the state of the node.
pub(super) async fn section(visit: &Visit<'_>) -> Markup {
    let listed = get(&visit.node, op::ListCaches::at()).await.unwrap_or_default();
    if listed.caches.is_empty() {
        return html! {};
    }
    html! {
        h2 { "Agents and guests" }
        @if !listed.unanswered.is_empty() {
            p class="note" { "Those that report to " (listed.unanswered.join(", ")) " may be missing or outdated." }
        }
        table class="cards" {
            thead { tr {
                th scope="col" { "Cache" } th scope="col" { "Last contact" } th scope="col" { "Keeps" }
            } }
            tbody {
                @for cache in listed.caches.iter().take(ROWS_MAX) {
                    tr {
                        th scope="row" {
                            (cache.name) " " span class="badge" { @if cache.is_guest { "guest" } @else { "agent" } }
                        }
                        td { @if let Some(at_ms) = cache.contact_ms { (ago(visit, at_ms)) } }
                        td {
                            @if let Some(subscription) = &cache.subscription {
                                div class=(if subscription.is_complete() { "plus" } else { "caution" }) { (subscription.summary()) }
                                @for lacking in &subscription.lacking_tags { div class="faint" { (lacking.to_string()) } }
                            }
                        }
                    }
                }
            }
        }
        @if listed.caches.len() > ROWS_MAX {
            p { "And " (listed.caches.len() - ROWS_MAX) " more, which " code { "dockless status --json" } " lists." }
        }
    }
}
