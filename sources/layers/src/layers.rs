//! The layers of one engine, read from its storage directory.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dockless_oci::Digest;
use dockless_runtime::disk::ForeignRoot;
use dockless_runtime::{Lru, Runtime};
use dockless_store::Blob;
use tokio::sync::Mutex as Turn;

use crate::assemble::Fault;
use crate::blocking::{BlockingError, BlockingLimits, BlockingPool, LOOK_TIME_MAX};
use crate::metadata::{MetadataReader, Reservation};
use crate::open_layer::{Identity, LayerLocation, OpenLayer};
use crate::reader::{LayerReader, ReadObserver, Windows};
use crate::state::LayerState;

/// Why a layer cannot be read from disk.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LayerError {
    /// The engine does not have the layer, or has removed it.
    #[error("{0}")]
    Gone(String),
    /// The files are damaged.
    #[error("{0}")]
    Damaged(String),
    /// The storage format is not supported here. The engine itself may be able to export the layer.
    #[error("{0}")]
    Unsupported(String),
    /// The disk failed.
    #[error("{0}")]
    Io(String),
    /// It took too long, or the node is stopping.
    #[error("{0}")]
    Late(String),
    /// There is not enough memory at the moment.
    #[error("{0}")]
    Busy(String),
}

impl From<BlockingError> for LayerError {
    fn from(error: BlockingError) -> Self {
        Self::Late(error.to_string())
    }
}

/// Memory for unused layouts: some dozens of large images.
const LAYOUTS_BYTES_MAX: u64 = 32 << 20;
/// The most layouts in memory.
const LAYOUTS_MAX: usize = 512;
/// The most layers whose state is remembered.
const KNOWN_MAX: usize = 1024;

/// The layers of one engine. Clones share what is known of them.
#[derive(Clone)]
pub struct Layers {
    pub(crate) shared: Arc<Shared>,
    windows: Arc<Windows>,
}

pub(crate) struct Shared {
    blocking: BlockingPool,
    pub(crate) open: Lru<Identity, Arc<Opening>>,
    known: Lru<Identity, LayerState>,
    metadata: MetadataReader,
    numbers: AtomicU64,
}

/// A layer whose metadata is being parsed, or was. Concurrent requests share one parse.
#[derive(Default)]
pub(crate) struct Opening {
    /// Held while the metadata is parsed, even if nobody waits any more.
    turn: Arc<Turn<()>>,
    ready: OnceLock<Arc<OpenLayer>>,
}

impl Layers {
    /// Nothing is known of any layer yet.
    pub fn new(runtime: Runtime) -> Self {
        Self::with(runtime, MetadataReader::default())
    }

    pub(crate) fn with(runtime: Runtime, metadata: MetadataReader) -> Self {
        let blocking = BlockingPool::new(runtime, BlockingLimits::default());
        let shared = Arc::new(Shared {
            blocking: blocking.clone(),
            open: Lru::with_cost(LAYOUTS_MAX, LAYOUTS_BYTES_MAX),
            known: Lru::new(KNOWN_MAX),
            metadata,
            numbers: AtomicU64::new(0),
        });
        let windows = Arc::new(Windows::new(blocking, shared.clone()));
        Self { shared, windows }
    }

    /// Blocking access to the engine's files.
    pub fn blocking(&self) -> &BlockingPool {
        &self.shared.blocking
    }

    /// Whether one of these layers was found damaged on disk. Sizes derived from its metadata are then wrong, too.
    pub fn found_damaged(&self, diff_ids: &[Digest]) -> bool {
        let now = self.shared.now();
        let is_damaged = |identity: &Identity, state: &LayerState| {
            state.is_damaged(now) && diff_ids.contains(&identity.place.diff_id)
        };
        self.shared.known.any(is_damaged)
    }

    /// Whether the last attempt to read the layer from disk failed.
    pub fn was_refused(&self, diff_id: &Digest) -> bool {
        let meant = |identity: &Identity, state: &LayerState| {
            state.was_refused() && identity.place.diff_id == *diff_id
        };
        self.shared.known.any(meant)
    }

    /// The size of the layer's tar. Parses the metadata if it is not known.
    pub async fn size(&self, place: &LayerLocation) -> Result<u64, LayerError> {
        let identity = self.shared.identity(place).await?;
        let known = self.shared.known.get(&identity);
        match known {
            Some(known) => known.usable(self.shared.now()),
            None => Ok(self.shared.open_layer(identity).await?.layout.size()),
        }
    }

    /// The layer's tar. Each file is checked against its checksum before its bytes are returned, and the whole against
    /// the diffID. Each call returns a separate reader: sequential readers get bytes before the whole is verified,
    /// which must not count for others.
    pub async fn open(&self, place: &LayerLocation) -> Result<Blob, LayerError> {
        let identity = self.shared.identity(place).await?;
        let known = self.shared.known.get(&identity);
        if let Some(known) = known {
            self.shared.try_again(&identity, &known).await?;
            known.usable(self.shared.now())?;
        }
        let layer = self.shared.open_layer(identity).await?;
        Ok(Blob::new(layer.layout.size(), Arc::new(LayerReader::new(self.windows.clone(), layer))))
    }

    /// Marks a layer as having an unreadable file. Tests that run as root cannot create one.
    pub async fn forbid(&self, place: &LayerLocation) {
        let identity = self.shared.identity(place).await.expect("a readable layer");
        let fault = Fault::Forbidden { file: "f".into(), why: "f: permission denied".into() };
        let known = LayerState::of_fault(0, &fault, self.shared.now()).expect("a failure to remember");
        self.shared.known.insert(identity, known);
    }
}

impl Shared {
    fn now(&self) -> Duration {
        self.blocking.runtime.clock.monotonic()
    }

    pub(crate) async fn identity(&self, place: &LayerLocation) -> Result<Identity, LayerError> {
        let file = place.split.clone();
        let look = move || file.stat().map_err(|error| crate::storage::read_error(&file, &error));
        let split = self.blocking.look("look at a layer", LOOK_TIME_MAX, look).await??;
        Ok(Identity { place: place.clone(), split })
    }

    pub(crate) async fn open_layer(
        self: &Arc<Self>,
        identity: Identity,
    ) -> Result<Arc<OpenLayer>, LayerError> {
        let opening = self.open.get_or_insert_with(&identity, 0, Arc::default);
        if let Some(layer) = opening.ready.get() {
            return Ok(layer.clone());
        }
        let turn = self.metadata.within(&self.blocking, opening.turn.clone().lock_owned()).await?;
        if let Some(layer) = opening.ready.get() {
            return Ok(layer.clone());
        }
        let reservation = self.metadata.reserve(&self.blocking, identity.split.size).await?;
        let shared = self.clone();
        let read = move || {
            let _turn = turn;
            shared.read(identity, opening, reservation)
        };
        self.metadata.run(&self.blocking, read).await?
    }

    /// Parses the metadata. Blocks. The result is kept even if nobody waits any more.
    fn read(
        &self,
        identity: Identity,
        opening: Arc<Opening>,
        reservation: Reservation,
    ) -> Result<Arc<OpenLayer>, LayerError> {
        let (layout, memory) = reservation.read(&identity.place)?;
        if layout.size() == 0 && identity.place.diff_id != Digest::of(identity.place.diff_id.algorithm(), b"")
        {
            return Err(LayerError::Damaged(format!("{}: empty", identity.place.split)));
        }
        let known = LayerState::of_size(layout.size(), self.known.get(&identity));
        self.known.insert(identity.clone(), known.clone());
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        let layer = OpenLayer::new(number, identity.clone(), layout, memory, known.verified);
        let layer = opening.ready.get_or_init(|| Arc::new(layer)).clone();
        self.open.insert_with_cost(identity, opening, layer.held_bytes());
        Ok(layer)
    }

    /// Tries the file again that could not be read last time. While it cannot be read, the engine has to export the
    /// layer, so that readers are not cut off one after the other.
    async fn try_again(&self, identity: &Identity, state: &LayerState) -> Result<(), LayerError> {
        let Some(file) = state.forbidden(self.now()) else { return Ok(()) };
        let root = identity.place.root.clone();
        let look = move || {
            let root = ForeignRoot::open(&root)?;
            if file.as_os_str().is_empty() {
                return Ok(());
            }
            root.open_file(&file)?.read_at(&mut [0], 0).map(drop)
        };
        let looked = self.blocking.look("look at a file that was refused", LOOK_TIME_MAX, look).await?;
        looked.map_err(|error: io::Error| {
            let (state, why) = state.forbidden_still(&error, self.now());
            self.known.insert(identity.clone(), state);
            why
        })
    }
}

impl ReadObserver for Shared {
    fn verified(&self, layer: &OpenLayer) {
        self.known.insert(layer.identity.clone(), LayerState::verified(layer.layout.size()));
    }

    fn fault(&self, layer: &OpenLayer, fault: &Fault) {
        let place = &layer.identity.place;
        let (Fault::Changed(why) | Fault::Gone(why) | Fault::Forbidden { why, .. } | Fault::Io(why)) = fault;
        let (digest, root) = (&place.diff_id, place.root.display());
        if let Fault::Forbidden { .. } = fault {
            tracing::info!(layer = %digest, %root, why, "no permission to read a layer of an engine from disk: it is exported instead");
        } else {
            tracing::error!(layer = %digest, %root, why, "a layer of an engine cannot be read");
        }
        // The next reader starts from scratch, as the layer may have been repaired.
        self.open.remove(&layer.identity);
        if let Some(known) = LayerState::of_fault(layer.layout.size(), fault, self.now()) {
            self.known.insert(layer.identity.clone(), known);
        }
    }
}
