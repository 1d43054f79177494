//! Finds the operation that the path of a request means.

use crate::declaration::{Declaration, Method};
use crate::operations::{Operation, Request, Typed};

/// The parts of a path that may contain slashes. No path has two.
const WITH_SLASHES: [&str; 3] = ["{repository}", "{user}", "{rule}"];

/// The operation that a request means, with the parts of its path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// The operation.
    pub operation: Operation,
    parts: Vec<(&'static str, String)>,
}

/// Why a request has no [`Route`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteError {
    /// No operation has its path.
    Unknown,
    /// Its path has only these methods, as the `Allow` header lists them.
    Method(&'static str),
}

impl<O: Typed> Request<O> {
    /// The same request as the node sees it, without its query.
    #[must_use]
    pub fn route(&self) -> Route {
        let target = self.to_string();
        let path = target.split('?').next().unwrap_or_default();
        let path = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
        Route { operation: O::OPERATION, parts: parts(O::OPERATION.declaration(), &path).unwrap_or_default() }
    }
}

impl Route {
    /// Finds the operation for a method and a decoded path below `/api/v1` or `/admin/v1`.
    pub fn find(method: &str, path: &str) -> Result<Self, RouteError> {
        let method = if method == "HEAD" { "GET" } else { method };
        let mut allowed = Vec::new();
        for operation in Operation::ALL.iter().copied() {
            let declaration = operation.declaration();
            match parts(declaration, path) {
                Some(parts) if declaration.method.as_str() == method => return Ok(Self { operation, parts }),
                Some(_) => allowed.push(declaration.method),
                None => {}
            }
        }
        Err(RouteError::Method(
            match [Method::Get, Method::Post, Method::Delete].map(|one| allowed.contains(&one)) {
                [true, true, true] => "GET, HEAD, POST, DELETE",
                [true, true, false] => "GET, HEAD, POST",
                [true, false, true] => "GET, HEAD, DELETE",
                [true, false, false] => "GET, HEAD",
                [false, true, true] => "POST, DELETE",
                [false, true, false] => "POST",
                [false, false, true] => "DELETE",
                [false, false, false] => return Err(RouteError::Unknown),
            },
        ))
    }

    /// The part of the path with this name, if the path has one.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.parts.iter().find(|(own, _)| *own == name).map(|(_, value)| value.as_str())
    }

    /// A part that the path of the operation has.
    #[must_use]
    pub fn part(&self, name: &str) -> &str {
        debug_assert!(self.get(name).is_some(), "{:?} has no {name}", self.operation);
        self.get(name).unwrap_or_default()
    }
}

/// The named parts of a path, if it is one of this operation.
fn parts(declaration: &Declaration, path: &str) -> Option<Vec<(&'static str, String)>> {
    let mut given = path.split('/');
    let mut found = Vec::new();
    let mut surplus = path.matches('/').count().checked_sub(declaration.path.matches('/').count())?;
    for wanted in declaration.path.split('/') {
        let Some(name) = wanted.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) else {
            (given.next()? == wanted).then_some(())?;
            continue;
        };
        let count = 1 + if WITH_SLASHES.contains(&wanted) { std::mem::take(&mut surplus) } else { 0 };
        found.push((name, given.by_ref().take(count).collect::<Vec<_>>().join("/")));
    }
    (surplus == 0).then_some(found)
}
