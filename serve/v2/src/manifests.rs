//! Manifests, by tag or digest.

use dockless_common::body::request::RequestBodyError;
use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::{reply, unconfirmed};
use dockless_oci::manifest::MANIFEST_BYTES_MAX;
use dockless_oci::reference::ReferenceError;
use dockless_oci::{Digest, ErrorCode, Reference, RepositoryName, Tag};
use dockless_registry::access::Action;
use dockless_registry::{
    Copies, DELETED_HEADER, Doubt, EXPIRED_HEADER, Error, Lookup, PUSHED_HEADER, PutDone, PutRequest,
    RequestContext, STILL_AWAITED, STORED_HEADER, SUPERSEDED_HEADER, TAGS_PER_PUT_MAX, TagPast, TagUse,
    Unknown, WITH_EARLIER,
};
use dockless_runtime::BoxFuture;
use http::{HeaderValue, Method, Response, StatusCode, header};

use super::{Answer, conditions, long_push, meant};

/// The earlier digests of a tag in one header. Proxies accept about 4 KiB of headers.
const EARLIER_MAX: usize = 32;

/// `GET` and `HEAD /v2/<name>/manifests/<reference>`. `Accept` is ignored: each manifest has one form, and a client
/// that cannot read it reports that better than a `404` would.
pub(super) async fn get(call: &Call<'_>, repository: &RepositoryName, reference: &str) -> Answer {
    call.require_read(repository)?;
    let reference = match Reference::parse(reference) {
        Ok(reference) => reference,
        Err(ReferenceError::Digest(error)) => return Err(ApiError::digest(reference, error)),
        // No such tag can exist. The conformance suite 1.1.1 asks for `.INVALID_MANIFEST_NAME` and expects `404`.
        Err(ReferenceError::Tag(_)) => return Err(Error::ManifestUnknown.into()),
    };
    let (gate, wanted) = (call.gate_for_tools(), &reference);
    if *call.method == Method::HEAD {
        if let Reference::Digest(digest) = &reference
            && call.caller.may(repository, Action::Push)
        {
            call.registry.collector().want_everywhere(repository, digest).await?;
        }
        if let Some(asked) = call.header(header::HeaderName::from_static(STORED_HEADER)) {
            return Box::pin(stored(call, repository, wanted, asked == WITH_EARLIER)).await;
        }
        // An image that the node only sees in an engine, a cache or another registry must be pushed all the same.
        let is_push = precedes_push(call, repository, wanted);
        if is_push && !call.registry.contents().was_pushed(repository, wanted).await? {
            return Err(Error::ManifestUnknown.into());
        }
        // A push that was refused or abandoned is stored here, but may have no copy. Engines give up on a long wait.
        let pusher = call.registry.pusher();
        if is_push
            && pusher.is_unacknowledged(repository, wanted)
            && (call.is_from_engine() || pusher.await_acknowledgement(repository, wanted).await.is_err())
        {
            return Err(Error::ManifestUnknown.into());
        }
        let tag_use = if is_push { TagUse::Write } else { tag_use(call) };
        let read = |context: RequestContext| -> BoxFuture<'_, _> {
            Box::pin(async move {
                unless_unknown(gate.manifest_head(&context, wanted, tag_use, &call.client()).await?)
            })
        };
        let found = meant::read(call, repository, Some(wanted), read).await;
        let (head, doubt) = match found.and_then(answer) {
            // These clients give up on 503, so no push would succeed while members of a swarm are away.
            Err(error) if error.status == StatusCode::SERVICE_UNAVAILABLE && is_push => {
                return Err(Error::ManifestUnknown.into());
            }
            found => found.map_err(|error| call.challenge_to_read_back(repository, error))?,
        };
        // The tag may have moved elsewhere, and a rollback that the client skipped would be lost. Other programs use
        // crane's library to look tags up, so they get the answer.
        let is_crane = call.header(header::USER_AGENT).is_some_and(|agent| agent.starts_with("crane"));
        let is_pusher = call.is_from_engine() || is_crane;
        if is_push && doubt.is_some() && is_pusher {
            return Err(Error::ManifestUnknown.into());
        }
        // These clients send nothing if the manifest exists, so their push would not repair a lost layer.
        if is_push {
            match call.registry.resolver().lacks_layers(&call.context(repository), &head.digest).await {
                Ok(false) => {}
                Err(_) if !is_pusher && matches!(reference, Reference::Tag(_)) => {}
                Ok(true) | Err(_) => return Err(Error::ManifestUnknown.into()),
            }
        }
        let response = conditions::not_modified(call, &head.digest).unwrap_or_else(|| {
            let mut response = reply::empty(StatusCode::OK);
            reply::set(response.headers_mut(), header::CONTENT_TYPE, &head.media_type);
            response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from(head.size));
            response
        });
        let mut response = with_headers(call, response, &reference, &head.digest);
        mark(call, &mut response, doubt, repository, &reference, &head.digest);
        return Ok(response);
    }
    let read = |context: RequestContext| -> BoxFuture<'_, _> {
        Box::pin(
            async move { unless_unknown(gate.pull(&context, wanted, tag_use(call), call.client()).await?) },
        )
    };
    let found = meant::read(call, repository, Some(wanted), read).await;
    let ((manifest, delivery), doubt) =
        answer(found.map_err(|error| call.challenge_to_read_back(repository, error))?)?;
    let response = conditions::not_modified(call, &manifest.digest).unwrap_or_else(|| {
        let mut response = reply::content(StatusCode::OK, &manifest.media_type, manifest.bytes);
        if let Some(warning) = &delivery.warning {
            let text = warning.replace(|one: char| !one.is_ascii() || matches!(one, '"' | '\\'), "?");
            reply::set(response.headers_mut(), header::WARNING, &format!("299 - \"{text}\""));
        }
        response.body_mut().track(delivery);
        response
    });
    let mut response = with_headers(call, response, &reference, &manifest.digest);
    mark(call, &mut response, doubt, repository, &reference, &manifest.digest);
    Ok(response)
}

fn tag_use(call: &Call<'_>) -> TagUse {
    TagUse::of_client(call.header(header::USER_AGENT))
}

/// Fails if the next repository that the name may mean is to be tried. A superseded tag is known to exist.
fn unless_unknown<T>(lookup: Lookup<T>) -> Result<Lookup<T>, Error> {
    match lookup {
        Lookup::Found { .. } | Lookup::Unknown(Unknown::Superseded(_)) => Ok(lookup),
        Lookup::Absent => Err(Error::ManifestUnknown),
        Lookup::Unknown(why) => Err(why.into()),
    }
}

/// The content of a lookup, or its error response. A header tells mirrors and guests that their copy is superseded.
pub(super) fn answer<T>(lookup: Lookup<T>) -> Result<(T, Option<Doubt>), ApiError> {
    let stage = match &lookup {
        Lookup::Unknown(Unknown::Superseded(superseded)) if superseded.is_overdue => "overdue",
        Lookup::Unknown(Unknown::Superseded(_)) => STILL_AWAITED,
        _ => return Ok(lookup.found()?),
    };
    lookup.found().map_err(|error| {
        ApiError::from(error).with(header::HeaderName::from_static(SUPERSEDED_HEADER), stage)
    })
}

/// Marks the response for a tag if there is a doubt.
pub(super) fn mark(
    call: &Call<'_>,
    response: &mut Response<ResponseBody>,
    doubt: Option<Doubt>,
    repository: &RepositoryName,
    reference: &Reference,
    digest: &Digest,
) {
    if let (Some(doubt), Reference::Tag(tag)) = (doubt, reference) {
        unconfirmed::mark(call, response, doubt, repository, Some(tag), digest);
    }
}

/// A copier's `HEAD` at its target. An image that only an engine or another registry has must still be copied.
async fn stored(
    call: &Call<'_>,
    repository: &RepositoryName,
    reference: &Reference,
    with_earlier: bool,
) -> Answer {
    let registry = call.registry;
    registry.pusher().await_acknowledgement(repository, reference).await?;
    let found = match reference {
        Reference::Tag(tag) => {
            registry.contents().stored_tag(repository, tag).await?.map(|image| (image.digest, image.since_ms))
        }
        Reference::Digest(digest) => {
            registry.contents().has_manifest(repository, digest).await?.then(|| (digest.clone(), None))
        }
    };
    let history = match reference {
        Reference::Tag(tag) if with_earlier => registry.contents().tag_history(repository, tag).await?,
        _ => Vec::new(),
    };
    let shows_deleted = registry.contents().shows_deleted(&call.caller, repository);
    let shown = |digest: &Digest| if shows_deleted { digest.clone() } else { TagPast::conceal(digest) };
    let Some((digest, pushed_ms)) = found else {
        let unknown = ApiError::from(Error::ManifestUnknown);
        let asked_ms =
            call.header(header::HeaderName::from_static(PUSHED_HEADER)).and_then(|text| text.parse().ok());
        if let (Reference::Tag(tag), Some(asked_ms)) = (reference, asked_ms)
            && Box::pin(registry.retention().would_expire(repository, tag, asked_ms)).await?
        {
            return Err(unknown.with(header::HeaderName::from_static(EXPIRED_HEADER), "true"));
        }
        let deletion = match reference {
            Reference::Tag(tag) => registry.retention().deletion(repository, tag, &history)?,
            Reference::Digest(_) => None,
        };
        return Err(match deletion {
            Some(mut deletion) => {
                deletion.digest = shown(&deletion.digest);
                unknown.with(header::HeaderName::from_static(DELETED_HEADER), deletion.to_header())
            }
            None => unknown,
        });
    };
    let (context, gate) = (call.context(repository), call.gate().for_report());
    let name = Reference::Digest(digest);
    let (head, _) = gate.manifest_head(&context, &name, TagUse::Report, &call.client()).await?.found()?;
    let mut response = reply::empty(StatusCode::OK);
    reply::set(response.headers_mut(), header::CONTENT_TYPE, &head.media_type);
    response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from(head.size));
    reply::set_digest(response.headers_mut(), &head.digest);
    reply::set(response.headers_mut(), header::CACHE_CONTROL, "no-store");
    response.headers_mut().insert(PUSHED_HEADER, HeaderValue::from(pushed_ms.unwrap_or(0)));
    if with_earlier {
        let earlier: Vec<_> =
            history.iter().skip(1).take(EARLIER_MAX).map(|one| shown(&one.digest).to_string()).collect();
        reply::set(
            response.headers_mut(),
            header::HeaderName::from_static(STORED_HEADER),
            &earlier.join(","),
        );
    }
    Ok(response)
}

/// Whether a `HEAD` may be a client's check before it pushes the manifest.
fn precedes_push(call: &Call<'_>, repository: &RepositoryName, reference: &Reference) -> bool {
    call.may_precede_push(matches!(reference, Reference::Digest(_)))
        && call.caller.may(repository, Action::Push)
        // With `?ns=`, a client asks a mirror.
        && call.context(repository).namespace.is_none()
        && !call.registry.settings().storage.read_only
        && !call.registry.is_mirrored_by_any(repository)
}

fn with_headers(
    call: &Call<'_>,
    mut response: Response<ResponseBody>,
    reference: &Reference,
    digest: &Digest,
) -> Response<ResponseBody> {
    let headers = response.headers_mut();
    reply::set_digest(headers, digest);
    let caching = match reference {
        Reference::Digest(_) => reply::immutable(call.is_private()),
        Reference::Tag(_) => HeaderValue::from_static("no-cache"),
    };
    headers.insert(header::CACHE_CONTROL, caching);
    response
}

/// `PUT /v2/<name>/manifests/<reference>`
pub(super) async fn put(call: &mut Call<'_>, repository: &RepositoryName, reference: &str) -> Answer {
    call.require(repository, Action::Push)?;
    let reference = Reference::parse(reference).map_err(|error| match error {
        ReferenceError::Digest(error) => ApiError::digest(reference, error),
        ReferenceError::Tag(error) => ApiError::bad(ErrorCode::TagInvalid, error.to_string()),
    })?;
    let tags = tags(call, &reference)?;
    let if_match = conditions::of_change(call)?;
    let pushed_ms = pushed_ms(call)?;
    let content_type = call.header(header::CONTENT_TYPE).map(str::to_owned);
    let bytes = call.body.collect(MANIFEST_BYTES_MAX).await.map_err(|error| match error {
        RequestBodyError::TooLarge(_) => Error::ManifestTooLarge.into(),
        RequestBodyError::Broken(_) => {
            ApiError::bad(ErrorCode::ManifestInvalid, "the request body ended early")
        }
        other @ RequestBodyError::Idle => other.into(),
    })?;
    let context = call.context(repository);
    let request = PutRequest { reference, tags, content_type, bytes, if_match };
    call.gate().mount_meant(&context, &request).await?;
    let push = call.registry.pusher().put_manifest_at(&context, request, pushed_ms);
    let done: PutDone = match long_push::in_time(call, push).await {
        Some(done) => done?,
        None => return long_push::ask_to_repeat(call),
    };
    // After `docker build --push`, buildx has the engine read the manifest to learn its digest.
    if call.header(header::USER_AGENT).is_some_and(|agent| agent.starts_with("docker/")) {
        call.gate().allow_read_back(&context, &done.digest, &call.client()).await;
    }
    let mut response = reply::empty(StatusCode::CREATED);
    let headers = response.headers_mut();
    reply::set(headers, header::LOCATION, &format!("/v2/{repository}/manifests/{}", done.digest));
    reply::set_digest(headers, &done.digest);
    if let Some(subject) = &done.subject {
        reply::set(headers, reply::OCI_SUBJECT, subject.as_str());
    }
    for tag in &done.tags {
        if let Ok(tag) = HeaderValue::from_str(tag.as_str()) {
            headers.append(reply::OCI_TAG, tag);
        }
    }
    if done.missing > 0 {
        // The form of RFC 7234, section 5.5, without a date, as the specification's "Warnings" requires.
        let text =
            format!("299 - \"{} of its platforms are not in {repository}: push them too\"", done.missing);
        reply::set(response.headers_mut(), header::WARNING, &text);
    }
    if done.copies == Copies::OnlyHere {
        unconfirmed::mark(call, &mut response, Doubt::OneCopy, repository, done.tags.first(), &done.digest);
    }
    Ok(response)
}

/// The time of the original push of a copied or imported image: a parameter, or a header.
fn pushed_ms(call: &Call<'_>) -> Result<Option<u64>, ApiError> {
    let invalid = |_| ApiError::bad(ErrorCode::Unsupported, "`pushed_ms` must be milliseconds since 1970");
    let header = call.header(header::HeaderName::from_static(PUSHED_HEADER));
    call.query.get("pushed_ms").or(header).map(str::parse).transpose().map_err(invalid)
}

/// The `tag` parameters, which only a PUT by digest may have.
fn tags(call: &Call<'_>, reference: &Reference) -> Result<Vec<Tag>, ApiError> {
    if matches!(reference, Reference::Tag(_)) {
        return Ok(Vec::new());
    }
    let mut tags = Vec::new();
    for text in call.query.all("tag") {
        if tags.len() == TAGS_PER_PUT_MAX {
            return Err(Error::TooManyTags { limit: TAGS_PER_PUT_MAX }.into());
        }
        let tag =
            Tag::parse(text).map_err(|error| ApiError::bad(ErrorCode::TagInvalid, error.to_string()))?;
        if !tags.contains(&tag) {
            tags.push(tag);
        }
    }
    Ok(tags)
}

/// `DELETE /v2/<name>/manifests/<reference>`: removes a tag, or a manifest with all its tags.
pub(super) async fn delete(call: &Call<'_>, repository: &RepositoryName, reference: &str) -> Answer {
    call.require(repository, Action::Delete)?;
    let reference = match Reference::parse(reference) {
        Ok(reference) => reference,
        Err(ReferenceError::Digest(error)) => return Err(ApiError::digest(reference, error)),
        Err(ReferenceError::Tag(_)) => return Err(Error::ManifestUnknown.into()),
    };
    let only_if = conditions::of_change(call)?;
    call.registry.deleter().delete(&call.context(repository), &reference, only_if).await?;
    Ok(reply::empty(StatusCode::ACCEPTED))
}
