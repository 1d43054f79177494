//! The files of an image over HTTP, as the directory in its torrent has them.

use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_registry::{BlobBody, BlobContent, ClientInfo, LayoutFile};

use super::Answer;

/// Sends a file of an image whose manifest has this digest.
pub(super) async fn file(call: &Call<'_>, repository: &RepositoryName, image: &Digest, name: &str) -> Answer {
    let context = call.context(repository);
    let manifest =
        call.gate().manifest(&context, &Reference::Digest(image.clone()), ClientInfo::default()).await?.0;
    match call.gate().layout(&context, manifest).await?.remove(name) {
        None => Err(ApiError::no_such_endpoint()),
        Some(LayoutFile::Blob(digest, _)) => dockless_v2::blob(call, repository, digest.as_str()).await,
        Some(LayoutFile::Memory(bytes)) => {
            let digest = Digest::sha256(&bytes);
            let content = BlobContent { size: bytes.len() as u64, body: BlobBody::Cached(bytes) };
            dockless_v2::send(call, &digest, &content)
        }
    }
}
