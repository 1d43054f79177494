//! Pins: layers that containerd believes to have. They are downloaded in the background, and stay in the span cache
//! until the snapshotter releases them. Each is a file in `mounts/pins/`.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dockless_oci::target::Target;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_registry::{
    Access, IfUnindexed, ImageRecord, LazyImage, Principal, PulledContent, Registry, RequestContext,
};
use dockless_runtime::disk::{create_dir_durable, read_file, remove_durable, write_file_durable};
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{Lru, Runtime, ShutdownTrigger, shutdown};
use serde::{Deserialize, Serialize};

use super::record::{Piece, RECORD_BYTES_MAX};
use super::{lock, reopen};
use crate::Error;

/// containerd asks for the layers of an image within this time after it has got the manifest.
const PULLED_WITHIN: Duration = Duration::from_secs(300);
/// The most images in which a layer is looked for.
const CANDIDATES_MAX: usize = 32;
/// How long the result for an image is used for its next layers.
const KNOWN_FOR: Duration = Duration::from_secs(20);
/// The delay before a pinned layer is opened again.
const RETRY_AFTER: Duration = Duration::from_secs(30);

#[derive(Clone, Serialize, Deserialize)]
struct Pin {
    owner: String,
    piece: Piece,
}

/// What was found out about an image.
#[derive(Clone)]
struct Known {
    until: Duration,
    /// `None` if it is no image, or if it cannot be read lazily.
    record: Option<ImageRecord>,
    is_checked: bool,
}

pub(super) struct Pins {
    runtime: Runtime,
    registry: Registry,
    access: Arc<Access>,
    directory: PathBuf,
    /// Dropping the trigger ends the download and releases the layers.
    pins: Mutex<BTreeMap<String, (Pin, ShutdownTrigger)>>,
    known: Lru<(RepositoryName, Digest), Known>,
}

impl Pins {
    pub(super) async fn load(
        runtime: &Runtime,
        registry: &Registry,
        access: Arc<Access>,
        data: &Path,
    ) -> Result<Self, Error> {
        let (disk, directory) = (runtime.disk.clone(), data.join("mounts/pins"));
        let (runtime, registry, known) = (runtime.clone(), registry.clone(), Lru::new(4 * CANDIDATES_MAX));
        let pins =
            Self { runtime, registry, access, directory: directory.clone(), pins: Mutex::default(), known };
        let read = move || -> Result<Vec<(String, Pin)>, Error> {
            let entries = match disk.list(&directory) {
                Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
                listed => listed?,
            };
            let mut found = Vec::new();
            for name in
                entries.iter().filter_map(|entry| entry.name.to_str()).filter(|name| !name.contains('.'))
            {
                match serde_json::from_slice(&read_file(&*disk, &directory.join(name), RECORD_BYTES_MAX)?) {
                    Ok(pin) => found.push((name.to_owned(), pin)),
                    Err(error) => {
                        tracing::error!(name, %error, "a pin is damaged: pull its image in containerd again")
                    }
                }
            }
            Ok(found)
        };
        for (name, pin) in pins.runtime.blocking("read pins", read).await?? {
            pins.keep(name, pin, None);
        }
        Ok(pins)
    }

    /// Pins the layer with a chain ID; `None` if it has to be pulled.
    pub(super) async fn add(
        &self,
        chain_id: &Digest,
        image: Option<&str>,
        with_lower: bool,
        owner: String,
    ) -> Result<Option<String>, Error> {
        for (repository, digest) in self.candidates(image) {
            let Some((mut record, position)) = self.find(repository, digest, chain_id).await else {
                continue;
            };
            let first = if with_lower { 0 } else { position };
            (record.layers, record.diff_ids) =
                (record.layers[first..=position].to_vec(), record.diff_ids[first..=position].to_vec());
            let image = self
                .registry
                .owner_gate()
                .open_image(&RequestContext::by_owner(&record.repository), &record, IfUnindexed::Fail)
                .await?;
            if image.allocate().await.is_err() {
                return Ok(None);
            }
            let (name, pin) = (
                hex_id(&*self.runtime.entropy, 16),
                Pin { owner, piece: Piece { record, directories: image.directories() } },
            );
            let (disk, directory, path) =
                (self.runtime.disk.clone(), self.directory.clone(), self.directory.join(&name));
            let bytes = serde_json::to_vec(&pin).map_err(|error| Error::Failed(error.to_string()))?;
            let write = move || {
                create_dir_durable(&*disk, &directory)
                    .and_then(|()| write_file_durable(&*disk, &path, &bytes, true))
            };
            self.runtime.blocking("write a pin", write).await??;
            self.keep(name.clone(), pin, Some(image));
            return Ok(Some(name));
        }
        Ok(None)
    }

    /// The images that containerd may be pulling, and may read. The snapshotter does not know the user, so a private image
    /// counts only if this node has just served its manifest to this machine, under its access rules.
    fn candidates(&self, named: Option<&str>) -> Vec<(RepositoryName, Digest)> {
        let is_public = |repository: &RepositoryName| {
            self.access.may_pull(&Principal::Anonymous, repository.as_str())
                && !self.registry.is_private_upstream(repository)
        };
        let since_ms = self.runtime.clock.unix_ms().saturating_sub(PULLED_WITHIN.as_millis() as u64);
        let mut candidates = Vec::new();
        for pull in self.registry.pulls() {
            let is_local = pull.client.address.is_none_or(|address| address.to_canonical().is_loopback());
            let is_recent = pull.at_ms >= since_ms && matches!(pull.content, PulledContent::Manifest(_));
            // The node's own lookups have no agent.
            if is_recent && pull.client.agent.is_some() && (is_local || is_public(&pull.repository)) {
                let candidate = (pull.repository, pull.digest);
                if candidates.len() < CANDIDATES_MAX && !candidates.contains(&candidate) {
                    candidates.push(candidate);
                }
            }
        }
        // The first component is the registry: this node under any of its names, or one that it mirrors.
        for name in
            named.into_iter().flat_map(|name| [name, name.split_once('/').map_or(name, |(_, rest)| rest)])
        {
            if let Ok(Target { repository, reference: Some(Reference::Digest(digest)) }) = name.parse()
                && is_public(&repository)
            {
                candidates.push((repository, digest));
            }
        }
        candidates
    }

    /// An image with the position of a layer, if all of the image can be read lazily.
    async fn find(
        &self,
        repository: RepositoryName,
        image: Digest,
        chain_id: &Digest,
    ) -> Option<(ImageRecord, usize)> {
        let candidate = (repository, image);
        let (context, now) = (RequestContext::by_owner(&candidate.0), self.runtime.clock.monotonic());
        let mut known = match self.known.get(&candidate).filter(|known| now < known.until) {
            Some(known) => known,
            None => {
                let record = self
                    .registry
                    .owner_gate()
                    .resolve_image(&context, &Reference::Digest(candidate.1.clone()), None)
                    .await;
                Known { until: now + KNOWN_FOR, record: record.ok(), is_checked: false }
            }
        };
        let position = known
            .record
            .as_ref()
            .and_then(|record| chain_ids(&record.diff_ids).position(|id| id == *chain_id));
        if let Some(record) = known.record.as_ref().filter(|_| position.is_some() && !known.is_checked) {
            let check = async {
                let image =
                    self.registry.owner_gate().open_image(&context, record, IfUnindexed::Fail).await?;
                image.allocate().await?;
                Ok::<_, dockless_registry::Error>(image.tree().await?)
            };
            if let Err(error) = check.await {
                tracing::info!(repository = %record.repository, image = %record.digest, %error, "cannot start an image lazily; containerd pulls it completely");
                known.record = None;
            }
            (known.is_checked, known.until) = (true, self.runtime.clock.monotonic() + KNOWN_FOR);
        }
        self.known.insert(candidate, known.clone());
        known.record.zip(position)
    }

    fn keep(&self, name: String, pin: Pin, open: Option<LazyImage>) {
        let (kept, (trigger, released)) =
            (self.registry.keep_span_directories(&pin.piece.directories), shutdown());
        let (registry, clock, pieces) =
            (self.registry.clone(), self.runtime.clock.clone(), [pin.piece.clone()]);
        lock(&self.pins).insert(name, (pin, trigger));
        let complete = async move {
            if let Some(image) = open {
                return image.complete().await;
            }
            loop {
                match reopen(&registry, &pieces).await {
                    Ok(image) => return image.complete().await,
                    Err(_) => clock.sleep(RETRY_AFTER).await,
                }
            }
        };
        self.runtime.spawn("pinned layer", async move {
            tokio::select! {
                () = Box::pin(complete) => released.requested().await,
                () = released.requested() => {}
            }
            drop(kept);
        });
    }

    pub(super) async fn remove(&self, name: &str) -> Result<(), Error> {
        if lock(&self.pins).remove(name).is_some() {
            let (disk, path) = (self.runtime.disk.clone(), self.directory.join(name));
            self.runtime.blocking("remove a pin", move || remove_durable(&*disk, &path)).await??;
        }
        Ok(())
    }

    pub(super) fn of_owner(&self, owner: &str) -> Vec<String> {
        lock(&self.pins)
            .iter()
            .filter(|(_, (pin, _))| pin.owner == owner)
            .map(|(name, _)| name.clone())
            .collect()
    }

    pub(super) fn pieces(&self, names: &[String]) -> Result<Vec<Piece>, Error> {
        let unknown = || {
            Error::Failed("the node no longer has the layers: remove the image and pull it again".to_owned())
        };
        let pins = lock(&self.pins);
        names
            .iter()
            .map(|name| pins.get(name).map(|(pin, _)| pin.piece.clone()).ok_or_else(unknown))
            .collect()
    }
}

/// The identities of the file systems after each layer (image-spec, config.md, "Layer ChainID").
fn chain_ids(diff_ids: &[Digest]) -> impl Iterator<Item = Digest> {
    diff_ids.iter().scan(None, |lower: &mut Option<Digest>, diff_id| {
        let id = lower
            .as_ref()
            .map_or_else(|| diff_id.clone(), |lower| Digest::sha256(format!("{lower} {diff_id}").as_bytes()));
        Some(lower.insert(id).clone())
    })
}
