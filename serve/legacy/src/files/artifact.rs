//! The artifact that holds the files of a repository.

use std::collections::BTreeMap;

use bytes::Bytes;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::{Descriptor, Digest, ImageManifest, Reference, RepositoryName, Tag, media_type};
use dockless_registry::{
    Action, ClientInfo, Error, Gate, Lookup, PutRequest, RequestContext, TagCondition, TagUse,
};

use super::{Kind, malformed, unknown};
use crate::formats::files::{Item, Meta};
use crate::store::store;

/// The type of the artifact.
const FILES: &str = "application/vnd.dockless.files.v1+json";
/// The type of the list.
const LIST: &str = "application/vnd.dockless.files.list.v1+json";
/// The type of the signature of the list.
const SIGNATURE: &str = "application/vnd.dockless.files.signature.v1";
/// The type of the files.
const FILE: &str = "application/octet-stream";

/// The name of a file (image-spec, annotations.md); tools such as oras use it.
const TITLE: &str = "org.opencontainers.image.title";

/// Files of one repository. With their names they must fit into a manifest.
const FILES_MAX: usize = 5_000;

/// The largest list: a file takes some 400 bytes.
const LIST_BYTES_MAX: usize = 4 << 20;

/// How often a change is tried while others change the same repository.
const TRIES_MAX: usize = 10;

/// The files of a repository.
#[derive(Default)]
pub(super) struct Files {
    /// The manifest; `None` if there are no files yet.
    digest: Option<Digest>,
    /// The list, its signature, then the files.
    pub(super) layers: Vec<Descriptor>,
    pub(super) meta: Meta,
}

fn reference(kind: Kind) -> Reference {
    Reference::Tag(Tag::parse(kind.tag()).expect("a valid tag"))
}

/// Reads the list of files. Without any, it is empty.
pub(super) async fn read(call: &Call<'_>, context: &RequestContext, kind: Kind) -> Result<Files, ApiError> {
    read_through(call.gate(), context, kind).await
}

/// The list and its signature, as they are stored.
pub(super) async fn signed_list(
    call: &Call<'_>,
    repository: &RepositoryName,
    kind: Kind,
) -> Result<(Bytes, Bytes), ApiError> {
    let context = call.context(repository);
    let files = read(call, &context, kind).await?;
    let [list, signature, ..] = &files.layers[..] else { return Err(unknown()) };
    let list = call.gate().blob_bytes(&context, &list.digest, LIST_BYTES_MAX).await?;
    let signature = call.gate().blob_bytes(&context, &signature.digest, LIST_BYTES_MAX).await?;
    list.zip(signature).ok_or_else(unknown)
}

async fn read_through(gate: Gate<'_>, context: &RequestContext, kind: Kind) -> Result<Files, ApiError> {
    let reference = reference(kind);
    let pulled = gate.pull(context, &reference, TagUse::Record, ClientInfo::default()).await;
    let manifest = match pulled.and_then(Lookup::found) {
        Ok(((manifest, _), _)) => manifest,
        Err(Error::ManifestUnknown | Error::NameUnknown) => return Ok(Files::default()),
        Err(error) => return Err(error.into()),
    };
    let foreign = || malformed(format!("the tag {} in this repository is not a list of files", kind.tag()));
    let read: ImageManifest = serde_json::from_slice(&manifest.bytes).map_err(|_| foreign())?;
    if read.artifact_type.as_deref() != Some(FILES) || read.layers.len() < 2 {
        return Err(foreign());
    }
    let list = gate.blob_bytes(context, &read.layers[0].digest, LIST_BYTES_MAX).await?;
    let meta = Meta::read(&list.ok_or_else(foreign)?).map_err(|_| foreign())?;
    Ok(Files { digest: Some(manifest.digest), layers: read.layers, meta })
}

/// The new file of a change.
pub(super) struct NewFile {
    pub(super) item: Item,
    pub(super) digest: Digest,
}

/// Changes the files of a repository: adds or replaces one, or removes that with the name. `sign` signs the new list.
pub(super) async fn change(
    call: &Call<'_>,
    repository: &RepositoryName,
    kind: Kind,
    name: &str,
    new: Option<NewFile>,
    sign: impl Fn(&[u8]) -> Result<Vec<u8>, ApiError>,
) -> Result<bool, ApiError> {
    let context = call.context(repository);
    for _ in 0..TRIES_MAX {
        let Files { digest, mut layers, mut meta } =
            read_through(call.gate().with_permission(Action::Push), &context, kind).await?;
        let now = now(call);
        let existed = match &new {
            Some(new) => {
                meta.put(new.item.clone(), now);
                true
            }
            None => meta.remove(name, now),
        };
        if !existed {
            return Ok(false);
        }
        if meta.items.len() > FILES_MAX {
            return Err(malformed(format!("the repository has {FILES_MAX} files already: use another one")));
        }
        layers.retain(|layer| {
            let title = layer.annotations.as_ref().and_then(|annotations| annotations.get(TITLE));
            title.is_some_and(|title| title != name)
        });
        if let Some(NewFile { item, digest }) = &new {
            let mut file = Descriptor::new(FILE, digest.clone(), item.size);
            file.annotations = Some(BTreeMap::from([(TITLE.to_owned(), name.to_owned())]));
            layers.push(file);
        }
        let list = meta.encode();
        let signature = sign(&list)?;
        let sizes = (list.len() as u64, signature.len() as u64);
        let list = Descriptor::new(LIST, store(call, repository, list).await?, sizes.0);
        let signature = Descriptor::new(SIGNATURE, store(call, repository, signature).await?, sizes.1);
        let config =
            Descriptor::new(media_type::OCI_EMPTY, store(call, repository, b"{}".to_vec()).await?, 2);
        let manifest =
            ImageManifest::artifact(FILES, config, [list, signature].into_iter().chain(layers).collect());
        let bytes = serde_json::to_vec(&manifest).map_err(|error| ApiError::internal(&error.to_string()))?;
        let condition = digest.map_or(TagCondition::Absent, |digest| TagCondition::MatchOneOf(vec![digest]));
        let request = PutRequest {
            reference: reference(kind),
            tags: Vec::new(),
            content_type: Some(media_type::OCI_MANIFEST.to_owned()),
            bytes: bytes.into(),
            if_match: Some(condition),
        };
        match call.registry.pusher().put_manifest(&context, request).await {
            Ok(_) => return Ok(true),
            // Somebody else changed the files meanwhile.
            Err(Error::TagChanged) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(Error::Unavailable("too many concurrent changes of this repository: try again".to_owned()).into())
}

/// The time of the node.
pub(super) fn now(call: &Call<'_>) -> jiff::Timestamp {
    let ms = i64::try_from(call.runtime.clock.unix_ms()).unwrap_or(i64::MAX);
    jiff::Timestamp::from_millisecond(ms).unwrap_or(jiff::Timestamp::UNIX_EPOCH)
}
