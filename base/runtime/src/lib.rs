//! Access to time, randomness, tasks, disks, the network, shutdown and metrics.
//!
//! All other crates use the machine through the traits in [`Runtime`]. The real implementations are next to the
//! traits. The module `simulation` has deterministic ones for a single machine, which pass the same conformance
//! suites. The crate `simulation` connects several machines.

#[cfg(test)]
mod async_trait_tests;
mod backoff;
pub mod budget;
pub mod clock;
pub mod conformance;
pub mod disk;
pub mod entropy;
mod job;
mod lru;
pub mod metric;
pub mod network;
pub mod pool;
mod problems;
pub mod runtime;
pub mod shutdown;
mod side_job;
pub mod simulation;
mod single_flight;
pub mod size;
pub mod spawn;
mod state_file;
pub mod tcp;
mod text;
mod worker;

pub use backoff::Backoff;
pub use budget::{Allocation, CacheEntry, DiskBudget, Evictable, Priority};
pub use clock::{Clock, Elapsed, UnixTime, timeout};
pub use disk::{Disk, DiskEntry, DiskFile, OpenMode, Stat};
pub use dockless_async_trait::async_trait;
pub use entropy::Entropy;
pub use futures_util::future::BoxFuture;
pub use job::{Job, JobProgress, RunningJobs};
pub use lru::Lru;
pub use metric::MetricRegistry;
pub use network::{Duplex, Listener, Network};
pub use problems::{Impact, Problem, ProblemKind, Problems, Reporter};
pub use runtime::{Runtime, TaskLost};
pub use shutdown::{Shutdown, ShutdownTrigger, shutdown};
pub use side_job::SideJob;
pub use single_flight::SingleFlight;
pub use spawn::Spawn;
pub use state_file::{FormatError, StateFile};
pub use text::{NotText, decode_text};
pub use worker::Worker;

/// The target of the spans that are sent to an OpenTelemetry collector. Nothing else receives them.
pub const TRACES: &str = "traces";
