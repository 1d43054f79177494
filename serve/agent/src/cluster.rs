//! Reads of the cluster's manifests and layers.
//!
//! The cluster is asked about each manifest with the client's own credentials, so that moved tags, deletions, revocations
//! and its trust policy count at once. For layers, and while the cluster is down, a token is enough that the agent can
//! verify.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dockless_common::auth::credentials::credentials;
use dockless_common::call::Call;
use dockless_oci::endpoint::Endpoint;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_registry::Credentials;
use dockless_runtime::timeout;
use futures_util::future::Either;
use http::{HeaderValue, Method, Response, StatusCode, Uri, header};

use crate::forward::{self, unreachable};
use crate::{Agent, Answer, CONSENT_HOLDS, Chunks, PATIENCE, copies};

/// How long after a failure the cluster is not asked if the agent can do without it, so that a pull waits only once.
const FAILURE_HOLDS_MS: u64 = 1_000;

impl Agent {
    pub(crate) async fn read_cluster(
        &self,
        call: &mut Call<'_>,
        uri: &Uri,
        endpoint: &Endpoint,
        copy: &RepositoryName,
    ) -> Answer {
        let shown = credentials(call.headers);
        let is_anonymous = matches!(shown, Ok(Credentials::None));
        let token_age = match (&shown, endpoint.repository()) {
            (Ok(Credentials::Bearer(token)), Some(repository)) => self.age_of_token(token, repository),
            _ => None,
        };
        let known = copies::digest(call, endpoint, copy);
        if let (Endpoint::Blob { .. }, Some(digest)) = (endpoint, &known)
            && (token_age.is_some_and(|age| age < CONSENT_HOLDS)
                || (is_anonymous && self.has_consent(copy, None, CONSENT_HOLDS)))
        {
            return self.serve_or_forward(call, uri, (endpoint, copy, digest), is_anonymous).await;
        }
        let is_permitted =
            token_age.is_some() || known.as_ref().is_some_and(|digest| self.memory.was_public(copy, digest));
        let answer = match self.ask_cluster(call, uri, is_permitted).await {
            Ok(answer) if !answer.status().is_server_error() => answer,
            failed => {
                let served = match &known {
                    _ if !is_permitted => None,
                    Some(digest) => copies::serve_stale(call, endpoint, copy, digest).await.ok(),
                    // Another agent may know the tag.
                    None => copies::serve(call, endpoint, copy).await.ok(),
                };
                return match served {
                    Some(response) => Ok(response),
                    None => forward::relay(call, failed.map_err(|why| unreachable(&why))?).await,
                };
            }
        };
        let (status, current) = (answer.status(), copies::digest_in(answer.headers()));
        if let Some(tag) = copies::tag(endpoint)
            && (current.is_some() || status == StatusCode::NOT_FOUND)
            && current != known
        {
            // The copy of the tag is needed only while the cluster is down.
            let (registry, copy) = (call.registry.clone(), copy.clone());
            self.runtime.spawn("copy of a tag", async move {
                let _ = registry.refresh(&copy, &Reference::Tag(tag)).await;
            });
        }
        if is_anonymous && matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
            self.note_refusal(copy, None);
            if let Some(digest) = &known {
                self.memory.forget_public(copy, digest);
            }
        }
        let Some(digest) =
            current.filter(|_| status == StatusCode::NOT_MODIFIED && *call.method == Method::GET)
        else {
            return forward::relay(call, answer).await;
        };
        if is_anonymous {
            self.note_consent(copy, None);
        }
        let mut response = self.serve_or_forward(call, uri, (endpoint, copy, &digest), is_anonymous).await?;
        if let Some(warning) = answer.headers().get(header::WARNING) {
            response.headers_mut().entry(header::WARNING).or_insert(warning.clone());
        }
        Ok(response)
    }

    /// The age of a token of the cluster that allows pulls from a repository.
    fn age_of_token(&self, token: &str, repository: &RepositoryName) -> Option<Duration> {
        let now_s = self.runtime.clock.unix_ms() / 1000;
        let issued_s = self.memory.keys().iter().find_map(|key| key.allows_pull(token, repository, now_s))?;
        // A clock that is behind must not make a token young for longer.
        Some(Duration::from_secs(now_s.abs_diff(issued_s)))
    }

    /// Sends the client's request, but so that a GET is answered 304 instead of the content.
    async fn ask_cluster(
        &self,
        call: &Call<'_>,
        uri: &Uri,
        is_optional: bool,
    ) -> Result<Response<Chunks>, String> {
        let mut request = forward::request(call, uri, Either::Left(Bytes::new()));
        if *call.method == Method::GET {
            let headers = request.headers_mut();
            for name in [header::RANGE, header::IF_RANGE, header::IF_MATCH] {
                headers.remove(name);
            }
            headers.insert(header::IF_NONE_MATCH, HeaderValue::from_static("*"));
        }
        request.headers_mut().remove(header::CONTENT_LENGTH);
        if !is_optional {
            return self.registries.send(request).await;
        }
        let clock = &*self.runtime.clock;
        let now_ms = || u64::try_from(clock.monotonic().as_millis()).unwrap_or(u64::MAX);
        let failed_ms = self.cluster_failed_ms.load(Ordering::Relaxed);
        if failed_ms > 0 && now_ms().saturating_sub(failed_ms) < FAILURE_HOLDS_MS {
            return Err("did not answer a moment ago".to_owned());
        }
        let answer = timeout(clock, PATIENCE, self.registries.send(request)).await;
        let answer = answer.unwrap_or_else(|_| Err(format!("does not answer within {PATIENCE:?}")));
        if answer.is_err() {
            self.cluster_failed_ms.store(now_ms(), Ordering::Relaxed);
        }
        answer
    }

    /// Serves a caller whom the cluster accepts. The cluster also sends what only the caller may read, or what the agent
    /// cannot store.
    async fn serve_or_forward(
        &self,
        call: &mut Call<'_>,
        uri: &Uri,
        (endpoint, copy, digest): (&Endpoint, &RepositoryName, &Digest),
        is_anonymous: bool,
    ) -> Answer {
        match copies::serve_digest(call, endpoint, copy, digest).await {
            Ok(response) => {
                if is_anonymous {
                    self.memory.note_public(copy, digest);
                }
                Ok(response)
            }
            Err(error) => {
                tracing::debug!(%copy, %digest, status = %error.status, "the cluster answers instead of a copy");
                self.forward(call, uri).await
            }
        }
    }
}
