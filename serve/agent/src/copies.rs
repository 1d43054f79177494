//! Serves the agent's copies, which come from its own store, from other agents or from their registry. Callers have
//! been checked.

use dockless_common::call::Call;
use dockless_common::{reply, unconfirmed};
use dockless_oci::endpoint::Endpoint;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_registry::{Doubt, Registry, TagUse};
use http::{HeaderMap, HeaderValue, header};

use crate::Answer;

/// The manifests of a layer that are looked at. With more, its registry is asked, or the layer refused during an outage.
const PARENTS_MAX: usize = 64;

/// From a layer to its manifest, and from there to an index.
pub(crate) const DEPTH_MAX: usize = 2;

/// What the names of the copies of the cluster's repositories begin with.
pub(crate) const CLUSTER_PREFIX: &str = "cluster/";

pub(crate) fn is_of_cluster(copy: &RepositoryName) -> bool {
    copy.as_str().starts_with(CLUSTER_PREFIX)
}

/// Answers a read of `endpoint` from the repository `copy`.
pub(crate) async fn serve(call: &mut Call<'_>, endpoint: &Endpoint, copy: &RepositoryName) -> Answer {
    dockless_v2::answer_resolved(call, endpoint, copy).await
}

/// As [`serve`], where it is known which digest the request means.
pub(crate) async fn serve_digest(
    call: &mut Call<'_>,
    endpoint: &Endpoint,
    copy: &RepositoryName,
    digest: &Digest,
) -> Answer {
    if tag(endpoint).is_none() {
        return serve(call, endpoint, copy).await;
    }
    let exact = Endpoint::Manifest { repository: copy.clone(), reference: digest.to_string() };
    let mut response = serve(call, &exact, copy).await?;
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    Ok(response)
}

/// As [`serve_digest`], while the registry does not say whether a tag has moved.
pub(crate) async fn serve_stale(
    call: &mut Call<'_>,
    endpoint: &Endpoint,
    copy: &RepositoryName,
    digest: &Digest,
) -> Answer {
    let mut response = serve_digest(call, endpoint, copy, digest).await?;
    if let Some(tag) = tag(endpoint) {
        unconfirmed::mark(call, &mut response, Doubt::Upstream, copy, Some(&tag), digest);
    }
    Ok(response)
}

/// The tag that a request names.
pub(crate) fn tag(endpoint: &Endpoint) -> Option<Tag> {
    let Endpoint::Manifest { reference, .. } = endpoint else { return None };
    match Reference::parse(reference).ok()? {
        Reference::Tag(tag) => Some(tag),
        Reference::Digest(_) => None,
    }
}

/// The digest that a request means: the one in it, or that of the agent's copy of its tag.
pub(crate) fn digest(call: &Call<'_>, endpoint: &Endpoint, copy: &RepositoryName) -> Option<Digest> {
    match (tag(endpoint), endpoint) {
        (Some(tag), _) => call.registry.stored().view().ok()?.tag(copy, &tag).ok()?,
        (None, Endpoint::Manifest { reference: digest, .. } | Endpoint::Blob { digest, .. }) => {
            Digest::parse(digest).ok()
        }
        _ => None,
    }
}

/// The digest of the content of a response.
pub(crate) fn digest_in(headers: &HeaderMap) -> Option<Digest> {
    Digest::parse(headers.get(reply::DOCKER_CONTENT_DIGEST)?.to_str().ok()?).ok()
}

/// The cached manifests that reference a blob or manifest.
pub(crate) fn parents(registry: &Registry, copy: &RepositoryName, digest: &Digest) -> Vec<Digest> {
    let view = registry.stored().view().ok();
    view.and_then(|view| view.referencing(copy, digest, PARENTS_MAX).ok()).unwrap_or_default()
}

/// Content itself, and then the cached manifests that lead to it.
pub(crate) fn with_ancestors(
    registry: &Registry,
    copy: &RepositoryName,
    digest: &Digest,
) -> impl Iterator<Item = Digest> {
    let mut level = vec![digest.clone()];
    (0..=DEPTH_MAX).flat_map(move |depth| {
        if depth > 0 {
            level = level.iter().flat_map(|digest| parents(registry, copy, digest)).collect();
        }
        level.clone()
    })
}

/// Makes the copy of a tag follow its registry, which deletes the copy if the tag is gone there.
pub(crate) async fn update_tag(registry: &Registry, copy: &RepositoryName, tag: Tag) {
    let name = Reference::Tag(tag);
    let lookup = registry.contents().lookup(copy, &name, TagUse::Write, |_| std::future::ready(Ok(())));
    // The next request for the tag tries again.
    let _verdict = Box::pin(lookup).await;
}
