//! The overview of a repository: its size, its use, who can pull from it, and its current image.

use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::{Reference, RepositoryName, Tag};
use dockless_registry::Error;
use dockless_registry::kind::describing_tag;
use dockless_rest::repositories::Overview;
use dockless_runtime::BoxFuture;

use crate::inspect::details;

/// The newest tags among which one of an image is sought. The others are signatures.
const TAGS_MAX: usize = 50;

/// `GET overview?repository=`
pub fn overview<'a>(
    call: &'a Call<'_>,
    repository: &'a RepositoryName,
) -> BoxFuture<'a, Result<Overview, ApiError>> {
    Box::pin(async move {
        let newest = call.registry.newest_tags(&call.context(repository), "", TAGS_MAX, None).await?.items;
        let view = call.registry.snapshot()?;
        let usage = view.usage(repository).map_err(Error::from)?;
        let digest_of = |tag: &Tag| view.tag(repository, tag).ok().flatten();
        let tag = describing_tag(&view, repository, &newest)?;
        // Looking at an image of a source may cost an export or a download.
        let held = tag
            .as_ref()
            .and_then(digest_of)
            .filter(|one| view.manifest_head(repository, one).is_ok_and(|head| head.is_some()));
        drop(view);
        let current = match held {
            Some(digest) => Some(Box::pin(details(call, repository, &Reference::Digest(digest))).await?),
            None => None,
        };
        Ok(Overview {
            repository: repository.clone(),
            tags: usage.tags,
            manifests: usage.manifests,
            bytes: usage.bytes,
            pulls: call.registry.pull_count(repository, None),
            audience: call.access.audience(&call.caller, repository).await,
            tag,
            current,
        })
    })
}
