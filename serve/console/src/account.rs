//! The user's own account: tokens and the password.

use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_common::readable::date;
use dockless_common::telemetry::details::Details;
use dockless_oci::ErrorCode;
use dockless_registry::access::{
    Accounts, Credentials, Grant, NewToken, Pattern, Permission, PublicKey, Token, TokenRequest, Workload,
};
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::form::{self, Done, Fields, InputKind};
use super::frame::{last_use, page, with_query};
use super::{Visit, html as respond};

/// The lifetimes of a new token that the form offers, in days; 0 for one that does not end.
const LIFETIMES: [(&str, &str); 4] =
    [("30", "30 days"), ("90", "90 days"), ("365", "a year"), ("0", "until deleted")];

const DAY_MS: u64 = 24 * 3600 * 1000;

pub(super) async fn show(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let accounts = visit.accounts()?;
    let user = visit.user()?;
    let tokens = accounts.tokens(&visit.call.caller).await?;
    let own: Vec<_> = tokens.into_iter().filter(|(_, token)| token.owner == user && !token.robot).collect();
    let users = accounts.users(&visit.call.caller).await?;
    let account = users.iter().find(|(name, _)| name == user).map(|(_, account)| account);
    let content = html! {
        h1 { (user) }
        @if let Some(account) = account {
            @let groups = Vec::from_iter(accounts.groups_of(account).iter().map(String::as_str));
            @if !groups.is_empty() { p class="facts name" { "Groups at your last login: " (groups.join(", ")) } }
            (tokens_of(visit, &own, "/account").await)
            h2 { "New token" }
            p { "A token is used as a password, for example by " code { "docker login" } ". It can be limited and ends by itself." }
            (new_token(visit, false, &[]))
            // Others log in at their provider.
            @if account.password.is_some() { (password_form(Fields::of(visit, "password"), user)) }
        } @else {
            p { "The operator of this registry keeps this account in a file. It has no tokens here." }
        }
    };
    Ok(respond(StatusCode::OK, page(visit, user, &content)))
}

fn password_form(fields: Fields<'_>, user: &str) -> Markup {
    html! {
        h2 { "Password" }
        form method="post" action="/account" class="stack" {
            input type="hidden" name="do" value="password";
            input name="user" value=(user) autocomplete="username" hidden;
            (fields.input("Current password", "current").kind(InputKind::CurrentPassword))
            (fields.input("New password", "new").kind(InputKind::NewPassword))
            button { "Change" }
        }
    }
}

pub(super) async fn send(visit: &mut Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let form = visit.form().await?;
    let accounts = visit.accounts()?;
    let user = visit.user()?;
    match form.get("do") {
        Some("token") => make_token(visit, &form, user, false).await,
        Some("delete-token") => delete_token(visit, &form, "/account").await,
        Some("password") => {
            let current = form.get("current").unwrap_or_default().to_owned();
            let credentials = Credentials::Basic { user: user.to_owned(), password: current };
            let proven = visit.access().authenticate_from(credentials, visit.call.address).await;
            // A token is accepted in place of a password everywhere else.
            if !proven.is_ok_and(|caller| caller.login_token().is_none()) {
                return Err(form::at(
                    "current",
                    ApiError::bad(ErrorCode::Unsupported, "the current password is wrong"),
                ));
            }
            let changed =
                accounts.set_password(&visit.call.caller, user, form.get("new").unwrap_or_default()).await;
            changed.map_err(|error| form::at("new", error))?;
            // All sessions of the user have ended.
            Ok(Done::Saved.then(visit, "/login"))
        }
        _ => Err(unknown_form()),
    }
}

/// Deletes the token that a form names, and returns to the page `back`.
pub(super) async fn delete_token(
    visit: &Visit<'_>,
    form: &Query,
    back: &str,
) -> Result<Response<ResponseBody>, ApiError> {
    let token =
        visit.accounts()?.remove_token(&visit.call.caller, form.get("id").unwrap_or_default()).await?;
    Ok(Details::attach(Done::Deleted.then(visit, back), &[("user", &token.user()), ("name", &token.name)]))
}

pub(super) fn unknown_form() -> ApiError {
    ApiError::bad(ErrorCode::Unsupported, "the form does not say what to do")
}

/// A table of tokens with buttons that delete them.
pub(super) async fn tokens_of(visit: &Visit<'_>, tokens: &[(String, Token)], path: &str) -> Markup {
    let now_ms = visit.call.runtime.clock.unix_ms();
    let times = dockless_admin::last_use::of(&visit.node, &[], tokens).await;
    html! {
        h2 { "Tokens" }
        @if tokens.is_empty() { p { "There is none." } } @else {
            table class="cards tokens" {
                thead { tr {
                    th scope="col" { "Name" } th scope="col" { "Permissions" } th scope="col" { "Expiry (UTC)" }
                    th scope="col" { "Last use" }
                    th scope="col" { span class="skip" { "Delete" } }
                } }
                tbody {
                    @for (id, token) in tokens {
                        tr {
                            th scope="row" { @if token.robot { (token.user()) } @else { (token.name) } }
                            td {
                                (grants(&token.grants))
                                @if token.has_key() { div class="faint" { "for the key of an ollama" } }
                                @if let Some(workload) = &token.workload { div class="faint name" { "for " (workload) } }
                            }
                            td {
                                span class="unit" { "expiry: " }
                                @match token.expires_ms { Some(end) => (date(end)), None => "never" }
                                @if token.expires_ms.is_some_and(|end| end <= now_ms) { " " span class="badge high" { "expired" } }
                                @else if token.expires_soon(now_ms) { " " span class="badge medium" { "expires soon" } }
                            }
                            td { (last_use(visit, times.tokens.get(id))) }
                            td {
                                @if token.robot {
                                    a href={ (with_query(path, &[("robot", id)])) "#robot" } aria-label={ "Edit " (token.user()) } { "Edit" } " "
                                }
                                @if token.robot && token.expires_ms.is_some() && !token.has_key() {
                                    form method="post" action=(path) {
                                        input type="hidden" name="do" value="renew";
                                        input type="hidden" name="owner" value=(token.owner);
                                        input type="hidden" name="name" value=(token.name);
                                        button class="plain" aria-label={ "Renew " (token.name) } { "Renew with a new secret" }
                                    }
                                    " "
                                }
                                @if token.robot {
                                    a class="danger" href=(with_query(path, &[("ask", "delete-token"), ("id", id)]))
                                        aria-label={ "Delete " (token.name) } { "Delete…" }
                                } @else {
                                    form method="post" action=(path) {
                                        input type="hidden" name="do" value="delete-token";
                                        input type="hidden" name="id" value=(id);
                                        button class="plain danger" aria-label={ "Delete " (token.name) } { "Delete" }
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

pub(super) fn grants(grants: &[Grant]) -> Markup {
    html! {
        @if grants.is_empty() { "all that the user may" }
        @for grant in grants {
            div { (word(grant.permission)) " " code { (grant.repositories) } }
            @if let Some(warning) = grant.warning() { div class="faint" { (warning) } }
        }
    }
}

fn word(permission: Permission) -> &'static str {
    match permission {
        Permission::Pull => "pull",
        Permission::Push => "push",
        Permission::Delete => "delete",
    }
}

/// The form for a new token, or for a robot that may trust one of `issuers`.
pub(super) fn new_token(visit: &Visit<'_>, robot: bool, issuers: &[&str]) -> Markup {
    let fields = Fields::of(visit, "token");
    let labels = Vec::from_iter(issuers.iter().map(|issuer| format!("an OIDC token of {issuer}")));
    let of_issuers = issuers.iter().copied().zip(labels.iter().map(String::as_str));
    let passwords = Vec::from_iter([("", "a secret, shown once")].into_iter().chain(of_issuers));
    html! {
        form method="post" action=(visit.path) class="stack" {
            input type="hidden" name="do" value="token";
            (fields.input("Name", "name").required())
            @if robot { (fields.input("Repositories", "repositories").example("team/**").required()) }
            @else { (fields.input("Only for these repositories (optional)", "repositories").example("team/**")) }
            (permission_choice(fields, !robot))
            @if !issuers.is_empty() {
                (fields.select("Its password", "issuer", &passwords, ""))
                (fields.input("Claims that an OIDC token must have, one a line", "claims").kind(InputKind::Lines).example("repository=acme/app"))
            }
            (fields.input("Public key of ollama, in place of a secret (optional)", "key").example("ssh-ed25519 …"))
            (fields.select("Lifetime", "days", &LIFETIMES, "90"))
            button class="main" { @if robot { "Add the robot" } @else { "Make the token" } }
        }
    }
}

/// The choice of a permission; with `unlimited`, also of a token that is as good as the password.
pub(super) fn permission_choice(fields: Fields<'_>, unlimited: bool) -> Markup {
    let choices = [
        ("pull", "pull"),
        ("push", "pull and push"),
        ("delete", "pull, push and delete"),
        ("all", "all that you may, also managing accounts"),
    ];
    fields.select("Permission", "permission", &choices[..choices.len() - usize::from(!unlimited)], "push")
}

/// The grants that a form names. If it names no repositories, they are for the pattern `otherwise`, which may be empty.
pub(super) fn read_grants(form: &Query, otherwise: &str) -> Result<Vec<Grant>, ApiError> {
    let named = form.get("repositories").filter(|text| !text.trim_matches([',', ' ']).is_empty());
    let permission = match form.get("permission") {
        Some("delete") => Permission::Delete,
        Some("push") => Permission::Push,
        Some("pull") | None => Permission::Pull,
        Some("all") if named.is_none() => return Ok(Vec::new()),
        Some(_) => {
            let message = "for single repositories, choose pull, push or delete";
            return Err(form::at("repositories", ApiError::bad(ErrorCode::Unsupported, message)));
        }
    };
    parse_grants(named.unwrap_or(otherwise), permission).map_err(|error| form::at("repositories", error))
}

/// A grant for each pattern in a text.
pub(super) fn parse_grants(patterns: &str, permission: Permission) -> Result<Vec<Grant>, ApiError> {
    let read = |text: &str| {
        let repositories = Pattern::parse(text);
        let repositories =
            repositories.map_err(|error| ApiError::bad(ErrorCode::NameInvalid, error.to_string()))?;
        Ok(Grant { repositories, permission })
    };
    patterns.split([',', ' ']).filter(|text| !text.is_empty()).map(read).collect()
}

/// Makes the token that a form describes, and shows it.
pub(super) async fn make_token(
    visit: &Visit<'_>,
    form: &Query,
    owner: &str,
    robot: bool,
) -> Result<Response<ResponseBody>, ApiError> {
    let days: u64 = form.get("days").and_then(|days| days.parse().ok()).unwrap_or(90);
    let now_ms = visit.call.runtime.clock.unix_ms();
    let issuer = form.get("issuer").unwrap_or_default();
    let claims = form.get("claims").unwrap_or_default().lines().filter(|line| !line.trim().is_empty());
    let workload = Workload::parse(issuer, claims).map_err(|error| form::at("claims", error))?;
    let workload = Some(workload).filter(|one| !issuer.is_empty() || !one.claims.is_empty());
    let key = form.get("key").filter(|key| !key.trim().is_empty()).map(PublicKey::parse).transpose();
    let key = key.map_err(|error| form::at("key", error))?;
    let request = TokenRequest {
        workload,
        key,
        owner: owner.to_owned(),
        name: form.get("name").unwrap_or_default().trim().to_owned(),
        robot,
        grants: read_grants(form, if robot { "" } else { "**" })?,
        expires_ms: (days > 0).then(|| now_ms.saturating_add(days.saturating_mul(DAY_MS))),
    };
    let accounts: &Accounts = visit.accounts()?;
    let made = accounts.add_token(&visit.call.caller, &request).await?;
    Ok(show_token(visit, &made, request.workload.as_ref(), key.is_some()))
}

/// Renews the robot that a form names, and shows its new secret.
pub(super) async fn renew_robot(visit: &Visit<'_>, form: &Query) -> Result<Response<ResponseBody>, ApiError> {
    let [owner, name] = ["owner", "name"].map(|field| form.get(field).unwrap_or_default());
    let made = visit.accounts()?.renew_robot(&visit.call.caller, owner, name, None).await?;
    Ok(show_token(visit, &made, None, false))
}

fn show_token(
    visit: &Visit<'_>,
    made: &NewToken,
    workload: Option<&Workload>,
    has_key: bool,
) -> Response<ResponseBody> {
    let content = html! {
        h1 { "New token" }
        @if let Some(workload) = workload {
            p class="note name" { "The robot has no secret. It accepts " (workload) "." }
        } @else if has_key {
            p class="note" { "The token has no secret. The ollama with this key now logs in as " (made.user) "." }
        } @else if !made.secret.is_empty() {
            p class="note" { "Copy it now: it is not shown again." }
            pre { code { (made.secret) } }
        }
        @if made.parent.is_some() { p { "It ends with the token with which you logged in." } }
        @if !has_key {
            p { "Log in with it as a password:" }
            pre { code { "docker login -u " (made.user) " " (visit.host) } }
        }
        p { a class="button" href=(visit.path) { "Done" } }
    };
    let response = respond(StatusCode::OK, page(visit, "New token", &content));
    Details::attach(response, &[("id", &made.id), ("user", &made.user)])
}
