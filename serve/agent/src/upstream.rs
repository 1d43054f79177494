//! Reads of other registries. A copy is served only to a caller to whom its registry would serve it.

use std::time::Duration;

use dockless_common::auth::credentials::credentials;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::endpoint::Endpoint;
use dockless_oci::{Digest, ErrorCode, Reference, RepositoryName};
use dockless_registry::{Credentials, Error, SourceError};
use dockless_runtime::{BoxFuture, timeout};
use http::{StatusCode, header};

use crate::outage::{Cached, Fallback};
use crate::{Agent, Answer, Asker, REVALIDATION_TIMEOUT, copies};

/// How long a pull that can do without it waits for a registry that has failed last time.
const RECOVERED_WITHIN: Duration = Duration::from_millis(400);

/// For this long after a failure, a registry is not asked about digests, so that one pull waits only once.
const FAILURE_HOLDS: Duration = Duration::from_secs(5);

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
        let login = match credentials(call.headers) {
            Ok(Credentials::Basic { user, password }) if is_for_mirror(call) => {
                let hash = self.passwords.hash(&format!("{user}:{password}")).await;
                hash.map(|hash| ClientLogin { user, password, hash })
            }
            _ => None,
        };
        let hash = login.as_ref().map(|login| login.hash.as_str());
        let tag = copies::tag(endpoint);
        let mut is_public = self.has_consent(copy, None);
        // The registry is asked for the tag anyway, and one request answers both.
        let resolves_tag = tag.is_some() && !self.registries.caches_tags(copy);
        if resolves_tag || !(is_public || self.has_consent(copy, hash)) {
            match Box::pin(self.check(call, endpoint, copy, login.as_ref())).await? {
                Verdict::Allowed { is_for_all } => is_public = is_for_all,
                Verdict::Stale(cached) => return self.serve_in_outage(call, endpoint, copy, cached).await,
            }
        }
        let pulled_ms = self.time_of_pull(copy, hash);
        let served = copies::serve(call, endpoint, copy).await;
        if let (Err(error), Some(tag)) = (&served, &tag) {
            if error.status == StatusCode::NOT_FOUND {
                self.memory.forget_tag(copy, tag);
            }
            // The consent is older than the outage, and only another agent knows the tag.
            if error.status.is_server_error()
                && !resolves_tag
                && let Fallback::Serve(cached) = Box::pin(self.fallback(call, endpoint, copy, hash)).await
            {
                return self.serve_in_outage(call, endpoint, copy, cached).await;
            }
        }
        let response = served?;
        if let Some(digest) = copies::digest_in(response.headers()) {
            self.memory.note_cached(copy, &digest, pulled_ms);
            if is_public {
                self.memory.note_public(copy, &digest);
            }
            if let Some(tag) = tag {
                let is_confirmed = !response.headers().contains_key(header::WARNING);
                let confirmed_ms = if is_confirmed { self.runtime.clock.unix_ms() } else { 0 };
                self.memory.note_tag(copy, &tag, (digest, confirmed_ms));
            }
        }
        Ok(response)
    }

    /// Asks the registry whether it would serve this request, and the other agents if it does not answer.
    async fn check(
        &self,
        call: &Call<'_>,
        endpoint: &Endpoint,
        copy: &RepositoryName,
        login: Option<&ClientLogin>,
    ) -> Result<Verdict, ApiError> {
        let clock = &*self.runtime.clock;
        let hash = login.map(|login| login.hash.as_str());
        // How long the registry is asked alone, and how long after a fallback was found.
        let (alone_for, then_for) = match self.registries.failed_ago(copy) {
            None => (ASK_AGENTS_AFTER, REVALIDATION_TIMEOUT - ASK_AGENTS_AFTER),
            Some(ago) if ago < FAILURE_HOLDS && copies::tag(endpoint).is_none() => {
                (Duration::ZERO, Duration::ZERO)
            }
            Some(_) => (RECOVERED_WITHIN, Duration::ZERO),
        };
        let mut asking = self.ask_registry(copy, path_to_check(call, endpoint, copy)?, login.cloned());
        let mut answer =
            if alone_for.is_zero() { None } else { timeout(clock, alone_for, &mut asking).await.ok() };
        let mut fallback = Fallback::None;
        if !matches!(answer, Some(Ok(_) | Err(SourceError::Denied(_)))) {
            fallback = match self.fallback(call, endpoint, copy, hash).await {
                Fallback::NeedsLogin if !is_for_mirror(call) => Fallback::None,
                fallback => fallback,
            };
        }
        if answer.is_none() && matches!(fallback, Fallback::None) {
            answer = Some(asking.await);
        } else if answer.is_none() && !alone_for.is_zero() {
            answer = timeout(clock, then_for, &mut asking).await.ok();
            if answer.is_none() && then_for.is_zero() {
                // A registry that is back, but slow, ends its outage with this answer.
                self.runtime.spawn("check of a registry", async move { drop(asking.await) });
            }
        }
        match (
            answer.unwrap_or_else(|| Err(SourceError::Unavailable("no answer in time".to_owned()))),
            fallback,
        ) {
            // A list may be open although the images are not.
            (Ok(true), _) if matches!(endpoint, Endpoint::Tags { .. } | Endpoint::Referrers { .. }) => {
                Ok(Verdict::Allowed { is_for_all: false })
            }
            (Ok(true), _) => {
                self.note_consent(copy, hash);
                match hash {
                    Some(hash) => self.renew_consent(copy, hash),
                    None => self.public.note_repository(call.registry, copy, true).await,
                }
                Ok(Verdict::Allowed { is_for_all: login.is_none() })
            }
            (Ok(false), _) => {
                if let Some(tag) = copies::tag(endpoint) {
                    self.memory.forget_tag(copy, &tag);
                    if copies::digest(call, endpoint, copy).is_some() {
                        // Deletes the copy of the tag, which an outage would bring back.
                        copies::update_tag(call.registry, copy, tag).await;
                    }
                }
                Err(unknown(endpoint).into())
            }
            (Err(SourceError::Denied(_)), _) => {
                self.on_denial(call, endpoint, copy, hash).await;
                Err(refusal(copy, is_for_mirror(call), login.is_some()))
            }
            (Err(SourceError::Superseded(why)), _) => Err(Error::Unavailable(why).into()),
            (Err(_), Fallback::Serve(cached)) => Ok(Verdict::Stale(cached)),
            // containerd sends its login only after a challenge.
            (Err(_), Fallback::NeedsLogin) => Err(refusal(copy, true, false)),
            (Err(error), Fallback::None) => Err(Error::Unavailable(format!(
                "its registry does not say who may pull from {copy}: {error}"
            ))
            .into()),
        }
    }

    /// [`Registries::serves`](crate::Registries::serves) as a future that can outlive the client's request.
    fn ask_registry(
        &self,
        copy: &RepositoryName,
        path: String,
        login: Option<ClientLogin>,
    ) -> BoxFuture<'static, Result<bool, SourceError>> {
        let registries = self.registries.clone();
        let copy = copy.clone();
        Box::pin(async move {
            let asker = match &login {
                Some(ClientLogin { user, password, .. }) => Asker::Client { user, password },
                None => Asker::Anonymous,
            };
            registries.serves(&copy, &path, asker).await
        })
    }

    /// Ends what the registry had allowed the login with this hash, or else everybody.
    async fn on_denial(
        &self,
        call: &Call<'_>,
        endpoint: &Endpoint,
        copy: &RepositoryName,
        login: Option<&str>,
    ) {
        if let Some(login) = login {
            // A login may lack the permission for lists alone.
            if !matches!(endpoint, Endpoint::Tags { .. }) {
                self.end_consent(copy, login).await;
                self.registries.announce_refusal(copy, login).await;
            }
            return;
        }
        self.note_refusal(copy, None);
        copies::tag(endpoint).inspect(|tag| self.memory.forget_tag(copy, tag));
        copies::digest(call, endpoint, copy).inspect(|digest| self.memory.forget_public(copy, digest));
        self.public.note_repository(call.registry, copy, false).await;
    }
}

/// A client's login for a mirrored registry. Only its hash outlives the request to that registry.
#[derive(Clone)]
struct ClientLogin {
    user: String,
    password: String,
    hash: String,
}

enum Verdict {
    Allowed {
        /// Whether the repository is public.
        is_for_all: bool,
    },
    /// The registry is down, and the client may have this.
    Stale(Cached),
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
