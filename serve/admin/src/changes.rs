//! The latest pushes and deletions, and the history of a tag.

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::{ErrorCode, RepositoryName, Tag};
use dockless_registry::{Error, PastChange};
use dockless_rest::activity::{Change, ChangeAction, Changes, History};
use dockless_rest::operations as op;
use dockless_runtime::BoxFuture;
use http::Response;

use super::{json, page};

/// `GET changes?n=&after=`, newest first.
pub(super) async fn changes(call: &Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let (n, after) = page(&call.query)?;
    let page = call.registry.stored().changes(&call.caller, n, before(after)?).await?;
    let next = page.next.map(|next| next.to_string());
    json::<op::ListChanges>(&Changes {
        changes: page.changes.into_iter().map(|change| row(call, change)).collect(),
        next,
    })
}

/// The images that a tag has named. The caller may pull from the repository.
pub fn history<'a>(
    call: &'a Call<'_>,
    repository: &'a RepositoryName,
    tag: &'a Tag,
) -> BoxFuture<'a, Result<History, ApiError>> {
    Box::pin(async move {
        let contents = call.registry.contents();
        let mut images = Vec::new();
        for image in contents.tag_history(repository, tag).await? {
            let is_shown = match image.until_ms {
                None => true,
                // The tag itself was deleted.
                Some(_) if images.is_empty() => contents.shows_deleted(&call.caller, repository),
                Some(_) => contents.shows_image(&call.caller, repository, &image.digest)?,
            };
            if is_shown {
                images.push(image);
            }
        }
        let authors = call.registry.authors();
        let latest = images.first_mut().ok_or(Error::ManifestUnknown)?;
        if let (Some(since_ms), Some(_)) = (latest.since_ms, latest.until_ms) {
            latest.deleted_by = authors.of_deletion(repository, tag, since_ms).await?;
        }
        let pushes = images.iter().map(|image| (tag.clone(), image.digest.clone())).collect();
        for (user, image) in authors.of_tags(repository, pushes).await?.into_iter().zip(&mut images) {
            image.pushed_by = user;
        }
        Ok(History { repository: repository.clone(), tag: tag.clone(), images })
    })
}

/// Parses the `next` of the previous page.
pub fn before(after: Option<&str>) -> Result<Option<u64>, ApiError> {
    let bad = |_| ApiError::bad(ErrorCode::Unsupported, "`after` must be the `next` of the previous page");
    after.map(|text| text.parse().map_err(bad)).transpose()
}

fn row(call: &Call<'_>, PastChange { at_ms, change, user }: PastChange) -> Change {
    let cached = call.registry.is_mirrored_by_any(&change.repository);
    let action = if change.deleted { ChangeAction::Delete } else { ChangeAction::Push };
    Change {
        at_ms,
        action,
        repository: change.repository,
        tag: change.tag,
        digest: change.digest,
        user,
        cached,
    }
}
