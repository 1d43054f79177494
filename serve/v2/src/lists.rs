//! Paginated lists of tags and repositories.

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::lists::{note_one_of_two, warn_if_stale};
use dockless_common::reply;
use dockless_oci::{RepositoryName, Tag};
use dockless_registry::access::Action;
use dockless_registry::{Caller, Error, Freshness, Page, Registry, RequestContext, SearchTerms};
use dockless_runtime::BoxFuture;
use http::{Response, StatusCode, header};
use serde::Serialize;

use super::{Answer, meant};

#[derive(Serialize)]
struct TagList<'a> {
    name: &'a str,
    tags: &'a [String],
}

#[derive(Serialize)]
struct Catalog<'a> {
    repositories: &'a [String],
}

/// `GET /v2/<name>/tags/list`
pub(super) async fn tags(call: &Call<'_>, repository: &RepositoryName) -> Answer {
    call.require(repository, Action::Pull)?;
    let (n, last, registry) = (call.query.page_size()?, call.query.get("last"), call.registry);
    let caller = &call.caller;
    let read = |context: RequestContext| -> BoxFuture<'_, _> {
        Box::pin(async move { read_tags(registry, caller, &context, n, last).await })
    };
    let (page, freshness) = meant::read(call, repository, None, read).await?;
    Ok(tag_page(call, repository, &page, freshness))
}

/// A page of tags, unless some may be missing.
pub(super) async fn read_tags(
    registry: &Registry,
    caller: &Caller,
    context: &RequestContext,
    n: Option<usize>,
    last: Option<&str>,
) -> Result<(Page<Tag>, Freshness), Error> {
    let contents = registry.contents();
    let (page, freshness) = contents.all_tags(context, n, last).await?.complete()?;
    Ok((contents.shown_page(caller, context, None, page).await?, freshness))
}

/// The response with a page of tags.
pub fn tag_page(
    call: &Call<'_>,
    repository: &RepositoryName,
    page: &Page<Tag>,
    freshness: Freshness,
) -> Response<ResponseBody> {
    let tags: Vec<String> = page.items.iter().map(ToString::to_string).collect();
    let body = json(&TagList { name: repository.as_str(), tags: &tags });
    page_response(call, &format!("/v2/{repository}/tags/list"), body, page.next.as_deref(), freshness)
}

/// `GET /v2/_catalog`
pub(super) async fn catalog(call: &Call<'_>) -> Answer {
    call.require_list()?;
    let (terms, n, last) = (SearchTerms::default(), call.query.page_size()?, call.query.get("last"));
    let (mut page, freshness) =
        call.registry.contents().search(&call.caller, &terms, n, last).await?.complete()?;
    if call.query.get("stored") == Some("true") {
        page.items.retain(|repository| call.registry.holds_own_images(repository));
    }
    let names: Vec<String> = page.items.iter().map(ToString::to_string).collect();
    let body = json(&Catalog { repositories: &names });
    Ok(page_response(call, "/v2/_catalog", body, page.next.as_deref(), freshness))
}

/// A page with a `Link` to the next one, which keeps all other parameters.
fn page_response(
    call: &Call<'_>,
    path: &str,
    body: Vec<u8>,
    last: Option<&str>,
    freshness: Freshness,
) -> Response<ResponseBody> {
    let mut response = reply::json(StatusCode::OK, body);
    warn_if_stale(response.headers_mut(), freshness);
    if freshness == Freshness::Unconfirmed && call.registry.contents().is_one_of_two() {
        note_one_of_two(response.headers_mut());
    }
    reply::set(response.headers_mut(), header::CACHE_CONTROL, "no-cache");
    if let Some(last) = last {
        let link = format!("<{path}?{}>; rel=\"next\"", call.query.with(&[("last", last)]));
        reply::set(response.headers_mut(), header::LINK, &link);
    }
    response
}

fn json(list: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(list).expect("lists of strings always serialise")
}
