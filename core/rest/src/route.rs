//! Routing: finds the operation of the REST API that matches the method and path of a request.
//!
//! Each operation declares a path with placeholders, such as `/repositories/{repository}/tags`.

use crate::declaration::{Declaration, Method};
use crate::operations::{Operation, Request, Typed};

/// The placeholders whose values may contain slashes. A declared path has at most one of them.
const WITH_SLASHES: [&str; 3] = ["{repository}", "{user}", "{rule}"];

/// The operation of a request, with the values of the placeholders in its path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// The operation.
    pub operation: Operation,
    /// The name and the value of each placeholder.
    parts: Vec<(&'static str, String)>,
}

/// Why a request has no [`Route`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteError {
    /// No operation matches the path of the request.
    Unknown,
    /// The path exists, but not with this method. Holds the value of the `Allow` header.
    Method(&'static str),
}

impl<O: Typed> Request<O> {
    /// The route that the node finds for this request. The query is ignored.
    #[must_use]
    pub fn route(&self) -> Route {
        let target = self.to_string();
        let path = target.split('?').next().unwrap_or_default();
        let path = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
        Route {
            operation: O::OPERATION,
            parts: match_path(O::OPERATION.declaration(), &path).unwrap_or_default(),
        }
    }
}

impl Route {
    /// Finds the operation for a method and a decoded path below `/api/v1` or `/admin/v1`.
    pub fn find(method: &str, path: &str) -> Result<Self, RouteError> {
        let method = if method == "HEAD" { "GET" } else { method };
        let mut allowed = Vec::new();
        for operation in Operation::ALL.iter().copied() {
            let declaration = operation.declaration();
            match match_path(declaration, path) {
                Some(parts) if declaration.method.as_str() == method => return Ok(Self { operation, parts }),
                Some(_) => allowed.push(declaration.method),
                None => {}
            }
        }
        let allows_get = allowed.contains(&Method::Get);
        let allows_post = allowed.contains(&Method::Post);
        let allows_delete = allowed.contains(&Method::Delete);
        let allow_header = match (allows_get, allows_post, allows_delete) {
            (true, true, true) => "GET, HEAD, POST, DELETE",
            (true, true, false) => "GET, HEAD, POST",
            (true, false, true) => "GET, HEAD, DELETE",
            (true, false, false) => "GET, HEAD",
            (false, true, true) => "POST, DELETE",
            (false, true, false) => "POST",
            (false, false, true) => "DELETE",
            (false, false, false) => return Err(RouteError::Unknown),
        };
        Err(RouteError::Method(allow_header))
    }

    /// Adds a parameter of the query, for a handler that gets only the route.
    #[must_use]
    pub fn with(mut self, name: &'static str, value: String) -> Self {
        self.parts.push((name, value));
        self
    }

    /// The value of the placeholder `{name}`, or of the parameter that was added under that name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.parts.iter().find(|(placeholder, _)| *placeholder == name).map(|(_, value)| value.as_str())
    }

    /// Like [`Route::get`], but the path of the operation must have the placeholder.
    #[must_use]
    pub fn part(&self, name: &str) -> &str {
        debug_assert!(self.get(name).is_some(), "{:?} has no {name}", self.operation);
        self.get(name).unwrap_or_default()
    }
}

/// Matches `path` against the declared path of an operation, and returns the name and value of each placeholder.
///
/// For example, `/repositories/a/b/tags` matches `/repositories/{repository}/tags` with the repository `a/b`.
fn match_path(declaration: &Declaration, path: &str) -> Option<Vec<(&'static str, String)>> {
    let mut segments = path.split('/');
    let mut parts = Vec::new();
    let slashes = path.matches('/').count();
    let declared_slashes = declaration.path.matches('/').count();
    let mut extra_segments = slashes.checked_sub(declared_slashes)?;
    for declared in declaration.path.split('/') {
        let placeholder = declared.strip_prefix('{').and_then(|rest| rest.strip_suffix('}'));
        if let Some(name) = placeholder {
            // The placeholder that may contain slashes takes all extra segments.
            let mut segment_count = 1;
            if WITH_SLASHES.contains(&declared) {
                segment_count += extra_segments;
                extra_segments = 0;
            }
            let value = segments.by_ref().take(segment_count).collect::<Vec<_>>().join("/");
            parts.push((name, value));
        } else if segments.next()? != declared {
            return None;
        }
    }
    (extra_segments == 0).then_some(parts)
}
