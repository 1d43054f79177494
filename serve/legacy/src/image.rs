//! Reads images of the registry for protocols that know neither manifests nor indexes.

use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::{Digest, ErrorCode, Platform, Reference, RepositoryName, media_type};
use dockless_registry::access::Action;
use dockless_registry::{ClientInfo, Error, Gate, Manifest, RequestContext};
use dockless_runtime::BoxFuture;
use dockless_v2::meant;
use http::StatusCode;

use crate::formats::image::{Image, NotAnImage, choose, configuration_of};

/// The largest configuration that is read. Those of images with hundreds of steps have 100 KiB, and images that were
/// pushed over V1 keep a description of each layer.
const CONFIGURATION_BYTES_MAX: usize = 4 << 20;

/// An image, and where it is.
#[derive(Clone, Debug)]
pub(super) struct StoredImage {
    /// The digest of its manifest.
    pub(super) digest: Digest,
    /// The repository that has it, which may have another name than the client uses.
    pub(super) context: RequestContext,
    pub(super) image: Image,
}

/// The image that a caller may pull by a tag or digest. Of an index, the one for `platform`.
pub(super) async fn find(
    call: &Call<'_>,
    repository: &RepositoryName,
    reference: &Reference,
    platform: &Platform,
) -> Result<StoredImage, ApiError> {
    call.require(repository, Action::Pull)?;
    let read = |context: RequestContext| -> BoxFuture<'_, _> {
        Box::pin(async move {
            let manifest = call.gate().manifest(&context, reference, call.client()).await?.0;
            Ok((manifest, context))
        })
    };
    let (manifest, context) = meant::read(call, repository, Some(reference), read).await?;
    read_image(call.gate(), context, manifest, platform).await
}

/// Reads the image of a manifest.
pub(super) async fn read_image(
    gate: Gate<'_>,
    context: RequestContext,
    manifest: Manifest,
    platform: &Platform,
) -> Result<StoredImage, ApiError> {
    let manifest = if media_type::is_index(&manifest.media_type) {
        let Platform { os, architecture, .. } = platform;
        let digest = choose(&manifest.bytes, os, architecture).ok_or_else(|| {
            let message = format!("the image has no version for {os}/{architecture}");
            ApiError::new(StatusCode::NOT_FOUND, ErrorCode::ManifestUnknown, message)
        })?;
        gate.manifest(&context, &Reference::Digest(digest), ClientInfo::default()).await?.0
    } else {
        manifest
    };
    let configuration = configuration_of(&manifest.bytes)?;
    let bytes = gate.blob_bytes(&context, &configuration.digest, CONFIGURATION_BYTES_MAX).await?;
    let bytes = bytes.ok_or_else(|| NotAnImage("its configuration is too large".to_owned()))?;
    let image = Image::read(&manifest.bytes, &bytes)?;
    Ok(StoredImage { digest: manifest.digest, context, image })
}

impl From<NotAnImage> for ApiError {
    fn from(error: NotAnImage) -> Self {
        Self::new(StatusCode::NOT_FOUND, ErrorCode::ManifestUnknown, error.to_string())
    }
}

/// Whether an error only means that something is not there.
pub(super) fn is_absence(error: &Error) -> bool {
    matches!(error, Error::BlobUnknown | Error::ManifestUnknown | Error::NameUnknown)
}

/// The platform that a client means.
pub(super) fn platform(os: &str, architecture: &str) -> Platform {
    Platform { os: os.to_owned(), architecture: architecture.to_owned(), ..Platform::default() }
}
