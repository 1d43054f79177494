//! Reads of the cluster's manifests and layers.
//!
//! The cluster is asked about each manifest with the client's own credentials, so that moved tags, deletions, revocations
//! and its trust policy count at once. Its permission also covers the layers of that manifest for a minute. While the
//! cluster is down, a token is enough that the agent can verify, except for what the cluster has refused.

use bytes::Bytes;
use dockless_common::auth::credentials::credentials;
use dockless_common::call::Call;
use dockless_oci::endpoint::Endpoint;
use dockless_oci::{Digest, RepositoryName};
use dockless_registry::{Credentials, DELTA_SUFFIX, SIMILAR_SUFFIX, SUPERSEDED_HEADER, UNCONFIRMED_HEADER};
use dockless_rest::guests::RECEIPT_HEADER;
use futures_util::future::Either;
use http::{HeaderValue, Method, Response, StatusCode, Uri, header};

use crate::copies::{DEPTH_MAX, parents};
use crate::offline::lacks_subject;
use crate::{Agent, Answer, CONSENT_HOLDS, Chunks, SendError, copies, forward};

/// What the agent knows of a client without asking the cluster.
struct Caller {
    /// The digest of its token, if that is valid for pulls from the repository.
    token: Option<Digest>,
    is_anonymous: bool,
}

impl Agent {
    pub(crate) async fn read_cluster(
        &self,
        call: &mut Call<'_>,
        uri: &Uri,
        endpoint: &Endpoint,
        copy: &RepositoryName,
    ) -> Answer {
        let caller = self.caller(call, endpoint);
        let (known, is_guest) = (copies::digest(call, endpoint, copy), self.logins.is_some());
        // A range of a blob that arrives from another guest would be served before it can be verified.
        if is_guest
            && call.headers.contains_key(header::RANGE)
            && known.as_ref().is_none_or(|digest| !has_copy(call, copy, digest))
        {
            return self.forward(call, uri).await;
        }
        if let (Endpoint::Blob { .. }, Some(digest)) = (endpoint, &known)
            && parents(call.registry, copy, digest)
                .iter()
                .any(|manifest| self.was_just_allowed(call, copy, manifest))
        {
            self.registries.note_reader(copy, self.authorization(call.headers).as_ref());
            return self.serve_or_forward(call, uri, endpoint, copy, digest, caller.is_anonymous).await;
        }
        let login = self.login_of(call).await;
        let is_permitted = match &known {
            _ if !is_guest => self.is_permitted_in_outage(call, &caller, copy, known.as_ref()),
            Some(digest) => {
                self.has_pulled(call, login.as_ref(), copy, digest)
                    && !self.is_refused(call, copy, digest, DEPTH_MAX)
            }
            None => false,
        };
        // containerd sends its credentials only after a challenge.
        let may_log_in =
            is_guest && caller.is_anonymous && known.is_some() && copies::tag(endpoint).is_some();
        let answer = match self.ask_cluster(call, uri, is_permitted || may_log_in).await {
            Ok(answer) if !answer.status().is_server_error() => answer,
            // The copy of the tag is known to be outdated.
            Ok(answer) if answer.headers().contains_key(SUPERSEDED_HEADER) => {
                return forward::relay(call, answer).await;
            }
            failed => {
                let is_layer_refused = described_layer(endpoint)
                    .is_some_and(|layer| self.is_refused(call, copy, &layer, DEPTH_MAX));
                let served = match &known {
                    _ if !is_permitted || is_layer_refused => None,
                    Some(digest) => copies::serve_stale(call, endpoint, copy, digest).await.ok(),
                    // A delta reveals layers that the cluster may have refused.
                    None if is_about_deltas(endpoint) => None,
                    // Another agent may know the tag.
                    None => copies::serve(call, endpoint, copy).await.ok(),
                };
                let is_refused = |digest| self.is_refused(call, copy, &digest, DEPTH_MAX);
                return match served
                    .filter(|served| !copies::digest_in(served.headers()).is_some_and(is_refused))
                {
                    Some(response) => Ok(response),
                    None => match self.challenge(call, endpoint, login.as_ref()) {
                        Some(challenge) => Err(challenge),
                        None => forward::relay(call, failed.map_err(|why| self.unreachable(why))?).await,
                    },
                };
            }
        };
        let (status, current) = (answer.status(), copies::digest_in(answer.headers()));
        let receipt = answer.headers().get(RECEIPT_HEADER).and_then(|receipt| receipt.to_str().ok());
        if let Some(receipt) = receipt {
            self.memory.note_receipt(copy, receipt).await;
        }
        // A client that may only push gets an answer to a `HEAD` too.
        let is_pull = *call.method == Method::GET || caller.token.is_some();
        let may_pull = is_pull && (status.is_success() || status == StatusCode::NOT_MODIFIED);
        // A guest needs a login to confirm a deletion, and has none after a restart.
        let is_tag_gone =
            status == StatusCode::NOT_FOUND && known.is_some() && copies::tag(endpoint).is_some();
        if may_pull || is_pull && is_tag_gone {
            self.registries.note_reader(copy, self.authorization(call.headers).as_ref());
        }
        if let Some(login) = &login {
            let allowed = if may_pull { current.as_ref() } else { None };
            self.note_answer(login, copy, status, allowed).await;
        }
        if let Some(tag) = copies::tag(endpoint)
            && (current.is_some() || status == StatusCode::NOT_FOUND)
            && current != known
        {
            // The copy of the tag is needed only while the cluster is down.
            let (registry, copy) = (call.registry.clone(), copy.clone());
            self.runtime.spawn("copy of a tag", async move {
                copies::update_tag(&registry, &copy, tag).await;
            });
        }
        match (&current, &known) {
            (Some(digest), _) if status.is_success() || status == StatusCode::NOT_MODIFIED => {
                self.memory.forget_refused(copy, digest);
                if may_pull {
                    self.consents
                        .insert(self.key_of_caller(call, copy, digest), self.runtime.clock.monotonic());
                }
            }
            (_, Some(digest)) => self.note_refusal_of(call, &caller, copy, digest, status).await,
            _ => {}
        }
        let Some(digest) =
            current.filter(|_| status == StatusCode::NOT_MODIFIED && *call.method == Method::GET)
        else {
            return forward::relay(call, answer).await;
        };
        let mut response =
            self.serve_or_forward(call, uri, endpoint, copy, &digest, caller.is_anonymous).await?;
        for name in [header::WARNING, header::HeaderName::from_static(UNCONFIRMED_HEADER)] {
            if let Some(mark) = answer.headers().get(&name) {
                response.headers_mut().entry(name).or_insert(mark.clone());
            }
        }
        Ok(response)
    }

    fn caller(&self, call: &Call<'_>, endpoint: &Endpoint) -> Caller {
        let now_s = self.runtime.clock.unix_ms() / 1000;
        match (credentials(call.headers), endpoint.repository()) {
            (Ok(Credentials::None), _) => Caller { token: None, is_anonymous: true },
            (Ok(Credentials::Bearer(token)), Some(repository))
                if self.memory.keys().iter().any(|key| key.allows_pull(&token, repository, now_s)) =>
            {
                Caller { token: Some(Digest::sha256(token.as_bytes())), is_anonymous: lacks_subject(&token) }
            }
            _ => Caller { token: None, is_anonymous: false },
        }
    }

    fn key_of_caller(&self, call: &Call<'_>, copy: &RepositoryName, digest: &Digest) -> Digest {
        let authorization = call.headers.get(header::AUTHORIZATION).map_or(&[][..], HeaderValue::as_bytes);
        Digest::sha256(&[format!("{} {copy}@{digest} ", self.salt).as_bytes(), authorization].concat())
    }

    /// Whether the cluster has let this caller read a manifest within [`CONSENT_HOLDS`].
    fn was_just_allowed(&self, call: &Call<'_>, copy: &RepositoryName, manifest: &Digest) -> bool {
        let allowed = self.consents.get(&self.key_of_caller(call, copy, manifest));
        allowed.is_some_and(|at| self.runtime.clock.monotonic() < at + CONSENT_HOLDS)
    }

    fn is_permitted_in_outage(
        &self,
        call: &Call<'_>,
        caller: &Caller,
        copy: &RepositoryName,
        digest: Option<&Digest>,
    ) -> bool {
        let has_token = caller.token.as_ref().is_some_and(|token| !self.memory.was_refused(copy, token));
        digest.map_or(has_token, |digest| {
            (has_token || self.memory.was_public(copy, digest))
                && !self.is_refused(call, copy, digest, DEPTH_MAX)
        })
    }

    /// Whether the cluster has refused content, or all manifests here that lead to it.
    fn is_refused(&self, call: &Call<'_>, copy: &RepositoryName, digest: &Digest, depth: usize) -> bool {
        if self.memory.was_refused(copy, digest) {
            return true;
        }
        let parents = if depth == 0 { Vec::new() } else { parents(call.registry, copy, digest) };
        !parents.is_empty() && parents.iter().all(|parent| self.is_refused(call, copy, parent, depth - 1))
    }

    /// Remembers a refusal, so that an outage does not undo it. One of a caller without permission says nothing about the
    /// content.
    async fn note_refusal_of(
        &self,
        call: &mut Call<'_>,
        caller: &Caller,
        copy: &RepositoryName,
        digest: &Digest,
        status: StatusCode,
    ) {
        if ![StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN, StatusCode::NOT_FOUND].contains(&status) {
            return;
        }
        self.consents.remove(&self.key_of_caller(call, copy, digest));
        if caller.is_anonymous && status != StatusCode::NOT_FOUND {
            self.memory.forget_public(copy, digest);
        }
        let refused = match status {
            StatusCode::UNAUTHORIZED => caller.token.as_ref(),
            // Unknown digests must not displace the other entries.
            StatusCode::NOT_FOUND => has_copy(call, copy, digest).then_some(digest),
            _ if caller.token.is_some() || caller.is_anonymous => Some(digest),
            _ => None,
        };
        if let Some(refused) = refused {
            self.memory.note_refused(copy, refused).await;
        }
    }

    /// Sends the client's request, but so that a GET is answered 304 instead of the content.
    async fn ask_cluster(
        &self,
        call: &Call<'_>,
        uri: &Uri,
        is_optional: bool,
    ) -> Result<Response<Chunks>, SendError> {
        let mut request = forward::request(call, uri, Either::Left(Bytes::new()));
        if *call.method == Method::GET {
            let headers = request.headers_mut();
            for name in [header::RANGE, header::IF_RANGE, header::IF_MATCH] {
                headers.remove(name);
            }
            headers.insert(header::IF_NONE_MATCH, HeaderValue::from_static("*"));
        }
        request.headers_mut().remove(header::CONTENT_LENGTH);
        self.send(request, is_optional).await
    }

    /// Serves a caller whom the cluster accepts. The cluster also sends what only the caller may read, or what the agent
    /// cannot store.
    async fn serve_or_forward(
        &self,
        call: &mut Call<'_>,
        uri: &Uri,
        endpoint: &Endpoint,
        copy: &RepositoryName,
        digest: &Digest,
        is_anonymous: bool,
    ) -> Answer {
        match copies::serve_digest(call, endpoint, copy, digest).await {
            Ok(response) => {
                self.memory.forget_refused(copy, digest);
                if is_anonymous {
                    self.memory.note_public(copy, digest);
                }
                Ok(response)
            }
            Err(error) => {
                tracing::debug!(%copy, %digest, status = %error.status, "cannot serve content from the cache; forwarding the request to the cluster");
                self.forward(call, uri).await
            }
        }
    }
}

/// The layer of which a request asks for more than its bytes, such as `DIGEST.index` with the names of its files.
fn described_layer(endpoint: &Endpoint) -> Option<Digest> {
    let Endpoint::Blob { digest, .. } = endpoint else { return None };
    Digest::parse(digest.split_once('.')?.0).ok()
}

fn is_about_deltas(endpoint: &Endpoint) -> bool {
    matches!(endpoint, Endpoint::Blob { digest, .. } if digest.ends_with(DELTA_SUFFIX) || digest.ends_with(SIMILAR_SUFFIX))
}

fn has_copy(call: &Call<'_>, copy: &RepositoryName, digest: &Digest) -> bool {
    call.registry.stored().view().is_ok_and(|view| {
        matches!(view.facts(copy, digest), Ok(Some(_))) || matches!(view.blob(copy, digest), Ok(Some(_)))
    })
}
