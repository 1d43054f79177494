//! The repositories below `decrypted/`. This is the only way on which plain text leaves the node.

use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::endpoint::Endpoint;
use dockless_oci::index::referrers_index;
use dockless_oci::media_type::OCI_INDEX;
use dockless_oci::reference::ReferenceError;
use dockless_oci::{Reference, RepositoryName};
use dockless_registry::access::Action;
use dockless_registry::{Decrypted, Error};
use http::{HeaderValue, Method, StatusCode, header};

use super::{Answer, blobs, conditions, lists, manifests};

/// Answers `GET` and `HEAD` for the decrypted repository `name`.
pub(super) async fn answer(call: &Call<'_>, endpoint: &Endpoint, name: &RepositoryName) -> Answer {
    let decrypted = &call.registry.decrypted(&call.context(name)).ok_or(Error::NameUnknown)?;
    authorize(call, &decrypted.context().repository)?;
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
            let page =
                call.registry.all_tags(decrypted.context(), call.query.page_size()?, call.query.get("last"));
            lists::tag_page(call, name, &page.await?)
        }
        // Signatures name the encrypted digest.
        Endpoint::Referrers { .. } => reply::content(StatusCode::OK, OCI_INDEX, referrers_index(&[]).into()),
        _ => return Err(Error::BlobUploadUnknown.into()),
    };
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("private, no-store"));
    Ok(response)
}

/// Who may see ciphertext need not be allowed to see plain text, so what everybody may do does not count.
fn authorize(call: &Call<'_>, encrypted: &RepositoryName) -> Result<(), ApiError> {
    let denied = |why: String| Err(Error::Denied(why).into());
    // A mirror or an NDN producer would store what it gets, and serve it to others.
    if call.header(header::USER_AGENT).is_some_and(|agent| agent.starts_with("dockless/")) {
        return denied(format!(
            "decrypted images are not passed to other nodes: use {encrypted}, and a key there"
        ));
    }
    if !call.access.required() {
        return if call.may_see_state() {
            Ok(())
        } else {
            denied(
                "without logins, decrypted images are served only to this machine, at localhost".to_owned(),
            )
        };
    }
    if call.caller.user().is_none() {
        return Err(call.challenge());
    }
    if !call.caller.has_own_right(encrypted, Action::Pull) {
        return denied(format!(
            "{} has no permission of their own to pull from {encrypted}",
            call.caller.subject()
        ));
    }
    call.require(encrypted, Action::Pull)
}

async fn manifest(call: &Call<'_>, decrypted: &Decrypted<'_>, reference: &str) -> Answer {
    let reference = Reference::parse(reference).map_err(|error| match error {
        ReferenceError::Digest(error) => ApiError::digest(reference, error),
        ReferenceError::Tag(_) => Error::ManifestUnknown.into(),
    })?;
    let freshness = call.registry.refresh(&decrypted.context().repository, &reference).await?;
    let (manifest, delivery) = decrypted.manifest(&reference, call.client()).await?;
    let mut response = match conditions::not_modified(call, &manifest.digest) {
        Some(response) => response,
        None => reply::content(StatusCode::OK, &manifest.media_type, manifest.bytes),
    };
    if *call.method == Method::GET {
        response.body_mut().track(delivery);
    }
    reply::set_digest(response.headers_mut(), &manifest.digest);
    Ok(manifests::warned(response, freshness))
}
