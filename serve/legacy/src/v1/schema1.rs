//! Manifests of schema 1 below `/v2`, as Docker 1.6 to 1.9 push and pull them. They are translated, never stored.

use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::manifest::MANIFEST_BYTES_MAX;
use dockless_oci::media_type::{DOCKER_SCHEMA1, DOCKER_SCHEMA1_SIGNED};
use dockless_oci::{Descriptor, Digest, ErrorCode, Reference, RepositoryName, Tag};
use dockless_registry::access::Action;
use dockless_registry::{Error, RequestContext};
use dockless_runtime::{BoxFuture, Lru};
use http::{HeaderValue, Method, StatusCode, header};

use super::chains::{self, PLATFORM, Tagged};
use super::{Answer, push};
use crate::formats::docker_v1::{LayerImage, LayerReader, describe};
use crate::formats::schema1::{self, Layout, Pushed, PushedLayer};
use crate::input::LayerInput;
use crate::{Legacy, image, malformed};

/// The entries of each cache, some 300 bytes each: as many as the tags that can be listed.
const REMEMBERED_MAX: usize = 10_000;

const LAYOUTS: [Layout; 2] = [Layout::Docker16, Layout::Docker18];

/// Results that would take reading a blob again.
pub(crate) struct Schema1Caches {
    /// The descriptor of a layer, and the digest of its uncompressed content.
    layers: Lru<Digest, (Descriptor, Digest)>,
    /// The digests that a tag with a stored manifest has in the [`LAYOUTS`].
    digests: Lru<(RepositoryName, Tag, Digest), [Digest; 2]>,
}

impl Default for Schema1Caches {
    fn default() -> Self {
        Self { layers: Lru::new(REMEMBERED_MAX), digests: Lru::new(REMEMBERED_MAX) }
    }
}

/// Whether a request for a manifest comes from a client that speaks only schema 1. Docker up to 1.9 names no type.
pub fn is_schema1(call: &Call<'_>) -> bool {
    let named = match *call.method {
        Method::GET | Method::HEAD => header::ACCEPT,
        Method::PUT => header::CONTENT_TYPE,
        _ => return false,
    };
    if !call.headers.contains_key(&named) {
        return docker_minor(call).is_some_and(|minor| minor <= 9);
    }
    let lists = call.headers.get_all(named).iter().map(|value| value.to_str().unwrap_or_default());
    let mut types = lists.flat_map(|list| list.split(',')).filter_map(|kind| kind.split(';').next());
    types.all(|kind| [DOCKER_SCHEMA1, DOCKER_SCHEMA1_SIGNED].contains(&kind.trim()))
}

/// Whether the client is Docker up to 1.7, which cannot follow a `Location` without scheme and host.
pub fn needs_absolute_location(call: &Call<'_>) -> bool {
    docker_minor(call).is_some_and(|minor| minor <= 7)
}

/// The 9 of a client that is Docker 1.9.
fn docker_minor(call: &Call<'_>) -> Option<u32> {
    call.header(header::USER_AGENT)?.strip_prefix("docker/1.")?.split_once('.')?.0.parse().ok()
}

/// Answers a request for which [`is_schema1`] holds.
pub fn answer<'a>(
    legacy: &'a Legacy,
    call: &'a mut Call<'_>,
    repository: &'a RepositoryName,
    reference: &'a str,
) -> BoxFuture<'a, Answer> {
    Box::pin(async move {
        if *call.method == Method::PUT {
            put(legacy, call, repository, reference).await
        } else {
            get(legacy, call, repository, reference).await
        }
    })
}

async fn get(legacy: &Legacy, call: &Call<'_>, repository: &RepositoryName, reference: &str) -> Answer {
    call.require(repository, Action::Pull)?;
    let (stored, tag, layout) = match Reference::parse(reference).map_err(|_| Error::ManifestUnknown)? {
        // Docker 1.6 can fail on the layer that it repeats itself.
        Reference::Tag(tag) => (Reference::Tag(tag.clone()), tag, Layout::Docker18),
        Reference::Digest(digest) => {
            let (tagged, layout) = find_digest(legacy, call, repository, &digest).await?;
            (Reference::Digest(tagged.digest), tagged.tag, layout)
        }
    };
    let chain = describe(&image::find(call, repository, &stored, &PLATFORM).await?.image);
    let is_readable =
        |image: &LayerImage| ["tar", "gzip"].iter().any(|end| image.layer.media_type.ends_with(end));
    if chain.is_empty() || !chain.iter().all(is_readable) {
        return Err(malformed(
            "the image has no layers, or encrypted ones or ones with zstd, which schema 1 cannot describe: pull it \
             with a newer client",
        ));
    }
    let payload = schema1::payload(repository.as_str(), tag.as_str(), &chain, layout);
    let signed =
        schema1::sign(&payload).ok_or_else(|| Error::Internal("cannot sign a manifest".to_owned()))?;
    let mut response = reply::content(StatusCode::OK, DOCKER_SCHEMA1_SIGNED, signed.into());
    reply::set_digest(response.headers_mut(), &Digest::sha256(payload.as_bytes()));
    // A shared cache would give it to newer clients.
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// The tag whose manifest of schema 1 has this digest.
async fn find_digest(
    legacy: &Legacy,
    call: &Call<'_>,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<(Tagged, Layout), ApiError> {
    for tagged in chains::tagged(legacy, call, repository).await? {
        let key = (repository.clone(), tagged.tag.clone(), tagged.digest.clone());
        let digests = match legacy.schema1.digests.get(&key) {
            Some(digests) => digests,
            None => {
                // The trust policy applies to the one image that is then served.
                let (gate, reference) = (call.gate().for_report(), Reference::Digest(tagged.digest.clone()));
                let manifest = gate.read_manifest(&tagged.context, &reference).await?.0;
                let found = image::read_image(gate, tagged.context.clone(), manifest, &PLATFORM).await?;
                let chain = describe(&found.image);
                let payload =
                    |layout| schema1::payload(repository.as_str(), tagged.tag.as_str(), &chain, layout);
                let digests = LAYOUTS.map(|layout| Digest::sha256(payload(layout).as_bytes()));
                legacy.schema1.digests.insert(key, digests.clone());
                digests
            }
        };
        if let Some(position) = digests.iter().position(|one| one == digest) {
            return Ok((tagged, LAYOUTS[position]));
        }
    }
    let message =
        "no tag has a manifest of schema 1 with this digest: pull by tag, or with Docker 1.10 or newer";
    Err(ApiError::new(StatusCode::NOT_FOUND, ErrorCode::ManifestUnknown, message))
}

async fn put(legacy: &Legacy, call: &mut Call<'_>, repository: &RepositoryName, reference: &str) -> Answer {
    push::may_push(call, repository)?;
    let invalid = |message: String| ApiError::bad(ErrorCode::ManifestInvalid, message);
    let pushed = Pushed::read(&call.body.collect(MANIFEST_BYTES_MAX).await?);
    let Pushed { name, tag, digest, layers } = pushed.map_err(|error| invalid(error.to_string()))?;
    if name != repository.as_str() || tag != reference {
        return Err(invalid(
            "a manifest of schema 1 must be pushed to the repository and tag that it names".to_owned(),
        ));
    }
    if [header::IF_MATCH, header::IF_NONE_MATCH].iter().any(|name| call.headers.contains_key(name)) {
        return Err(malformed("a manifest of schema 1 cannot be pushed with a condition"));
    }
    let tag = Tag::parse(&tag).map_err(|error| ApiError::bad(ErrorCode::TagInvalid, error.to_string()))?;
    let (context, mut chain) = (call.context(repository), Vec::new());
    for PushedLayer { blob, json, description } in layers {
        let (layer, content) = read_layer(legacy, call, &context, &blob).await?;
        chain.push(LayerImage {
            id: description.id,
            parent: description.parent,
            json,
            layer,
            content,
            checksum: None,
        });
    }
    push::store_image(call, repository, tag, &chain).await?;
    let mut response = reply::empty(StatusCode::CREATED);
    reply::set(response.headers_mut(), header::LOCATION, &format!("/v2/{repository}/manifests/{reference}"));
    // Docker fails unless it is the digest of what it sent.
    reply::set_digest(response.headers_mut(), &digest);
    Ok(response)
}

/// The descriptor of a pushed layer and the digest of its uncompressed content, which schema 1 lacks.
async fn read_layer(
    legacy: &Legacy,
    call: &Call<'_>,
    context: &RequestContext,
    blob: &Digest,
) -> Result<(Descriptor, Digest), ApiError> {
    let mut input =
        LayerInput::open(call.gate_for_push(), context, blob).await.map_err(|error| match error {
            Error::BlobUnknown | Error::NameUnknown => {
                let message = "a layer of the manifest is not in the repository: push it first";
                ApiError::about(
                    StatusCode::BAD_REQUEST,
                    ErrorCode::ManifestBlobUnknown,
                    message,
                    blob.as_str(),
                )
            }
            other => other.into(),
        })?;
    if let Some(known) = legacy.schema1.layers.get(blob) {
        return Ok(known);
    }
    let (_permit, mut reader) = (legacy.permit(call).await, LayerReader::new(""));
    while let Some(bytes) = input.next().await? {
        reader = push::hash(call.runtime, reader, vec![bytes]).await?;
    }
    let facts = reader.finish().map_err(push::layer_error)?;
    let read = (Descriptor { digest: blob.clone(), ..facts.layer }, facts.content);
    legacy.schema1.layers.insert(blob.clone(), read.clone());
    Ok(read)
}
