//! Reads of the cluster's manifests, layers and lists.
//!
//! The cluster is asked about each manifest with the client's own credentials, so that moved tags, deletions, revocations
//! and its trust policy count at once. Its permission also covers the layers of that manifest for a minute. Its answers
//! are recorded for `outage.rs`.

use bytes::Bytes;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::endpoint::Endpoint;
use dockless_oci::{Digest, RepositoryName};
use dockless_registry::{Error, UNCONFIRMED_HEADER};
use dockless_rest::agents::{MAY_NOT_PULL, MAY_READ_BACK, PERMISSION_HEADER};
use dockless_rest::guests::RECEIPT_HEADER;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};

use crate::copies::parents;
use crate::forward::Asked;
use crate::logins::Client;
use crate::outage::{Cached, Fallback};
use crate::{Agent, Answer, CONSENT_HOLDS, copies, forward};

impl Agent {
    pub(crate) async fn read_cluster(
        &self,
        call: &mut Call<'_>,
        uri: &Uri,
        endpoint: &Endpoint,
        copy: &RepositoryName,
    ) -> Answer {
        let known = copies::digest(call, endpoint, copy);
        // A range of a blob that arrives from another guest would be served before it can be verified.
        if self.registries.is_guest()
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
            self.note_reader(call, endpoint, copy);
            return self.serve_or_forward(call, uri, endpoint, copy, digest).await;
        }
        let is_list = matches!(endpoint, Endpoint::Tags { .. } | Endpoint::Referrers { .. });
        let wants_content = *call.method == Method::GET && !is_list;
        let mut request = forward::request(call, uri, Bytes::new());
        request.headers_mut().remove(header::CONTENT_LENGTH);
        if wants_content {
            // The cluster answers 304 instead of the content.
            for name in [header::RANGE, header::IF_RANGE, header::IF_MATCH] {
                request.headers_mut().remove(name);
            }
            request.headers_mut().insert(header::IF_NONE_MATCH, HeaderValue::from_static("*"));
        }
        let client = self.client(call, None).await;
        let asked = self.ask_or(request, Box::pin(self.decide_offline(call, endpoint, copy))).await?;
        let answer = match asked {
            Asked::Answer(answer) => answer,
            Asked::Offline(cached) => {
                let served = self.serve_in_outage(call, endpoint, copy, cached?).await;
                // Only the cluster knows that something does not exist.
                return served.map_err(|error| match error.status {
                    StatusCode::NOT_FOUND => {
                        Error::Unavailable("no server answers, and this is not cached".to_owned()).into()
                    }
                    _ => error,
                });
            }
        };
        let (status, marks) = (answer.status(), answer.headers().clone());
        if !is_list {
            self.note_content(call, endpoint, copy, &client, status, &marks).await;
        }
        self.note_denial(call, copy, &client, known.as_ref(), status, &marks).await;
        let is_current = wants_content && status == StatusCode::NOT_MODIFIED;
        let (true, Some(digest)) = (is_current, copies::digest_in(&marks)) else {
            return forward::relay(call, answer).await;
        };
        let mut response = self.serve_or_forward(call, uri, endpoint, copy, &digest).await?;
        for name in [header::WARNING, header::HeaderName::from_static(UNCONFIRMED_HEADER)] {
            if let Some(mark) = marks.get(&name) {
                response.headers_mut().entry(name).or_insert(mark.clone());
            }
        }
        Ok(response)
    }

    /// What a client gets while no server answers, or its challenge or refusal; `None` if the cache cannot know.
    async fn decide_offline(
        &self,
        call: &Call<'_>,
        endpoint: &Endpoint,
        copy: &RepositoryName,
    ) -> Option<Result<Cached, ApiError>> {
        let client = self.client(call, endpoint.repository()).await;
        match self.fallback(call, endpoint, copy, client.login()).await {
            Fallback::Serve(cached) => Some(Ok(cached)),
            // containerd sends its credentials only after a challenge.
            Fallback::NeedsLogin => self.challenge(call, endpoint, &client).map(Err),
            Fallback::None => {
                // Only a client that may pull learns what became of an image.
                let consent = self.memory.consent(copy, client.login()?)?;
                let digest = copies::digest(call, endpoint, copy)?;
                if consent.is_refused || !self.public.is_refused(call.registry, copy, &digest) {
                    return None;
                }
                let why = "no server answers, and at the last contact this image was deleted, or refused by the \
                           trust policy";
                Some(Err(Error::Unavailable(why.to_owned()).into()))
            }
        }
    }

    /// Records what a response says about a manifest or layer, and that the client may pull it.
    async fn note_content(
        &self,
        call: &Call<'_>,
        endpoint: &Endpoint,
        copy: &RepositoryName,
        client: &Client,
        status: StatusCode,
        headers: &HeaderMap,
    ) {
        if let Some(receipt) = headers.get(RECEIPT_HEADER).and_then(|receipt| receipt.to_str().ok()) {
            self.memory.note_receipt(copy, receipt).await;
        }
        let (known, current) = (copies::digest(call, endpoint, copy), copies::digest_in(headers));
        let permission = permission(headers);
        // A client that may only push gets an answer to a `HEAD` too.
        let is_pull = *call.method == Method::GET || permission.is_some_and(|word| word != MAY_NOT_PULL);
        let is_found = status.is_success() || status == StatusCode::NOT_MODIFIED;
        let (tag, is_gone) = (copies::tag(endpoint), status == StatusCode::NOT_FOUND);
        // A guest needs a login to confirm the deletion of a tag, and has none after a restart.
        if is_pull && (is_found || (is_gone && known.is_some() && tag.is_some())) {
            self.note_reader(call, endpoint, copy);
        }
        if let Some(tag) = tag
            && (is_found || is_gone)
        {
            self.memory.forget_tag(copy, &tag);
            if current != known {
                // The copy of the tag is needed only while the cluster is down.
                let (registry, copy) = (call.registry.clone(), copy.clone());
                self.runtime.spawn("copy of a tag", async move {
                    copies::update_tag(&registry, &copy, tag).await;
                });
            }
        }
        let (true, Some(digest)) = (is_pull && is_found, current) else { return };
        self.consents.insert(self.key_of_caller(call, copy, &digest), self.runtime.clock.monotonic());
        if let Some(login) = client.login() {
            self.renew_consent(copy, login);
        }
        // A pusher's image counts once `following.rs` has heard that others get it too.
        if permission == Some(MAY_READ_BACK) {
            return;
        }
        self.memory.forget_refused(copy, &digest);
        self.memory.note_cached(copy, &digest, self.time_of_pull(copy, client.login()));
        if *client == Client::Anonymous {
            self.memory.note_public(copy, &digest);
            self.public.note_repository(call.registry, copy, true).await;
        }
    }

    /// Remembers a refusal, so that an outage does not undo it. One of a caller without permission says nothing about the
    /// content, and one by the trust policy nothing about the caller.
    async fn note_denial(
        &self,
        call: &Call<'_>,
        copy: &RepositoryName,
        client: &Client,
        known: Option<&Digest>,
        status: StatusCode,
        headers: &HeaderMap,
    ) {
        let (is_about_caller, is_about_content) = match (status, permission(headers)) {
            (StatusCode::NOT_FOUND, _) => (false, true),
            (StatusCode::UNAUTHORIZED, None | Some(MAY_NOT_PULL))
            | (StatusCode::FORBIDDEN, Some(MAY_NOT_PULL)) => (true, false),
            // A server of 0.4.0 does not say which it is.
            (StatusCode::FORBIDDEN, None) => (true, true),
            (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, Some(_)) => (false, true),
            _ => return,
        };
        if let Some(digest) = known {
            self.consents.remove(&self.key_of_caller(call, copy, digest));
            // Unknown digests must not displace the other entries.
            if is_about_content && has_copy(call, copy, digest) {
                self.memory.note_refused(copy, digest).await;
            }
        }
        match client {
            Client::Anonymous if is_about_caller => {
                self.public.note_repository(call.registry, copy, false).await
            }
            Client::Login(login) if is_about_caller && self.memory.consent(copy, login).is_some() => {
                self.end_consent(copy, login).await;
            }
            _ => {}
        }
    }

    fn note_reader(&self, call: &Call<'_>, endpoint: &Endpoint, copy: &RepositoryName) {
        self.registries.note_reader(copy, self.authorization(call.headers, endpoint.repository()).as_ref());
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

    /// Serves a caller whom the cluster accepts. The cluster also sends what only the caller may read, or what the agent
    /// cannot store.
    async fn serve_or_forward(
        &self,
        call: &mut Call<'_>,
        uri: &Uri,
        endpoint: &Endpoint,
        copy: &RepositoryName,
        digest: &Digest,
    ) -> Answer {
        match copies::serve_digest(call, endpoint, copy, digest).await {
            Ok(response) => {
                // A purged layer may have been pushed again. Its manifest decides whether it is refused.
                if matches!(endpoint, Endpoint::Blob { .. }) {
                    self.memory.forget_refused(copy, digest);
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

fn permission(headers: &HeaderMap) -> Option<&str> {
    headers.get(PERMISSION_HEADER)?.to_str().ok()
}

fn has_copy(call: &Call<'_>, copy: &RepositoryName, digest: &Digest) -> bool {
    call.registry.stored().view().is_ok_and(|view| {
        matches!(view.facts(copy, digest), Ok(Some(_))) || matches!(view.blob(copy, digest), Ok(Some(_)))
    })
}
