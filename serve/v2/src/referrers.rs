//! The referrers of a manifest.

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::lists::warn_if_stale;
use dockless_common::reply;
use dockless_oci::index::referrers_index;
use dockless_oci::media_type::OCI_INDEX;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_registry::access::Action;
use dockless_registry::{Freshness, Meaning, ReferrersPage, STORED_HEADER};
use http::{HeaderValue, Response, StatusCode, header};

use super::Answer;

/// `GET /v2/<name>/referrers/<digest>`: an empty list for unknown repositories and manifests, never `404`.
pub(super) async fn list(call: &Call<'_>, repository: &RepositoryName, digest: &str) -> Answer {
    let subject = super::digest(digest)?;
    call.require(repository, Action::Pull)?;
    // Media types contain no spaces, so a space is a `+` that the client did not escape.
    let artifact_types = call.query.all("artifactType").filter(|value| !value.is_empty());
    let artifact_types: Vec<String> = artifact_types.map(|value| value.replace(' ', "+")).collect();
    let after = call.query.get("last").map(super::digest).transpose()?;
    let after: Option<&Digest> = after.as_ref();
    let is_of_cache = call.headers.contains_key(STORED_HEADER) && call.registry.is_mirrored(repository);
    let (page, freshness) = match is_of_cache {
        true => (call.registry.contents().stored_referrers(repository, &subject, after)?, Freshness::Current),
        false => read(call, repository, &subject, &artifact_types, after).await?,
    };
    let mut response = referrers_page(call, repository, &subject, &page, freshness);
    if is_of_cache {
        response.headers_mut().insert(STORED_HEADER, HeaderValue::from_static("true"));
    }
    Ok(response)
}

/// The response with a page of referrers.
pub fn referrers_page(
    call: &Call<'_>,
    repository: &RepositoryName,
    subject: &Digest,
    page: &ReferrersPage,
    freshness: Freshness,
) -> Response<ResponseBody> {
    let mut response = reply::content(StatusCode::OK, OCI_INDEX, referrers_index(&page.descriptors).into());
    let headers = response.headers_mut();
    reply::set(headers, header::CACHE_CONTROL, "no-cache");
    if page.filtered {
        headers.insert(reply::OCI_FILTERS_APPLIED, HeaderValue::from_static("artifactType"));
    }
    if let Some(next) = &page.next {
        let query = call.query.with(&[("last", next.as_str())]);
        let link = format!("</v2/{repository}/referrers/{subject}?{query}>; rel=\"next\"");
        reply::set(headers, header::LINK, &link);
    }
    warn_if_stale(headers, freshness);
    response
}

/// Replaces the failure of an engine's request for referrers by an empty list.
///
/// Docker 29 asks for the signatures of each attestation, and gives up the whole pull if it gets no list. It verifies
/// nothing with them. Signing tools and other nodes still get the error, so unknown never counts as unsigned.
pub fn keep_pull_going(call: &Call<'_>, answer: Answer) -> Answer {
    let status = answer.as_ref().map_or_else(|error| error.status, Response::status);
    if !status.is_server_error() || !call.is_from_engine() {
        return answer;
    }
    let mut response = reply::content(StatusCode::OK, OCI_INDEX, referrers_index(&[]).into());
    reply::set(response.headers_mut(), header::CACHE_CONTROL, "no-store");
    warn_if_stale(response.headers_mut(), Freshness::Stale);
    Ok(response)
}

/// The first list that is not empty, among the repositories that the name may mean.
async fn read(
    call: &Call<'_>,
    repository: &RepositoryName,
    subject: &Digest,
    artifact_types: &[String],
    after: Option<&Digest>,
) -> Result<(ReferrersPage, Freshness), ApiError> {
    let (asked, reference) = (call.context(repository), Reference::Digest(subject.clone()));
    let mut empty = None;
    let mut failure = None;
    for meaning in call.gate().resolve(&asked, Some(&reference)).await? {
        let Meaning::Readable(context) = meaning else { continue };
        match call.registry.contents().referrers(&context.repository, subject, artifact_types, after).await {
            Ok(list) if list.0.descriptors.is_empty() && list.0.next.is_none() => empty = Some(list),
            Ok(list) => return Ok(list),
            Err(error) => failure = Some(error),
        }
    }
    match failure {
        Some(error) => Err(error.into()),
        None => Ok(empty.unwrap_or((ReferrersPage::default(), Freshness::Current))),
    }
}
