//! Signed files: `/app/v1` for packages of any kind, and `/image/v1` for machine images.
//!
//! The files of a repository are the layers of one artifact with a tag of its own. Its first two layers are the list of the
//! files and the signature of that list, so that files, list and signature change together.

mod artifact;
mod keys;
mod read;
mod write;

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::{ErrorCode, RepositoryName};
use dockless_runtime::BoxFuture;
use http::{Method, Response, StatusCode};
use serde_json::json;

use super::{Legacy, malformed};

type Answer = Result<Response<ResponseBody>, ApiError>;

/// The two kinds of files, which have the same calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    App,
    Image,
}

impl Kind {
    /// The tag of the artifact in a repository.
    fn tag(self) -> &'static str {
        match self {
            Self::App => "app-v1",
            Self::Image => "image-v1",
        }
    }
}

/// What a request is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resource {
    /// The files of all repositories.
    Search,
    /// The public key of a namespace.
    PublicKey(String),
    Repository(RepositoryName),
    List(RepositoryName),
    Meta(RepositoryName),
    Signature(RepositoryName),
    /// A file, as the list names it.
    File(RepositoryName, String),
    /// What the list says about a file.
    Manifest(RepositoryName, String),
}

/// The resource at a path; `None` if it is not for this protocol.
pub fn resource(path: &str) -> Option<(Kind, Option<Resource>)> {
    let (kind, rest) = match (path.strip_prefix("/app/v1/"), path.strip_prefix("/image/v1/")) {
        (Some(rest), _) => (Kind::App, rest),
        (_, Some(rest)) => (Kind::Image, rest),
        _ => return None,
    };
    Some((kind, read_path(rest)))
}

fn read_path(path: &str) -> Option<Resource> {
    let parts: Vec<&str> = path.trim_end_matches('/').split('/').collect();
    if parts.iter().any(|part| part.is_empty() || *part == "." || *part == "..") {
        return None;
    }
    let repository = || RepositoryName::parse(&format!("{}/{}", parts[0], parts[1])).ok();
    match parts.as_slice() {
        ["search"] => Some(Resource::Search),
        [namespace, "pubkey"] => Some(Resource::PublicKey((*namespace).to_owned())),
        [_, _] => Some(Resource::Repository(repository()?)),
        [_, _, "list" | "search"] => Some(Resource::List(repository()?)),
        [_, _, "meta"] => Some(Resource::Meta(repository()?)),
        [_, _, "metasign"] => Some(Resource::Signature(repository()?)),
        [_, _, file @ .., "manifests"] => Some(Resource::Manifest(repository()?, name(file, None)?)),
        [_, _, file @ .., "manifests", tag] => {
            Some(Resource::Manifest(repository()?, name(file, Some(tag))?))
        }
        [_, _, file @ ..] => Some(Resource::File(repository()?, name(file, None)?)),
        _ => None,
    }
}

/// The name in the list: `os/arch/file` or `os/arch/file:tag`. Older clients leave out the type before the file.
fn name(parts: &[&str], tag: Option<&str>) -> Option<String> {
    let (os, architecture, file, own_tag) = match parts {
        [os, architecture, file] | [os, architecture, _, file] => (os, architecture, file, None),
        [os, architecture, _, file, tag] => (os, architecture, file, Some(*tag)),
        _ => return None,
    };
    let name = match tag.or(own_tag) {
        Some(tag) => format!("{os}/{architecture}/{file}:{tag}"),
        None => format!("{os}/{architecture}/{file}"),
    };
    (!name.contains(char::is_control)).then_some(name)
}

/// Answers a request.
pub fn answer<'a>(
    legacy: &'a Legacy,
    call: &'a mut Call<'_>,
    kind: Kind,
    resource: Option<Resource>,
) -> BoxFuture<'a, Response<ResponseBody>> {
    Box::pin(async move {
        let answered = match resource {
            Some(resource) => try_answer(legacy, call, kind, resource).await,
            None => Err(ApiError::no_such_endpoint()),
        };
        answered.unwrap_or_else(error)
    })
}

async fn try_answer(legacy: &Legacy, call: &mut Call<'_>, kind: Kind, resource: Resource) -> Answer {
    let reading = *call.method == Method::GET || *call.method == Method::HEAD;
    match (resource, call.method) {
        (Resource::Search, _) if reading => read::search(call, kind).await,
        (Resource::PublicKey(namespace), _) if reading => read::public_key(legacy, call, &namespace).await,
        (Resource::Repository(name) | Resource::List(name), _) if reading => {
            read::list(call, kind, &name).await
        }
        (Resource::Repository(name), &Method::POST) => write::create(call, &name),
        (Resource::Meta(name), _) if reading => read::part(call, kind, &name, 0).await,
        (Resource::Signature(name), _) if reading => read::signature(legacy, call, kind, &name).await,
        (Resource::Manifest(name, file), _) if reading => read::item(call, kind, &name, &file).await,
        (Resource::File(name, file), _) if reading => read::file(legacy, call, kind, &name, &file).await,
        (Resource::File(name, file), &Method::PUT) => write::put(legacy, call, kind, &name, &file).await,
        (Resource::File(name, file), &Method::DELETE) => {
            write::delete(legacy, call, kind, &name, &file).await
        }
        (Resource::File(..), _) => Err(ApiError::wrong_method("GET, HEAD, PUT, DELETE")),
        (Resource::Repository(_), _) => Err(ApiError::wrong_method("GET, HEAD, POST")),
        _ => Err(ApiError::wrong_method("GET, HEAD")),
    }
}

/// A message with content, the form of all JSON answers.
fn told(message: &str, content: &serde_json::Value) -> Response<ResponseBody> {
    let body = json!({ "Message": message, "Content": content });
    reply::json(StatusCode::OK, body.to_string().into_bytes())
}

/// An error in the form of this protocol.
fn error(error: ApiError) -> Response<ResponseBody> {
    let messages: Vec<&str> = error.body.errors.iter().map(|entry| entry.message.as_str()).collect();
    let body = json!({ "Error": messages.join("; ") });
    let mut response = reply::json(error.status, body.to_string().into_bytes());
    for (name, value) in error.headers {
        response.headers_mut().append(name, value);
    }
    response
}

fn unknown() -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, ErrorCode::BlobUnknown, "the repository has no such file")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_named_with_and_without_a_type() {
        let name = || RepositoryName::parse("a/b").unwrap();
        let file = |text: &str| Some(Resource::File(name(), text.to_owned()));
        for (path, expected) in [
            ("search", Some(Resource::Search)),
            ("a/pubkey", Some(Resource::PublicKey("a".to_owned()))),
            ("a/b/", Some(Resource::Repository(name()))),
            ("a/b/list", Some(Resource::List(name()))),
            ("a/b/metasign", Some(Resource::Signature(name()))),
            ("a/b/linux/amd64/app", file("linux/amd64/app")),
            ("a/b/linux/amd64/app:1", file("linux/amd64/app:1")),
            ("a/b/linux/amd64/jar/app", file("linux/amd64/app")),
            ("a/b/linux/amd64/jar/app/1", file("linux/amd64/app:1")),
            (
                "a/b/linux/amd64/app/manifests/1",
                Some(Resource::Manifest(name(), "linux/amd64/app:1".to_owned())),
            ),
            ("a/b/linux", None),
            ("a/b/linux//app", None),
            ("a/b/../../c", None),
            ("A/b/list", None),
        ] {
            assert_eq!(read_path(path), expected, "{path}");
        }
    }
}
