//! The problems of all members, for those who may see the state of the registry.

use dockless_admin::problems;
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::readable::count;
use dockless_rest::node::{MemberProblems, RegistryProblems};
use dockless_rest::operations as op;
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::frame::{ago, page};
use super::{Visit, html as respond};

pub(super) const PATH: &str = "/problems";

/// What [`banner`] needs; empty for those who may not see it.
pub(super) async fn for_banner(visit: &Visit<'_>) -> RegistryProblems {
    let is_shown = visit.path != PATH && visit.permit(op::ListProblems::at()).await.is_ok();
    if is_shown { problems::recent(&visit.node).await } else { RegistryProblems::default() }
}

/// The first problem, above every other page.
pub(super) fn banner(visit: &Visit<'_>) -> Markup {
    let members = &visit.problems.members;
    let all = Vec::from_iter(
        members.iter().flat_map(|member| member.problems.iter().map(move |one| (member, one))),
    );
    html! {
        @if let Some((member, first)) = all.first() {
            p class="note bad name" {
                a href=(PATH) { "The registry has " (count(all.len() as u64, "problem")) } ": "
                (first.message) @if !member.own { " (at " (member.name) ")" }
            }
        }
    }
}

pub(super) async fn show(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    visit.permit(op::ListProblems::at()).await?;
    let RegistryProblems { members } = problems::of_members(&visit.node).await?;
    let (well, others): (Vec<_>, Vec<_>) =
        members.iter().partition(|member| member.problems.is_empty() && member.unknown.is_none());
    let content = html! {
        h1 { "Problems" }
        @if others.is_empty() { p class="note" role="status" { "There is none." } }
        @for member in others { (section(visit, member)) }
        @if members.len() > 1 && !well.is_empty() {
            h2 { "Without problems" }
            p class="name" { (Vec::from_iter(well.into_iter().map(title)).join(", ")) }
        }
    };
    Ok(respond(StatusCode::OK, page(visit, "Problems", &content)))
}

fn title(member: &MemberProblems) -> String {
    match (member.own, member.name.as_str()) {
        (true, "") => "This node".to_owned(),
        (true, name) => format!("{name} (this node)"),
        (false, name) => name.to_owned(),
    }
}

fn section(visit: &Visit<'_>, member: &MemberProblems) -> Markup {
    html! {
        h2 class="name" { (title(member)) }
        @if let Some(why) = &member.unknown {
            p class="note bad" { "Its problems are unknown: " (why) ". Run " code { "dockless status" } " there." }
        }
        @for problem in &member.problems {
            div class="note bad name" {
                strong { (problem.message) }
                div { "Began: " (ago(visit, problem.since_ms)) }
                div { "Effect: " (problem.effect) }
                div { "Remedy: " (problem.remedy) }
            }
        }
    }
}
