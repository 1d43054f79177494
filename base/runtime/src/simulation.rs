//! Deterministic implementations of all traits. A seed determines the order of tasks, the random bytes and the effects
//! of crashes.

pub mod ambient;
mod byte_counting_disk;
mod clock;
mod disk;
mod entropy;
mod executor;
mod manual_clock;
#[cfg(target_os = "linux")]
mod ports;
mod random;

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use executor::Executor;

pub use byte_counting_disk::ByteCountingDisk;
pub use clock::SimClock;
pub use disk::{Fault, Operation, OperationKind, SimDisk};
pub use entropy::SimEntropy;
pub use executor::SimSpawn;
pub use manual_clock::ManualClock;
#[cfg(target_os = "linux")]
pub use ports::free_port;
pub use random::Random;

use crate::runtime::Runtime;
use crate::{BoxFuture, Duplex, Listener, Network};

/// A simulated machine with one thread and virtual time.
///
/// Tests run in [`Simulation::block_on`]. When no task can continue, the clock jumps to the next timer. `tokio::sync`
/// works as usual. Three things are not deterministic and must be avoided in simulated code: `tokio::select!` without
/// `biased`, the order of a `HashMap`, and threads.
pub struct Simulation {
    executor: Arc<Executor>,
    clock: Arc<SimClock>,
    entropy: Arc<SimEntropy>,
    disk: Arc<SimDisk>,
}

impl Simulation {
    /// A machine with an empty disk.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self::with_disk(seed, SimDisk::new())
    }

    /// A machine with an existing disk.
    #[must_use]
    pub fn with_disk(seed: u64, disk: Arc<SimDisk>) -> Self {
        let executor = Executor::new(seed);
        Self {
            clock: Arc::new(SimClock::new(executor.clone())),
            entropy: Arc::new(SimEntropy::new(seed)),
            executor,
            disk,
        }
    }

    /// Access to this machine.
    #[must_use]
    pub fn runtime(&self) -> Runtime {
        Runtime {
            clock: self.clock.clone(),
            entropy: self.entropy.clone(),
            spawn: Arc::new(SimSpawn::new(self.executor.clone())),
            disk: self.disk.clone(),
            network: Arc::new(Unplugged),
            budget: Arc::default(),
            disk_watch: Arc::default(),
            jobs: Arc::default(),
            problems: Arc::default(),
        }
    }

    /// The disk, to control it.
    #[must_use]
    pub fn disk(&self) -> Arc<SimDisk> {
        self.disk.clone()
    }

    /// The clock, to control it.
    #[must_use]
    pub fn clock(&self) -> Arc<SimClock> {
        self.clock.clone()
    }

    /// Runs all tasks until `future` is complete, in an order that depends on the seed. Unfinished tasks continue in
    /// the next call.
    ///
    /// # Panics
    /// If a task panics, if no task can ever continue (a deadlock), or if `future` is not complete after a year of
    /// virtual time.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.executor.block_on(future)
    }

    /// Runs all tasks for `duration` of virtual time.
    ///
    /// # Panics
    /// As [`Simulation::block_on`].
    pub fn run_for(&self, duration: Duration) {
        self.block_on(crate::clock::Clock::sleep(&*self.clock, duration));
    }

    /// Drops all tasks, as if the process was killed. The disk keeps everything that was written.
    pub fn kill(&self) {
        self.executor.kill();
    }

    /// A power failure: drops all tasks, and the disk loses what was not synced ([`SimDisk::crash`]).
    pub fn power_cycle(&self, seed: u64) {
        // Tasks must not write to the disk while they are dropped.
        self.disk.fail_from(0);
        self.executor.kill();
        self.disk.crash(seed);
    }
}

/// The network of a machine that is alone.
struct Unplugged;

impl Network for Unplugged {
    fn connect<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Duplex>>> {
        Box::pin(async { Err(io::ErrorKind::NetworkUnreachable.into()) })
    }

    fn listen(&self, _: SocketAddr) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::AddrNotAvailable.into())
    }
}

impl Drop for Simulation {
    fn drop(&mut self) {
        // Breaks the reference cycle between tasks, runtime and executor.
        self.executor.kill();
    }
}

#[cfg(test)]
mod tests;
