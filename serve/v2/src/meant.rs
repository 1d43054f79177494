//! Which repository a client means, where the node mirrors other registries.

use dockless_common::auth::challenge::RequiredScope;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_registry::access::Action;
use dockless_registry::{Error, Meaning, RequestContext};
use dockless_runtime::BoxFuture;

/// Reads under each repository that the client may mean, until one has what it wants. It must be allowed to pull from
/// the repository in which the content is, whatever it calls that. `reference` is what is read; without one it is the
/// repository.
pub async fn read<'a, T>(
    call: &Call<'_>,
    repository: &RepositoryName,
    reference: Option<&Reference>,
    read: impl Fn(RequestContext) -> BoxFuture<'a, Result<T, Error>>,
) -> Result<T, ApiError> {
    let meant = call.gate().resolve(&call.context(repository), reference).await?;
    read_first(call, meant, read).await
}

/// As [`read`], for a blob that the client may be about to push.
pub(super) async fn look_for<'a, T>(
    call: &Call<'_>,
    repository: &RepositoryName,
    digest: &Digest,
    read: impl Fn(RequestContext) -> BoxFuture<'a, Result<T, Error>>,
) -> Result<T, ApiError> {
    let meant = call.gate().resolve_for_pusher(&call.context(repository), digest).await?;
    read_first(call, meant, read).await
}

async fn read_first<'a, T>(
    call: &Call<'_>,
    meant: Vec<Meaning>,
    read: impl Fn(RequestContext) -> BoxFuture<'a, Result<T, Error>>,
) -> Result<T, ApiError> {
    let mut refused = None;
    for meaning in meant {
        let (weight, error) = match meaning {
            Meaning::Readable(context) => match read(context).await {
                Ok(content) => return Ok(content),
                Err(error) => (weight(&error), error.into()),
            },
            Meaning::Refused(repository) => (1, refusal(call, repository)),
        };
        if refused.as_ref().is_none_or(|(other, _)| weight > *other) {
            refused = Some((weight, error));
        }
    }
    Err(refused.map_or_else(|| Error::NameUnknown.into(), |(_, error)| error))
}

/// The response for a repository that the caller may not read. A login, or a token for its full name, may help.
fn refusal(call: &Call<'_>, repository: RepositoryName) -> ApiError {
    if call.caller.is_entitled(&repository, Action::Pull) {
        let mut wanted = call.wanted.clone();
        wanted.push(RequiredScope { repository: Some(repository), actions: vec![Action::Pull] });
        return call.challenge_for(&wanted);
    }
    if call.caller.user().is_none() {
        return call.challenge();
    }
    Error::Denied(format!("{} may not pull from {repository}", call.caller.subject())).into()
}

/// How much an error tells the client: that something is unknown tells least.
fn weight(error: &Error) -> u8 {
    match error {
        Error::BlobUnknown | Error::ManifestUnknown | Error::NameUnknown => 0,
        Error::Denied(_) => 1,
        Error::Unavailable(_) => 2,
        _ => 3,
    }
}
