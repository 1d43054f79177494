//! Images that the owner has fetched from upstream registries, step by step, so that a client can show how far it is.

use std::time::Duration;

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::{ErrorCode, Reference};
use dockless_registry::{ImagePattern, Matches, Selection};
use dockless_rest::operations as op;
use dockless_rest::prefetch::{
    Blob, BlobProgress, FetchBlob, FindImages, Image, ImageBlobs, Images, PlanImage,
};
use http::Response;

use super::{json, read};

/// How long a request waits for a blob before it reports the progress.
const REPORT_EVERY: Duration = Duration::from_secs(1);

pub(super) async fn find_images(call: &mut Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let FindImages { pattern } = read::<op::FindImages>(call).await?;
    let pattern = pattern
        .parse::<ImagePattern>()
        .map_err(|error| ApiError::bad(ErrorCode::NameInvalid, error.to_string()))?;
    let Matches { images, unlisted } = call.registry.prefetcher().matching_images(&pattern).await?;
    let images = images.into_iter().map(|(repository, tag)| Image { repository, tag }).collect();
    json::<op::FindImages>(&Images { images, unlisted })
}

pub(super) async fn plan_image(call: &mut Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let PlanImage { repository, reference, platforms, referrers } = read::<op::PlanImage>(call).await?;
    let reference = Reference::parse(&reference)
        .map_err(|error| ApiError::bad(ErrorCode::TagInvalid, error.to_string()))?;
    let selection = Selection { platforms, referrers };
    let plan = call.registry.prefetcher().plan_image(&repository, &reference, &selection).await?;
    let blobs =
        plan.blobs.into_iter().map(|blob| Blob { digest: blob.digest, size: blob.size, here: blob.here });
    json::<op::PlanImage>(&ImageBlobs {
        repository: plan.repository,
        digest: plan.digest,
        blobs: blobs.collect(),
        problems: plan.problems,
    })
}

pub(super) async fn fetch_blob(call: &mut Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let FetchBlob { repository, digest } = read::<op::FetchBlob>(call).await?;
    let progress = call.registry.prefetcher().fetch_blob(&repository, &digest, REPORT_EVERY).await?;
    json::<op::FetchBlob>(&BlobProgress { received: progress.received, done: progress.done })
}
