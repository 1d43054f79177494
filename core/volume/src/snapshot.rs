//! Exports and imports snapshots of volumes as OCI artifacts.
//!
//! A snapshot is an index with one manifest for each *page*, the map of one GiB of the volume. The page is the
//! manifest's config blob, and its data files (chunks and packs) are the layers. One annotation of the index describes
//! the *root*, the list of all pages, and another annotation has the signatures.

use std::sync::Arc;

use bytes::Bytes;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_registry::{Caller, Error as RegistryError, Manifest, PutRequest, RequestContext, TagCondition};
use dockless_runtime::Priority;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::catalog::Command;
use crate::chunk::{ChunkId, FILE_BYTES_MAX, Root};
use crate::engine::{Engine, Export};
use crate::error::Error;
use crate::name::VolumeName;
use crate::signature::signers;
use crate::store::Pin;
use crate::volume::{Snapshot, SnapshotName};

const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const SNAPSHOT: &str = "application/vnd.dockless.volume.snapshot.v1";
const PAGE: &str = "application/vnd.dockless.volume.page.v1";
const CHUNK: &str = "application/vnd.dockless.volume.chunk.v1";

/// The annotation of the index that has the `Description` as JSON.
const DESCRIPTION: &str = "dev.dockless.volume.snapshot";
/// The annotation of the index that has the signatures of the description.
const SIGNATURES: &str = "dev.dockless.volume.signatures";

/// The number of blobs that are copied at the same time. Concurrent copies share the syncs of the registry's metadata.
const BLOBS_AT_ONCE: usize = 8;

/// The signed description of a snapshot, which is stored in an annotation of its index.
#[derive(Serialize, Deserialize)]
struct Description {
    volume: VolumeName,
    size: u64,
    created_ms: u64,
    root: Root,
}

/// A snapshot that a trusted node has signed.
pub(crate) struct Verified {
    name: SnapshotName,
    digest: Digest,
    pub(crate) size: u64,
    pub(crate) root: Root,
}

/// The bytes that are signed for a description. The prefix keeps these signatures apart from anything else that the
/// same key signs.
fn signed_bytes(description: &str) -> Vec<u8> {
    format!("{SNAPSHOT}\n{description}").into_bytes()
}

/// The annotations of a snapshot's index.
struct Annotations {
    description: Description,
    /// The description as it was signed.
    text: String,
    signatures: String,
}

/// Reads the annotations of an index; `None` if it is not a snapshot.
fn read_index(index: &Manifest) -> Option<Annotations> {
    let index: Value = serde_json::from_slice(&index.bytes).ok()?;
    let annotation = |key: &str| Some(index["annotations"][key].as_str()?.to_owned());
    if index["artifactType"] != SNAPSHOT {
        return None;
    }
    let text = annotation(DESCRIPTION)?;
    let description = serde_json::from_str(&text).ok()?;
    Some(Annotations { description, text, signatures: annotation(SIGNATURES)? })
}

fn descriptor(media_type: &str, digest: &Digest, size: usize) -> Value {
    json!({ "mediaType": media_type, "digest": digest, "size": size })
}

impl Description {
    fn into_snapshot(self, name: SnapshotName, digest: Digest) -> Snapshot {
        let Self { volume, size, created_ms, root } = self;
        Snapshot { name, digest, volume, size, used: root.used, created_ms }
    }
}

impl Engine {
    pub(crate) async fn export_snapshot(&self, name: &VolumeName, tag: &Tag) -> Result<Snapshot, Error> {
        let storage = &self.storage;
        let registry = self.registry()?;
        let repository = name.repository();
        let snapshot =
            SnapshotName { repository: repository.clone(), reference: Reference::Tag(tag.clone()) };
        storage.entry(name)?;
        registry.check_not_mirrored(&repository)?;
        match self.find_index(&snapshot).await {
            Ok(_) => return Err(Error::SnapshotExists(snapshot.to_string())),
            // Go on even if the lookup is unavailable, because an absent member of a swarm must not prevent a snapshot.
            // The push below checks again that the tag is new.
            Err(Error::SnapshotUnknown(_) | Error::Unavailable(_)) => {}
            Err(error) => return Err(error),
        }
        // Record this node's key in the catalog (the list of volumes), so that all members trust its snapshots.
        let key = storage.key().public();
        if !storage.state.borrow().catalog().signers.contains(&key) {
            storage.keep_key().await?;
            storage.change(name, Command::Trust { key }).await?;
        }
        let (entry, root, _pins) = self.freeze(name).await?;
        let export = Arc::new(Export { volume: name.clone(), used: root.used });
        self.exports.lock().retain(|other| other.strong_count() > 0);
        self.exports.lock().push(Arc::downgrade(&export));
        let mut manifests = Vec::new();
        for (_, page) in &root.pages {
            manifests.push(self.export_page(&repository, *page).await?);
        }
        let created_ms = storage.runtime.clock.unix_ms();
        let description = Description { volume: name.clone(), size: entry.volume.size, created_ms, root };
        let text = json!(description).to_string();
        let signatures = storage.key().sign(&signed_bytes(&text), self.swarm.get().map(|swarm| &**swarm));
        let index = json!({
            "schemaVersion": 2,
            "mediaType": INDEX,
            "artifactType": SNAPSHOT,
            "manifests": manifests,
            "annotations": { DESCRIPTION: text, SIGNATURES: signatures },
        });
        let digest = self.put(&snapshot, INDEX, index.to_string().into()).await?;
        Ok(description.into_snapshot(snapshot, digest))
    }

    /// Pushes a page with the chunks that the repository lacks; returns the descriptor of its manifest.
    async fn export_page(&self, repository: &RepositoryName, id: ChunkId) -> Result<Value, Error> {
        let page = self.storage.with_files(move |store| store.page(id)).await?;
        // Returns the file if it was refused for lack of space.
        let push = |file| async move {
            match self.export_file(repository, file).await {
                Err(Error::Full(_)) => Ok(Some(file)),
                pushed => pushed.map(|()| None),
            }
        };
        let pushing: Vec<_> = page.files().chain([id]).map(push).collect();
        let refused: Vec<_> = stream::iter(pushing).buffer_unordered(BLOBS_AT_ONCE).try_collect().await?;
        // Retry the refused files one at a time. A quota counts an upload twice while the upload is being completed, so
        // the last files may not fit concurrently.
        for file in refused.into_iter().flatten() {
            self.export_file(repository, file).await?;
        }
        let layers: Vec<_> =
            page.sized_files().map(|(id, size)| descriptor(CHUNK, &id.digest(), size as usize)).collect();
        let config = descriptor(PAGE, &id.digest(), page.encode().len());
        let manifest =
            json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": layers });
        let bytes = Bytes::from(manifest.to_string());
        let reference = Reference::Digest(Digest::sha256(&bytes));
        let digest = self
            .put(&SnapshotName { repository: repository.clone(), reference }, MANIFEST, bytes.clone())
            .await?;
        Ok(descriptor(MANIFEST, &digest, bytes.len()))
    }

    async fn export_file(&self, repository: &RepositoryName, file: ChunkId) -> Result<(), Error> {
        let registry = self.registry()?;
        let digest = file.digest();
        // Skip the upload if the repository has the blob, and the blob can be protected from garbage collection.
        if registry.collector().want_everywhere(repository, &digest).await.is_ok()
            && registry.replicas().stores_blob(repository, &digest).await?
        {
            return Ok(());
        }
        let bytes = self.storage.with_files(move |store| store.get(file)).await?;
        registry.uploads().store_blob(&Caller::administrator(), repository, bytes).await?;
        Ok(())
    }

    async fn put(&self, name: &SnapshotName, media_type: &str, bytes: Bytes) -> Result<Digest, Error> {
        let request = PutRequest {
            reference: name.reference.clone(),
            tags: Vec::new(),
            content_type: Some(media_type.to_owned()),
            bytes,
            if_match: matches!(name.reference, Reference::Tag(_)).then_some(TagCondition::Absent),
        };
        match self.registry()?.put_own_manifest(&RequestContext::by_owner(&name.repository), request).await {
            Ok(done) if done.missing == 0 => Ok(done.digest),
            Ok(_) | Err(RegistryError::ManifestBlobUnknown(_)) => Err(Error::Unavailable(format!(
                "parts of {name} were deleted while it was made: remove it and try again"
            ))),
            Err(RegistryError::TagChanged | RegistryError::TagImmutable) => {
                Err(Error::SnapshotExists(name.to_string()))
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn find_index(&self, name: &SnapshotName) -> Result<Manifest, Error> {
        let registry = self.registry()?;
        let found =
            registry.read_manifest(&RequestContext::by_owner(&name.repository), &name.reference).await;
        found.map_err(|error| match error {
            RegistryError::ManifestUnknown | RegistryError::NameUnknown => {
                Error::SnapshotUnknown(name.to_string())
            }
            error => error.into(),
        })
    }

    pub(crate) async fn list_snapshots(&self, volume: &VolumeName) -> Result<Vec<Snapshot>, Error> {
        let repository = volume.repository();
        let mut snapshots = Vec::new();
        let mut last = None;
        let context = RequestContext::by_owner(&repository);
        loop {
            // This is a page of the tag list, not a page of a volume.
            let page = match self.registry()?.contents().tags(&context, None, last.as_deref()).await {
                Err(RegistryError::NameUnknown) => break,
                page => page?.complete()?.0,
            };
            for tag in page.items {
                let name = SnapshotName { repository: repository.clone(), reference: Reference::Tag(tag) };
                let index = match self.find_index(&name).await {
                    Err(Error::SnapshotUnknown(_)) => continue,
                    index => index?,
                };
                if let Some(annotations) = read_index(&index) {
                    snapshots.push(annotations.description.into_snapshot(name, index.digest));
                }
            }
            let Some(next) = page.next else { break };
            last = Some(next);
        }
        snapshots.sort_by_key(|snapshot| snapshot.created_ms);
        Ok(snapshots)
    }

    /// Finds a snapshot, and refuses it unless a trusted node has signed it.
    pub(crate) async fn verified_snapshot(&self, name: &SnapshotName) -> Result<Verified, Error> {
        let index = self.find_index(name).await?;
        let Some(Annotations { description, text, signatures }) = read_index(&index) else {
            return Err(Error::Untrusted(format!(
                "{name} is not a snapshot of a volume: name one that `dockless volume snapshot` made"
            )));
        };
        let keys = signers(&signed_bytes(&text), &signatures);
        let is_trusted = |key: &[u8; 32]| {
            let storage = &self.storage;
            let text = hex::encode(key);
            text == storage.key().public()
                || storage.settings.trusted_keys.contains(&text)
                || storage.state.borrow().catalog().signers.contains(&text)
                || self.swarm.get().is_some_and(|swarm| swarm.is_member(key))
        };
        match keys.first() {
            None => Err(Error::Untrusted(format!(
                "{name} has no valid signature of a node: it was changed after it was made; take another snapshot"
            ))),
            Some(key) if !keys.iter().any(is_trusted) => Err(Error::Untrusted(format!(
                "{name} was made by a node that this one does not trust, and a crafted file system can attack the kernel: \
                 if you trust that node, add \"{}\" to `volumes.trusted_keys`",
                hex::encode(key)
            ))),
            Some(_) => Ok(Verified {
                name: name.clone(),
                digest: index.digest,
                size: description.size,
                root: description.root,
            }),
        }
    }

    /// Copies the files of a snapshot into the chunk store, and stages its root for a volume. Staging protects the
    /// files from garbage collection.
    ///
    /// Only the files that the signed root refers to are read, regardless of what the manifests list.
    pub(crate) async fn import_snapshot(&self, source: &Verified, volume: &VolumeName) -> Result<Pin, Error> {
        let storage = &self.storage;
        // Submit an empty command so that a catalog exists. Without a catalog, the chunks would be mistaken for those
        // of a former cluster.
        storage.change(volume, Command::Nothing).await?;
        storage.keep_key().await?;
        // Fetch the index, because that counts as a pull and keeps the snapshot from expiring during the import.
        let context = RequestContext::by_owner(&source.name.repository);
        self.registry()?.manifest(&context, &Reference::Digest(source.digest.clone())).await?;
        let pin = storage.store.pin(Root::default(), Vec::new());
        let mut files = Vec::new();
        for (_, id) in source.root.pages.iter().copied() {
            self.import_file(source, id, &pin).await?;
            let page = storage.with_files(move |store| store.page(id)).await?;
            let copying: Vec<_> = page.files().map(|file| self.import_file(source, file, &pin)).collect();
            stream::iter(copying).buffer_unordered(BLOBS_AT_ONCE).try_collect::<()>().await?;
            files.extend(page.files().chain([id]));
        }
        storage.stage(volume, None, &source.root, &files).await?;
        Ok(pin)
    }

    async fn import_file(&self, source: &Verified, file: ChunkId, pin: &Pin) -> Result<(), Error> {
        let storage = &self.storage;
        let registry = self.registry()?;
        let digest = file.digest();
        let incomplete = || {
            Error::Failed(format!(
                "{} lacks the blob {digest}: copy the snapshot again with all its manifests",
                source.name
            ))
        };
        let context = RequestContext::by_owner(&source.name.repository);
        storage.store.keep(file, Some(pin));
        // Require the file in the repository even if the chunk store has it. Otherwise a copy of the index alone would
        // give access to the content.
        if registry.replicas().stores_blob(&context.repository, &digest).await?
            && storage.with_files(move |store| Ok(store.get(file).is_ok() && store.has(file))).await?
        {
            return Ok(());
        }
        let bytes = match registry.blob_bytes(&context, &digest, FILE_BYTES_MAX).await {
            Ok(None) | Err(RegistryError::BlobUnknown) => return Err(incomplete()),
            read => read?.unwrap_or_default(),
        };
        let _allocation = storage.runtime.budget.allocate(Priority::Push, bytes.len() as u64).await?;
        let job_storage = storage.clone();
        let store_if_intact = move || -> Result<bool, Error> {
            let is_intact = ChunkId::of(&bytes) == file;
            if is_intact {
                job_storage.store.put(file, &bytes)?;
            }
            Ok(is_intact)
        };
        let is_intact = storage.runtime.blocking("volumes-store", store_if_intact).await??;
        if is_intact { Ok(()) } else { Err(incomplete()) }
    }
}
