//! Clusters of the shipped code on simulated disks and a simulated network, with faults from a seed: nodes lose power and
//! start again, links break in one direction or both.
//!
//! Afterwards, no acknowledged change may be missing, none may have been applied twice, and all nodes must be equal.
//! `DOCKLESS_SEEDS=1000` tries more seeds, beginning with `DOCKLESS_SEED`. A seed determines the faults, the work and what
//! a disk loses, but not how the threads take turns: a rare failure may need several runs of its seed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dockless_meta::conformance::sample;
use dockless_meta::event::EVENTS_PAGE_MAX;
use dockless_meta::{Event, Ledger as _, Replica, Settings};
use dockless_runtime::disk::create_dir_durable;
use dockless_runtime::simulation::{Random, SimDisk, SimEntropy};
use dockless_runtime::{BoxFuture, Disk as _, Runtime, Spawn, async_trait, timeout};
use dockless_transport::{PeerStream, Secret};
use futures_util::future::{AbortHandle, abortable, join_all};
use futures_util::stream::{self, StreamExt as _};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex, split};

use crate::Token;
use crate::entry::{AppliedLog, Members, Node, Position, to_json};
use crate::identity::Identity;
use crate::keyring::Keyring;
use crate::ledger::RaftLedger;
use crate::listener;
use crate::member::{Member, Parts};
use crate::peers::{Dial, Peers};
use crate::profile::{Policy, Profile};
use crate::settings::Acknowledge;

const NODES: u64 = 3;

const SECRET: Secret = Secret([7; 32]);

/// Clients, each with a tag of its own.
const CLIENTS: usize = 4;

/// Faults of one run, and the longest time between two of them.
const FAULTS: usize = 12;
const PAUSE_MAX_MS: usize = 900;

/// Worlds at the same time. Most of the time they wait.
const AT_ONCE: usize = 8;

/// Seeds of an ordinary run.
const SEEDS: u64 = 8;

/// How long a broken link holds back bytes until its connections end.
const BROKEN_MAX: Duration = Duration::from_secs(2);

/// How long the nodes may take to be equal again. Much more than they need, for a busy machine.
const EQUAL_WITHIN: Duration = Duration::from_secs(90);

/// The tasks of one process, which end with it.
struct Process {
    spawn: Arc<dyn Spawn>,
    tasks: Mutex<Vec<AbortHandle>>,
    /// From now on nobody hears of it, although threads may still end what they do.
    is_dead: AtomicBool,
}

impl Process {
    fn is_dead(&self) -> bool {
        self.is_dead.load(Ordering::SeqCst)
    }

    fn kill(&self) {
        self.tasks.lock().iter().for_each(AbortHandle::abort);
    }
}

impl Spawn for Process {
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        let (task, handle) = abortable(task);
        self.tasks.lock().push(handle);
        self.spawn.spawn(
            name,
            Box::pin(async move {
                let _ = task.await;
            }),
        );
    }

    fn spawn_blocking(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) {
        self.spawn.spawn_blocking(name, work);
    }
}

/// Links between the nodes.
#[derive(Default)]
struct Network {
    running: Mutex<BTreeMap<u64, Arc<Running>>>,
    /// Pairs of sender and receiver.
    broken: Mutex<BTreeSet<(u64, u64)>>,
}

/// A node that runs.
struct Running {
    member: Arc<Member>,
    process: Arc<Process>,
}

/// A node's end of its links.
struct Port {
    from: u64,
    process: Arc<Process>,
    network: Arc<Network>,
    runtime: Runtime,
}

#[async_trait]
impl Dial for Port {
    async fn dial(&self, address: &str) -> io::Result<(String, PeerStream)> {
        let to: u64 = address.parse().map_err(io::Error::other)?;
        while self.network.is_broken(self.from, to) || self.network.is_broken(to, self.from) {
            self.runtime.clock.sleep(Duration::from_millis(20)).await;
        }
        let Some(running) = self.network.running.lock().get(&to).cloned() else {
            return Err(io::ErrorKind::ConnectionRefused.into());
        };
        let (near, near_link) = duplex(64 << 10);
        let (far, far_link) = duplex(64 << 10);
        let (from_near, to_near) = split(near_link);
        let (from_far, to_far) = split(far_link);
        let network = self.network.clone();
        let from = self.from;
        let there =
            network.clone().carry((from, to), from_near, to_far, self.process.clone(), self.runtime.clone());
        let back = network.carry(
            (to, from),
            from_far,
            to_near,
            running.process.clone(),
            running.member.runtime.clone(),
        );
        self.runtime.spawn("link", there);
        running.member.runtime.spawn("link", back);
        let member = running.member.clone();
        running.member.runtime.spawn("cluster connection", async move {
            // An error ends the connection, as in the real server.
            let _ = listener::answer_all(&member, &from.to_string(), &SECRET, Box::new(far)).await;
        });
        Ok((to.to_string(), Box::new(near)))
    }
}

impl Network {
    fn is_broken(&self, from: u64, to: u64) -> bool {
        self.broken.lock().contains(&(from, to))
    }

    /// Passes bytes on in one direction until either end or the link is gone.
    async fn carry(
        self: Arc<Self>,
        (from, to): (u64, u64),
        mut source: impl tokio::io::AsyncRead + Unpin,
        mut target: impl tokio::io::AsyncWrite + Unpin,
        sender: Arc<Process>,
        runtime: Runtime,
    ) {
        let mut bytes = vec![0; 16 << 10];
        while let Ok(length @ 1..) = source.read(&mut bytes).await {
            let mut waited = Duration::ZERO;
            while self.is_broken(from, to) {
                let step = Duration::from_millis(20);
                runtime.clock.sleep(step).await;
                waited += step;
                if waited > BROKEN_MAX {
                    return;
                }
            }
            if sender.is_dead() || target.write_all(&bytes[..length]).await.is_err() {
                return;
            }
        }
    }
}

/// A cluster with its disks.
struct World {
    seed: u64,
    runtime: Runtime,
    network: Arc<Network>,
    disks: BTreeMap<u64, Arc<SimDisk>>,
    starts: u64,
}

fn node(id: u64) -> Node {
    Node { key: id.to_string(), name: id.to_string(), addresses: vec![id.to_string()] }
}

impl World {
    async fn new(seed: u64, mutate: &dyn Fn(&SimDisk)) -> Self {
        let runtime = Runtime::real();
        let network = Arc::default();
        let disks = (1..=NODES).map(|id| (id, SimDisk::new())).collect();
        let mut world = Self { seed, runtime, network, disks, starts: 0 };
        for id in 1..=NODES {
            let disk = world.disks[&id].clone();
            mutate(&disk);
            let runtime = Runtime { disk: disk.clone(), ..world.runtime.clone() };
            for directory in ["/ledger", "/raft"] {
                create_dir_durable(&*runtime.disk, &PathBuf::from(directory)).unwrap();
            }
            let replica = Replica::open(runtime, "/ledger".into(), tables()).unwrap();
            let position = Some(Position { term: 1, leader: 1, index: 0 });
            let nodes = (1..=NODES).map(|id| (id, node(id))).collect();
            let members = Members { voters: vec![(1..=NODES).collect()], nodes };
            let progress = AppliedLog { applied: position, members_since: position, members };
            replica.apply(&[], 0, &to_json(&progress)).unwrap();
            replica.checkpoint().unwrap();
            replica.close().unwrap();
            drop(replica);
            disk.sync_dir(&PathBuf::from("/ledger")).unwrap();
            world.start(id).await.unwrap();
        }
        world
    }

    async fn start(&mut self, id: u64) -> Result<(), String> {
        if self.network.running.lock().contains_key(&id) {
            return Ok(());
        }
        self.starts += 1;
        let process = Arc::new(Process {
            spawn: self.runtime.spawn.clone(),
            tasks: Mutex::default(),
            is_dead: AtomicBool::new(false),
        });
        let runtime = Runtime {
            clock: self.runtime.clock.clone(),
            entropy: Arc::new(SimEntropy::new(self.seed ^ (self.starts << 32))),
            spawn: process.clone(),
            disk: self.disks[&id].clone(),
            budget: Arc::default(),
            disk_watch: Arc::default(),
            jobs: Arc::default(),
            problems: Arc::default(),
            network: self.runtime.network.clone(),
        };
        let port = Port {
            from: id,
            process: process.clone(),
            network: self.network.clone(),
            runtime: runtime.clone(),
        };
        let identity = Identity::new(&runtime, Token { secret: SECRET, addresses: Vec::new() });
        let parts = Parts {
            keyring: Keyring::new(
                runtime.clone(),
                "/raft".into(),
                identity,
                None,
                Arc::default(),
                Arc::default(),
            )
            .unwrap(),
            profile: Profile::new(Policy::default()),
            seeds: Vec::new(),
            id,
            node: node(id),
            peers: Peers::new(runtime.clone(), id.to_string(), Arc::new(port)),
            replica: Arc::new(Replica::open(runtime.clone(), "/ledger".into(), tables()).unwrap()),
            directory: "/raft".into(),
            content: Arc::default(),
            acknowledge: Acknowledge::Local,
            runtime,
        };
        let member =
            Member::start(parts).await.map_err(|error| format!("node {id} does not start: {error}"))?;
        self.network.running.lock().insert(id, Arc::new(Running { member, process }));
        Ok(())
    }

    /// Cuts the power of a node. What its disk had not made durable may be lost.
    fn crash(&mut self, id: u64, random: &mut Random) {
        let Some(running) = self.network.running.lock().remove(&id) else { return };
        running.process.is_dead.store(true, Ordering::SeqCst);
        // What is left of the old process writes to a disk that nobody reads.
        let disk = self.disks[&id].fork();
        disk.crash(random.bits() % 8);
        self.disks.insert(id, disk);
        running.process.kill();
        let member = running.member.clone();
        self.runtime.spawn("end of a process", async move {
            let _ = member.stop().await;
        });
    }
}

fn tables() -> Settings {
    Settings { cache_bytes: 1 << 20, ..Settings::default() }
}

/// What a client knows of its tag: the value that was acknowledged last, and the last one that it tried.
#[derive(Clone, Copy, Default)]
struct Known {
    acknowledged: usize,
    tried: usize,
}

fn value(client: usize, number: usize) -> String {
    format!("{client}-{number}")
}

/// Sets a tag to one value after the other, on any node.
async fn work(
    client: usize,
    seed: u64,
    network: Arc<Network>,
    stop: Arc<AtomicBool>,
) -> Result<Known, String> {
    let mut random = Random::new(seed ^ (client as u64 + 1) << 40);
    let clock = Runtime::real().clock;
    let mut known = Known::default();
    let name = format!("t{client}");
    while !stop.load(Ordering::Relaxed) {
        clock.sleep(Duration::from_millis(random.below(40) as u64)).await;
        let running: Vec<_> = network.running.lock().values().cloned().collect();
        if running.is_empty() {
            continue;
        }
        let running = random.pick(&running);
        let ledger = RaftLedger(running.member.clone());
        known.tried += 1;
        let bytes = value(client, known.tried);
        let submitted = ledger.submit(sample::put("r", &bytes, &[&name])).await;
        if let Ok(applied) = submitted
            && !running.process.is_dead()
        {
            applied.outcome.map_err(|error| error.to_string())?;
            known.acknowledged = known.tried;
            // A node shows what it acknowledged.
            if let Ok(view) = ledger.view() {
                let found = view.tag(&sample::repository("r"), &sample::tag(&name));
                if found.map_err(|error| error.to_string())? != Some(sample::digest(&bytes)) {
                    return Err(format!(
                        "{name} has another value than {bytes} right after its acknowledgement"
                    ));
                }
            }
        }
    }
    Ok(known)
}

/// Runs one world; the error says which promise is broken.
async fn run(seed: u64, mutate: &dyn Fn(&SimDisk)) -> Result<(), String> {
    let mut random = Random::new(seed);
    let mut world = World::new(seed, mutate).await;
    let stop = Arc::new(AtomicBool::new(false));
    let network = world.network.clone();
    let clients = (0..CLIENTS).map(|client| work(client, seed, network.clone(), stop.clone()));
    let failing = async {
        for _ in 0..FAULTS {
            let pause = Duration::from_millis(random.below(PAUSE_MAX_MS) as u64);
            world.runtime.clock.sleep(pause).await;
            let one = 1 + random.bits() % NODES;
            let other = 1 + random.bits() % NODES;
            match random.below(6) {
                0 | 1 => world.crash(one, &mut random),
                2 => {
                    // All at once: only what is durable remains.
                    (1..=NODES).for_each(|id| world.crash(id, &mut random));
                }
                3 => {
                    world.network.broken.lock().insert((one, other));
                }
                4 => {
                    world.network.broken.lock().extend((1..=NODES).flat_map(|id| [(one, id), (id, one)]));
                }
                _ => world.network.broken.lock().clear(),
            }
            if random.one_in(2) {
                world.start(1 + random.bits() % NODES).await?;
            }
        }
        world.network.broken.lock().clear();
        for id in 1..=NODES {
            world.start(id).await?;
        }
        Ok(())
    };
    let faults = async {
        let done: Result<(), String> = failing.await;
        stop.store(true, Ordering::Relaxed);
        done
    };
    let (known, done) = futures_util::future::join(join_all(clients), faults).await;
    let outcome = match (done, known.into_iter().collect::<Result<Vec<_>, _>>()) {
        (Ok(()), Ok(known)) => tokio::select! {
            checked = check(&world, &known) => checked,
            why = exclusion(&world) => Err(why),
        },
        (Err(why), _) | (_, Err(why)) => Err(why),
    };
    (1..=NODES).for_each(|id| world.crash(id, &mut random));
    outcome
}

/// Waits until a node excludes itself. Nobody is removed here, so it has found the leader's log to contradict its tables.
async fn exclusion(world: &World) -> String {
    loop {
        if let Some(why) =
            world.network.running.lock().values().find_map(|running| running.member.exclusion())
        {
            return format!("the nodes have different histories: {why}");
        }
        world.runtime.clock.sleep(Duration::from_millis(50)).await;
    }
}

async fn check(world: &World, known: &[Known]) -> Result<(), String> {
    let members: Vec<_> =
        world.network.running.lock().values().map(|running| running.member.clone()).collect();
    let clock = &*world.runtime.clock;
    let last = async {
        loop {
            let submitted = RaftLedger(members[0].clone()).submit(sample::put("r", "last", &["last"])).await;
            if let Ok(applied) = submitted {
                return applied.index;
            }
            clock.sleep(Duration::from_millis(50)).await;
        }
    };
    let last = timeout(clock, EQUAL_WITHIN, last).await.map_err(|_| "the cluster takes no more changes")?;
    let mut histories = Vec::new();
    for member in &members {
        let mut applied = member.replica.applied();
        let reached = timeout(clock, EQUAL_WITHIN, applied.wait_for(|index| *index >= last)).await;
        drop(
            reached
                .map_err(|_| format!("node {} stays behind", member.id))?
                .map_err(|error| error.to_string())?,
        );
        let view = member.replica.view();
        let mut history = Vec::new();
        let mut after = 0;
        loop {
            let events = view.events(after, EVENTS_PAGE_MAX).map_err(|error| error.to_string())?;
            let Some((index, _)) = events.last() else { break };
            after = *index;
            history.extend(events);
        }
        // A command whose client has given up may still arrive.
        history.retain(|(index, _)| *index <= last);
        histories.push(history);
    }
    for history in &histories[1..] {
        if let Some((one, other)) = histories[0].iter().zip(history).find(|(one, other)| one != other) {
            return Err(format!("the nodes have different histories: {one:?}, {other:?}"));
        }
        if history.len() != histories[0].len() {
            return Err(format!("the nodes have {} and {} events", histories[0].len(), history.len()));
        }
    }
    let mut values = vec![Vec::new(); known.len()];
    for (_, event) in &histories[0] {
        if let Event::TagSet { tag, digest, .. } = event
            && let Some(client) =
                tag.as_str().strip_prefix('t').and_then(|client| client.parse::<usize>().ok())
        {
            let tried = 1..=known[client].tried;
            let number = tried.into_iter().find(|number| sample::digest(&value(client, *number)) == *digest);
            values[client].push(number.ok_or("a tag has a value that nobody set")?);
        }
    }
    for (client, (known, values)) in known.iter().zip(values).enumerate() {
        if values.windows(2).any(|pair| pair[0] >= pair[1]) {
            return Err(format!("t{client} was set out of order: {values:?}"));
        }
        let last = values.last().copied().unwrap_or_default();
        if last < known.acknowledged {
            return Err(format!("t{client} is at {last}, but {} was acknowledged", known.acknowledged));
        }
    }
    Ok(())
}

fn variable(name: &str) -> Option<u64> {
    #[expect(clippy::disallowed_methods, reason = "chooses what the test tries")]
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_acknowledged_is_lost_when_nodes_and_links_fail() {
    let first = variable("DOCKLESS_SEED");
    let count = variable("DOCKLESS_SEEDS").unwrap_or(if first.is_some() { 1 } else { SEEDS });
    let first = first.unwrap_or(0);
    let runs = stream::iter(first..first + count).map(async |seed| (seed, run(seed, &|_| {}).await));
    let mut runs = std::pin::pin!(runs.buffer_unordered(AT_ONCE));
    while let Some((seed, outcome)) = runs.next().await {
        let again = format!("DOCKLESS_SEED={seed} cargo test -p dockless-cluster simulation");
        assert_eq!(outcome, Ok(()), "again: {again}");
    }
}

/// What [`check`] says of changes that were lost.
const LOSSES: [&str; 2] = ["different histories", "was acknowledged"];

/// Shows that the check above finds a real fault: a log that is not synced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_is_not_durable_loses_acknowledged_changes() {
    let forgetful = |disk: &SimDisk| disk.ignore_syncs_matching(|path| path.starts_with("/raft/log"));
    let runs = stream::iter(0..64).map(async |seed| run(seed, &forgetful).await);
    let mut runs = std::pin::pin!(runs.buffer_unordered(AT_ONCE));
    while let Some(outcome) = runs.next().await {
        // A cluster that only got stuck would not show it.
        let lost = |why: &String| LOSSES.iter().any(|loss| why.contains(loss));
        if outcome.as_ref().is_err_and(lost) {
            return;
        }
    }
    panic!("nothing was lost");
}
