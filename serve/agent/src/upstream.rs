//! Reads of other registries. A copy is served only to a caller to whom its registry would serve it.

use std::time::Duration;

use dockless_common::auth::credentials::credentials;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::endpoint::Endpoint;
use dockless_oci::{Digest, ErrorCode, Reference, RepositoryName};
use dockless_registry::{Credentials, Error, SourceError};
use dockless_runtime::timeout;
use http::{StatusCode, header};

use crate::{Agent, Answer, Asker, CONSENT_HOLDS, REVALIDATION_TIMEOUT, copies};

/// How long a login still counts while its registry is down: as long as the tokens of a cluster.
const LOGIN_HOLDS: Duration = Duration::from_secs(15 * 60);

/// After this time without an answer of the registry, the agent finds out whether it can do without one.
const ASK_AGENTS_AFTER: Duration = Duration::from_secs(2);

/// Marks a repository among the refusals that was fetched with the login of a client.
fn needs_client() -> Digest {
    Digest::sha256(b"with the login of a client")
}

impl Agent {
    /// Answers a read of a registry with `share_private`. What the agent cannot read itself needs the client's login.
    pub(crate) async fn read_shared(
        &self,
        call: &mut Call<'_>,
        endpoint: &Endpoint,
        copy: &RepositoryName,
    ) -> Answer {
        if !is_for_mirror(call) {
            return copies::serve(call, endpoint, copy).await;
        }
        // A tag that the agent cannot read would be served from the cache for ever.
        let is_doubtful = copies::tag(endpoint).is_some()
            && (copies::digest(call, endpoint, copy).is_none()
                || self.memory.was_refused(copy, &needs_client()));
        let is_denied = is_doubtful && {
            let path = path_to_check(call, endpoint, copy)?;
            let asking = self.registries.serves(copy, &path, Asker::Node);
            matches!(
                timeout(&*self.runtime.clock, ASK_AGENTS_AFTER, asking).await,
                Ok(Err(SourceError::Denied(_)))
            )
        };
        if !is_denied && let Ok(response) = copies::serve(call, endpoint, copy).await {
            return Ok(response);
        }
        let response = self.read_upstream(call, endpoint, copy).await?;
        if is_denied {
            self.memory.note_refused(copy, &needs_client()).await;
        }
        Ok(response)
    }

    pub(crate) async fn read_upstream(
        &self,
        call: &mut Call<'_>,
        endpoint: &Endpoint,
        copy: &RepositoryName,
    ) -> Answer {
        let shown = credentials(call.headers);
        let login = match &shown {
            Ok(Credentials::Basic { user, password }) if is_for_mirror(call) => {
                Some((user.as_str(), password.as_str()))
            }
            _ => None,
        };
        let mut is_public = self.has_consent(copy, None, CONSENT_HOLDS);
        let has_consent = is_public || self.has_consent(copy, login, CONSENT_HOLDS);
        if !has_consent {
            match Box::pin(self.check(call, endpoint, copy, login)).await? {
                Verdict::Allowed { is_for_all } => is_public = is_for_all,
                Verdict::Stale(digest) => return self.serve_in_outage(call, endpoint, copy, &digest).await,
            }
        }
        let (tag, served) = (copies::tag(endpoint), copies::serve(call, endpoint, copy).await);
        // The consent is older than the outage, and only another agent knows the tag.
        if let (Err(error), Some(tag)) = (&served, &tag)
            && error.status.is_server_error()
            && is_public
            && let Some(digest) = self.public.find(call.registry, copy, &Reference::Tag(tag.clone())).await
        {
            return self.serve_in_outage(call, endpoint, copy, &digest).await;
        }
        if let (Err(error), Some(tag)) = (&served, &tag)
            && error.status == StatusCode::NOT_FOUND
        {
            self.memory.forget_public_tag(copy, tag);
        }
        let response = served?;
        if is_public && let Some(digest) = copies::digest_in(response.headers()) {
            self.memory.note_public(copy, &digest);
            if let Some(tag) = tag {
                let is_confirmed = !response.headers().contains_key(header::WARNING);
                let confirmed_ms = if is_confirmed { self.runtime.clock.unix_ms() } else { 0 };
                self.memory.note_public_tag(copy, &tag, (digest, confirmed_ms));
            }
        }
        Ok(response)
    }

    /// Asks the registry whether it would serve this request.
    async fn check(
        &self,
        call: &Call<'_>,
        endpoint: &Endpoint,
        copy: &RepositoryName,
        login: Option<(&str, &str)>,
    ) -> Result<Verdict, ApiError> {
        let (clock, path) = (&*self.runtime.clock, path_to_check(call, endpoint, copy)?);
        let (tag, known) = (copies::tag(endpoint), copies::digest(call, endpoint, copy));
        let asker = login.map_or(Asker::Anonymous, |(user, password)| Asker::Client { user, password });
        let mut asking = self.registries.serves(copy, &path, asker);
        let early = timeout(clock, ASK_AGENTS_AFTER, &mut asking).await.ok();
        let stale = match (&early, tag.clone().map(Reference::Tag).or(known.clone().map(Reference::Digest))) {
            (Some(Ok(_) | Err(SourceError::Denied(_))), _) | (_, None) => None,
            _ if known.is_some() && login.is_some() && self.has_consent(copy, login, LOGIN_HOLDS) => {
                known.clone()
            }
            (_, Some(reference)) => self.public.find(call.registry, copy, &reference).await,
        };
        let late = |_| Err(SourceError::Unavailable("no answer in time".to_owned()));
        let found = match (early, &stale) {
            (Some(found), _) => found,
            (None, Some(_)) => {
                timeout(clock, REVALIDATION_TIMEOUT - ASK_AGENTS_AFTER, asking).await.unwrap_or_else(late)
            }
            (None, None) => asking.await,
        };
        match (found, stale) {
            // A list may be open although the images are not.
            (Ok(true), _) if matches!(endpoint, Endpoint::Tags { .. } | Endpoint::Referrers { .. }) => {
                Ok(Verdict::Allowed { is_for_all: false })
            }
            (Ok(true), _) => {
                self.note_consent(copy, login);
                if login.is_none() {
                    self.public.note_repository(call.registry, copy, true).await;
                }
                Ok(Verdict::Allowed { is_for_all: login.is_none() })
            }
            (Ok(false), _) => {
                tag.inspect(|tag| self.memory.forget_public_tag(copy, tag));
                Err(unknown(endpoint).into())
            }
            (Err(SourceError::Denied(_)), _) => {
                self.note_refusal(copy, login);
                if login.is_none() {
                    tag.inspect(|tag| self.memory.forget_public_tag(copy, tag));
                    known.inspect(|digest| self.memory.forget_public(copy, digest));
                    self.public.note_repository(call.registry, copy, false).await;
                }
                Err(refusal(copy, is_for_mirror(call), login.is_some()))
            }
            (Err(_), Some(digest)) => Ok(Verdict::Stale(digest)),
            // containerd sends its login only after a challenge.
            (Err(_), None) if known.is_some() && login.is_none() && is_for_mirror(call) => {
                Err(refusal(copy, true, false))
            }
            (Err(error), None) => Err(Error::Unavailable(format!(
                "its registry does not say who may pull from {copy}: {error}"
            ))
            .into()),
        }
    }

    async fn serve_in_outage(
        &self,
        call: &mut Call<'_>,
        endpoint: &Endpoint,
        copy: &RepositoryName,
        digest: &Digest,
    ) -> Answer {
        let mut response = copies::serve_stale(call, endpoint, copy, digest).await?;
        let media_type = response.headers().get(header::CONTENT_TYPE).cloned();
        if let (Endpoint::Manifest { .. }, Some(bytes)) = (endpoint, response.body_mut().in_memory())
            && self.memory.was_public(copy, digest)
        {
            self.public.note_parts(copy, bytes, media_type.as_ref().and_then(|value| value.to_str().ok()));
        }
        Ok(response)
    }
}

enum Verdict {
    Allowed {
        /// Whether the repository is public.
        is_for_all: bool,
    },
    /// The registry is down, and the client may have this content.
    Stale(Digest),
}

/// Only a client that uses the agent as a mirror sends its login for that registry. Others send that for the cluster,
/// which must not leave it.
fn is_for_mirror(call: &Call<'_>) -> bool {
    call.query.get("ns").is_some_and(|registry| !registry.is_empty())
}

/// The path below the repository for which the registry is asked. For a layer it is that of its manifest, if possible:
/// storage services often refuse a HEAD.
fn path_to_check(call: &Call<'_>, endpoint: &Endpoint, copy: &RepositoryName) -> Result<String, ApiError> {
    let parse = |text: &str| Digest::parse(text).map_err(|error| ApiError::digest(text, error));
    Ok(match endpoint {
        Endpoint::Manifest { reference, .. } => {
            format!("manifests/{}", Reference::parse(reference).map_err(|_| Error::ManifestUnknown)?)
        }
        Endpoint::Blob { digest, .. } => {
            let digest = parse(digest)?;
            match call.registry.stored().view()?.referenced_by(copy, &digest).map_err(Error::from)? {
                Some(manifest) => format!("manifests/{manifest}"),
                None => format!("blobs/{digest}"),
            }
        }
        Endpoint::Referrers { digest, .. } => format!("manifests/{}", parse(digest)?),
        Endpoint::Tags { .. } => "tags/list?n=1".to_owned(),
        _ => return Err(Error::BlobUploadUnknown.into()),
    })
}

fn unknown(endpoint: &Endpoint) -> Error {
    match endpoint {
        Endpoint::Blob { .. } => Error::BlobUnknown,
        Endpoint::Tags { .. } => Error::NameUnknown,
        _ => Error::ManifestUnknown,
    }
}

fn refusal(copy: &RepositoryName, is_mirror: bool, has_login: bool) -> ApiError {
    if is_mirror && !has_login {
        let message = format!("{copy} needs the login for its registry");
        return ApiError::new(StatusCode::UNAUTHORIZED, ErrorCode::Unauthorized, message)
            .with(header::WWW_AUTHENTICATE, "Basic realm=\"dockless\"");
    }
    let why = match has_login {
        true => format!("the registry of {copy} refuses this login"),
        false => format!(
            "{copy} is private: pull it with the agent as a mirror of containerd, or set `share_private` for its upstream"
        ),
    };
    Error::Denied(why).into()
}
