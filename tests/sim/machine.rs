//! The registry on a simulated machine.

use std::future::Future;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::{LocalLedger, Settings as LedgerSettings};
use dockless_registry::{InternalRegistry, Parts, Settings};
use dockless_runtime::MetricRegistry;
use dockless_runtime::simulation::{SimDisk, Simulation};
use dockless_store::{DataDirectory, FilesystemStore, Settings as StoreSettings};

/// The data directory.
pub(crate) const DATA: &str = "/data";

/// A running registry.
pub(crate) struct Machine {
    // Declared first, so that the tasks are dropped before the fields that they use.
    pub(crate) simulation: Simulation,
    pub(crate) disk: Arc<SimDisk>,
    pub(crate) registry: InternalRegistry,
    pub(crate) ledger: Arc<LocalLedger>,
    pub(crate) store: Arc<FilesystemStore>,
    _directory: DataDirectory,
}

/// Small segments and frequent snapshots, so that a few operations use all files of the ledger.
fn ledger_settings() -> LedgerSettings {
    LedgerSettings {
        checkpoint_every: Duration::from_secs(1),
        snapshot_every: Duration::from_secs(60),
        snapshots_kept: 2,
        segment_bytes: 1024,
        cache_bytes: 1 << 20,
        ..LedgerSettings::default()
    }
}

impl Machine {
    /// Starts on `disk`. An empty disk gets a new data directory.
    pub(crate) fn start(disk: &Arc<SimDisk>, seed: u64) -> Result<Self, String> {
        Self::start_with(disk, seed, Settings::default(), Duration::ZERO)
    }

    /// As [`Machine::start`], with other settings, at a given time after the first start.
    pub(crate) fn start_with(
        disk: &Arc<SimDisk>,
        seed: u64,
        settings: Settings,
        later: Duration,
    ) -> Result<Self, String> {
        let simulation = Simulation::with_disk(seed, disk.clone());
        simulation.clock().jump_wall(i64::try_from(later.as_millis()).map_err(|error| error.to_string())?);
        let runtime = simulation.runtime().with_budget(DATA, dockless_runtime::budget::RESERVE_BYTES);
        let directory = DataDirectory::open(&*runtime.disk, Path::new(DATA)).map_err(|e| e.to_string())?;
        let (registry, ledger, store) = simulation.block_on(async {
            let store = FilesystemStore::open(runtime.clone(), directory.store(), StoreSettings::default());
            let store = store.await.map_err(|error| format!("the store does not open: {error}"))?;
            let ledger = LocalLedger::open(runtime.clone(), directory.ledger(), ledger_settings());
            let ledger = ledger.await.map_err(|error| format!("the ledger does not open: {error}"))?;
            let registry = InternalRegistry::new(Parts {
                ledger: ledger.clone(),
                blobs: store.clone(),
                runtime: runtime.clone(),
                settings,
                sources: Vec::new(),
                names: None,
                metrics: &MetricRegistry::new(),
            });
            Ok::<_, String>((registry, ledger, store))
        })?;
        Ok(Self { simulation, disk: disk.clone(), registry, ledger, store, _directory: directory })
    }

    pub(crate) fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.simulation.block_on(future)
    }

    /// The disk after the process was killed, without a power cut.
    pub(crate) fn killed(&self) -> Arc<SimDisk> {
        self.disk.fork()
    }

    /// The disk after a power cut.
    pub(crate) fn crashed(&self, seed: u64) -> Arc<SimDisk> {
        let disk = self.disk.fork();
        disk.crash(seed);
        disk
    }
}
