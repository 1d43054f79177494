//! Images that were imported under their public names, at a member of a swarm that has not heard of them yet.

use dockless_common::call::Call;
use dockless_oci::endpoint::Endpoint;
use dockless_registry::UpstreamName;
use dockless_registry::access::Action;
use http::{Method, header};

use super::Answer;

/// The repository that a pull may mean, if the other members must be asked for it.
pub(super) fn of(call: &Call<'_>, endpoint: &Endpoint) -> Option<UpstreamName> {
    let repository = match endpoint {
        Endpoint::Manifest { repository, .. } | Endpoint::Tags { repository } => repository,
        // A `HEAD` comes before each upload.
        Endpoint::Blob { repository, .. } if *call.method == Method::GET => repository,
        _ => return None,
    };
    let name = call.gate().imported_elsewhere(&call.context(repository))?;
    // Each lookup costs requests to other members, and most other clients send a `HEAD` only before a push.
    let is_pull = name.explicit
        || *call.method == Method::GET
        || call.header(header::USER_AGENT).is_some_and(|agent| agent.starts_with("docker/"));
    (is_pull && call.caller.is_entitled(&name.repository, Action::Pull)).then_some(name)
}

/// Answers a pull. Most mean the name that they have, so the members are asked only once that has failed, unless the
/// answer could be another image than the client has named.
pub(super) async fn answer(call: &mut Call<'_>, endpoint: &Endpoint, name: UpstreamName) -> Answer {
    let resolver = call.registry.resolver();
    if name.explicit && matches!(endpoint, Endpoint::Manifest { reference, .. } if !reference.contains(':')) {
        resolver.discover(&name.repository).await;
        return super::read(call, endpoint).await;
    }
    match super::read(call, endpoint).await {
        Err(error) if error.status.is_client_error() && resolver.discover(&name.repository).await => {
            super::read(call, endpoint).await
        }
        answer => answer,
    }
}
