//! AppC: discovery, images as ACI with signatures, and pushes (github.com/appc/spec, version 0.8.11).

mod archive;
mod discovery;
mod fetch;
mod keys;
mod original;
mod push;

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::RepositoryName;
use dockless_runtime::BoxFuture;
use http::{Method, Response};

use super::{Address, Legacy};
use crate::formats::appc::FileName;

pub(super) use keys::{Signatures, now};

type Answer = Result<Response<ResponseBody>, ApiError>;

/// The query that asks for a discovery page.
const DISCOVERY: (&str, &str) = ("ac-discovery", "1");

/// A resource of AppC.
#[derive(Debug, PartialEq, Eq)]
pub enum Resource {
    /// The page for a path.
    Discovery(String),
    /// The key with which this registry signs.
    PublicKey,
    /// The keys that are trusted for pushes to a namespace.
    Keyring(Option<RepositoryName>),
    /// An image, or its signature, by the address of discovery pages.
    Fetch(RepositoryName, String),
    /// An image, or its signature, by a path that has its name.
    Simple(String),
    /// The begin of a push.
    Begin(RepositoryName, String),
    /// A part of a push: its name and the file name of the image.
    Part(RepositoryName, push::Part, String),
}

/// The resource at a path; `None` if it is none of AppC.
pub fn resource(path: &str, query: &dockless_common::query::Query) -> Option<Resource> {
    if query.get(DISCOVERY.0) == Some(DISCOVERY.1) && !path.starts_with("/v2/") {
        let name = path.strip_prefix("/appc/").unwrap_or(path);
        return Some(Resource::Discovery(name.trim_matches('/').to_owned()));
    }
    if path == "/pubkeys" {
        return Some(Resource::PublicKey);
    }
    let Some(rest) = path.strip_prefix("/appc/") else {
        let is_file = !FileName::meanings(path).is_empty();
        return is_file.then(|| Resource::Simple(path.trim_start_matches('/').to_owned()));
    };
    if rest == "pubkeys" {
        return Some(Resource::Keyring(None));
    }
    let name = |text: &str| RepositoryName::parse(text).ok();
    let (before, last) = rest.rsplit_once('/')?;
    if last == "pubkeys" {
        return Some(Resource::Keyring(Some(name(before)?)));
    }
    let last = last.to_owned();
    if let Some(repository) = before.strip_suffix("/fetch") {
        return Some(Resource::Fetch(name(repository)?, last));
    }
    if let Some(repository) = before.strip_suffix("/push") {
        return Some(Resource::Begin(name(repository)?, last));
    }
    let (before, part) = before.rsplit_once('/')?;
    let (repository, _version) = before.rsplit_once('/')?;
    let repository = name(repository.strip_suffix("/push")?)?;
    Some(Resource::Part(repository, part.parse().ok()?, last))
}

/// Answers a request for a resource of AppC.
pub fn answer<'a>(
    legacy: &'a Legacy,
    call: &'a mut Call<'_>,
    address: &'a Address,
    resource: Resource,
) -> BoxFuture<'a, Answer> {
    Box::pin(async move {
        let reading = *call.method == Method::GET || *call.method == Method::HEAD;
        let is = |method: Method| *call.method == method;
        match resource {
            Resource::Discovery(name) if reading => Ok(discovery::page(address, &name)),
            Resource::PublicKey if reading => keys::public(legacy, call).await,
            Resource::Keyring(namespace) if reading => keys::show(call, namespace.as_ref()).await,
            Resource::Keyring(namespace) if is(Method::PUT) => keys::replace(call, namespace.as_ref()).await,
            Resource::Fetch(repository, file) if reading => {
                let own_name = repository.as_str().rsplit('/').next().unwrap_or_default();
                let file = FileName::of(&file, own_name).ok_or_else(|| fetch::no_such_name(own_name))?;
                fetch::answer(legacy, call, address, &repository, &file).await
            }
            Resource::Simple(path) if reading => fetch::by_name(legacy, call, address, &path).await,
            Resource::Begin(repository, file) if is(Method::POST) => {
                push::begin(call, address, &repository, &file).await
            }
            Resource::Part(repository, part, file) if is(part.method()) => {
                push::receive(call, address, &repository, &file, part).await
            }
            Resource::Keyring(_) => Err(ApiError::wrong_method("GET, HEAD, PUT")),
            Resource::Begin(..) | Resource::Part(_, push::Part::Complete, _) => {
                Err(ApiError::wrong_method("POST"))
            }
            Resource::Part(..) => Err(ApiError::wrong_method("PUT")),
            _ => Err(ApiError::wrong_method("GET, HEAD")),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use dockless_common::query::Query;

    #[test]
    fn paths_are_told_apart() {
        let name = |text: &str| RepositoryName::parse(text).unwrap();
        let file = || "b-1-linux-amd64.aci".to_owned();
        let none = Query::default();
        for (path, expected) in [
            ("/pubkeys", Some(Resource::PublicKey)),
            ("/appc/a/pubkeys", Some(Resource::Keyring(Some(name("a"))))),
            ("/appc/a/b/fetch/b-1-linux-amd64.aci", Some(Resource::Fetch(name("a/b"), file()))),
            ("/appc/a/b/push/b-1-linux-amd64.aci", Some(Resource::Begin(name("a/b"), file()))),
            (
                "/appc/a/b/push/1/asc/b-1-linux-amd64.aci",
                Some(Resource::Part(name("a/b"), push::Part::Signature, file())),
            ),
            ("/a/b-1-linux-amd64.aci", Some(Resource::Simple("a/b-1-linux-amd64.aci".to_owned()))),
            ("/a/b", None),
            ("/appc/a/b", None),
            ("/appc/a/b/push/1/x/b-1-linux-amd64.aci", None),
        ] {
            assert_eq!(resource(path, &none), expected, "{path}");
        }
        let asked = Query::parse("ac-discovery=1").unwrap();
        for path in ["/a/b", "/appc/a/b/", "/appc/a/b"] {
            assert_eq!(resource(path, &asked), Some(Resource::Discovery("a/b".to_owned())));
        }
    }
}
