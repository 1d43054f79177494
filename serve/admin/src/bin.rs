//! The bin: lists deleted images, restores them, and purges them.

use std::collections::BTreeSet;

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::lists::warn_if_partial;
use dockless_oci::{Digest, ErrorCode, Reference, RepositoryName};
use dockless_registry::access::Action;
use dockless_registry::gc::remains::{Elsewhere, HOLDERS_MAX, Holder};
use dockless_registry::{BinCursor, BinScope, Deletions, Error};
use dockless_rest::bin::{
    BinPage, DeletedImage, ExposedContent, OmittedFromPurge, Purged, Restore, Restored, SharedContent, cut,
};
use dockless_rest::operations as op;
use http::{Response, StatusCode};

use super::{json, page, read, repository};

fn row(image: dockless_registry::DeletedImage) -> DeletedImage {
    let dockless_registry::DeletedImage { repository, tag, digest, pushed_ms, deleted_ms, until_ms } = image;
    DeletedImage { repository, tag, digest, pushed_ms, deleted_ms, until_ms, deleted_by: None }
}

fn rows(images: Vec<dockless_registry::DeletedImage>) -> Vec<DeletedImage> {
    images.into_iter().map(row).collect()
}

/// `GET bin?repository=&n=&after=`
pub(super) async fn answer_list(call: &Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let listed = Box::pin(list(call, page(&call.query)?.0)).await?;
    let mut response = json::<op::ListBin>(&listed)?;
    if !listed.missing.is_empty() {
        warn_if_partial(response.headers_mut(), &Err(Error::Unavailable(listed.missing.join("; "))));
    }
    Ok(response)
}

/// Up to `n` of the deleted images that the query selects and the caller could restore.
pub async fn list(call: &Call<'_>, n: usize) -> Result<BinPage, ApiError> {
    let named = call.query.get("repository").filter(|name| !name.is_empty()).map(repository).transpose()?;
    let after = page(&call.query)?.1.map(|text| {
        BinCursor::parse(text).ok_or_else(|| {
            ApiError::bad(ErrorCode::Unsupported, "`after` must be the `next` of the previous page")
        })
    });
    let after = after.transpose()?;
    let is_visible = |name: &RepositoryName| call.registry.contents().shows_deleted(&call.caller, name);
    let (bin, scope) = (call.registry.bin(), named.map_or(BinScope::All, BinScope::Repository));
    let (found, next) = bin.page(&scope, &is_visible, after, n).await?;
    let users = bin.deleted_by(&found.images).await?;
    let images = found.images.into_iter().zip(users);
    Ok(BinPage {
        images: images.map(|(image, deleted_by)| DeletedImage { deleted_by, ..row(image) }).collect(),
        next,
        missing: shown(call, found.missing),
    })
}

/// The names of members are for those who may see the state.
fn shown(call: &Call<'_>, missing: Vec<String>) -> Vec<String> {
    if call.may_see_state() {
        missing
    } else {
        vec!["a member: it has not answered".to_owned(); missing.len()]
    }
}

fn reference(image: Option<&str>) -> Result<Option<Reference>, ApiError> {
    let parsed = image.map(Reference::parse).transpose();
    parsed.map_err(|error| ApiError::bad(ErrorCode::ManifestInvalid, error.to_string()))
}

/// Says what the bin lacks, instead of what the repository does.
fn refusal(error: Error, repository: &RepositoryName, image: Option<&Reference>) -> ApiError {
    if error != Error::ManifestUnknown {
        return error.into();
    }
    let message = match image {
        Some(image) => format!("the bin of {repository} has no image {image} that matches"),
        None => format!("the bin of {repository} has no such deletion"),
    };
    ApiError::new(StatusCode::NOT_FOUND, ErrorCode::ManifestUnknown, message)
}

/// `POST bin/restore?repository=`
pub(super) async fn answer_restore(call: &mut Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let name = repository(call.query.get("repository").unwrap_or_default())?;
    let request = read::<op::RestoreImages>(call).await?;
    json::<op::RestoreImages>(&Box::pin(restore(call, &name, request)).await?)
}

/// Restores images for a caller who may push to the repository.
pub async fn restore(
    call: &Call<'_>,
    repository: &RepositoryName,
    Restore { image, deleted_ms, within_ms }: Restore,
) -> Result<Restored, ApiError> {
    let deletions = match (deleted_ms, within_ms) {
        (None, None) => Deletions::Latest,
        (Some(deleted_ms), None) => Deletions::At(deleted_ms),
        (None, Some(within_ms)) => Deletions::Since(call.runtime.clock.unix_ms().saturating_sub(within_ms)),
        (Some(_), Some(_)) => {
            return Err(ApiError::bad(ErrorCode::Unsupported, "set either `deleted_ms` or `within_ms`"));
        }
    };
    call.registry.check_not_mirrored(repository)?;
    let (image, context) = (reference(image.as_deref())?, call.context(repository));
    let done = call.registry.bin().restore(&context, image.as_ref(), deletions).await;
    let done = done.map_err(|error| refusal(error, repository, image.as_ref()))?;
    let mut result = Restored::default();
    result.add(Restored {
        restored: rows(done.images),
        replaced: rows(done.replaced),
        lost: rows(done.lost),
        expiring: done.expiring.iter().map(|tag| format!("{repository}:{tag}")).collect(),
        others: done.others as u64,
        ..Restored::default()
    });
    Ok(result)
}

/// `POST bin/purge?repository=`
pub(super) async fn purge(call: &mut Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let name = repository(call.query.get("repository").unwrap_or_default())?;
    let image = reference(read::<op::PurgeImages>(call).await?.image.as_deref())?;
    let done = call.registry.bin().purge(&name, image.as_ref()).await;
    let done = done.map_err(|error| refusal(error, &name, image.as_ref()))?;
    json::<op::PurgeImages>(&result_of_purge(call, &name, done))
}

fn result_of_purge(call: &Call<'_>, repository: &RepositoryName, done: dockless_registry::Purged) -> Purged {
    // A client decides by the items that it gets, so the images that stay come first in both lists.
    let mut purged = rows(done.images);
    purged.sort_by_key(|image| !done.kept.contains_key(&image.digest));
    let omitted_images = cut(&mut purged);
    let images = BTreeSet::from_iter(purged.iter().map(|image| &image.digest));
    let mut kept = Vec::from_iter(done.kept.keys().cloned());
    kept.sort_by_key(|digest| (!images.contains(digest), !done.exposed.contains_key(digest)));
    let mut exposed =
        Vec::from_iter(done.exposed.into_iter().map(|(digest, image)| ExposedContent { digest, image }));
    let [mut pending_caches, mut absent_caches] = [done.caches.pending, done.caches.absent].map(|caches| {
        let unnamed = "an agent or guest: it has not confirmed it".to_owned();
        if call.may_see_state() { caches } else { vec![unnamed; caches.len()] }
    });
    let omitted = OmittedFromPurge {
        purged: omitted_images,
        kept: cut(&mut kept),
        exposed: cut(&mut exposed),
        pending_caches: cut(&mut pending_caches),
        absent_caches: cut(&mut absent_caches),
    };
    let shared = kept.iter().filter_map(|digest| shared(call, repository, digest, done.kept.get(digest)?));
    Purged {
        shared: shared.collect(),
        purged,
        bytes: done.bytes,
        kept,
        keeps_all_layers: done.keeps_all_layers,
        exposed,
        missing: shown(call, done.missing),
        pending_caches,
        absent_caches,
        running: crate::running::runs_on(call, done.machines),
        omitted,
    }
}

/// Names the holders that the caller may know of. `None` if neither a tag nor another repository has the content.
fn shared(
    call: &Call<'_>,
    repository: &RepositoryName,
    digest: &Digest,
    holders: &BTreeSet<Holder>,
) -> Option<SharedContent> {
    let mut images = Vec::new();
    let mut has_more = false;
    for holder in holders {
        let place = match holder {
            Holder::Tag(tag) => Some(Elsewhere { repository: repository.clone(), tag: Some(tag.clone()) }),
            Holder::Copy(place) | Holder::OtherRepository(place) => place.clone(),
            Holder::Image(_) | Holder::Unknown => continue,
        };
        match place {
            Some(Elsewhere { repository, tag: Some(tag) })
                if call.caller.has_permission(&repository, Action::Pull) =>
            {
                images.push(format!("{repository}:{tag}"));
            }
            Some(Elsewhere { repository, tag: None })
                if call.registry.contents().shows_deleted(&call.caller, &repository) =>
            {
                images.push(repository.to_string());
            }
            _ => has_more = true,
        }
    }
    // A member may have a layer without the tagged manifest that another member has.
    let tagged =
        BTreeSet::from_iter(images.iter().filter_map(|name| Some(name.split_once(':')?.0.to_owned())));
    images.retain(|name| !tagged.contains(name));
    has_more |= images.len() >= HOLDERS_MAX;
    images.truncate(HOLDERS_MAX);
    (has_more || !images.is_empty()).then(|| SharedContent { digest: digest.clone(), images, has_more })
}
