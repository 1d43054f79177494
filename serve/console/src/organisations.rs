//! Organisations: members, teams and robots.

use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_registry::access::{Organisation, Role, Team, Token};
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::account::{
    delete_token, grants, make_token, new_token, permission_choice, read_grants, tokens_of, unknown_form,
};
use super::frame::{page, with_query};
use super::{Visit, html as respond, see_other};

const PATH: &str = "/organisations";

pub(super) async fn list(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    visit.user()?;
    let organisations = visit.accounts()?.organisations(&visit.call.caller).await?;
    let content = html! {
        h1 { "Organisations" }
        @if organisations.is_empty() { p { "You are a member of none." } }
        ul class="list" {
            @for (name, organisation) in &organisations {
                li {
                    a href=(path(name)) { (name) }
                    span class="facts" {
                        span { (dockless_common::readable::count(organisation.members.len() as u64, "member")) }
                        span { (dockless_common::readable::count(organisation.teams.len() as u64, "team")) }
                    }
                }
            }
        }
        @if visit.call.caller.is_administrator() {
            h2 { "New organisation" }
            form method="post" action=(PATH) class="stack" {
                label { "Name" input name="name" required maxlength="64" autocomplete="off"; }
                label { "Owner" input name="owner" required autocomplete="off"; }
                button class="main" { "Add" }
            }
        }
    };
    Ok(respond(StatusCode::OK, page(visit, "Organisations", &content)))
}

pub(super) async fn add(visit: &mut Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let form = visit.form().await?;
    let name = form.get("name").unwrap_or_default().trim();
    let owner = form.get("owner").map(str::trim).filter(|owner| !owner.is_empty());
    visit.accounts()?.add_organisation(&visit.call.caller, name, owner).await?;
    Ok(see_other(&path(name)))
}

fn path(name: &str) -> String {
    format!("{PATH}/{name}")
}

pub(super) async fn show(visit: &Visit<'_>, name: &str) -> Result<Response<ResponseBody>, ApiError> {
    let (accounts, caller) = (visit.accounts()?, &visit.call.caller);
    let organisations = accounts.organisations(caller).await?;
    let found = organisations.into_iter().find(|(other, _)| other == name);
    let (_, organisation) = found.ok_or_else(ApiError::no_such_endpoint)?;
    let role = caller.user().and_then(|user| organisation.members.get(user));
    let manages = caller.is_administrator() || role == Some(&Role::Owner);
    let robots = if manages { accounts.tokens(caller).await? } else { Vec::new() };
    let namespace = format!("{name}/");
    let reaches = |token: &Token| {
        token.robot && token.grants.iter().any(|one| one.repositories.as_str().starts_with(&namespace))
    };
    let robots: Vec<_> =
        robots.into_iter().filter(|(_, token)| token.owner == name || reaches(token)).collect();
    let issuers: Vec<_> = visit.access().issuers().collect();
    let issuers: Vec<_> = issuers.iter().map(|issuer| issuer.name.as_str()).collect();
    let has_provider = visit.access().provider().is_some();
    let content = html! {
        h1 { (name) }
        p { a href=(with_query("/", &[("q", &format!("{name}/"))])) { "Repositories" } }
        (members(name, &organisation, manages))
        (teams(name, &organisation, manages, has_provider))
        @if manages {
            (tokens_of(&robots, &path(name)))
            h2 { "New robot" }
            p { "A robot is a user for programs, with the permissions of its token only. It can also reach other organisations that you own." }
            (new_token(&path(name), true, &issuers))
        }
    };
    Ok(respond(StatusCode::OK, page(visit, name, &content)))
}

/// A button that sends a form of hidden fields.
fn button(name: &str, text: &str, label: &str, fields: &[(&str, &str)]) -> Markup {
    html! {
        form method="post" action=(path(name)) {
            @for (field, value) in fields { input type="hidden" name=(field) value=(value); }
            button class="plain danger" aria-label=(label) { (text) }
        }
    }
}

fn members(name: &str, organisation: &Organisation, manages: bool) -> Markup {
    html! {
        h2 { "Members" }
        table { tbody {
            @for (member, role) in &organisation.members {
                tr {
                    th scope="row" { (member) }
                    td { @if *role == Role::Owner { "owner" } @else { "member" } }
                    @if manages {
                        td { (button(name, "Remove", &format!("Remove {member}"), &[("do", "remove-member"), ("user", member)])) }
                    }
                }
            }
        } }
        @if manages {
            form method="post" action=(path(name)) class="row" {
                input type="hidden" name="do" value="member";
                label { "User" input name="user" required autocomplete="off"; }
                label { "Role" select name="role" {
                    option value="member" { "member: may pull" }
                    option value="owner" { "owner: may do everything" }
                } }
                button { "Add or change" }
            }
        }
    }
}

fn teams(name: &str, organisation: &Organisation, manages: bool, has_provider: bool) -> Markup {
    html! {
        h2 { "Teams" }
        @if organisation.teams.is_empty() { p { "There is none." } } @else {
            table {
                thead { tr { th scope="col" { "Team" } th scope="col" { "Members" } th scope="col" { "May" }
                    @if manages { th scope="col" { "Change" } } } }
                tbody {
                    @for (team, of_team) in &organisation.teams {
                        tr {
                            th scope="row" { (team) }
                            td class="name" {
                                @for member in &of_team.members { div { (member) } }
                                @for group in organisation.groups.get(team).into_iter().flatten() {
                                    div { (group) " " span class="badge" { "group" } }
                                }
                            }
                            td { @if of_team.grants.is_empty() { "pull" } @else { (grants(&of_team.grants)) } }
                            @if manages {
                                td { (button(name, "Remove", &format!("Remove {team}"), &[("do", "remove-team"), ("team", team)])) }
                            }
                        }
                    }
                }
            }
        }
        @if manages {
            h2 { "New team, or one to replace" }
            form method="post" action=(path(name)) class="stack" {
                input type="hidden" name="do" value="team";
                label { "Team" input name="team" required maxlength="64" autocomplete="off"; }
                label { "Members" input name="members" placeholder="alice, bob" autocomplete="off"; }
                @if has_provider {
                    label { "Groups of the company login, one a line" textarea name="groups" rows="2" {} }
                }
                label { "Repositories" input name="repositories" value={ (name) "/**" } required autocomplete="off"; }
                (permission_choice(false))
                button { "Save" }
            }
        }
    }
}

pub(super) async fn send(visit: &mut Visit<'_>, name: &str) -> Result<Response<ResponseBody>, ApiError> {
    let form = visit.form().await?;
    if form.get("do") == Some("token") {
        return make_token(visit, &form, name, true).await;
    }
    if form.get("do") == Some("delete-token") {
        return delete_token(visit, &form, &path(name)).await;
    }
    change(visit, name, &form).await?;
    Ok(see_other(&path(name)))
}

async fn change(visit: &Visit<'_>, name: &str, form: &Query) -> Result<(), ApiError> {
    let (accounts, caller) = (visit.accounts()?, &visit.call.caller);
    let field = |name: &str| form.get(name).unwrap_or_default().trim();
    match form.get("do") {
        Some("member") => {
            let role = if field("role") == "owner" { Role::Owner } else { Role::Member };
            accounts.set_member(caller, name, field("user"), Some(role)).await?;
        }
        Some("remove-member") => accounts.set_member(caller, name, field("user"), None).await?,
        Some("team") => {
            let members = field("members").split([',', ' ']).filter(|member| !member.is_empty());
            let team = Team { members: members.map(str::to_owned).collect(), grants: read_grants(form, "")? };
            let groups = field("groups").lines().map(str::trim).filter(|group| !group.is_empty());
            accounts
                .set_team(caller, name, field("team"), Some((team, groups.map(str::to_owned).collect())))
                .await?;
        }
        Some("remove-team") => accounts.set_team(caller, name, field("team"), None).await?,
        _ => return Err(unknown_form()),
    }
    Ok(())
}
