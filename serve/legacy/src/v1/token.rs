//! The tokens of V1: a repository request returns one, and image requests send it back, as they name no repository.

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::RepositoryName;
use dockless_registry::Credentials;
use dockless_registry::access::{Action, Scope};
use http::{HeaderMap, HeaderName, Response, header};

use crate::{cookie, malformed};

/// `X-Docker-Registry-Standalone`
pub(super) const STANDALONE: HeaderName = HeaderName::from_static("x-docker-registry-standalone");
/// `X-Docker-Token`
const TOKEN: HeaderName = HeaderName::from_static("x-docker-token");
/// `X-Docker-Endpoints`
const ENDPOINTS: HeaderName = HeaderName::from_static("x-docker-endpoints");

/// Names the repository to clients that send a password with every request instead of the token. It grants nothing.
const COOKIE: &str = "docker-v1-repository";

/// The credentials in an `Authorization: Token` header; `None` if there is no such header.
pub fn credentials(headers: &HeaderMap) -> Option<Credentials> {
    let signature = field(headers, "signature")?;
    Some(Credentials::Bearer(signature.to_owned()))
}

/// A field of `Token signature=...,repository="...",access=...`. Docker adds a second `Token` in front.
fn field<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let mut value = headers.get(header::AUTHORIZATION)?.to_str().ok()?.strip_prefix("Token ")?;
    while let Some(rest) = value.trim_start().strip_prefix("Token ") {
        value = rest;
    }
    let found = value.split(',').find_map(|field| field.trim().strip_prefix(name)?.strip_prefix('='));
    found.map(|value| value.trim_matches('"'))
}

/// The repository that an image request is about.
pub(super) fn repository(call: &Call<'_>) -> Result<Option<RepositoryName>, ApiError> {
    let name = field(call.headers, "repository").or_else(|| cookie(call.headers, COOKIE));
    let invalid = |_| malformed("the token or cookie names no valid repository");
    name.map(RepositoryName::parse).transpose().map_err(invalid)
}

/// Docker asks for the images of `app`, but then reads the tags of `library/app`. Its token tells which it means.
pub(super) fn without_library(call: &Call<'_>, name: RepositoryName) -> RepositoryName {
    if !call.method.is_safe() {
        return name;
    }
    let short = name.as_str().strip_prefix("library/").filter(|short| !short.contains('/'));
    let granted = repository(call).ok().flatten();
    granted.filter(|granted| Some(granted.as_str()) == short).unwrap_or(name)
}

/// Adds a token for `access` (`read`, `write` or `delete`) to the answer.
pub(super) fn grant(
    call: &Call<'_>,
    mut response: Response<ResponseBody>,
    repository: &RepositoryName,
    access: &str,
) -> Result<Response<ResponseBody>, ApiError> {
    let actions: &[Action] = match access {
        "write" => &[Action::Pull, Action::Push],
        "delete" => &[Action::Pull, Action::Delete],
        _ => &[Action::Pull],
    };
    let scope = Scope::repository(repository.clone(), actions.iter().copied());
    let issued =
        call.access.issue(&call.caller, &[scope], None).map_err(|error| malformed(error.to_string()))?;
    let token = format!("Token signature={},repository=\"{repository}\",access={access}", issued.token);
    let headers = response.headers_mut();
    reply::set(headers, TOKEN, &token);
    reply::set(headers, header::WWW_AUTHENTICATE, &token);
    reply::set(headers, ENDPOINTS, call.host.unwrap_or_default());
    reply::set(headers, header::SET_COOKIE, &format!("{COOKIE}={repository}; Path=/v1/; HttpOnly"));
    Ok(response)
}
