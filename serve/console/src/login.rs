//! Logging in and out.

use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_common::telemetry::audit::SessionEvent;
use dockless_registry::Credentials;
use dockless_registry::access::{Caller, Refusal};
use http::{Response, StatusCode, header};
use maud::html;

use super::frame::{self, page};
use super::{Visit, html as respond, see_other, session};

pub(super) fn show(visit: &Visit<'_>) -> Response<ResponseBody> {
    form(visit, StatusCode::OK, None)
}

fn form(visit: &Visit<'_>, status: StatusCode, problem: Option<&str>) -> Response<ResponseBody> {
    let content = html! {
        h1 { "Log in" }
        @if visit.access().required() {
            @if let Some(problem) = problem { p class="note bad" role="alert" { (problem) } }
            form method="post" action="/login" class="stack" {
                label { "User" input name="user" autocomplete="username" required autofocus; }
                label { "Password" input name="password" type="password" autocomplete="current-password" required; }
                button class="main" { "Log in" }
            }
            @if let Some(provider) = visit.access().provider() {
                p { a class="button" href="/login/openid" { "Log in with " (provider.label()) } }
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
    let refuse = |status, problem| {
        let mut response = self::form(visit, status, Some(problem));
        response.extensions_mut().insert(SessionEvent::Refused(Some(user)));
        Ok(response)
    };
    let begun = match visit.access().authenticate_from(credentials, visit.call.address).await {
        Ok(caller) => begin(visit, caller),
        Err(Refusal::TooMany) => {
            return refuse(
                StatusCode::TOO_MANY_REQUESTS,
                "Too many logins or wrong passwords. Try again in a moment.",
            );
        }
        Err(Refusal::Invalid | Refusal::Expired) => None,
    };
    begun.map_or_else(
        || refuse(StatusCode::UNPROCESSABLE_ENTITY, "The user name or the password is wrong."),
        Ok,
    )
}

/// The response that begins a session; `None` if the caller is no user.
pub(super) fn begin(visit: &Visit<'_>, caller: Caller) -> Option<Response<ResponseBody>> {
    let session = visit.access().begin_session(&caller)?;
    let mut response = see_other("/");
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
