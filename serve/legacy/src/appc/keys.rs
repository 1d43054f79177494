//! The key with which this registry signs images, and the keys that it trusts for pushes.

use std::io;
use std::path::PathBuf;

use bytes::Bytes;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::{Descriptor, Digest, ImageManifest, Reference, RepositoryName, Tag, media_type};
use dockless_registry::access::Action;
use dockless_registry::{ClientInfo, Error, PutRequest, RequestContext};
use dockless_runtime::disk::{create_dir_durable, read_file, write_file_durable};
use dockless_runtime::{Lru, Runtime};
use dockless_trust::openpgp::{Keyring, SigningKey};
use http::StatusCode;
use serde_json::json;
use tokio::sync::OnceCell;

use super::Answer;
use super::archive::{Archive, Output, Stopped};
use super::push::Rejection;
use crate::store::store;
use crate::{Legacy, malformed};

/// The file of the key.
const FILE_NAME: &str = "appc.asc";

/// The largest file of the key. An RSA key takes 3 KiB.
const FILE_BYTES_MAX: usize = 64 << 10;

/// The largest keyring: a hundred keys with some signatures of others.
const KEYRING_BYTES_MAX: usize = 1 << 20;

/// Signatures that are remembered, of 600 bytes each. To make one, the whole image is read.
const SIGNATURES_MAX: usize = 1_000;

/// The media type of armoured keys (RFC 3156).
const KEYS: &str = "application/pgp-keys";

/// The type of the artifact that holds the keys of a namespace.
const KEYRING: &str = "application/vnd.dockless.openpgp-keyring.v1";

/// The signing key of this registry.
pub(in super::super) struct Keys {
    directory: Option<PathBuf>,
    key: OnceCell<SigningKey>,
    signatures: Lru<Digest, Bytes>,
}

impl Keys {
    /// The key in `directory`, which is created when it is first needed. Without a directory it lasts until the end.
    pub(in super::super) fn new(directory: Option<PathBuf>) -> Self {
        Self { directory, key: OnceCell::new(), signatures: Lru::new(SIGNATURES_MAX) }
    }

    pub(super) fn signature(&self, identity: &Digest) -> Option<Bytes> {
        self.signatures.get(identity)
    }

    async fn key(&self, runtime: &Runtime) -> Result<&SigningKey, Error> {
        let make = || async {
            let (directory, own) = (self.directory.clone(), runtime.clone());
            let made = runtime.blocking("signing key", move || open_or_create(&own, directory)).await?;
            made.map_err(|error| Error::Internal(format!("cannot use the key that signs ACIs: {error}")))
        };
        self.key.get_or_try_init(make).await
    }
}

fn open_or_create(runtime: &Runtime, directory: Option<PathBuf>) -> io::Result<SigningKey> {
    let disk = &*runtime.disk;
    let path = directory.as_ref().map(|directory| directory.join(FILE_NAME));

    if let Some(path) = &path {
        match read_file(disk, path, FILE_BYTES_MAX) {
            Ok(bytes) => {
                return SigningKey::read(&String::from_utf8_lossy(&bytes)).map_err(io::Error::other);
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    let mut seed = [0; 32];
    runtime.entropy.fill(&mut seed);
    let key = SigningKey::generate(seed, "Dockless registry", now(runtime)).map_err(io::Error::other)?;
    if let (Some(directory), Some(path)) = (&directory, &path) {
        let text = key.armored().map_err(io::Error::other)?;
        create_dir_durable(disk, directory)?;
        write_file_durable(disk, path, text.as_bytes(), true)?;
    }
    Ok(key)
}

/// The time in seconds since 1970, as OpenPGP has it.
pub(super) fn now(runtime: &Runtime) -> u32 {
    u32::try_from(runtime.clock.unix_ms() / 1000).unwrap_or(u32::MAX)
}

/// Signs an image.
pub(super) async fn sign(
    legacy: &Legacy,
    call: &Call<'_>,
    archive: Archive,
    identity: &Digest,
) -> Result<Bytes, ApiError> {
    let failed = |error: &dyn std::fmt::Display| ApiError::internal(&error.to_string());
    let signer =
        legacy.keys.key(call.runtime).await?.begin(now(call.runtime)).map_err(|error| failed(&error))?;
    let output = match archive.write(Output::Signature(Box::new(signer))).await {
        Ok(output) => output,
        Err(Stopped::Failed(error)) => return Err(error.into()),
        Err(Stopped::Gone) => return Err(failed(&"a signature has no client")),
    };
    let Output::Signature(signer) = output else { return Err(failed(&"no signature was made")) };
    let work = move || signer.finish();
    let signature = call.runtime.blocking("sign an image", work).await.map_err(Error::from)?;
    let signature = Bytes::from(signature.map_err(|error| failed(&error))?);
    legacy.keys.signatures.insert(identity.clone(), signature.clone());
    Ok(signature)
}

/// `GET /pubkeys`
pub(super) async fn public(legacy: &Legacy, call: &Call<'_>) -> Answer {
    let key = legacy.keys.key(call.runtime).await?;
    let text = key.public().map_err(|error| ApiError::internal(&error.to_string()))?;
    Ok(reply::content(StatusCode::OK, KEYS, text.into()))
}

/// The repository with the keys that are trusted for a namespace.
fn keyring_repository(namespace: Option<&RepositoryName>) -> Result<RepositoryName, ApiError> {
    let name = namespace.map_or_else(|| "pubkeys".to_owned(), |namespace| format!("{namespace}/pubkeys"));
    RepositoryName::parse(&name).map_err(|error| malformed(error.to_string()))
}

/// The tag of the keyring.
fn latest() -> Reference {
    Reference::Tag(Tag::parse("latest").expect("a valid tag"))
}

/// `GET /appc/<namespace>/pubkeys`
pub(super) async fn show(call: &Call<'_>, namespace: Option<&RepositoryName>) -> Answer {
    call.require(&keyring_repository(namespace)?, Action::Pull)?;
    let text = read(call, namespace).await?;
    Ok(reply::content(StatusCode::OK, KEYS, text.into()))
}

/// `PUT /appc/<namespace>/pubkeys`: replaces the trusted keys.
pub(super) async fn replace(call: &mut Call<'_>, namespace: Option<&RepositoryName>) -> Answer {
    let repository = keyring_repository(namespace)?;
    call.require(&repository, Action::Push)?;
    let body = call.body.collect(KEYRING_BYTES_MAX).await?;
    let text = String::from_utf8(body.into()).map_err(|_| malformed("the keys are not armoured text"))?;
    let keyring = Keyring::read(&text).map_err(|error| malformed(error.to_string()))?;
    let size = text.len() as u64;
    let empty = store(call, &repository, b"{}".to_vec()).await?;
    let keys = store(call, &repository, text.into_bytes()).await?;
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": media_type::OCI_MANIFEST,
        "artifactType": KEYRING,
        "config": Descriptor::new(media_type::OCI_EMPTY, empty, 2),
        "layers": [Descriptor::new(KEYS, keys, size)],
    });
    let request = PutRequest {
        reference: latest(),
        tags: Vec::new(),
        content_type: Some(media_type::OCI_MANIFEST.to_owned()),
        bytes: manifest.to_string().into(),
        if_match: None,
    };
    call.gate()
        .with_permission(Action::Push)
        .for_data()
        .put_record(&call.context(&repository), request)
        .await?;
    let answer = json!({ "keys": keyring.len() });
    Ok(reply::json(StatusCode::OK, answer.to_string().into_bytes()))
}

async fn read(call: &Call<'_>, namespace: Option<&RepositoryName>) -> Result<String, ApiError> {
    let context = RequestContext::by_owner(&keyring_repository(namespace)?);
    // A pusher's signature is checked against the keys also if the pusher may not read them.
    let gate = call.registry.owner_gate().for_data();
    let (manifest, _) = gate.manifest(&context, &latest(), ClientInfo::default()).await?;
    let artifact: ImageManifest =
        serde_json::from_slice(&manifest.bytes).map_err(|_| Error::ManifestUnknown)?;
    let mut text = String::new();
    for layer in artifact.layers.iter().filter(|layer| layer.media_type == KEYS) {
        let bytes = gate.blob_bytes(&context, &layer.digest, KEYRING_BYTES_MAX).await?;
        text.push_str(&String::from_utf8_lossy(&bytes.unwrap_or_default()));
    }
    Ok(text)
}

/// The keys that are trusted for pushes to a repository.
pub(super) async fn trusted(call: &Call<'_>, repository: &RepositoryName) -> Result<Keyring, Rejection> {
    let namespace =
        repository.as_str().rsplit_once('/').and_then(|(name, _)| RepositoryName::parse(name).ok());
    let path =
        namespace.as_ref().map_or_else(|| "/appc/pubkeys".to_owned(), |name| format!("/appc/{name}/pubkeys"));
    match read(call, namespace.as_ref()).await {
        Ok(text) => Ok(Keyring::read(&text)?),
        Err(error) if error.status == StatusCode::NOT_FOUND => Err(Rejection::NoKeys(path)),
        Err(error) => Err(Rejection::Request(error)),
    }
}
