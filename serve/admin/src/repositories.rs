//! Lists and changes repositories and tags, and reports disk usage.

use std::collections::BTreeSet;

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::lists::{warn_if_partial, warn_if_stale};
use dockless_common::query::Query;
use dockless_meta::{Usage, View};
use dockless_oci::{Digest, ErrorCode, Reference, RepositoryName, Tag};
use dockless_registry::access::Action;
use dockless_registry::{Error, ListCheck, ListOf, PullCount, Registry, SearchTerms};
use dockless_rest::repositories::{
    AdoptedBlob, NewTag, NodeUsage, Removed, Repositories, RepositoryRow, SetTag, TagRow, Tags, Totals,
    Usage as DiskUsage,
};
use http::Response;

use super::image_size::image_size;
use super::{Item, json, page};

/// The largest request body: names and digests.
const BODY_BYTES_MAX: usize = 64 << 10;

/// Reads the usage of a repository.
pub fn repository_row(name: &RepositoryName, view: &View) -> Result<RepositoryRow, Error> {
    let held = view.repository_exists(name)?;
    let Usage { manifests, tags, blobs, bytes } = view.usage(name)?;
    Ok(RepositoryRow { name: name.clone(), held, manifests, tags, blobs, bytes })
}

fn tag_row(view: &View, repository: &RepositoryName, tag: Tag, hides: bool) -> Result<TagRow, Error> {
    let (digest, pushed_ms, size, scan, vulnerabilities) = Default::default();
    let pulls = Some(PullCount::default());
    let row = TagRow { tag, digest, pushed_ms, size, pulls, scan, vulnerabilities, hides: false };
    let Some(digest) = view.tag(repository, &row.tag)? else { return Ok(row) };
    let pushed_ms = view.tagged_since(repository, &row.tag, &digest)?;
    let size = image_size(view, repository, &digest)?;
    Ok(TagRow { digest: Some(digest), pushed_ms, size, hides, ..row })
}

/// `GET repositories?q=&sort=&n=&after=`
pub(super) async fn list(call: &Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let (n, after) = page(&call.query)?;
    let terms = SearchTerms::new(call.query.get("q").unwrap_or_default());
    let check = call.registry.check_catalog(&call.caller).await;
    let found = match call.query.get("sort") {
        None | Some("" | "name") => call.registry.search(&call.caller, &terms, Some(n), after).await?,
        Some("size") => call.registry.largest(&call.caller, &terms, n, after).await?,
        Some(_) => return Err(ApiError::bad(ErrorCode::Unsupported, "`sort` is `name` or `size`")),
    };
    let view = call.registry.snapshot()?;
    let rows: Vec<_> =
        found.items.iter().map(|name| repository_row(name, &view)).collect::<Result<_, _>>()?;
    checked(
        json(&Repositories { repositories: rows, next: found.next })?,
        check,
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
    let order = match call.query.get("sort") {
        Some("pushed") => TagOrder::Newest { filter },
        None | Some("" | "name") if filter.is_empty() => TagOrder::Name,
        _ => {
            return Err(ApiError::bad(
                ErrorCode::Unsupported,
                "`sort` is `name` or `pushed`, and `q` needs `pushed`",
            ));
        }
    };
    let check = call.registry.check_list(ListOf::Tags(repository.clone())).await;
    let (tags, next) = tag_rows(call, repository, &check, order, n, after).await?;
    checked(json(&Tags { repository: repository.clone(), tags, next })?, check, !filter.is_empty())
}

/// Refuses a list that may lack entries. The results of a search get a warning instead.
fn checked(
    mut response: Response<ResponseBody>,
    check: ListCheck,
    is_search: bool,
) -> Result<Response<ResponseBody>, ApiError> {
    if is_search {
        warn_if_partial(response.headers_mut(), &check.finish());
    } else {
        warn_if_stale(response.headers_mut(), check.finish()?);
    }
    Ok(response)
}

/// How tags are listed.
#[derive(Clone, Copy)]
pub enum TagOrder<'a> {
    /// In byte order.
    Name,
    /// The newest first.
    Newest {
        /// Text that they must have.
        filter: &'a str,
    },
}

/// One page of the tags of a repository, and where the next one begins.
pub async fn tag_rows(
    call: &Call<'_>,
    repository: &RepositoryName,
    check: &ListCheck,
    order: TagOrder<'_>,
    n: usize,
    after: Option<&str>,
) -> Result<(Vec<TagRow>, Option<String>), ApiError> {
    let context = call.context(repository);
    let page = match order {
        TagOrder::Name => call.registry.tags(&context, Some(n), after).await,
        TagOrder::Newest { filter } => call.registry.newest_tags(&context, filter, n, after).await,
    };
    let page = check.unless_behind(page)?;
    let elsewhere: BTreeSet<_> = call.registry.tags_of_engines(&context).await.into_iter().collect();
    let (view, name) = (call.registry.snapshot()?, repository.clone());
    let rows = move || {
        let row = |tag: Tag| {
            let hides = elsewhere.contains(&tag);
            tag_row(&view, &name, tag, hides)
        };
        page.items.into_iter().map(row).collect::<Result<Vec<_>, _>>()
    };
    let mut rows = call.runtime.blocking("list of tags", rows).await.map_err(Error::from)??;
    for row in &mut rows {
        let Some(digest) = &row.digest else { continue };
        row.pulls = Some(call.registry.pull_count(repository, Some(digest)));
        // Other members are not asked for the manifest.
        if call.registry.snapshot()?.manifest_head(repository, digest).map_err(Error::from)?.is_some() {
            match Box::pin(call.registry.scan_summary(&context, digest)).await {
                Ok(summary) => (row.scan, row.vulnerabilities) = (summary.state, summary.vulnerabilities),
                Err(Error::ManifestUnknown) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok((rows, page.next))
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
        (None, Some(from)) => {
            let reference = Reference::Tag(from.clone());
            registry.refresh(source, &reference).await?;
            if registry.is_mirrored(source) {
                call.gate().for_report().look_up(&call.context(source), &reference).await?.0.digest
            } else {
                registry.snapshot()?.tag(source, &from).map_err(Error::from)?.ok_or(Error::ManifestUnknown)?
            }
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
    registry.set_tag(repository, &new.tag, &digest).await?;
    json(&SetTag { repository: repository.clone(), tag: new.tag, digest })
}

/// `POST repositories/<name>/blobs/<digest>`: takes over the file that the caller put into the store.
pub(super) async fn take_over(
    registry: &Registry,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<Response<ResponseBody>, ApiError> {
    let size = registry.take_over(repository, digest).await?.ok_or(Error::BlobUnknown)?;
    json(&AdoptedBlob { repository: repository.clone(), digest: digest.clone(), size })
}

/// `DELETE repositories/<name>/{manifests,tags,blobs}/<x>`
pub(super) async fn remove(
    call: &Call<'_>,
    repository: &RepositoryName,
    item: Item,
) -> Result<Response<ResponseBody>, ApiError> {
    match &item {
        Item::Named(reference) => call.registry.delete(&call.context(repository), reference, None).await?,
        Item::Blob(digest) => call.registry.delete_blob(repository, digest).await?,
    }
    json(&Removed { repository: repository.clone(), removed: true })
}

/// `GET usage[?repository=]`
pub(super) fn usage(registry: &Registry, query: &Query) -> Result<Response<ResponseBody>, ApiError> {
    let view = registry.snapshot()?;
    if let Some(name) = query.get("repository") {
        let repository = super::repository(name)?;
        if !view.repository_exists(&repository).map_err(Error::from)? {
            return Err(Error::NameUnknown.into());
        }
        return json(&DiskUsage::Repository(repository_row(&repository, &view)?));
    }
    let all = view.totals().map_err(Error::from)?;
    let totals = Totals {
        repositories: all.repositories,
        manifests: all.manifests,
        tags: all.tags,
        blobs: all.blobs,
        bytes: all.bytes,
    };
    json(&DiskUsage::Node(NodeUsage { totals, orphans: all.orphans }))
}
