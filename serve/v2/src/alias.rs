//! The short names of mirrored repositories, such as `library/alpine`, for callers who may pull only the full name.
//!
//! docker and containerd ask a mirror by the short name, and a permission for `docker.io/**` is meant for them too.

use dockless_common::auth::challenge::RequiredScope;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::endpoint::Endpoint;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_registry::UpstreamName;
use dockless_registry::access::Action;
use http::StatusCode;

use super::Answer;

/// The mirrored repository that a read may mean, if the caller has no permission for the name in the request.
pub(super) fn of(call: &Call<'_>, endpoint: &Endpoint) -> Option<UpstreamName> {
    let asked = endpoint.repository()?;
    let is_entitled = |action| call.caller.is_entitled(asked, action);
    if matches!(endpoint, Endpoint::Uploads { .. } | Endpoint::Upload { .. })
        || [Action::Pull, Action::Push, Action::Delete].into_iter().any(is_entitled)
    {
        return None;
    }
    let name = call.gate().upstream_name(&call.context(asked))?;
    (name.repository != *asked && call.caller.is_entitled(&name.repository, Action::Pull)).then_some(name)
}

/// Answers a read under the full name, unless the short one is, or may become, a repository of this registry.
pub(super) async fn answer(call: &mut Call<'_>, endpoint: &Endpoint, name: UpstreamName) -> Answer {
    let UpstreamName { repository: full, explicit } = name;
    let asked = endpoint.repository().ok_or_else(ApiError::no_such_endpoint)?;
    if !explicit && is_own(call, endpoint, asked).await? {
        return super::dispatch(call, endpoint, true).await;
    }
    // The token endpoint does not learn the registry that `?ns=` names.
    if call.query.get("ns").is_some() {
        call.wanted.push(RequiredScope { repository: Some(full.clone()), actions: vec![Action::Pull] });
    }
    let answer = super::answer_resolved(call, endpoint, &full).await;
    if let Err(error) = &answer
        && !explicit
        && error.status != StatusCode::UNAUTHORIZED
        && !call.registry.stored().has_repository(&full)?
    {
        // A name that the upstream lacks must look like a private one, and a client that pushes needs the challenge.
        call.require(asked, Action::Pull)?;
    }
    answer
}

/// Whether a name belongs to this registry. A client that has not logged in yet must not get a stranger's image for it.
async fn is_own(call: &Call<'_>, endpoint: &Endpoint, asked: &RepositoryName) -> Result<bool, ApiError> {
    if let Some(accounts) = call.access.accounts()
        && accounts.has_owner(asked).await
    {
        return Ok(true);
    }
    let reference = match endpoint {
        Endpoint::Manifest { reference, .. } => Reference::parse(reference).ok(),
        Endpoint::Blob { digest, .. } => Digest::parse(digest).ok().map(Reference::Digest),
        _ => None,
    };
    let meant = call.gate().resolve(&call.context(asked), reference.as_ref()).await?;
    Ok(meant.iter().all(|meaning| meaning.repository() == asked))
}

/// The same read in another repository; `None` for an endpoint that is not for reading from one.
pub fn read_in(endpoint: &Endpoint, repository: &RepositoryName) -> Option<Endpoint> {
    let repository = repository.clone();
    Some(match endpoint.clone() {
        Endpoint::Manifest { reference, .. } => Endpoint::Manifest { repository, reference },
        Endpoint::Blob { digest, .. } => Endpoint::Blob { repository, digest },
        Endpoint::Referrers { digest, .. } => Endpoint::Referrers { repository, digest },
        Endpoint::Tags { .. } => Endpoint::Tags { repository },
        _ => return None,
    })
}
