//! The registry API under `/v2` (OCI distribution specification).

mod alias;
mod blobs;
mod conditions;
mod decrypted;
mod deltas;
mod imported;
mod lists;
mod long_push;
mod manifests;
pub mod meant;
mod multipart;
mod referrers;
pub mod signatures;
mod uploads;

use dockless_common::auth::challenge::RequiredScope;
use dockless_common::body::response::ResponseBody;
use dockless_common::call::{Call, Entrance};
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_common::reply;
use dockless_oci::endpoint::{Endpoint, EndpointError, parse_path};
use dockless_oci::{Digest, ErrorCode, Reference, RepositoryName};
use dockless_registry::access::Action;
use dockless_registry::{BlobContent, Error, RequestContext};
use http::{Method, Response, StatusCode, header};

pub use alias::read_in;
pub use lists::tag_page;
pub use referrers::{keep_pull_going, referrers_page};

type Answer = Result<Response<ResponseBody>, ApiError>;

/// Parses a decoded path under `/v2`.
pub fn endpoint(path: &str) -> Result<Endpoint, ApiError> {
    parse_path(path).map_err(|error| match error {
        EndpointError::NotFound => ApiError::no_such_endpoint(),
        EndpointError::NameInvalid(name) => {
            let name: String = name.chars().take(reply::ECHO_CHARS_MAX).collect();
            let message = "invalid repository name: lower-case letters, digits and . _ - / in between";
            ApiError::about(StatusCode::BAD_REQUEST, ErrorCode::NameInvalid, message, &name)
        }
    })
}

/// The kind of endpoint, for metrics.
pub fn route(endpoint: &Endpoint) -> &'static str {
    match endpoint {
        Endpoint::Base => "base",
        Endpoint::Catalog => "catalog",
        Endpoint::Tags { .. } => "tags",
        Endpoint::Manifest { .. } => "manifest",
        Endpoint::Blob { .. } => "blob",
        Endpoint::Uploads { .. } | Endpoint::Upload { .. } => "upload",
        Endpoint::Referrers { .. } => "referrers",
    }
}

/// The methods of an endpoint for the `Allow` header.
fn allow(endpoint: &Endpoint) -> &'static str {
    match endpoint {
        Endpoint::Base | Endpoint::Catalog | Endpoint::Tags { .. } | Endpoint::Referrers { .. } => {
            "GET, HEAD"
        }
        Endpoint::Manifest { .. } => "GET, HEAD, PUT, DELETE",
        Endpoint::Blob { .. } => "GET, HEAD, DELETE",
        Endpoint::Uploads { .. } => "POST",
        Endpoint::Upload { .. } => "GET, HEAD, PATCH, PUT, DELETE",
    }
}

/// The scopes that a challenge for this request asks for. Requests that change something also ask for `pull`: a client
/// that is told of `push` alone would get a token that cannot pull, and fail on its next `HEAD`.
pub fn wanted(endpoint: &Endpoint, method: &Method, query: &Query) -> Vec<RequiredScope> {
    let Some(repository) = endpoint.repository() else {
        let catalog = RequiredScope { repository: None, actions: vec![Action::Catalog] };
        return if *endpoint == Endpoint::Catalog { vec![catalog] } else { Vec::new() };
    };
    let is_upload = matches!(endpoint, Endpoint::Uploads { .. } | Endpoint::Upload { .. });
    let actions = match *method {
        _ if is_upload => vec![Action::Pull, Action::Push],
        Method::PUT | Method::POST | Method::PATCH => vec![Action::Pull, Action::Push],
        Method::DELETE => vec![Action::Pull, Action::Delete],
        _ => vec![Action::Pull],
    };
    let mut wanted = vec![RequiredScope { repository: Some(repository.clone()), actions }];
    // A mount reads from another repository.
    let source = query.get("mount").and(query.get("from")).and_then(|from| RepositoryName::parse(from).ok());
    if is_upload && let Some(source) = source.filter(|source| source != repository) {
        wanted.push(RequiredScope { repository: Some(source), actions: vec![Action::Pull] });
    }
    wanted
}

/// Answers one request.
pub async fn answer(call: &mut Call<'_>, endpoint: &Endpoint) -> Answer {
    let reading = *call.method == Method::GET || *call.method == Method::HEAD;
    if !reading && matches!(endpoint, Endpoint::Uploads { .. } | Endpoint::Upload { .. }) {
        conditions::check_match(call, None)?;
    }
    let decrypted = endpoint.repository().filter(|name| call.gate().encrypted_repository(name).is_some());
    if !reading
        && (*call.method != Method::DELETE || decrypted.is_some())
        && let Some(repository) = endpoint.repository()
    {
        check_not_mirrored(call, repository)?;
    }
    if let Endpoint::Manifest { repository, .. } | Endpoint::Blob { repository, .. } = endpoint {
        challenge_pusher(call, repository)?;
    }
    if reading
        && call.access.required()
        && let Some(repository) = endpoint.repository()
    {
        let reference = match endpoint {
            Endpoint::Manifest { reference, .. } => Reference::parse(reference).ok(),
            _ => None,
        };
        call.gate().confirm_public(&call.context(repository), reference.as_ref()).await;
    }
    let response = match decrypted {
        Some(name) => Box::pin(decrypted::answer(call, endpoint, name)).await?,
        None if reading => match imported::of(call, endpoint) {
            Some(name) => Box::pin(imported::answer(call, endpoint, name)).await?,
            None => read(call, endpoint).await?,
        },
        None => dispatch(call, endpoint, false).await?,
    };
    if reading {
        conditions::check_match(call, response.headers().get(header::ETAG))?;
    }
    Ok(response)
}

/// Makes containerd and BuildKit log in at the first `HEAD` of a push, also where everybody may pull.
///
/// Only a caller who may push is told to upload what the node merely sees elsewhere. And containerd can hang for good if
/// its login is first refused at a `PUT`.
fn challenge_pusher(call: &Call<'_>, repository: &RepositoryName) -> Result<(), ApiError> {
    let is_anonymous_push = call.may_precede_push(false)
        && call.is_from_engine()
        && matches!(call.entrance, Entrance::Client)
        && !call.headers.contains_key(header::AUTHORIZATION);
    if !is_anonymous_push || !call.access.required() || call.caller.may(repository, Action::Push) {
        return Ok(());
    }
    // With `?ns=`, a client asks a mirror.
    if call.context(repository).namespace.is_some() {
        return Ok(());
    }
    let actions = vec![Action::Pull, Action::Push];
    Err(call.challenge_for(&[RequiredScope { repository: Some(repository.clone()), actions }]))
}

async fn read(call: &mut Call<'_>, endpoint: &Endpoint) -> Answer {
    match alias::of(call, endpoint) {
        Some(name) => Box::pin(alias::answer(call, endpoint, name)).await,
        None => dispatch(call, endpoint, true).await,
    }
}

/// Answers a read from `repository`, to which the name in the request has been resolved.
pub async fn answer_resolved(
    call: &mut Call<'_>,
    endpoint: &Endpoint,
    repository: &RepositoryName,
) -> Answer {
    let endpoint = read_in(endpoint, repository).ok_or(Error::BlobUploadUnknown)?;
    let entrance = std::mem::replace(&mut call.entrance, Entrance::Resolved(repository.clone()));
    let answer = Box::pin(answer(call, &endpoint)).await;
    call.entrance = entrance;
    answer
}

/// Refuses a push to a repository that holds copies of another registry: the next look there would undo it.
pub fn check_not_mirrored(call: &Call<'_>, repository: &RepositoryName) -> Result<(), ApiError> {
    call.registry.check_not_mirrored(repository)?;
    // A pull of an alias such as `index.docker.io/app` gets the cache's image, and would never see the push.
    match call.gate().upstream_name(&RequestContext::anonymous(repository)) {
        Some(full) if full.explicit => Ok(call.registry.check_not_mirrored(&full.repository)?),
        _ => Ok(()),
    }
}

/// Sends content that is no blob of its own, whole or in ranges.
pub fn send(call: &Call<'_>, digest: &Digest, content: &BlobContent) -> Answer {
    blobs::send(call, digest, content)
}

/// Answers a request for a blob, as older protocols need it, too.
pub async fn blob(call: &Call<'_>, repository: &RepositoryName, digest: &str) -> Answer {
    blobs::get(call, call.gate(), repository, digest, blobs::Redirects::Never).await
}

async fn dispatch(call: &mut Call<'_>, endpoint: &Endpoint, reading: bool) -> Answer {
    match (endpoint, call.method) {
        (Endpoint::Base, _) if reading => base(call),
        (Endpoint::Catalog, _) if reading => lists::catalog(call).await,
        (Endpoint::Tags { repository }, _) if reading => lists::tags(call, repository).await,
        (Endpoint::Referrers { repository, digest }, _) if reading => {
            let answer = referrers::list(call, repository, digest).await;
            keep_pull_going(call, answer)
        }
        (Endpoint::Manifest { repository, reference }, _) if reading => {
            manifests::get(call, repository, reference).await
        }
        (Endpoint::Manifest { repository, reference }, &Method::PUT) => {
            manifests::put(call, repository, reference).await
        }
        (Endpoint::Manifest { repository, reference }, &Method::DELETE) => {
            manifests::delete(call, repository, reference).await
        }
        (Endpoint::Blob { repository, digest }, _) if reading => {
            blobs::get(call, call.gate_for_tools(), repository, digest, blobs::Redirects::Followed).await
        }
        (Endpoint::Blob { repository, digest }, &Method::DELETE) => {
            blobs::delete(call, repository, digest).await
        }
        (Endpoint::Uploads { repository }, &Method::POST) => uploads::begin(call, repository).await,
        (Endpoint::Upload { repository, id }, _) if reading => uploads::status(call, repository, id).await,
        (Endpoint::Upload { repository, id }, &Method::PATCH) => uploads::append(call, repository, id).await,
        (Endpoint::Upload { repository, id }, &Method::PUT) => uploads::finish(call, repository, id).await,
        (Endpoint::Upload { repository, id }, &Method::DELETE) => uploads::cancel(call, repository, id).await,
        (endpoint, _) => Err(ApiError::wrong_method(allow(endpoint))),
    }
}

/// `GET /v2/`: confirms the API version and the credentials.
fn base(call: &Call<'_>) -> Answer {
    // Clients decide here whether to log in, so anonymous requests are challenged even if anonymous callers may pull.
    // An empty name with an empty password counts as anonymous.
    let logged_in = call.caller.user().is_some() || call.caller.has_token();
    if call.access.required() && !logged_in {
        return Err(call.challenge());
    }
    Ok(reply::json(StatusCode::OK, b"{}".to_vec()))
}

/// Parses a digest from a path or query.
fn digest(text: &str) -> Result<Digest, ApiError> {
    Digest::parse(text).map_err(|error| ApiError::digest(text, error))
}
