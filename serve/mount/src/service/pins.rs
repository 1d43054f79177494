//! Pins: layers that containerd believes to have. They are downloaded in the background, and stay in the span cache
//! until the snapshotter releases them. Each is a file in `mounts/pins/`.
//!
//! containerd never asks for a pinned layer again, so a pin is made only if the node can fetch and store all of it.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::page_cache::SpanFiles;
use super::pieces::{Opener, Piece, Stacked, needed_directories};
use super::record::RECORD_BYTES_MAX;
use crate::Error;
use dockless_oci::target::Target;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_registry::index::Tree;
use dockless_registry::{
    Access, IfUnindexed, ImageRecord, LazyImage, Principal, PulledContent, Registry, RequestContext,
};
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{Backoff, Disk, Lru, Runtime, ShutdownTrigger, StateFile, Worker, shutdown};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

const DIRECTORY: &str = "mounts/pins";
/// A file in a layer's directory of the span cache: all spans are synced, and the index was checked against them.
const CHECKED_FILE: &str = "checked";
/// The program in the container image of Dockless.
const OWN_PROGRAM: &[u8] = b"dockless";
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

fn pin_file(directory: &Path, name: &str) -> StateFile<Pin> {
    StateFile::json(directory.join(name), RECORD_BYTES_MAX).creating_directory()
}

fn checked_marker(spans: &Path) -> StateFile<()> {
    StateFile::marker(spans.with_file_name(CHECKED_FILE))
}

fn is_checked(disk: &dyn Disk, spans: &Path) -> bool {
    matches!(checked_marker(spans).load(disk), Ok(Some(())))
}

/// What was found out about an image.
#[derive(Clone)]
struct Known {
    until: Duration,
    /// `None` if it is no image, or if it cannot be read lazily.
    record: Option<ImageRecord>,
    /// For the layers that were checked, by position: whether they inherit from those below.
    inherits: BTreeMap<usize, bool>,
}

/// The layer of a pin, read from the span cache without the node.
pub(crate) struct CachedPin {
    /// Has the files in the directory `0`.
    pub(crate) tree: Tree,
    pub(crate) image: LazyImage,
}

impl CachedPin {
    /// `None` until the node has all spans, and has checked the index: nothing would correct what is unpacked.
    pub(crate) async fn open(runtime: &Runtime, data: &Path, name: &str) -> Result<Option<Self>, Error> {
        let pin = pin_file(&data.join(DIRECTORY), name).load_async(runtime).await?;
        let pin = pin.ok_or_else(|| Error::Failed(format!("the node has no pin {name}")))?;
        // Long enough to notice that a span is damaged.
        let (opener, pieces) = (Opener::Offline(runtime, data, Duration::from_secs(1)), [pin.piece]);
        let image = opener.image(&pieces).await?;
        if !image.span_files().iter().all(|spans| is_checked(&*runtime.disk, spans)) {
            return Ok(None);
        }
        Ok(Some(Self { tree: opener.tree(&pieces, &image).await?, image }))
    }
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
        let (disk, directory) = (runtime.disk.clone(), data.join(DIRECTORY));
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
                match pin_file(&directory, name).load(&*disk) {
                    Err(error) if error.kind() == ErrorKind::InvalidData => {
                        tracing::error!(%error, "a pin is damaged: pull its image in containerd again")
                    }
                    pin => found.extend(pin?.map(|pin| (name.to_owned(), pin))),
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
        is_lowest: bool,
        image: Option<&str>,
        owner: String,
    ) -> Result<Option<String>, Error> {
        for (repository, digest) in self.candidates(image) {
            let Some((record, position, inherits)) = self.find(repository, digest, chain_id).await else {
                continue;
            };
            // An image may list the chain ID of another as its first diff ID. Above that, the hash includes the parent.
            if is_lowest != (position == 0) {
                continue;
            }
            let (image, mut piece) = self.open(&record, position..position + 1).await?;
            if image.allocate_all().await.is_err() {
                return Ok(None);
            }
            // Open until the pin keeps them.
            let lower = if inherits { Some(self.open(&record, 0..position).await?) } else { None };
            let lower_piece = lower.as_ref().map(|(_, piece)| Box::new(piece.clone()));
            piece.stacked = Some(Stacked { is_lowest: position == 0, lower: lower_piece });
            let (name, pin) = (hex_id(&*self.runtime.entropy, 16), Pin { owner, piece });
            pin_file(&self.directory, &name).save_async(&self.runtime, &pin).await?;
            self.keep(name.clone(), pin, Some(image));
            return Ok(Some(name));
        }
        Ok(None)
    }

    /// Opens some layers of an image.
    async fn open(&self, image: &ImageRecord, layers: Range<usize>) -> Result<(LazyImage, Piece), Error> {
        let (diff_ids, layers) = (image.diff_ids[layers.clone()].to_vec(), image.layers[layers].to_vec());
        let record = ImageRecord { layers, diff_ids, ..image.clone() };
        let context = RequestContext::by_owner(&record.repository);
        let open = self.registry.owner_gate().open_image(&context, &record, IfUnindexed::Fail).await?;
        let directories = open.directories();
        Ok((open, Piece { record, directories, stacked: None }))
    }

    /// The images that containerd may be pulling, and may read. The snapshotter does not know the user, so a private image
    /// counts only if this node has just served its manifest to this machine, under its access rules.
    fn candidates(&self, named: Option<&str>) -> Vec<(RepositoryName, Digest)> {
        let is_public = |repository: &RepositoryName| {
            self.access.may_pull(&Principal::Anonymous, repository.as_str())
                && !self.registry.is_private_upstream(repository)
        };
        let since_ms = self.runtime.clock.unix_ms().saturating_sub(PULLED_WITHIN.as_millis() as u64);
        let (mut candidates, mut of_docker) = (Vec::new(), Vec::new());
        for pull in self.registry.pulls() {
            let is_local = pull.client.address.is_none_or(|address| address.to_canonical().is_loopback());
            let is_recent = pull.at_ms >= since_ms && matches!(pull.content, PulledContent::Manifest(_));
            // The node's own lookups have no agent.
            let Some(agent) = pull.client.agent else { continue };
            if is_recent && (is_local || is_public(&pull.repository)) {
                let candidate = (pull.repository, pull.digest);
                // The snapshotter knows docker only in its usual namespace.
                if agent.starts_with("docker/") {
                    of_docker.push(candidate);
                } else if candidates.len() < CANDIDATES_MAX
                    && !candidates.contains(&candidate)
                    && !of_docker.contains(&candidate)
                {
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

    /// An image with the position of a layer and whether that inherits, if the rest of the image can be read lazily.
    async fn find(
        &self,
        repository: RepositoryName,
        image: Digest,
        chain_id: &Digest,
    ) -> Option<(ImageRecord, usize, bool)> {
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
                Known { until: now + KNOWN_FOR, record: record.ok(), inherits: BTreeMap::new() }
            }
        };
        let position = known
            .record
            .as_ref()
            .and_then(|record| chain_ids(&record.diff_ids).position(|id| id == *chain_id));
        if let Some((record, position)) = known.record.as_ref().zip(position)
            && !known.inherits.contains_key(&position)
        {
            match self.check(record, position).await {
                Ok(inherits) => known.inherits = inherits,
                Err(error) => {
                    tracing::info!(repository = %record.repository, image = %record.digest, %error, "cannot start an image lazily; containerd pulls it completely");
                    known.record = None;
                }
            }
            known.until = self.runtime.clock.monotonic() + KNOWN_FOR;
        }
        self.known.insert(candidate, known.clone());
        Some((known.record?, position?, *known.inherits.get(&position?)?))
    }

    /// Checks that the layers from `first` on can be mounted and fetched, and allocates their space. Returns which inherit.
    async fn check(&self, record: &ImageRecord, first: usize) -> Result<BTreeMap<usize, bool>, Error> {
        let count = record.layers.len();
        let (image, _) = self.open(record, 0..count).await?;
        let is_encrypted =
            |layers: &[_]| ImageRecord { layers: layers.to_vec(), ..record.clone() }.is_encrypted();
        let inspect = async {
            let mut inherits = BTreeMap::new();
            for position in first..count {
                let layer = image.part(0..position + 1).overlay_layer(position == 0).await?;
                let (lower, own) = record.layers[..=position].split_at(position);
                if layer.tree().find(OWN_PROGRAM, false).is_some() {
                    return Err(Error::Failed(
                        "it has Dockless, and a node cannot run from its own mount".to_owned(),
                    ));
                }
                if layer.depends_on_lower() && !is_encrypted(own) && is_encrypted(lower) {
                    return Err(Error::Failed(
                        "a plain layer would store metadata of an encrypted one".to_owned(),
                    ));
                }
                inherits.insert(position, layer.depends_on_lower());
            }
            Ok(inherits)
        };
        let rest = image.part(first..count);
        let (inherits, ()) = tokio::try_join!(inspect, async { Ok(rest.check_reachable().await?) })?;
        rest.allocate_all().await?;
        Ok(inherits)
    }

    fn keep(&self, name: String, pin: Pin, mut open: Option<LazyImage>) {
        let (registry, runtime, pieces) = (self.registry.clone(), self.runtime.clone(), [pin.piece.clone()]);
        let (kept, (trigger, released)) =
            (registry.indexer().keep_span_directories(&needed_directories(&pieces)), shutdown());
        self.pins.lock().insert(name, (pin, trigger));
        let complete = async move {
            let attempt = |open: Option<LazyImage>| async {
                let image = match open {
                    Some(image) => image,
                    None => Opener::Node(&registry).image(&pieces).await?,
                };
                // After a restart the disk may have filled up. The spans then take what room there is.
                let _: Result<(), _> = image.allocate_all().await;
                image.complete().await;
                if image.is_rejected() {
                    return Err(Error::Failed("the index was wrong".to_owned()));
                }
                image.sync().await?;
                let (disk, spans) = (runtime.disk.clone(), image.span_files());
                let mark = move || {
                    let mut unmarked = spans.iter().filter(|spans| !is_checked(&*disk, spans));
                    unmarked.try_for_each(|spans| checked_marker(spans).save(&*disk, &()))
                };
                runtime.blocking("mark a checked layer", mark).await??;
                SpanFiles::of(&runtime, &image).drop_pages_soon();
                Ok::<_, Error>(())
            };
            let mut worker = Worker::every(&runtime, "downloading a lazily pulled layer", RETRY_AFTER)
                .retrying(Backoff::new(RETRY_AFTER, RETRY_AFTER));
            while worker.next_round().await {
                match attempt(open.take()).await {
                    Ok(()) => return,
                    failed => worker.record(&failed),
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
        if self.pins.lock().remove(name).is_some() {
            pin_file(&self.directory, name).remove_async(&self.runtime).await?;
        }
        Ok(())
    }

    pub(super) fn of_owner(&self, owner: &str) -> Vec<String> {
        self.pins
            .lock()
            .iter()
            .filter(|(_, (pin, _))| pin.owner == owner)
            .map(|(name, _)| name.clone())
            .collect()
    }

    pub(super) fn pieces(&self, names: &[String]) -> Result<Vec<Piece>, Error> {
        let unknown = || {
            Error::Failed("the node no longer has the layers: remove the image and pull it again".to_owned())
        };
        let pins = self.pins.lock();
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
