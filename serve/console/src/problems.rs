//! The problems of this node, for those who may see its state.

use dockless_admin::problems::{self, Engines};
use dockless_common::error::ApiError;
use dockless_common::readable::count;
use maud::{Markup, html};

use super::Visit;
use super::frame::ago;

/// The page with the list.
const PATH: &str = "/nodes";

/// The most serious problem, above every other page.
pub(super) fn banner(visit: &Visit<'_>) -> Markup {
    let is_shown = visit.call.may_see_state() && visit.path != PATH;
    let problems = if is_shown { visit.node.runtime.problems.list() } else { Vec::new() };
    html! {
        @if let Some(first) = problems.first() {
            p class="note bad name" {
                a href=(PATH) { "This node has " (count(problems.len() as u64, "problem")) } ": "
                (first.kind.summary.unwrap_or(&first.message))
            }
        }
    }
}

/// All problems, with what follows and what to do.
pub(super) async fn section(visit: &Visit<'_>) -> Result<Markup, ApiError> {
    let problems = problems::check(&visit.node, Engines::Asked).await?;
    Ok(html! {
        @if !problems.is_empty() {
            h2 { "Problems of this node" }
            @for problem in &problems {
                div class="note bad name" {
                    strong { (problem.message) }
                    div { "Began: " (ago(visit, problem.since_ms)) }
                    div { "Effect: " (problem.kind.effect) }
                    div { "Remedy: " (problem.kind.remedy) }
                }
            }
        }
    })
}
