//! Simulated machines with an engine each, and a cluster of them that loses, delays and repeats commands.
//!
//! The order of commands is given here, as raft gives it in the product. Everything else is the real engine.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dockless_runtime::simulation::{Random, SimDisk};
use dockless_runtime::{
    BoxFuture, Disk as _, Runtime, ShutdownTrigger, Spawn, async_trait, shutdown, timeout,
};
use tokio::sync::watch;

use crate::{ChunkId, Engine, Error, Outcome, Replicas, Settings, VolumeName};

pub(super) const DIRECTORY: &str = "/data/volumes";

/// The tasks of one process, which end with it.
struct Process {
    spawn: Arc<dyn Spawn>,
    killed: dockless_runtime::Shutdown,
}

impl Spawn for Process {
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        let killed = self.killed.clone();
        let task = async move {
            tokio::select! {
                biased;
                () = killed.requested() => {}
                () = task => {}
            }
        };
        self.spawn.spawn(name, Box::pin(task));
    }

    fn spawn_blocking(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) {
        let killed = self.killed.clone();
        self.spawn.spawn_blocking(
            name,
            Box::new(move || {
                if !killed.is_requested() {
                    work()
                }
            }),
        );
    }
}

struct Running {
    engine: Arc<Engine>,
    runtime: Runtime,
    /// The outcomes of the commands that this process has applied, by their number.
    applied: watch::Sender<BTreeMap<usize, Outcome>>,
    kill: ShutdownTrigger,
}

pub(super) struct Machine {
    pub(super) disk: Arc<SimDisk>,
    pub(super) is_cut_off: AtomicBool,
    /// Whether it gets commands, but no files.
    pub(super) cannot_fetch: AtomicBool,
    pub(super) id: Mutex<Option<String>>,
    running: Mutex<Option<Arc<Running>>>,
    /// The state from which it applies commands again after a restart, and their number so far.
    saved: Mutex<Option<(Bytes, usize)>>,
}

pub(super) struct World {
    pub(super) runtime: Runtime,
    pub(super) machines: Vec<Machine>,
    pub(super) settings: Settings,
    is_cluster: AtomicBool,
    /// Whether commands are lost, delayed and repeated.
    pub(super) is_faulty: AtomicBool,
    commands: watch::Sender<Vec<Bytes>>,
    random: Mutex<Random>,
}

impl World {
    pub(super) fn new(runtime: Runtime, seed: u64, machines: usize) -> Arc<Self> {
        let machine = |_| Machine {
            disk: SimDisk::new(),
            is_cut_off: false.into(),
            cannot_fetch: false.into(),
            id: Mutex::default(),
            running: Mutex::default(),
            saved: Mutex::default(),
        };
        Arc::new(Self {
            runtime,
            machines: (0..machines).map(machine).collect(),
            settings: Settings { compact_bytes: 2 << 20, ..Settings::new(DIRECTORY.into()) },
            is_cluster: false.into(),
            is_faulty: false.into(),
            commands: watch::Sender::default(),
            random: Mutex::new(Random::new(seed)),
        })
    }

    pub(super) fn below(&self, bound: usize) -> usize {
        self.random.lock().below(bound)
    }

    pub(super) async fn sleep_ms(&self, milliseconds: usize) {
        self.runtime.clock.sleep(Duration::from_millis(milliseconds as u64)).await;
    }

    pub(super) fn is_cluster(&self) -> bool {
        self.is_cluster.load(Ordering::Relaxed)
    }

    fn running(&self, node: usize) -> Option<Arc<Running>> {
        self.machines[node].running.lock().clone()
    }

    fn reachable(&self, node: usize) -> Option<Arc<Running>> {
        if self.machines[node].is_cut_off.load(Ordering::Relaxed) { None } else { self.running(node) }
    }

    /// The state with which a machine would start.
    pub(super) fn saved(&self, node: usize) -> Option<Bytes> {
        self.machines[node].saved.lock().clone().map(|(state, _)| state)
    }

    pub(super) fn engine(&self, node: usize) -> Arc<Engine> {
        self.running(node).unwrap().engine.clone()
    }

    pub(super) async fn start(self: &Arc<Self>, node: usize) -> Arc<Engine> {
        self.machines[node].disk.create_dir_all("/data".as_ref()).unwrap();
        let (kill, killed) = shutdown();
        let spawn = Arc::new(Process { spawn: self.runtime.spawn.clone(), killed });
        let runtime = Runtime { spawn, disk: self.machines[node].disk.clone(), ..self.runtime.clone() };
        let runtime = runtime.with_budget("/data", 16 << 20);
        let machine = self.machines[node].id.lock().clone();
        let settings = Settings { name: format!("node{node}"), machine, ..self.settings.clone() };
        let engine = Engine::open(runtime.clone(), settings, self.is_cluster()).await.unwrap();
        let running = Running { engine: engine.clone(), runtime, applied: watch::Sender::default(), kill };
        *self.machines[node].running.lock() = Some(Arc::new(running));
        if self.is_cluster() {
            self.join(node).await;
        }
        engine
    }

    /// Kills the process of a machine; with `power_cut`, its disk also loses what was not synced.
    pub(super) fn kill(&self, node: usize, power_cut: bool) {
        if let Some(running) = self.machines[node].running.lock().take() {
            running.kill.trigger();
        }
        let disk = &self.machines[node].disk;
        if power_cut { disk.crash(self.below(1_000) as u64) } else { disk.kill() }
    }

    /// Makes a cluster of all machines. Only the first may be running, and have volumes.
    pub(super) async fn found(self: &Arc<Self>) {
        self.is_cluster.store(true, Ordering::Relaxed);
        self.join(0).await;
        for node in 1..self.machines.len() {
            self.start(node).await;
        }
    }

    async fn join(self: &Arc<Self>, node: usize) {
        let world = self.clone();
        let running = self.running(node).unwrap();
        running.engine.join(Arc::new(Member { world: world.clone(), node })).await.unwrap();
        let (state, mut next) =
            self.machines[node].saved.lock().clone().map_or((None, 0), |(state, next)| (Some(state), next));
        running.engine.install(state.as_ref()).unwrap();
        running.runtime.clone().spawn("apply", async move {
            let mut commands = world.commands.subscribe();
            loop {
                let command =
                    commands.wait_for(|commands| commands.len() > next).await.unwrap()[next].clone();
                world.sleep_ms(world.below(4)).await;
                while world.reachable(node).is_none() {
                    world.sleep_ms(100).await;
                }
                // Only a failed disk is an error, and its machine is killed next.
                let Ok(outcome) = running.engine.apply(&command).await else { return };
                running.applied.send_modify(|applied| applied.extend([(next, outcome)]));
                next += 1;
                if world.below(20) == 0 && running.engine.sync_files().is_ok() {
                    *world.machines[node].saved.lock() = Some((running.engine.state(), next));
                }
            }
        });
    }

    fn commit(&self, command: Bytes) -> usize {
        self.commands.send_modify(|commands| commands.push(command));
        self.commands.borrow().len() - 1
    }
}

struct Member {
    world: Arc<World>,
    node: usize,
}

impl Member {
    /// Runs work that needs other members, for as long as a real cluster would try.
    async fn attempt<T>(&self, work: impl Future<Output = Option<T>>) -> Result<T, Error> {
        let work = async { if self.world.reachable(self.node).is_some() { work.await } else { None } };
        if let Ok(Some(done)) = timeout(&*self.world.runtime.clock, Duration::from_secs(5), work).await {
            return Ok(done);
        }
        self.world.sleep_ms(800).await;
        Err(Error::Unavailable("no quorum".to_owned()))
    }

    fn others(&self) -> Vec<Arc<Running>> {
        let count = self.world.machines.len();
        let first = self.world.below(2);
        (0..count)
            .map(|node| (node + first) % count)
            .filter(|node| *node != self.node)
            .filter_map(|node| self.world.reachable(node))
            .collect()
    }
}

#[async_trait]
impl Replicas for Member {
    fn member(&self) -> u64 {
        self.node as u64
    }

    fn has_catalog(&self) -> bool {
        true
    }

    fn lacks_catalog(&self) -> bool {
        false
    }

    async fn save_state(&self) -> Result<(), Error> {
        let running =
            self.world.running(self.node).ok_or_else(|| Error::Unavailable("stopped".to_owned()))?;
        running.engine.sync_files()?;
        if let Some(last) = running.applied.borrow().keys().next_back() {
            *self.world.machines[self.node].saved.lock() = Some((running.engine.state(), last + 1));
        }
        Ok(())
    }

    async fn submit(&self, command: Bytes, _: bool) -> Result<Outcome, Error> {
        let world = &self.world;
        let fault = if world.is_faulty.load(Ordering::Relaxed) { world.below(25) } else { usize::MAX };
        self.attempt(async {
            if fault <= 1 {
                let late = world.clone();
                let command = command.clone();
                world.runtime.spawn("late command", async move {
                    late.sleep_ms(10 + late.below(3_000)).await;
                    late.commit(command);
                });
            }
            let number = (fault != 0).then(|| world.commit(command))?;
            let mut applied = world.running(self.node)?.applied.subscribe();
            let outcome = applied.wait_for(|applied| applied.contains_key(&number)).await.ok()?[&number];
            (fault != 2).then_some(outcome)
        })
        .await
    }

    async fn catch_up(&self, nothing: Bytes) -> Result<(), Error> {
        self.submit(nothing, false).await.map(drop)
    }

    async fn spread(&self, files: &[ChunkId]) -> Result<(), Error> {
        self.attempt(async {
            let other = self.others().pop()?;
            let number = self.world.commands.borrow().len() - 1;
            let is_reached = |applied: &BTreeMap<usize, Outcome>| applied.keys().next_back() >= Some(&number);
            drop(other.applied.subscribe().wait_for(is_reached).await.ok()?);
            other.engine.hold(files).await.ok()
        })
        .await
    }

    async fn fetch(&self, file: ChunkId) -> Result<Bytes, Error> {
        self.attempt(async {
            let can_fetch = !self.world.machines[self.node].cannot_fetch.load(Ordering::Relaxed);
            if can_fetch {
                for other in self.others() {
                    if let Some(bytes) = other.engine.file(file).await {
                        return Some(bytes);
                    }
                }
            }
            None
        })
        .await
    }

    async fn call(&self, member: u64, name: &VolumeName, token: u64, request: Bytes) -> Result<Bytes, Error> {
        let holder = self.attempt(async { self.world.reachable(member as usize) }).await?;
        holder.engine.answer_call(name, token, request).await
    }
}
