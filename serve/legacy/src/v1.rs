//! Docker Registry V1, which Docker spoke until version 17.11, and the manifests of schema 1 that carry its images over `/v2`.

mod chains;
mod images;
mod push;
mod repositories;
mod schema1;
mod session;
mod token;

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::{ErrorCode, RepositoryName};
use http::{HeaderValue, Method, Response, StatusCode, header};
use serde_json::json;

use super::{Legacy, malformed};

pub(super) use chains::Chains;
pub(super) use schema1::Schema1Caches;
pub use schema1::{answer as answer_schema1, is_schema1, needs_absolute_location};
pub use token::credentials;

type Answer = Result<Response<ResponseBody>, ApiError>;

/// A resource of V1.
#[derive(Debug, PartialEq, Eq)]
enum Resource<'a> {
    Ping,
    Users,
    Repository(RepositoryName),
    Images(RepositoryName),
    Auth(RepositoryName),
    Properties(RepositoryName),
    Tags(RepositoryName),
    Tag(RepositoryName, &'a str),
    /// The platform of a tag, or of the tag `latest`.
    Details(RepositoryName, Option<&'a str>),
    /// A part of an image: `json`, `layer`, `checksum` or `ancestry`.
    Image(&'a str, &'a str),
}

/// The resource at a path below `/v1/`.
fn resource(path: &str) -> Result<Resource<'_>, ApiError> {
    let name = |text: &str| {
        RepositoryName::parse(text).map_err(|error| {
            let text: String = text.chars().take(reply::ECHO_CHARS_MAX).collect();
            ApiError::about(StatusCode::BAD_REQUEST, ErrorCode::NameInvalid, error.to_string(), &text)
        })
    };
    if let "_ping" | "_ping/" = path {
        return Ok(Resource::Ping);
    }
    if let "users" | "users/" = path {
        return Ok(Resource::Users);
    }
    if let Some((id, part)) = path.strip_prefix("images/").and_then(|rest| rest.split_once('/')) {
        return Ok(Resource::Image(id, part));
    }
    let rest = path.strip_prefix("repositories/").ok_or_else(ApiError::no_such_endpoint)?;
    // A slash at the end shows that the last component belongs to the name.
    if let Some(repository) = rest.strip_suffix('/') {
        return Ok(match repository.strip_suffix("/tags") {
            Some(repository) => Resource::Tags(name(repository)?),
            None => Resource::Repository(name(repository)?),
        });
    }
    let (before, last) = rest.rsplit_once('/').unwrap_or(("", rest));
    if let Some((repository, tag)) = rest.split_once("/tags/") {
        return Ok(match tag.strip_suffix("/json") {
            Some(tag) => Resource::Details(name(repository)?, Some(tag)),
            None => Resource::Tag(name(repository)?, tag),
        });
    }
    Ok(match last {
        _ if before.is_empty() => Resource::Repository(name(rest)?),
        "images" => Resource::Images(name(before)?),
        "tags" => Resource::Tags(name(before)?),
        "auth" => Resource::Auth(name(before)?),
        "properties" => Resource::Properties(name(before)?),
        "json" => Resource::Details(name(before)?, None),
        _ => Resource::Repository(name(rest)?),
    })
}

/// Answers a request below `/v1/`.
pub(super) async fn answer(legacy: &Legacy, call: &mut Call<'_>, path: &str) -> Answer {
    let resource = match resource(path)? {
        Resource::Tags(name) => Resource::Tags(token::without_library(call, name)),
        Resource::Tag(name, tag) => Resource::Tag(token::without_library(call, name), tag),
        resource => resource,
    };
    let reading = *call.method == Method::GET || *call.method == Method::HEAD;
    let is = |method: Method| *call.method == method;
    match resource {
        Resource::Ping if reading => Ok(ping()),
        Resource::Users if reading => repositories::log_in(call),
        Resource::Users if is(Method::POST) => repositories::register(call),
        Resource::Repository(name) if is(Method::PUT) => push::begin(call, &name).await,
        Resource::Repository(name) | Resource::Tags(name) if is(Method::DELETE) => {
            repositories::delete(call, &name).await
        }
        Resource::Images(name) if reading => repositories::images(legacy, call, &name).await,
        Resource::Images(name) if is(Method::PUT) => push::finish(legacy, call, &name).await,
        Resource::Images(name) if is(Method::DELETE) => repositories::may_delete(call, &name),
        Resource::Auth(name) if is(Method::PUT) => repositories::may_push(call, &name),
        Resource::Properties(name) if reading => repositories::properties(call, &name).await,
        Resource::Tags(name) if reading => repositories::tags(legacy, call, &name).await,
        Resource::Tag(name, tag) if reading => repositories::tag(call, &name, tag).await,
        Resource::Tag(name, tag) if is(Method::PUT) => push::tag(legacy, call, &name, tag).await,
        Resource::Tag(name, tag) if is(Method::DELETE) => repositories::delete_tag(call, &name, tag).await,
        Resource::Details(name, tag) if reading => {
            repositories::details(call, &name, tag.unwrap_or("latest")).await
        }
        Resource::Image(id, "json") if reading => images::json(legacy, call, id).await,
        Resource::Image(id, "ancestry") if reading => images::ancestry(legacy, call, id).await,
        Resource::Image(id, "layer") if reading => images::layer(legacy, call, id).await,
        Resource::Image(id, "json") if is(Method::PUT) => push::describe(legacy, call, id).await,
        Resource::Image(id, "layer") if is(Method::PUT) => push::layer(call, id).await,
        Resource::Image(id, "checksum") if is(Method::PUT) => push::checksum(call, id).await,
        Resource::Image(_, "json" | "layer") => Err(ApiError::wrong_method("GET, HEAD, PUT")),
        Resource::Image(_, "checksum") => Err(ApiError::wrong_method("PUT")),
        Resource::Image(_, "ancestry") => Err(ApiError::wrong_method("GET, HEAD")),
        Resource::Image(..) => Err(ApiError::no_such_endpoint()),
        Resource::Users => Err(ApiError::wrong_method("GET, HEAD, POST")),
        Resource::Ping | Resource::Properties(_) | Resource::Details(..) => {
            Err(ApiError::wrong_method("GET, HEAD"))
        }
        Resource::Repository(_) => Err(ApiError::wrong_method("PUT, DELETE")),
        Resource::Auth(_) => Err(ApiError::wrong_method("PUT")),
        Resource::Images(_) | Resource::Tag(..) => Err(ApiError::wrong_method("GET, HEAD, PUT, DELETE")),
        Resource::Tags(_) => Err(ApiError::wrong_method("GET, HEAD, DELETE")),
    }
}

/// `GET /v1/_ping`: this registry answers for itself, without a central index.
fn ping() -> Response<ResponseBody> {
    let mut response = json_reply(StatusCode::OK, &json!(true));
    reply::set(response.headers_mut(), token::STANDALONE, "True");
    response
}

/// An answer that is not stored.
fn json_reply(status: StatusCode, value: &serde_json::Value) -> Response<ResponseBody> {
    let mut response = reply::json(status, value.to_string().into_bytes());
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(header::PRAGMA, HeaderValue::from_static("no-cache"));
    headers.insert(header::EXPIRES, HeaderValue::from_static("-1"));
    response
}

/// An error in the form of V1. Its clients know only their own tokens.
pub fn error(error: ApiError) -> Response<ResponseBody> {
    let messages: Vec<&str> = error.body.errors.iter().map(|entry| entry.message.as_str()).collect();
    let mut response = json_reply(error.status, &json!({ "error": messages.join("; ") }));
    let headers = response.headers_mut();
    for (name, value) in error.headers {
        if name != header::WWW_AUTHENTICATE {
            headers.append(name, value);
        }
    }
    if error.status == StatusCode::UNAUTHORIZED {
        headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Token"));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_end_before_the_part_or_at_a_slash() {
        let name = |text: &str| RepositoryName::parse(text).unwrap();
        for (path, expected) in [
            ("_ping", Resource::Ping),
            ("repositories/a", Resource::Repository(name("a"))),
            ("repositories/a/b/", Resource::Repository(name("a/b"))),
            ("repositories/a/images/", Resource::Repository(name("a/images"))),
            ("repositories/a/b/images", Resource::Images(name("a/b"))),
            ("repositories/images", Resource::Repository(name("images"))),
            ("repositories/a/b/c/tags", Resource::Tags(name("a/b/c"))),
            ("repositories/a/tags/", Resource::Tags(name("a"))),
            ("repositories/a/tags/1.0", Resource::Tag(name("a"), "1.0")),
            ("repositories/a/tags/1.0/json", Resource::Details(name("a"), Some("1.0"))),
            ("images/x/json", Resource::Image("x", "json")),
        ] {
            assert_eq!(resource(path).unwrap(), expected, "{path}");
        }
        for path in ["", "images", "images/x", "repositories", "repositories/", "repositories/A/tags", "x/y"]
        {
            assert!(resource(path).is_err(), "{path}");
        }
    }
}
