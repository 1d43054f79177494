//! Images as ACI, and their signatures.

use dockless_common::body::response::{ResponseBody, stream};
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::{Digest, ErrorCode, Reference, RepositoryName, Tag};
use dockless_registry::Error;
use dockless_registry::access::Action;
use http::{Response, StatusCode, header};

use super::archive::{Archive, Converted, Output, Stopped};
use super::keys::ImageKey;
use super::original::Original;
use super::{Answer, keys};
use crate::formats::appc::{AciName, FileName, architecture_of_appc, architecture_of_oci, manifest};
use crate::input::LayerInput;
use crate::{Address, Legacy, image};

/// The media type of images (appc/spec, discovery.md, names none).
const ACI: &str = "application/octet-stream";

/// The media type of signatures.
const SIGNATURE: &str = "application/pgp-signature";

/// Finds an image by a path such as `team/app-1.0-linux-amd64.aci`. The host may be in front.
pub(super) async fn by_name(legacy: &Legacy, call: &mut Call<'_>, address: &Address, path: &str) -> Answer {
    let host = address.host.rsplit_once(':').map_or(address.host.as_str(), |(name, _)| name);
    let path = path.strip_prefix(host).and_then(|path| path.strip_prefix('/')).unwrap_or(path);
    let mut refused = None;
    for file in FileName::meanings(path) {
        let Ok(repository) = RepositoryName::parse(&file.name) else { continue };
        match answer(legacy, call, address, &repository, &file).await {
            // Another meaning of the name may exist.
            Err(error) if [401, 403, 404].contains(&error.status.as_u16()) => {
                refused.get_or_insert(error);
            }
            answer => return answer,
        }
    }
    Err(refused.unwrap_or_else(|| Error::NameUnknown.into()))
}

/// Sends an image or its signature.
pub(super) async fn answer(
    legacy: &Legacy,
    call: &Call<'_>,
    address: &Address,
    repository: &RepositoryName,
    file: &FileName,
) -> Answer {
    call.require(repository, Action::Pull)?;
    let name = AciName::new(&address.host, repository.as_str()).ok_or_else(|| {
        let message =
            "the repository has a name that AppC does not allow, which has no `_` and only single separators";
        ApiError::new(StatusCode::NOT_FOUND, ErrorCode::NameInvalid, message)
    })?;
    let tag = Tag::parse(&file.version).map_err(|_| Error::ManifestUnknown)?;
    let architecture = architecture_of_oci(&file.architecture);
    let platform = &image::platform(&file.os, architecture);
    let found = image::find(call, repository, &Reference::Tag(tag), platform).await?;
    let own = |name: &str, default| found.image.text(name).unwrap_or(default).to_owned();
    let (os, own_architecture) = (own("os", "linux"), own("architecture", "amd64"));
    if (os.as_str(), own_architecture.as_str()) != (file.os.as_str(), architecture) {
        let message = format!("the image is for {os}/{}", architecture_of_appc(&own_architecture));
        return Err(ApiError::new(StatusCode::NOT_FOUND, ErrorCode::ManifestUnknown, message));
    }
    let manifest = manifest(&found.image, &name, &file.version);
    let original =
        Original::of(call, &found, &name, &file.version).await?.map(|original| original.blob.digest);
    let identity = match &original {
        Some(original) => original.clone(),
        // Both decide every byte of the ACI.
        None => Digest::sha256(&[found.digest.as_str().as_bytes(), &manifest].concat()),
    };
    let tag = reply::entity_tag(&identity);
    if call.entity_tags(header::IF_NONE_MATCH).any(|known| known == identity.as_str()) {
        return Ok(with_tag(reply::empty(StatusCode::NOT_MODIFIED), &tag));
    }
    let key = if file.is_signature { Some(ImageKey::new(legacy, call, &identity).await?) } else { None };
    if let Some(signature) = key.as_ref().and_then(|key| key.signature(legacy)) {
        return Ok(with_tag(reply::content(StatusCode::OK, SIGNATURE, signature), &tag));
    }
    let permit = legacy.permit(call).await;
    let mut memory = legacy.archives.take(&call.caller.consumer(), 1).map_err(Error::from)?;
    let archive = match original {
        Some(blob) => Archive::Pushed(LayerInput::open(call.gate(), &found.context, &blob).await?),
        None => Archive::Converted(
            Converted::new(call.registry, &call.caller, call.runtime, &found, &manifest).await?,
        ),
    };
    if let Some(key) = key {
        let signature = keys::sign(legacy, call, archive, key).await?;
        return Ok(with_tag(reply::content(StatusCode::OK, SIGNATURE, signature), &tag));
    }
    memory.grow(archive.memory_bytes() as u64 >> 10);
    drop(permit);
    let size = archive.size();
    let (sender, body) = stream(size);
    call.runtime.spawn("send an image as ACI", async move {
        let _memory = memory;
        match archive.write(Output::Response(sender.clone())).await {
            Ok(_) | Err(Stopped::Gone) => {}
            Err(Stopped::Failed(error)) => sender.fail(&error.to_string()).await,
        }
    });
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_LENGTH, size.into());
    reply::set(response.headers_mut(), header::CONTENT_TYPE, ACI);
    Ok(with_tag(response, &tag))
}

fn with_tag(mut response: Response<ResponseBody>, tag: &str) -> Response<ResponseBody> {
    reply::set(response.headers_mut(), header::ETAG, tag);
    reply::set(response.headers_mut(), header::CACHE_CONTROL, "no-cache");
    response
}

pub(super) fn no_such_name(name: &str) -> ApiError {
    let message =
        format!("no such file: images are named {name}-VERSION-OS-ARCH.aci, signatures end with .aci.asc");
    ApiError::new(StatusCode::NOT_FOUND, ErrorCode::ManifestUnknown, message)
}
