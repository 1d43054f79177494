//! Images that the owner has fetched from upstream registries, step by step, so that a client can show how far it is.

use std::time::Duration;

use dockless_common::body::request::RequestBody;
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_oci::{ErrorCode, Reference};
use dockless_registry::{ImagePattern, Matches, Registry, Selection};
use dockless_rest::prefetch::{
    Blob, BlobProgress, FetchBlob, FindImages, Image, ImageBlobs, Images, PlanImage,
};
use http::Response;

use super::{json, parse_body};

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

pub(super) async fn answer(
    registry: &Registry,
    step: Step,
    body: &mut RequestBody,
) -> Result<Response<ResponseBody>, ApiError> {
    let body = body.collect(BODY_BYTES_MAX).await?;
    match step {
        Step::Images => {
            let FindImages { pattern } = parse_body(&body)?;
            let pattern = pattern
                .parse::<ImagePattern>()
                .map_err(|error| ApiError::bad(ErrorCode::NameInvalid, error.to_string()))?;
            let Matches { images, unlisted } = registry.prefetcher().matching_images(&pattern).await?;
            let images = images.into_iter().map(|(repository, tag)| Image { repository, tag }).collect();
            json(&Images { images, unlisted })
        }
        Step::Plan => {
            let PlanImage { repository, reference, platforms, referrers } = parse_body(&body)?;
            let reference = Reference::parse(&reference)
                .map_err(|error| ApiError::bad(ErrorCode::TagInvalid, error.to_string()))?;
            let selection = Selection { platforms, referrers };
            let plan = registry.prefetcher().plan_image(&repository, &reference, &selection).await?;
            let blobs = plan
                .blobs
                .into_iter()
                .map(|blob| Blob { digest: blob.digest, size: blob.size, here: blob.here })
                .collect();
            json(&ImageBlobs {
                repository: plan.repository,
                digest: plan.digest,
                blobs,
                problems: plan.problems,
            })
        }
        Step::Blob => {
            let FetchBlob { repository, digest } = parse_body(&body)?;
            let progress = registry.prefetcher().fetch_blob(&repository, &digest, REPORT_EVERY).await?;
            json(&BlobProgress { received: progress.received, done: progress.done })
        }
    }
}
