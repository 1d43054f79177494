//! The overview of a repository: its size, its use, who can pull from it, and its current image.

use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_registry::Completeness;
use dockless_rest::repositories::Overview;
use dockless_runtime::BoxFuture;
use http::StatusCode;

use crate::inspect::details;

/// The newest tags among which one of an image is sought. The others are signatures.
const TAGS_MAX: usize = 50;

/// `GET overview?repository=`
pub fn overview<'a>(
    call: &'a Call<'_>,
    repository: &'a RepositoryName,
) -> BoxFuture<'a, Result<(Overview, Completeness), ApiError>> {
    Box::pin(async move {
        let (contents, context) = (call.registry.contents(), call.context(repository));
        let (newest, _) = contents.newest_tags(&context, "", TAGS_MAX, None).await?.with_gap();
        let (view, mut completeness) = contents.repository(repository).await?.with_gap();
        let (tags, tag) = (view.tag_count()?, view.describing_tag(&newest.items)?);
        // Looking at an image of an engine or an upstream registry may cost an export or a download.
        let is_cheap = |digest: &Digest| {
            !call.registry.is_mirrored(repository)
                || view.is_here(ReferenceKind::Manifest, digest) == Ok(true)
        };
        let image = tag.as_ref().map(|tag| view.tag(tag)).transpose()?.flatten().filter(is_cheap);
        drop(view);
        let (size, of_size) = contents.size(repository).await?.with_gap();
        completeness = of_size.and(completeness);
        let current = match image {
            Some(digest) => match Box::pin(details(call, repository, &Reference::Digest(digest))).await {
                Ok((details, of_image)) => {
                    completeness = of_image.and(completeness);
                    Some(details)
                }
                // Its holders are away, or the tag has just been deleted.
                Err(error) if completeness.is_err() || error.status == StatusCode::NOT_FOUND => None,
                Err(error) => return Err(error),
            },
            None => None,
        };
        let overview = Overview {
            repository: repository.clone(),
            tags,
            manifests: size.manifests,
            bytes: size.bytes,
            pulls: call.registry.pull_count(repository, None),
            audience: call.access.audience(&call.caller, repository).await,
            tag,
            current,
        };
        Ok((overview, completeness))
    })
}
