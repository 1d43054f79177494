//! Lists and changes repositories and tags.

use std::collections::BTreeSet;

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::lists::{warn_if_partial, warn_if_stale};
use dockless_common::telemetry::audit::Concerns;
use dockless_common::unconfirmed;
use dockless_oci::{Digest, ErrorCode, Reference, RepositoryName, Tag};
use dockless_registry::access::Action;
use dockless_registry::{
    Completeness, Copies, Doubt, Error, Freshness, ImageSummary, Page, PullCount, Registry, RepositoryView,
    SearchTerms, TagUse,
};
use dockless_rest::operations as op;
use dockless_rest::repositories::{
    AdoptedBlob, CancelledRename, NewTag, Removed, Renamed, Repositories, SetTag, TagRow, Tags,
};
use http::Response;

use super::{BODY_BYTES_MAX, json, page, stored};

fn tag_row(view: &RepositoryView, tag: Tag, in_engine: bool) -> Result<TagRow, Error> {
    let (digest, pushed_ms, pushed_by, immutable, size, scan, vulnerabilities) = Default::default();
    let pulls = Some(PullCount::default());
    let row = TagRow {
        tag,
        digest,
        pushed_ms,
        pushed_by,
        immutable,
        size,
        pulls,
        scan,
        vulnerabilities,
        hides: false,
        in_engine,
    };
    let Some(digest) = view.tag(&row.tag)? else { return Ok(row) };
    let pushed_ms = view.tagged_since(&row.tag, &digest)?;
    Ok(TagRow { digest: Some(digest), pushed_ms, hides: in_engine, in_engine: false, ..row })
}

/// `GET repositories?q=&sort=&scope=&n=&after=`
pub(super) async fn list(call: &Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let (n, after) = page(&call.query)?;
    let terms = SearchTerms::new(call.query.get("q").unwrap_or_default());
    let is_of_node = match call.query.get("scope") {
        None | Some("" | "registry") => false,
        Some("node") => true,
        Some(_) => return Err(ApiError::bad(ErrorCode::Unsupported, "`scope` is `registry` or `node`")),
    };
    let (found, completeness) = match call.query.get("sort") {
        None | Some("" | "name") if is_of_node => {
            (stored::by_name(call, &terms, n, after).await?, Ok(Freshness::Current))
        }
        None | Some("" | "name") => {
            call.registry.contents().search(&call.caller, &terms, Some(n), after).await?.with_gap()
        }
        Some("size") => (stored::by_size(call, &terms, n, after).await?, Ok(Freshness::Current)),
        Some(_) => return Err(ApiError::bad(ErrorCode::Unsupported, "`sort` is `name` or `size`")),
    };
    let repositories = stored::repository_rows(call.registry, &found.items)?;
    checked(
        json::<op::ListRepositories>(&Repositories { repositories, next: found.next })?,
        completeness,
        terms != SearchTerms::default(),
    )
}

/// `GET repositories/<name>/tags?sort=&q=&n=&after=`
pub(super) async fn tags(
    call: &Call<'_>,
    repository: &RepositoryName,
) -> Result<Response<ResponseBody>, ApiError> {
    let (n, after) = page(&call.query)?;
    let filter = call.query.get("q").unwrap_or_default();
    let context = call.context(repository);
    let listed = match call.query.get("sort") {
        Some("pushed") => call.registry.contents().newest_tags(&context, filter, n, after).await?,
        None | Some("" | "name") if filter.is_empty() => {
            call.registry.contents().tags(&context, Some(n), after).await?
        }
        _ => {
            return Err(ApiError::bad(
                ErrorCode::Unsupported,
                "`sort` is `name` or `pushed`, and `q` needs `pushed`",
            ));
        }
    };
    let (listed, completeness) = listed.with_gap();
    let newest = (call.query.get("sort") == Some("pushed")).then_some(filter);
    let Page { items, next } =
        call.registry.contents().shown_page(&call.caller, &context, newest, listed).await?;
    let tags = if completeness.is_err() && filter.is_empty() {
        Vec::new()
    } else {
        tag_rows(call, repository, items).await?
    };
    checked(
        json::<op::ListTags>(&Tags { repository: repository.clone(), tags, next })?,
        completeness,
        !filter.is_empty(),
    )
}

/// Refuses a list that may lack entries. The results of a search get a warning instead.
pub(super) fn checked(
    mut response: Response<ResponseBody>,
    completeness: Completeness,
    is_search: bool,
) -> Result<Response<ResponseBody>, ApiError> {
    if is_search {
        warn_if_partial(response.headers_mut(), &completeness);
    } else {
        warn_if_stale(response.headers_mut(), completeness?);
    }
    Ok(response)
}

/// Describes tags that have just been listed.
async fn tag_rows(
    call: &Call<'_>,
    repository: &RepositoryName,
    tags: Vec<Tag>,
) -> Result<Vec<TagRow>, Error> {
    let contents = call.registry.contents();
    let of_engines: BTreeSet<_> =
        contents.tags_of_engines(&call.context(repository)).await.into_iter().collect();
    let (view, _) = contents.repository(repository).await?.with_gap();
    let read = move || {
        let row = |tag: Tag| {
            let in_engine = of_engines.contains(&tag);
            tag_row(&view, tag, in_engine)
        };
        tags.into_iter().map(row).collect::<Result<Vec<_>, _>>()
    };
    let mut rows = call.runtime.blocking("list of tags", read).await??;
    let images = rows.iter().filter_map(|row| row.digest.clone()).collect();
    let summaries = contents.summaries(repository, &images).await?;
    let tags = rows.iter().filter_map(|row| Some((row.tag.clone(), row.digest.clone()?))).collect();
    let mut users = call.registry.authors().of_tags(repository, tags).await?.into_iter();
    for row in &mut rows {
        let Some(digest) = &row.digest else { continue };
        (row.pushed_by, row.immutable) =
            (users.next().flatten(), is_immutable(call.registry, repository, &row.tag));
        row.pulls = Some(call.registry.pull_count(repository, Some(digest)));
        let ImageSummary { size, scan, vulnerabilities } = summaries.get(digest).cloned().unwrap_or_default();
        (row.size, row.scan, row.vulnerabilities) = (size, scan, vulnerabilities);
    }
    Ok(rows)
}

/// Whether a tag can be neither moved nor deleted. The upstream of a mirror decides about its tags.
#[must_use]
pub fn is_immutable(registry: &Registry, repository: &RepositoryName, tag: &Tag) -> bool {
    registry.settings().storage.is_immutable(repository, tag) && !registry.is_mirrored(repository)
}

/// `POST repositories/<name>/tags`
pub(super) async fn set_tag(
    call: &mut Call<'_>,
    repository: &RepositoryName,
) -> Result<Response<ResponseBody>, ApiError> {
    let bytes = call.body.collect(BODY_BYTES_MAX).await?;
    let registry = call.registry;
    let wrong = |message: String| ApiError::bad(ErrorCode::ManifestInvalid, message);
    let new: NewTag =
        serde_json::from_slice(&bytes).map_err(|error| wrong(format!("invalid request body: {error}")))?;
    registry.check_not_mirrored(repository)?;
    let source = new.from_repository.as_ref().unwrap_or(repository);
    if source != repository {
        call.require(source, Action::Pull)?;
    }
    let digest = match (new.digest, new.from) {
        (Some(digest), None) => digest,
        (None, Some(from)) if registry.is_mirrored(source) => {
            let reference = Reference::Tag(from);
            call.gate().lookup(&call.context(source), &reference, TagUse::Unmarked).await?.found()?.0
        }
        (None, Some(from)) => {
            registry.contents().lookup_stored(source, &from, TagUse::Unmarked).await?.found()?.0.digest
        }
        _ => {
            return Err(wrong(
                "set either `digest` or `from`, the manifest that the tag is to point to".to_owned(),
            ));
        }
    };
    if source != repository {
        call.gate().copy_manifest(&call.context(source), repository, &digest).await?;
    }
    let copies = registry.pusher().set_tag(repository, &new.tag, &digest).await?;
    let done = SetTag { repository: repository.clone(), tag: new.tag, digest };
    let mut response = json::<op::SetTag>(&done)?;
    if copies == Copies::OnlyHere {
        unconfirmed::mark(call, &mut response, Doubt::OneCopy, repository, Some(&done.tag), &done.digest);
    }
    Ok(response)
}

/// `POST unreserve?repository=`
pub(super) async fn unreserve(call: &mut Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let repository = super::repository(call.query.get("repository").unwrap_or_default())?;
    call.registry.unreserve(&repository).await?;
    let response = json::<op::UnreserveName>(&Removed { repository: repository.clone(), removed: true })?;
    Ok(Concerns::repository(response, repository.as_str()))
}

/// `POST rename?repository=`
pub(super) async fn rename(call: &mut Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let from = super::repository(call.query.get("repository").unwrap_or_default())?;
    let to = super::read::<op::RenameRepository>(call).await?.to;
    call.require(&from, Action::Pull)?;
    call.require(&to, Action::Push)?;
    let renamed = call.gate().rename(&call.context(&from), &call.context(&to)).await?;
    json::<op::RenameRepository>(&Renamed {
        tags: renamed.tags,
        in_bin: renamed.in_bin,
        was_done: renamed.was_done,
    })
}

/// `POST rename/cancel?repository=`
pub(super) async fn cancel_rename(call: &mut Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let from = super::repository(call.query.get("repository").unwrap_or_default())?;
    let to = super::read::<op::CancelRename>(call).await?.to;
    call.require(&from, Action::Pull)?;
    call.require(&to, Action::Push)?;
    let was_running = call.gate().cancel_rename(&from, &to).await?;
    json::<op::CancelRename>(&CancelledRename { was_running })
}

/// `POST repositories/<name>/blobs/<digest>`: takes over the file that the caller put into the store.
pub(super) async fn take_over(
    registry: &Registry,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<Response<ResponseBody>, ApiError> {
    let size = registry.uploads().take_over(repository, digest).await?.ok_or(Error::BlobUnknown)?;
    json::<op::AdoptBlob>(&AdoptedBlob { repository: repository.clone(), digest: digest.clone(), size })
}

/// Deletes a tag or manifest.
pub(super) async fn remove(
    call: &Call<'_>,
    repository: RepositoryName,
    reference: &Reference,
) -> Result<Removed, ApiError> {
    let deleter = call.registry.deleter().forced(super::is_forced(&call.query));
    deleter.delete(&call.context(&repository), reference, None).await?;
    Ok(Removed { repository, removed: true })
}

/// `DELETE repositories/<name>/blobs/<digest>`
pub(super) async fn remove_blob(
    registry: &Registry,
    repository: RepositoryName,
    digest: &Digest,
) -> Result<Response<ResponseBody>, ApiError> {
    registry.deleter().delete_blob(&repository, digest).await?;
    json::<op::DeleteBlob>(&Removed { repository, removed: true })
}
