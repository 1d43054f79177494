//! The links to the main pages, and the navigation of the administrators' pages.

use maud::{Markup, html};

use super::{Visit, audit, problems, state};

/// A path and its label.
type Place = (&'static str, &'static str);

/// The pages of the administration that the caller may see, in groups with titles.
fn administration(visit: &Visit<'_>) -> Vec<(&'static str, &'static [Place])> {
    let (may_see_state, is_administrator) =
        (visit.call.may_see_state(), visit.call.caller.is_administrator());
    let has_accounts = visit.access().accounts().is_some();
    let groups: [(bool, &str, &[Place]); 3] = [
        (
            may_see_state,
            "Operation",
            &[
                (state::PATH, "State"),
                (problems::PATH, "Problems"),
                ("/disk", "Disk space"),
                ("/nodes", "Nodes"),
            ],
        ),
        (
            is_administrator && has_accounts,
            "Accounts",
            &[("/users", "Users"), ("/organisations", "Organisations")],
        ),
        (
            is_administrator,
            "Registry",
            &[("/rules", "Rules"), ("/settings", "Settings"), (audit::PATH, "Audit")],
        ),
    ];
    groups.into_iter().filter(|(is_shown, ..)| *is_shown).map(|(_, title, places)| (title, places)).collect()
}

/// The page of the administration to which the visit belongs.
fn current(visit: &Visit<'_>) -> Option<Place> {
    let is_current = |(path, _): &Place| {
        visit.path.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    administration(visit).into_iter().flat_map(|(_, places)| places).copied().find(is_current)
}

/// The links below the header.
pub(super) fn places(visit: &Visit<'_>) -> Markup {
    let link = |to: &str, text: &str| html! { a href=(to) aria-current=[(visit.path == to).then_some("page")] { (text) } };
    html! {
        @if visit.call.caller.may_list() {
            nav class="places" aria-label="Registry" {
                (link("/", "Repositories"))
                (link("/activity", "Activity"))
                (link(super::bin::PATH, "Bin"))
                @if visit.has_volumes || visit.path == "/volumes" { (link("/volumes", "Volumes")) }
                @if visit.call.may_see_state() {
                    a href=(state::PATH) aria-current=[current(visit).map(|_| "true")] { "Administration" }
                } @else {
                    (link("/disk", "Disk space"))
                }
            }
        }
    }
}

/// Puts the navigation beside a page of the administration. A style cannot open a folded element, so a phone gets its own.
pub(super) fn beside(visit: &Visit<'_>, main: Markup) -> Markup {
    let Some((here, label)) = current(visit) else { return main };
    let links = html! {
        @for (title, places) in administration(visit) {
            div {
                div class="second" { (title) }
                @for (path, text) in places { a href=(path) aria-current=[(*path == here).then_some("page")] { (text) } }
            }
        }
    };
    html! {
        div class="administration" {
            nav aria-label="Administration" {
                div class="unfolded" { (links) }
                details class="folded" { summary { "Administration: " (label) } (links) }
            }
            (main)
        }
    }
}
