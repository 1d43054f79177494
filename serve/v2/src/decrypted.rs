//! The repositories below `decrypted/`.

use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::endpoint::Endpoint;
use dockless_oci::index::referrers_index;
use dockless_oci::media_type::OCI_INDEX;
use dockless_oci::reference::ReferenceError;
use dockless_oci::{Reference, RepositoryName};
use dockless_registry::{Decrypted, Error};
use http::{HeaderValue, Method, StatusCode, header};

use super::{Answer, blobs, conditions, lists, manifests};

/// Answers `GET` and `HEAD` for the decrypted repository `name`.
pub(super) async fn answer(call: &Call<'_>, endpoint: &Endpoint, name: &RepositoryName) -> Answer {
    let decrypted = &call.gate().decrypted(&call.context(name)).ok_or(Error::NameUnknown)?;
    call.require_plain_text(&decrypted.context().repository)?;
    let mut response = match endpoint {
        Endpoint::Manifest { reference, .. } => manifest(call, decrypted, reference).await?,
        Endpoint::Blob { digest, .. } => {
            let digest = super::digest(digest)?;
            if *call.method == Method::HEAD {
                blobs::head(call, &digest, decrypted.blob_size(&digest).await?)
            } else {
                let (content, delivery) = decrypted.blob(&digest, call.client()).await?;
                let mut response = blobs::send(call, &digest, &content)?;
                response.body_mut().track(delivery);
                response
            }
        }
        Endpoint::Tags { .. } => {
            let (n, last) = (call.query.page_size()?, call.query.get("last"));
            let (page, freshness) =
                lists::read_tags(call.registry, &call.caller, decrypted.context(), n, last).await?;
            lists::tag_page(call, name, &page, freshness)
        }
        // Signatures name the encrypted digest.
        Endpoint::Referrers { .. } => reply::content(StatusCode::OK, OCI_INDEX, referrers_index(&[]).into()),
        _ => return Err(Error::BlobUploadUnknown.into()),
    };
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("private, no-store"));
    Ok(response)
}

async fn manifest(call: &Call<'_>, decrypted: &Decrypted<'_>, reference: &str) -> Answer {
    let reference = Reference::parse(reference).map_err(|error| match error {
        ReferenceError::Digest(error) => ApiError::digest(reference, error),
        ReferenceError::Tag(_) => Error::ManifestUnknown.into(),
    })?;
    let ((manifest, delivery), doubt) =
        manifests::answer(decrypted.manifest(&reference, call.client()).await?)?;
    let mut response = match conditions::not_modified(call, &manifest.digest) {
        Some(response) => response,
        None => reply::content(StatusCode::OK, &manifest.media_type, manifest.bytes),
    };
    if *call.method == Method::GET {
        response.body_mut().track(delivery);
    }
    reply::set_digest(response.headers_mut(), &manifest.digest);
    manifests::mark(
        call,
        &mut response,
        doubt,
        &decrypted.context().repository,
        &reference,
        &manifest.digest,
    );
    Ok(response)
}
