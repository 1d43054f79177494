//! Images that the owner has fetched from upstream registries, step by step, so that a client can show how far it is.

use std::time::Duration;

use dockless_common::body::request::RequestBody;
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_oci::{Digest, ErrorCode, Reference, RepositoryName};
use dockless_registry::{ImagePattern, Matches, Registry, Selection};
use http::Response;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::json;

/// The maximum length of a request body.
const BODY_BYTES_MAX: usize = 64 << 10;

/// How long a request waits for a blob before it reports the progress.
const REPORT_EVERY: Duration = Duration::from_secs(1);

/// A request.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// `POST prefetch/images`: which images match a pattern.
    Images,
    /// `POST prefetch/plan`: fetches the manifests of an image and lists its blobs.
    Plan,
    /// `POST prefetch/blob`: fetches a blob for a second; to be asked again until it is done.
    Blob,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Images {
    pattern: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Plan {
    repository: RepositoryName,
    reference: String,
    #[serde(default)]
    platforms: Vec<String>,
    #[serde(default)]
    referrers: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Blob {
    repository: RepositoryName,
    digest: Digest,
}

pub(super) async fn answer(
    registry: &Registry,
    step: Step,
    body: &mut RequestBody,
) -> Result<Response<ResponseBody>, ApiError> {
    match step {
        Step::Images => {
            let Images { pattern } = read(body).await?;
            let pattern: ImagePattern =
                pattern.parse().map_err(|error: String| ApiError::bad(ErrorCode::NameInvalid, error))?;
            let Matches { images, unlisted } = registry.matching_images(&pattern).await?;
            let row = |(repository, tag)| json!({ "repository": repository, "tag": tag });
            json(&json!({ "images": images.into_iter().map(row).collect::<Vec<_>>(), "unlisted": unlisted }))
        }
        Step::Plan => {
            let Plan { repository, reference, platforms, referrers } = read(body).await?;
            let reference = Reference::parse(&reference)
                .map_err(|error| ApiError::bad(ErrorCode::TagInvalid, error.to_string()))?;
            let selection = Selection { platforms, referrers };
            let plan = registry.plan_image(&repository, &reference, &selection).await?;
            let blobs = plan.blobs.iter();
            let blobs =
                blobs.map(|blob| json!({ "digest": blob.digest, "size": blob.size, "here": blob.here }));
            json(&json!({
                "repository": plan.repository,
                "digest": plan.digest,
                "blobs": blobs.collect::<Vec<_>>(),
                "problems": plan.problems,
            }))
        }
        Step::Blob => {
            let Blob { repository, digest } = read(body).await?;
            let progress = registry.fetch_blob(&repository, &digest, REPORT_EVERY).await?;
            json(&json!({ "received": progress.received, "done": progress.done }))
        }
    }
}

async fn read<T: DeserializeOwned>(body: &mut RequestBody) -> Result<T, ApiError> {
    let bytes = body.collect(BODY_BYTES_MAX).await?;
    serde_json::from_slice(&bytes)
        .map_err(|error| ApiError::bad(ErrorCode::Unsupported, format!("the body cannot be read: {error}")))
}
