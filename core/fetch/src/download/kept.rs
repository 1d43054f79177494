//! Leaves downloaded layers to a container engine that stores them anyway.
//!
//! An agent passes a layer to containerd while it arrives. If containerd is going to keep the layer, the agent's file is
//! never synced, and is deleted as soon as containerd has stored its own. So the layer usually reaches the disk only once.
//! The agent remembers the layer's chain list, and later sends other agents its pieces from containerd's file.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dockless_local::LocalStorage;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::{Lru, async_trait, timeout};
use dockless_store::{Blob, ChainList, PIECE_BYTES_MIN};

use super::Download;

/// The number of remembered layers, and their chain lists' total number of states, which have 32 bytes each.
const LAYERS_MAX: usize = 1_000;
const STATES_MAX: u64 = 1 << 16;

/// The number of a layer's manifests about which the engine is asked.
const MANIFESTS_MAX: usize = 8;

/// How long the engine may take to say whether it will keep a layer. The pull waits meanwhile.
const ANSWER_MAX: Duration = Duration::from_millis(500);

/// How long the engine may take to store a layer after the last read of it, and in all.
const STORED_AFTER_READ_WITHIN: Duration = Duration::from_secs(5);
const STORED_WITHIN: Duration = Duration::from_secs(120);

/// The polling interval while waiting for the engine.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// For this long, the engine is assumed to still have a layer.
const ASSUMED_FOR: Duration = Duration::from_secs(60);

/// A container engine that pulls through this node.
#[async_trait]
pub trait LayerKeeper: Send + Sync {
    /// Whether the engine is pulling `manifest` from a repository, and will keep its `layer` after unpacking it.
    async fn will_keep(&self, repository: &RepositoryName, manifest: &Digest, layer: &Digest) -> bool;

    /// Opens a layer of the repository, if the engine has stored it. The bytes are not verified.
    async fn open(&self, repository: &RepositoryName, layer: &Digest) -> Option<Blob>;
}

/// The layers that were left to an engine.
pub struct KeptLayers {
    local: Arc<LocalStorage>,
    keepers: OnceLock<Vec<Arc<dyn LayerKeeper>>>,
    layers: Lru<Digest, Arc<KeptLayer>>,
}

struct KeptLayer {
    keeper: Arc<dyn LayerKeeper>,
    repository: RepositoryName,
    list: ChainList,
    /// When the engine stored it, on the monotonic clock.
    stored_at: Duration,
}

impl KeptLayers {
    pub(crate) fn new(local: Arc<LocalStorage>) -> Self {
        Self { local, keepers: OnceLock::new(), layers: Lru::with_cost(LAYERS_MAX, STATES_MAX) }
    }

    /// Sets the engines, once.
    pub fn set_keepers(&self, keepers: Vec<Arc<dyn LayerKeeper>>) {
        self.keepers.get_or_init(|| keepers);
    }

    /// The engine that will keep a layer of this size.
    pub(crate) async fn keeper_of(
        &self,
        repository: &RepositoryName,
        layer: &Digest,
        size: u64,
    ) -> Option<Arc<dyn LayerKeeper>> {
        let keepers = self.keepers.get()?;
        if keepers.is_empty() || size <= PIECE_BYTES_MIN {
            return None;
        }
        let manifests = self.local.view().ok()?.referencing(repository, layer, MANIFESTS_MAX).ok()?;
        let find = async {
            for keeper in keepers {
                for manifest in &manifests {
                    if keeper.will_keep(repository, manifest, layer).await {
                        return Some(keeper.clone());
                    }
                }
            }
            None
        };
        timeout(&*self.local.runtime.clock, ANSWER_MAX, find).await.ok()?
    }

    /// Waits until the engine has stored the verified layer of a download. Returns `false` if this node must store it.
    pub(crate) async fn leave(
        &self,
        keeper: Arc<dyn LayerKeeper>,
        download: &Download,
        repository: &RepositoryName,
        layer: &Digest,
        list: ChainList,
    ) -> bool {
        let clock = &self.local.runtime.clock;
        let begun = clock.monotonic();
        while keeper.open(repository, layer).await.is_none_or(|blob| blob.size != list.size()) {
            let deadline = download.read_at().max(begun) + STORED_AFTER_READ_WITHIN;
            if clock.monotonic() >= deadline.min(begun + STORED_WITHIN) {
                return false;
            }
            clock.sleep(CHECK_EVERY).await;
        }
        if !download.close_unless_joined(repository) {
            return false;
        }
        let states = list.states().len() as u64;
        let kept = KeptLayer { keeper, repository: repository.clone(), list, stored_at: clock.monotonic() };
        self.layers.insert_with_cost(layer.clone(), Arc::new(kept), states);
        true
    }

    /// The repository for which a layer was left to an engine a moment ago.
    pub fn recent_repository(&self, layer: &Digest) -> Option<RepositoryName> {
        let kept = self.layers.get(layer)?;
        let is_recent = self.local.runtime.clock.monotonic() < kept.stored_at + ASSUMED_FOR;
        is_recent.then(|| kept.repository.clone())
    }

    /// A layer that an engine still has, with its repository and chain list. The bytes are not verified: they are for
    /// nodes that verify each piece with the list.
    pub async fn in_pieces(&self, layer: &Digest) -> Option<(RepositoryName, Blob, ChainList)> {
        let kept = self.layers.get(layer)?;
        let blob = kept.keeper.open(&kept.repository, layer).await?;
        (blob.size == kept.list.size()).then(|| (kept.repository.clone(), blob, kept.list.clone()))
    }
}
