//! Logging in at an identity provider.

use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::query::{encode_into, percent_decode};
use dockless_common::reply;
use dockless_common::telemetry::audit::SessionEvent;
use dockless_common::telemetry::details::Details;
use dockless_oci::ErrorCode;
use dockless_registry::access::ProvenUser;
use http::{Response, StatusCode, header};
use maud::html;

use super::frame::page;
use super::{Visit, html as respond, login, see_other, session};

/// The path to which the provider sends the browser back. Providers have to know it.
pub(super) const CALLBACK: &str = "/login/openid/callback";

/// In the cookie of a login, between its proof and the page to which it returns.
const SEPARATOR: char = '|';

/// The two parts of that cookie.
fn kept<'a>(visit: &'a Visit<'_>) -> (&'a str, &'a str) {
    let cookie =
        session::login_proof(visit.call.headers, visit.call.host.unwrap_or_default()).unwrap_or_default();
    cookie.split_once(SEPARATOR).unwrap_or((cookie, ""))
}

fn failed(why: impl std::fmt::Display) -> ApiError {
    ApiError::new(StatusCode::BAD_GATEWAY, ErrorCode::Unavailable, why.to_string())
}

/// Sends the browser to the provider.
pub(super) async fn begin(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let provider = visit.access().provider().ok_or_else(ApiError::no_such_endpoint)?;
    let begun = provider.begin(&callback(visit)).await.map_err(failed)?;
    let mut response = see_other(&begun.url);
    let host = visit.call.host.unwrap_or_default();
    let mut kept = format!("{}{SEPARATOR}", begun.proof);
    encode_into(&mut kept, login::next(visit.call.query.get("next")));
    let cookie = session::login_cookie(host, visit.scheme, &kept);
    reply::set(response.headers_mut(), header::SET_COOKIE, &cookie);
    Ok(response)
}

/// The address of [`CALLBACK`] as the browser reaches it.
fn callback(visit: &Visit<'_>) -> String {
    format!("{}://{}{}{CALLBACK}", visit.scheme.as_str(), visit.host, visit.prefix.as_str())
}

/// The browser comes back from the provider.
pub(super) async fn finish(visit: &Visit<'_>) -> Response<ResponseBody> {
    let user = match proven_user(visit).await {
        Ok(user) => user,
        Err(error) => return refused(visit, &error, None),
    };
    let response =
        log_in(visit, &user).await.unwrap_or_else(|error| refused(visit, &error, Some(user.account_name())));
    Details::attach(response, &[("issuer", &user.identity.issuer), ("subject", &user.identity.subject)])
}

/// Other pages hide the reason of a refusal. This one must tell it, as the user has to pass it on to an administrator.
fn refused(visit: &Visit<'_>, error: &ApiError, claimed: Option<String>) -> Response<ResponseBody> {
    let content = html! {
        h1 { "You are not logged in" }
        @for entry in &error.body.errors { p { (entry.message) } }
        p { a href="/login" { "Try again" } }
    };
    let mut response = respond(error.status, page(visit, "Log in", &content));
    response.extensions_mut().insert(SessionEvent::Refused(claimed));
    response
}

async fn proven_user(visit: &Visit<'_>) -> Result<ProvenUser, ApiError> {
    let (access, query) = (visit.access(), &visit.call.query);
    let provider = access.provider().ok_or_else(ApiError::no_such_endpoint)?;
    if let Some(error) = query.get("error") {
        let why = query.get("error_description").unwrap_or(error);
        return Err(failed(format!("the provider refuses the login: {why}")));
    }
    let field = |name: &str| query.get(name).unwrap_or_default();
    let (proof, _) = kept(visit);
    provider.finish(&callback(visit), proof, field("state"), field("code")).await.map_err(failed)
}

async fn log_in(visit: &Visit<'_>, user: &ProvenUser) -> Result<Response<ResponseBody>, ApiError> {
    let caller = visit.access().log_in_proven(user).await?;
    let next = percent_decode(kept(visit).1, false);
    login::begin(visit, caller, login::next(next.as_deref())).ok_or_else(ApiError::no_accounts)
}
