//! Pushes and deletions of files.

use bytes::Bytes;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::RepositoryName;
use dockless_registry::Error;
use dockless_registry::access::Action;
use dockless_v2::check_not_mirrored;
use http::HeaderName;
use serde_json::json;

use super::artifact::NewFile;
use super::{Answer, Kind, artifact, keys, malformed, told, unknown};
use crate::Legacy;
use crate::formats::files::{Encryptor, FileHasher, Item, Method, NEVER_EXPIRES};
use crate::store::NewBlob;

/// `Dockyard-Encrypt-Method`: `none` or `rsa`.
const METHOD: HeaderName = HeaderName::from_static("dockyard-encrypt-method");

/// `POST <namespace>/<repository>/`: repositories need not be created, so this only checks the right to push.
pub(super) fn create(call: &Call<'_>, repository: &RepositoryName) -> Answer {
    call.require(repository, Action::Push)?;
    Ok(told("Create repository success", &json!("a repository exists with its first file")))
}

/// `PUT <file>`: stores the body, encrypted if the client wants that.
pub(super) async fn put(
    legacy: &Legacy,
    call: &mut Call<'_>,
    kind: Kind,
    repository: &RepositoryName,
    name: &str,
) -> Answer {
    call.require(repository, Action::Push)?;
    check_not_mirrored(call, repository)?;
    let method: Method = call
        .header(METHOD)
        .unwrap_or_default()
        .parse()
        .map_err(|()| malformed("the header Dockyard-Encrypt-Method is neither `none` nor `rsa`"))?;
    let key = keys::for_change(legacy, call, repository).await?;
    let failed = |error: &dyn std::fmt::Display| ApiError::internal(&error.to_string());
    let mut encryptor = match method {
        Method::None => None,
        Method::Rsa => {
            let mut secret = [0; 32];
            call.runtime.entropy.fill(&mut secret);
            Some(Encryptor::new(&key, secret).map_err(|error| failed(&error))?)
        }
    };
    let mut hasher = FileHasher::default();
    let mut blob = NewBlob::begin(call, repository).await?;
    while let Some(bytes) = call.body.next().await.transpose()? {
        let work = move || {
            let stored = match &mut encryptor {
                Some(encryptor) => Bytes::from(encryptor.update(&bytes)?),
                None => bytes,
            };
            hasher.update(&stored);
            Ok::<_, crate::formats::files::EncryptError>((encryptor, hasher, stored))
        };
        let done = call.runtime.blocking("hash a part of a file", work).await.map_err(Error::from)?;
        let stored;
        (encryptor, hasher, stored) = done.map_err(|error| malformed(error.to_string()))?;
        if !stored.is_empty() {
            blob.write(stored).await?;
        }
    }
    if let Some(encryptor) = encryptor {
        let rest = Bytes::from(encryptor.finish().map_err(|error| malformed(error.to_string()))?);
        hasher.update(&rest);
        blob.write(rest).await?;
    }
    let stored = hasher.finish();
    blob.finish(&stored.digest).await?;
    let now = artifact::now(call);
    let item = Item {
        name: name.to_owned(),
        hash: stored.sha1,
        sha256: stored.digest.hex().to_owned(),
        size: stored.size,
        method,
        created: now.to_string(),
        expired: NEVER_EXPIRES.to_owned(),
    };
    let new = NewFile { item, digest: stored.digest };
    artifact::change(call, repository, kind, name, Some(new), |list| {
        key.sign(list).map_err(|error| failed(&error))
    })
    .await?;
    Ok(told("Put file success", &json!(name)))
}

/// `DELETE <file>`
pub(super) async fn delete(
    legacy: &Legacy,
    call: &Call<'_>,
    kind: Kind,
    repository: &RepositoryName,
    name: &str,
) -> Answer {
    call.require(repository, Action::Delete)?;
    // The list is signed and pushed again.
    call.require(repository, Action::Push)?;
    let key =
        keys::all(legacy, call, keys::namespace(repository)).await?.into_iter().next().ok_or_else(unknown)?;
    let sign = |list: &[u8]| key.sign(list).map_err(|error| ApiError::internal(&error.to_string()));
    if !artifact::change(call, repository, kind, name, None, sign).await? {
        return Err(unknown());
    }
    Ok(told("Delete file success", &json!(name)))
}
