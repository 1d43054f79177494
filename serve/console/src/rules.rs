//! The rules of the registry or of an organisation, each with its state.

mod fields;
pub(super) mod form;

use dockless_admin::{own_rules, settings};
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::readable::size;
use dockless_rest::operations as op;
use dockless_rest::rules::{KINDS, Kind};
use dockless_rest::settings::{RuleState, StoredRule};
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::frame::{ago, page, with_query};
use super::{Visit, html as respond};

/// Whose rules a page has: those of an organisation, or else those of administrators.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a>(pub(super) Option<&'a str>);

impl Scope<'_> {
    /// The page with the list.
    pub(super) fn path(self) -> String {
        self.0.map_or_else(|| "/rules".to_owned(), |name| format!("/organisations/{name}/rules"))
    }

    fn form_path(self, kind: &Kind, id: Option<&str>) -> String {
        let path = format!("{}/{}", self.path(), self.key(kind).unwrap_or_default());
        with_query(&path, id.map(|id| ("id", id)).as_slice())
    }

    /// The name of a kind here; `None` if there are no such rules.
    fn key(self, kind: &Kind) -> Option<&'static str> {
        if self.0.is_some() { kind.own } else { Some(kind.key) }
    }

    /// The version of the settings and the rules, if the caller may see them.
    async fn rules(self, visit: &Visit<'_>) -> Result<(String, Vec<StoredRule>), ApiError> {
        if let Some(name) = self.0 {
            visit.permit(op::ListOwnRules::at(name)).await?;
            let own = own_rules::list(&visit.node, name).await?;
            return Ok((own.version, own.rules));
        }
        visit.permit(op::ShowSettings::at()).await?;
        let stored = settings::of(&visit.node)?.show().await?;
        Ok((stored.version, stored.rules))
    }
}

pub(super) async fn show(visit: &Visit<'_>, scope: Scope<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let (_, rules) = scope.rules(visit).await?;
    let (states, has_file) = match scope.0 {
        Some(name) => (own_rules::list(&visit.node, name).await?.states, false),
        None => {
            let settings = settings::of(&visit.node)?;
            (settings.states().await?.states, !settings.show().await?.file.is_empty())
        }
    };
    let content = html! {
        @if let Some(name) = scope.0 {
            h1 { "Rules of " a href={ "/organisations/" (name) } { (name) } }
            p { "They apply beside the rules of administrators. A tag stays if any retention rule keeps it, yours or theirs." }
        } @else {
            h1 { "Rules" }
            p {
                "They apply on all members. " a href="/settings" { "The settings as text" } " have further options, the history and undo"
                @if has_file { ", and what this node’s configuration adds" } "."
            }
        }
        @for kind in &KINDS {
            @if let Some(key) = scope.key(kind) {
                @let own = Vec::from_iter(rules.iter().filter(|rule| rule.key == key));
                div class="row center apart rules" {
                    h2 { (kind.title) }
                    @if !kind.is_single || own.is_empty() {
                        a class="button" href=(scope.form_path(kind, None)) aria-label={ "Add a new " (kind.noun) } { "Add" }
                    }
                }
                @if own.is_empty() { p class="faint" { "None is set. " (kind.about) } } @else {
                    table class="cards rule-table" {
                        thead { tr { th scope="col" { "Rule" } th scope="col" { "Details" } th scope="col" { "State" } } }
                        tbody {
                            @for rule in own {
                                (row(visit, scope, kind, rule, states.iter().find(|state| state.key == key && state.id == rule.id)))
                            }
                        }
                    }
                }
            }
        }
        (of_owners(&rules))
    };
    Ok(respond(StatusCode::OK, page(visit, "Rules", &content)))
}

fn row(
    visit: &Visit<'_>,
    scope: Scope<'_>,
    kind: &Kind,
    rule: &StoredRule,
    state: Option<&RuleState>,
) -> Markup {
    let (title, details) = fields::summary(kind, &rule.value);
    let has_runs = matches!(kind.key, "gc.retention" | "webhook" | "replication");
    html! {
        tr {
            th scope="row" class="name" { a href=(scope.form_path(kind, Some(&rule.id))) { (title) } }
            td class="name" { @for detail in details { div { (detail) } } }
            td class="name" {
                @if let Some(state) = state {
                    @if let Some(problem) = &state.problem { span class="badge high" { "failing" } div class="minus" { "Error: " (problem) } }
                    @else { span class="badge trusted" { "In force" } }
                    @if let Some(at_ms) = state.last_run_ms { div { "Last run " (ago(visit, at_ms)) } }
                    @else if has_runs { div class="faint" { "Has not run yet" } }
                    @if let Some(bytes) = state.used_bytes { div { (size(bytes)) " used" } }
                    @if let Some(note) = &state.note { div class="faint" { (note) } }
                }
            }
        }
    }
}

/// Links to the organisations that have rules.
fn of_owners(rules: &[StoredRule]) -> Markup {
    let rules = rules.iter().filter(|rule| rule.key.starts_with("organisation."));
    let patterns = rules
        .filter_map(|rule| rule.value["repositories"].as_str().or(rule.value["repositories"][0].as_str()));
    let names = std::collections::BTreeSet::from_iter(
        patterns.filter_map(|pattern| Some(pattern.split_once('/')?.0)),
    );
    html! {
        @if !names.is_empty() {
            h2 { "Rules of organisations" }
            ul class="list" { @for name in names { li { a href=(Scope(Some(name)).path()) { (name) } } } }
        }
    }
}
