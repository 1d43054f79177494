//! Checks the permission that an operation is declared with.

use dockless_common::auth::challenge::RequiredScope;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_oci::{ErrorCode, RepositoryName};
use dockless_registry::access::Action;
use dockless_rest::declaration::{Method, Requirement};
use dockless_rest::operations::{Operation, Request, Typed};
use dockless_rest::route::Route;
use http::StatusCode;

use super::{repository, volumes};

/// The repository that the path or query of a request names, if its permission depends on one.
pub fn repository_of(route: &Route, query: &Query) -> Result<Option<RepositoryName>, ApiError> {
    if !matches!(route.operation.declaration().requires, Requirement::Repository(_)) {
        return Ok(None);
    }
    if route.get("volume").is_some() {
        return Ok(Some(volumes::named(route)?.repository()));
    }
    // Only the parameter that the operation reads: permission for another repository must not count.
    let parameter = if route.operation == Operation::DeleteRepository { "name" } else { "repository" };
    route.get("repository").or(query.get(parameter)).map(repository).transpose()
}

/// The scopes that a challenge for a request asks for.
pub fn required_scopes(route: &Route, repository: Option<&RepositoryName>) -> Vec<RequiredScope> {
    match (route.operation.declaration().requires, repository) {
        (Requirement::List, _) => vec![RequiredScope { repository: None, actions: vec![Action::Catalog] }],
        (Requirement::Repository(action), Some(name)) => {
            vec![RequiredScope { repository: Some(name.clone()), actions: vec![action] }]
        }
        _ => Vec::new(),
    }
}

/// Checks that the caller of the ordinary port may send a request. `repository` is that of [`repository_of`].
pub async fn authorize(
    call: &Call<'_>,
    route: &Route,
    repository: Option<&RepositoryName>,
) -> Result<(), ApiError> {
    let declaration = route.operation.declaration();
    let denied = |message: String| Err(ApiError::new(StatusCode::FORBIDDEN, ErrorCode::Denied, message));
    match (declaration.requires, repository) {
        (Requirement::Nothing | Requirement::InBody(_), _) => Ok(()),
        (Requirement::List, _) => call.require_list(),
        (Requirement::Login | Requirement::Owner, _)
            if call.access.required() && call.caller.user().is_none() =>
        {
            Err(call.challenge())
        }
        (Requirement::Login, _) => Ok(()),
        (Requirement::Owner, _) => {
            let (accounts, name) =
                (call.access.accounts().ok_or_else(ApiError::no_accounts)?, route.part("organisation"));
            let is_owner = accounts.owned_organisations(&call.caller).await?.iter().any(|own| own == name);
            if is_owner || call.caller.is_administrator() {
                return Ok(());
            }
            denied(format!("{} may not manage {name}", call.caller.subject()))
        }
        (Requirement::Repository(action), Some(name)) => call.require(name, action),
        // Without a repository it is about all of them.
        (Requirement::Repository(_), None) if declaration.method == Method::Get => call.require_state(),
        (Requirement::State, _) => call.require_state(),
        (Requirement::Repository(_) | Requirement::Administrator, _) => call.require_administrator(),
        (Requirement::Operator, _) => denied(
            "this operation is served only on the admin socket: run `dockless` on the node's own machine"
                .to_owned(),
        ),
    }
}

/// Checks that the caller of a page may do what this request of the API does.
pub async fn permit<O: Typed>(call: &Call<'_>, request: Request<O>) -> Result<(), ApiError> {
    let (route, target) = (request.route(), request.to_string());
    let query = Query::parse(target.split_once('?').unwrap_or_default().1).unwrap_or_default();
    authorize(call, &route, repository_of(&route, &query)?.as_ref()).await
}
