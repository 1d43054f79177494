//! The users of the node, for administrators.

use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::readable::date;
use dockless_common::telemetry::audit::Preview;
use dockless_registry::access::{Accounts, IfReserved, User};
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::account::unknown_form;
use super::form::{Done, Fields, InputKind};
use super::frame::{ACCOUNTS_MAX, cut_accounts, last_use, page};
use super::question::Question;
use super::{Visit, html as respond, see_other};

const PATH: &str = "/users";

pub(super) async fn show(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    visit.call.require_administrator()?;
    let accounts = visit.accounts()?;
    if let Some(question) = question(visit) {
        return Ok(question);
    }
    let after = visit.call.query.get("after").unwrap_or_default();
    let mut users = accounts.users_after(&visit.call.caller, after, ACCOUNTS_MAX + 1).await?;
    let more = cut_accounts(PATH, &mut users);
    // The caller is an administrator, so nobody else can be the last one.
    let own = visit.user()?;
    let is_last = accounts.is_last_administrator(own).await;
    let with_password = users.iter().filter(|(name, user)| user.password.is_some() && name != own);
    let with_password = Vec::from_iter(with_password.map(|(name, _)| (name.as_str(), name.as_str())));
    let times = dockless_admin::last_use::of(&visit.node, &users, &[]).await;
    let content = html! {
        h1 { "Users" }
        @if users.is_empty() { p { "There is none yet." } } @else {
            table class="cards" {
                thead { tr {
                    th scope="col" { "User" } th scope="col" class="wide" { "Since (UTC)" } th scope="col" { "Last use" } th scope="col" { "Role" }
                    th scope="col" { "Actions" }
                } }
                tbody { @for (name, user) in &users { (row(accounts, name, user, &last_use(visit, times.users.get(name)), is_last && name == own)) } }
            }
        }
        (more)
        h2 { "New user" }
        form method="post" action=(PATH) class="stack" {
            input type="hidden" name="do" value="add";
            @let fields = Fields::of(visit, "add");
            (fields.input("Name", "name").required())
            (fields.input("Password", "password").kind(InputKind::NewPassword))
            label class="choice" {
                input type="checkbox" name="administrator" value="true" checked[fields.typed("administrator").is_some()];
                "Administrator"
            }
            (take_over_choice(fields.typed("take_over").is_some()))
            button class="main" { "Add" }
        }
        @if !with_password.is_empty() {
            h2 { "Password reset" }
            p { "The user’s sessions end. Tokens stay valid." }
            form method="post" action=(PATH) class="stack" {
                input type="hidden" name="do" value="password";
                @let fields = Fields::of(visit, "password");
                (fields.select("User", "name", &with_password, ""))
                (fields.input("New password", "password").kind(InputKind::NewPassword))
                button { "Reset" }
            }
        }
    };
    Ok(respond(StatusCode::OK, page(visit, "Users", &content)))
}

/// The checkbox with which a new user or organisation gets a reserved name.
pub(super) fn take_over_choice(is_checked: bool) -> Markup {
    html! {
        label class="choice" {
            input type="checkbox" name="take_over" value="true" checked[is_checked];
            "Take over the repositories and rules of this name"
        }
    }
}

/// The page that a button with `ask` leads to.
fn question(visit: &Visit<'_>) -> Option<Response<ResponseBody>> {
    let (action, name) = (visit.call.query.get("ask")?, visit.call.query.get("name")?);
    let (title, consequence, button) = match action {
        "promote" => (
            format!("Make {name} an administrator?"),
            "An administrator may pull, push and delete all images, and change all users and settings.",
            "Make an administrator",
        ),
        "remove" => (
            format!("Delete {name}?"),
            "The user’s tokens and memberships are deleted too. Repositories stay.",
            "Delete the user",
        ),
        _ => return None,
    };
    Some(
        Question { title: &title, consequence, button, fields: &[("do", action), ("name", name)] }.ask(visit),
    )
}

fn row(accounts: &Accounts, name: &str, user: &User, last_use: &Markup, is_last: bool) -> Markup {
    let button = |action: &str, text: &str| {
        html! {
            @let asks = text.ends_with('…');
            form method=(if asks { "get" } else { "post" }) action=(PATH) {
                input type="hidden" name="name" value=(name);
                button class="plain" name=(if asks { "ask" } else { "do" }) value=(action) aria-label={ (text) " " (name) } { (text) }
            }
        }
    };
    html! {
        tr {
            th scope="row" { (name) }
            td class="short wide" { (date(user.created_ms)) }
            td { (last_use) }
            td {
                @if user.disabled { span class="badge" { "disabled" } }
                @else if accounts.is_paused(user) { span class="badge" { "paused" } " until an OpenID login" }
                @else if user.administrator { span class="badge" { "administrator" } }
                @else if accounts.is_administrator_by_group(user) { span class="badge" { "administrator" } " by group" }
            }
            td {
                @if is_last { span class="faint" { "the only administrator" } } @else {
                    @if user.disabled { (button("enable", "Enable")) } @else { (button("disable", "Disable")) }
                    @if user.administrator { (button("demote", "Make an ordinary user")) }
                    @else { (button("promote", "Make an administrator…")) }
                    (button("remove", "Delete…"))
                }
            }
        }
    }
}

pub(super) async fn send(visit: &mut Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let form = visit.form().await?;
    let (accounts, caller) = (visit.accounts()?, &visit.call.caller);
    let name = form.get("name").unwrap_or_default().trim();
    match form.get("do") {
        Some("add") => {
            let administrator = form.get("administrator").is_some();
            let if_reserved = IfReserved::of(form.get("take_over").is_some());
            accounts.add_user(caller, name, form.get("password"), administrator, if_reserved).await?;
        }
        Some("password") => {
            // One's own is changed with the current one, on the page of the account.
            visit.call.require_administrator()?;
            if caller.user() == Some(name) {
                return Ok(Preview::mark(see_other("/account"), true));
            }
            accounts.set_password(caller, name, form.get("password").unwrap_or_default()).await?;
            let content = html! {
                h1 { "Users" }
                p class="note" role="status" { (name) " has a new password." }
                p { a href=(PATH) { "All users" } }
            };
            return Ok(respond(StatusCode::OK, page(visit, "Users", &content)));
        }
        Some("enable") => accounts.set_disabled(caller, name, false).await?,
        Some("disable") => accounts.set_disabled(caller, name, true).await?,
        Some("promote") => accounts.set_administrator(caller, name, true).await?,
        Some("demote") => accounts.set_administrator(caller, name, false).await?,
        Some("remove") => accounts.remove_user(caller, name).await?,
        _ => return Err(unknown_form()),
    }
    Ok(if form.get("do") == Some("remove") { Done::Deleted } else { Done::Saved }.then(visit, PATH))
}
