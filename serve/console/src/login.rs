//! Logging in and out.

use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_common::telemetry::audit::SessionEvent;
use dockless_registry::Credentials;
use dockless_registry::access::{Caller, Refusal};
use http::{Response, StatusCode, header};
use maud::{Markup, html};

use super::frame::{self, page, with_query};
use super::{Visit, html as respond, see_other, session};

/// The longest address to which a login returns. It has to fit into a cookie.
const NEXT_BYTES_MAX: usize = 1024;

/// The login page, which returns to the page of this visit.
pub(super) fn path(visit: &Visit<'_>) -> String {
    let query = visit.call.query.with(&[]);
    let here = match visit.path {
        "/login" => visit.call.query.get("next").unwrap_or_default().to_owned(),
        path if query.is_empty() => path.to_owned(),
        path => format!("{path}?{query}"),
    };
    returning("/login", next(Some(&here)))
}

fn returning(path: &str, next: &str) -> String {
    if next == "/" { path.to_owned() } else { with_query(path, &[("next", next)]) }
}

/// Where a login returns to: the given page of this node, or the start page. Browsers read `//` and `/\` as another site.
pub(super) fn next(given: Option<&str>) -> &str {
    let is_own = |path: &&str| {
        path.starts_with('/')
            && !["//", "/login", "/logout"].iter().any(|start| path.starts_with(start))
            && path.len() <= NEXT_BYTES_MAX
            && path.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\')
    };
    given.filter(is_own).unwrap_or("/")
}

pub(super) async fn show(visit: &Visit<'_>) -> Response<ResponseBody> {
    if let Some(hint) = first_user(visit).await {
        return respond(StatusCode::OK, page(visit, "Log in", &html! { h1 { "Log in" } (hint) }));
    }
    form(visit, next(visit.call.query.get("next")), StatusCode::OK, None)
}

/// How to add the first user, if nobody can log in yet.
pub(super) async fn first_user(visit: &Visit<'_>) -> Option<Markup> {
    let is_unused = visit.access().accounts()?.is_unused().await;
    is_unused.then(|| html! {
        div class="note" role="status" {
            p { "This registry has no user yet. Add the first one on the machine of the node, and log in here:" }
            pre { code { "dockless user add NAME --administrator" } }
        }
    })
}

fn form(visit: &Visit<'_>, next: &str, status: StatusCode, problem: Option<&str>) -> Response<ResponseBody> {
    let content = html! {
        h1 { "Log in" }
        @if visit.access().required() {
            @if let Some(problem) = problem { p class="note bad" role="alert" { (problem) } }
            form method="post" action="/login" class="stack" {
                input type="hidden" name="next" value=(next);
                label { "User" input name="user" autocomplete="username" required autofocus; }
                label { "Password" input name="password" type="password" autocomplete="current-password" required; }
                button class="main" { "Log in" }
            }
            @if let Some(provider) = visit.access().provider() {
                p { a class="button" href=(returning("/login/openid", next)) { "Log in with " (provider.label()) } }
            }
        } @else {
            p { "This registry needs no login: everybody who reaches it may do everything." }
        }
    };
    respond(status, page(visit, "Log in", &content))
}

pub(super) async fn send(visit: &mut Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let form = visit.form().await?;
    let user = form.get("user").unwrap_or_default().trim().to_owned();
    let password = form.get("password").unwrap_or_default().to_owned();
    let credentials = Credentials::Basic { user: user.clone(), password };
    let next = next(form.get("next"));
    let refuse = |status, problem: &str| {
        let mut response = self::form(visit, next, status, Some(problem));
        response.extensions_mut().insert(SessionEvent::Refused(Some(user)));
        Ok(response)
    };
    let begun = match visit.access().authenticate_from(credentials, visit.call.address).await {
        Ok(caller) => begin(visit, caller, next),
        Err(Refusal::TooMany) => {
            return refuse(
                StatusCode::TOO_MANY_REQUESTS,
                "Too many logins or wrong passwords. Try again in a moment.",
            );
        }
        Err(Refusal::Unavailable(why)) => {
            let problem = format!("Your password cannot be checked now, because {why}. Try again later.");
            return refuse(StatusCode::SERVICE_UNAVAILABLE, &problem);
        }
        Err(Refusal::Account(why)) => {
            return refuse(StatusCode::FORBIDDEN, &format!("You cannot log in: {why}."));
        }
        Err(Refusal::Invalid | Refusal::Expired | Refusal::Workload(_)) => None,
    };
    begun.map_or_else(
        || refuse(StatusCode::UNPROCESSABLE_ENTITY, "The user name or the password is wrong."),
        Ok,
    )
}

/// The response that begins a session; `None` if the caller is no user.
pub(super) fn begin(visit: &Visit<'_>, caller: Caller, next: &str) -> Option<Response<ResponseBody>> {
    let session = visit.access().begin_session(&caller)?;
    let mut response = see_other(next);
    let cookie = session::cookie(visit.call.host.unwrap_or_default(), visit.scheme, &session);
    reply::set(response.headers_mut(), header::SET_COOKIE, &cookie);
    response.extensions_mut().insert(SessionEvent::Began(caller));
    Some(response)
}

/// Ends the session. The browser forgets it even if the node cannot record that.
pub(super) async fn end(visit: &Visit<'_>) -> Response<ResponseBody> {
    let host = visit.call.host.unwrap_or_default();
    let mut response = see_other("/");
    match visit.access().end_session(session::read(visit.call.headers, host).unwrap_or_default()).await {
        Ok(()) if visit.call.caller.user().is_none() => {}
        Ok(()) => drop(response.extensions_mut().insert(SessionEvent::Ended)),
        Err(error) => response = frame::error(visit, error.into()),
    }
    reply::set(response.headers_mut(), header::SET_COOKIE, &session::cookie(host, visit.scheme, ""));
    response
}
