//! Organisations: members, teams and robots.

use std::collections::BTreeSet;

use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_common::readable::count;
use dockless_common::telemetry::details::Details;
use dockless_oci::ErrorCode;
use dockless_registry::access::{Grant, IfReserved, Organisation, Permission, Role, Team, Token};
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::account::{
    delete_token, grants, make_token, new_token, parse_grants, permission_choice, read_grants, renew_robot,
    tokens_of, unknown_form,
};
use super::form::{self, Done, Fields, InputKind};
use super::frame::{ACCOUNTS_MAX, cut_accounts, page, with_query};
use super::question::Question;
use super::rules::Scope;
use super::{Visit, html as respond};

const PATH: &str = "/organisations";

/// The fields for the repositories of an edited team or robot, with their labels.
const GRANT_FIELDS: [(Permission, &str, &str); 3] = [
    (Permission::Pull, "pull", "May pull from"),
    (Permission::Push, "push", "May pull from and push to"),
    (Permission::Delete, "delete", "May pull, push and delete in"),
];

pub(super) async fn list(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    visit.user()?;
    let after = visit.call.query.get("after").unwrap_or_default();
    let mut organisations =
        visit.accounts()?.organisations_after(&visit.call.caller, after, ACCOUNTS_MAX + 1).await?;
    let more = cut_accounts(PATH, &mut organisations);
    let content = html! {
        h1 { "Organisations" }
        @if organisations.is_empty() { p { "You are a member of none." } }
        ul class="list" {
            @for (name, organisation) in &organisations {
                li {
                    a href=(path(name)) { (name) }
                    span class="facts" {
                        span { (count(organisation.members.len() as u64, "member")) }
                        span { (count(organisation.teams.len() as u64, "team")) }
                    }
                }
            }
        }
        (more)
        @if visit.call.caller.is_administrator() {
            h2 { "New organisation" }
            form method="post" action=(PATH) class="stack" {
                (Fields::of(visit, "").input("Name", "name").required())
                (Fields::of(visit, "").input("Owner", "owner").required())
                (super::users::take_over_choice(Fields::of(visit, "").typed("take_over").is_some()))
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
    let if_reserved = IfReserved::of(form.get("take_over").is_some());
    visit.accounts()?.add_organisation(&visit.call.caller, name, owner, if_reserved).await?;
    Ok(Done::Saved.then(visit, &path(name)))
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
    let mut unknown = BTreeSet::new();
    for member in organisation.members.keys() {
        if caller.is_administrator() && !accounts.has_user(member).await {
            unknown.insert(member);
        }
    }
    let robots = if manages { accounts.tokens(caller).await? } else { Vec::new() };
    let namespace = format!("{name}/");
    let reaches = |token: &Token| {
        token.robot && token.grants.iter().any(|one| one.repositories.as_str().starts_with(&namespace))
    };
    let robots: Vec<_> =
        robots.into_iter().filter(|(_, token)| token.owner == name || reaches(token)).collect();
    if manages && let Some(question) = question(visit, name, &organisation, &robots) {
        return Ok(question);
    }
    let issuers: Vec<_> = visit.access().issuers().collect();
    let issuers: Vec<_> = issuers.iter().map(|issuer| issuer.name.as_str()).collect();
    let has_provider = visit.access().provider().is_some() || visit.access().has_directory();
    // Only the form of an existing team has the field `pull`.
    let refused = visit.sent.refused().filter(|form| form.get("pull").is_some());
    let edited = refused.unwrap_or(&visit.call.query).get("team");
    let content = html! {
        h1 { (name) }
        p class="facts" {
            span { a href=(with_query("/", &[("q", &format!("{name}/"))])) { "Repositories" } }
            @if manages {
                span { a href=(Scope(Some(name)).path()) { "Rules" } }
                span { a href=(with_query(super::audit::PATH, &[("organisation", name)])) { "Audit events" } }
            }
        }
        (members(Fields::of(visit, "member"), name, &organisation, manages, &unknown))
        (teams(name, &organisation, manages))
        @if manages {
            (team_form(Fields::of(visit, "team"), name, &organisation, edited, has_provider))
            (tokens_of(visit, &robots, &path(name)).await)
            (robot_form(visit, &robots))
            h2 { "New robot" }
            p { "A robot is a user for programs, with the permissions of its token only. It can also reach other organisations that you own." }
            (new_token(visit, true, &issuers))
        }
        @if caller.is_administrator() {
            p { a class="danger" href=(with_query(&path(name), &[("ask", "delete")])) { "Delete this organisation" } }
        }
    };
    Ok(respond(StatusCode::OK, page(visit, name, &content)))
}

/// The page that a link with `ask` leads to.
fn question(
    visit: &Visit<'_>,
    name: &str,
    organisation: &Organisation,
    robots: &[(String, Token)],
) -> Option<Response<ResponseBody>> {
    let action = visit.call.query.get("ask")?;
    let [user, team, id] =
        ["user", "team", "id"].map(|field| visit.call.query.get(field).unwrap_or_default());
    let (title, consequence, button) = match action {
        "remove-member" => (
            format!("Remove the owner {user} from {name}?"),
            "Only another owner or an administrator can take that back.".to_owned(),
            "Remove the owner",
        ),
        "remove-team" => {
            let Team { members, grants } = organisation.teams.get(team)?;
            let groups = organisation.groups.get(team).map_or(0, BTreeSet::len);
            let consequence = format!(
                "It has {}, {} and {}. The users stay members of {name}.",
                count(members.len() as u64, "member"),
                count(groups as u64, "group"),
                count(grants.len() as u64, "permission")
            );
            (format!("Remove the team {team}?"), consequence, "Remove the team")
        }
        "delete-token" => {
            let (_, robot) = robots.iter().find(|(other, _)| other == id)?;
            let consequence = "The programs that log in with it are refused at once.".to_owned();
            (format!("Delete the robot {}?", robot.user()), consequence, "Delete the robot")
        }
        "delete" => {
            let own_robots = robots.iter().filter(|(_, token)| token.owner == name).count();
            let consequence = format!(
                "That also deletes {} and {}. Its repositories and their rules stay.",
                count(organisation.teams.len() as u64, "team"),
                count(own_robots as u64, "robot")
            );
            (format!("Delete {name}?"), consequence, "Delete the organisation")
        }
        _ => return None,
    };
    let mut fields = vec![("do", action), ("user", user), ("team", team), ("id", id)];
    fields.retain(|(_, value)| !value.is_empty());
    Some(Question { title: &title, consequence: &consequence, button, fields: &fields }.ask(visit))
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

fn members(
    fields: Fields<'_>,
    name: &str,
    organisation: &Organisation,
    manages: bool,
    unknown: &BTreeSet<&String>,
) -> Markup {
    let owners = organisation.members.values().filter(|role| **role == Role::Owner).count();
    html! {
        h2 { "Members" }
        table { tbody {
            @for (member, role) in &organisation.members {
                tr {
                    th scope="row" { (member) @if unknown.contains(member) { " " span class="badge high" { "no such user" } } }
                    td { @if *role == Role::Owner { "owner" } @else { "member" } }
                    @if manages {
                        td {
                            @if *role != Role::Owner {
                                (button(name, "Remove", &format!("Remove {member}"), &[("do", "remove-member"), ("user", member)]))
                            } @else if owners == 1 {
                                span class="faint" { "the only owner" }
                            } @else {
                                a class="danger" href=(with_query(&path(name), &[("ask", "remove-member"), ("user", member)]))
                                    aria-label={ "Remove " (member) } { "Remove…" }
                            }
                        }
                    }
                }
            }
        } }
        @if manages {
            form method="post" action=(path(name)) class="row" {
                input type="hidden" name="do" value="member";
                (fields.input("User", "user").required())
                (fields.select("Role", "role", &[("member", "member: may pull"), ("owner", "owner: may do everything")], ""))
                button { "Add or change" }
            }
        }
    }
}

fn teams(name: &str, organisation: &Organisation, manages: bool) -> Markup {
    html! {
        h2 { "Teams" }
        @if organisation.teams.is_empty() { p { "There is none." } } @else {
            table class="cards" {
                thead { tr { th scope="col" { "Team" } th scope="col" { "Members" } th scope="col" { "Permissions" }
                    @if manages { th scope="col" { "Actions" } } } }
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
                                td {
                                    a href={ (with_query(&path(name), &[("team", team)])) "#team" } aria-label={ "Edit " (team) } { "Edit" }
                                    " "
                                    a class="danger" href=(with_query(&path(name), &[("ask", "remove-team"), ("team", team)]))
                                        aria-label={ "Remove " (team) } { "Remove…" }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// The form for a new team, or for the one called `edited`.
fn team_form(
    fields: Fields<'_>,
    name: &str,
    organisation: &Organisation,
    edited: Option<&str>,
    has_provider: bool,
) -> Markup {
    let (edited, team) = edited.and_then(|edited| organisation.teams.get_key_value(edited)).unzip();
    let joined = |names: Option<&BTreeSet<String>>, separator| {
        Vec::from_iter(names.into_iter().flatten().map(String::as_str)).join(separator)
    };
    let groups = joined(edited.and_then(|edited| organisation.groups.get(edited)), "\n");
    html! {
        h2 id="team" { @if let Some(edited) = edited { "Edit the team " (edited) } @else { "New team" } }
        form method="post" action=(path(name)) class="stack" {
            input type="hidden" name="do" value="team";
            @let kind = if edited.is_some() { InputKind::Fixed } else { InputKind::Line };
            (fields.input("Team", "team").kind(kind).initial(edited.map_or("", String::as_str)).required())
            (fields.input("Members", "members").initial(&joined(team.map(|team| &team.members), ", ")).example("alice, bob"))
            @if has_provider || !groups.is_empty() {
                (fields.input("Groups of the company login, one a line", "groups").kind(InputKind::Lines).initial(&groups))
            }
            @if let Some(team) = team {
                (grant_inputs(fields, &team.grants))
            } @else {
                (fields.input("Repositories", "repositories").initial(&format!("{name}/**")).required())
                (permission_choice(fields, false))
            }
            button { "Save" }
        }
    }
}

/// The form for the permissions of the robot that the address, or a refused form, names.
fn robot_form(visit: &Visit<'_>, robots: &[(String, Token)]) -> Markup {
    let edited = visit.sent.refused().unwrap_or(&visit.call.query).get("robot");
    html! {
        @if let Some((id, robot)) = robots.iter().find(|(id, _)| Some(id.as_str()) == edited) {
            h2 id="robot" { "Edit the robot " (robot.user()) }
            form method="post" action=(visit.path) class="stack" {
                input type="hidden" name="do" value="robot";
                input type="hidden" name="robot" value=(id);
                (grant_inputs(Fields::of(visit, "robot"), &robot.grants))
                button { "Save the permissions" }
            }
        }
    }
}

fn grant_inputs(fields: Fields<'_>, grants: &[Grant]) -> Markup {
    html! {
        @for (permission, field, label) in GRANT_FIELDS {
            @let own = grants.iter().filter(|grant| grant.permission == permission);
            (fields.input(label, field).initial(&Vec::from_iter(own.map(|grant| grant.repositories.as_str())).join(", ")))
        }
    }
}

/// The grants of a form: one permission for a new team, and all three for an edited team or robot.
fn form_grants(form: &Query) -> Result<Vec<Grant>, ApiError> {
    let mut grants = read_grants(form, "")?;
    for (permission, field, _) in GRANT_FIELDS {
        grants.extend(
            parse_grants(form.get(field).unwrap_or_default(), permission)
                .map_err(|error| form::at(field, error))?,
        );
    }
    Ok(grants)
}

pub(super) async fn send(visit: &mut Visit<'_>, name: &str) -> Result<Response<ResponseBody>, ApiError> {
    let form = visit.form().await?;
    if form.get("do") == Some("token") {
        return make_token(visit, &form, name, true).await;
    }
    if form.get("do") == Some("delete-token") {
        return delete_token(visit, &form, &path(name)).await;
    }
    if form.get("do") == Some("robot") {
        let id = form.get("robot").unwrap_or_default();
        let robot = visit.accounts()?.set_robot_grants(&visit.call.caller, id, &form_grants(&form)?).await?;
        return Ok(Details::attach(Done::Saved.then(visit, &path(name)), &[("user", &robot.user())]));
    }
    if form.get("do") == Some("renew") {
        return renew_robot(visit, &form).await;
    }
    if form.get("do") == Some("delete") {
        visit.accounts()?.remove_organisation(&visit.call.caller, name).await?;
        return Ok(Done::Deleted.then(visit, PATH));
    }
    change(visit, name, &form).await?;
    Ok(Done::Saved.then(visit, &path(name)))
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
            // Only the form of an existing team has the field `pull`, and shows what it replaces.
            if form.get("pull").is_none() {
                let all = accounts.organisations(caller).await?;
                if all.iter().any(|(other, found)| other == name && found.teams.contains_key(field("team"))) {
                    let message = format!("there is a team {} already: choose Edit beside it", field("team"));
                    return Err(form::at("team", ApiError::bad(ErrorCode::Unsupported, message)));
                }
            }
            let members = field("members").split([',', ' ']).filter(|member| !member.is_empty());
            let team = Team { members: members.map(str::to_owned).collect(), grants: form_grants(form)? };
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
