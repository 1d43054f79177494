//! Finds images by their V1 ids, which only the images of a repository give.

use std::sync::{Arc, LazyLock};

use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::{Digest, ErrorCode, Platform, Reference, RepositoryName, Tag};
use dockless_registry::access::Action;
use dockless_registry::{ClientInfo, Error, PAGE_ITEMS_MAX, RequestContext, TagUse};
use dockless_runtime::{BoxFuture, Lru};
use dockless_v2::meant;
use http::StatusCode;

use super::session::Push;
use crate::Legacy;
use crate::formats::docker_v1::{ImageId, LayerImage, PushStage, describe, ids};
use crate::image::{self, StoredImage, is_absence};

/// V1 knows no platforms: there was only this one.
pub(super) static PLATFORM: LazyLock<Platform> = LazyLock::new(|| image::platform("linux", "amd64"));

/// Manifests whose ids are remembered. An image of 20 layers takes 700 bytes.
const CHAINS_MAX: usize = 20_000;

/// The ids of images by the digest of the tagged manifest; none for other artifacts.
pub(crate) struct Chains(Lru<Digest, Arc<[ImageId]>>);

impl Default for Chains {
    fn default() -> Self {
        Self(Lru::new(CHAINS_MAX))
    }
}

/// A tag and its image.
pub(super) struct Tagged {
    pub(super) tag: Tag,
    /// Its manifest or index.
    pub(super) digest: Digest,
    /// The ids of its layers, the lowest first; never empty.
    pub(super) ids: Arc<[ImageId]>,
    pub(super) context: RequestContext,
}

/// The tags of container images in a repository that the caller may pull from.
pub(super) async fn tagged(
    legacy: &Legacy,
    call: &Call<'_>,
    repository: &RepositoryName,
) -> Result<Vec<Tagged>, ApiError> {
    call.require(repository, Action::Pull)?;
    let registry = call.registry;
    let read = |context: RequestContext| -> BoxFuture<'_, _> {
        Box::pin(async move {
            // The tags of a mirrored registry can be thousands, which would all be fetched.
            let page = if registry.is_mirrored(&context.repository) {
                (
                    registry
                        .contents()
                        .repository(&context.repository)
                        .await?
                        .complete()?
                        .0
                        .first_tags(PAGE_ITEMS_MAX)?,
                    false,
                )
            } else {
                let (page, _) = registry.contents().tags(&context, None, None).await?.complete()?;
                (page.items, page.next.is_some())
            };
            Ok((page, context))
        })
    };
    let ((tags, more), context) = meant::read(call, repository, None, read).await?;
    if more {
        let message = format!(
            "the repository has more than {PAGE_ITEMS_MAX} tags, which this old protocol cannot list: pull it over /v2"
        );
        return Err(ApiError::new(StatusCode::BAD_REQUEST, ErrorCode::Unsupported, message));
    }
    let tags = registry.contents().shown_tags(&call.caller, &context.repository, tags)?;
    let mut found = Vec::new();
    let listed = registry.contents().repository(&context.repository).await?;
    let view = registry.contents().confirmed(listed, TagUse::Unmarked)?;
    let known = tags.iter().map(|tag| view.tag(tag)).collect::<Result<Vec<_>, _>>()?;
    drop(view);
    for (tag, known) in tags.into_iter().zip(known) {
        match chain_of(legacy, call, &context, &tag, known).await {
            Ok((digest, ids)) if !ids.is_empty() => {
                found.push(Tagged { tag, digest, ids, context: context.clone() });
            }
            Ok(_) => {}
            // Others may be complete.
            Err(error) if is_absence(&error) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(found)
}

/// As [`tagged`], for a push: a repository that does not exist yet, or whose images the caller may not pull, has none.
pub(super) async fn known_to_pusher(
    legacy: &Legacy,
    call: &Call<'_>,
    repository: &RepositoryName,
) -> Result<Vec<Tagged>, ApiError> {
    if !call.caller.may(repository, Action::Pull) {
        return Ok(Vec::new());
    }
    match tagged(legacy, call, repository).await {
        Err(error) if error.status == StatusCode::NOT_FOUND => Ok(Vec::new()),
        tagged => tagged,
    }
}

async fn chain_of(
    legacy: &Legacy,
    call: &Call<'_>,
    context: &RequestContext,
    tag: &Tag,
    known: Option<Digest>,
) -> Result<(Digest, Arc<[ImageId]>), Error> {
    if let Some(digest) = known
        && let Some(ids) = legacy.chains.0.get(&digest)
    {
        return Ok((digest, ids));
    }
    // Tags are listed whether or not the trust policy serves their images, as in `/v2`.
    let gate = call.gate().for_report();
    let manifest = gate.read_manifest(context, &Reference::Tag(tag.clone())).await?.0;
    let digest = manifest.digest.clone();
    if let Some(ids) = legacy.chains.0.get(&digest) {
        return Ok((digest, ids));
    }
    let ids: Arc<[ImageId]> = match image::read_image(gate, context.clone(), manifest, &PLATFORM).await {
        Ok(found) => ids(&describe(&found.image)).into(),
        // Not an image, or not for this platform.
        Err(error) if error.status == StatusCode::NOT_FOUND => Arc::new([]),
        Err(error) => {
            tracing::debug!(%tag, ?error, "cannot convert an image for the V1 protocol; its tag is not listed");
            return Err(Error::ManifestUnknown);
        }
    };
    legacy.chains.0.insert(digest.clone(), ids.clone());
    Ok((digest, ids))
}

/// The image of a tag with its ids, and its description by layer.
pub(super) async fn read(call: &Call<'_>, tagged: &Tagged) -> Result<Vec<LayerImage>, ApiError> {
    let reference = Reference::Digest(tagged.digest.clone());
    let manifest = call.gate().manifest(&tagged.context, &reference, ClientInfo::default()).await?.0;
    let found: StoredImage =
        image::read_image(call.gate(), tagged.context.clone(), manifest, &PLATFORM).await?;
    Ok(describe(&found.image))
}

/// An image with those below it, itself first: from the repository, or from the caller's own unfinished push. `None` if
/// there is none.
pub(super) async fn find(
    legacy: &Legacy,
    call: &Call<'_>,
    repository: &RepositoryName,
    id: ImageId,
) -> Result<Option<Vec<LayerImage>>, ApiError> {
    let mut chain = Vec::new();
    let mut next = Some(id);
    if call.caller.may(repository, Action::Push) {
        let push = Push::of(call, repository);
        while let Some(id) = next
            && let PushStage::Complete(image) = push.progress(id)?
        {
            // Concurrent requests can make two images each other's parents.
            if chain.iter().any(|above: &LayerImage| above.id == id) {
                return Ok(None);
            }
            next = image.parent;
            chain.push(*image);
        }
    }
    let Some(id) = next else { return Ok(Some(chain)) };
    let tagged = known_to_pusher(legacy, call, repository).await?;
    let Some(holder) = tagged.iter().find(|tagged| tagged.ids.contains(&id)) else { return Ok(None) };
    let below = read(call, holder).await?.into_iter().rev().skip_while(|image| image.id != id);
    chain.extend(below);
    Ok(Some(chain))
}
