//! A forwarder that runs: faces, routes, and the task that owns the tables.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use crate::protocol::forwarder::{Counters, FaceId, FaceTraits, Forwarder, Output};
use crate::protocol::{LpPacket, Name};
use dockless_runtime::{Runtime, Worker};
use tokio::sync::{mpsc, oneshot};

use crate::address::FaceAddress;
use crate::face::{Batch, Face, FaceSender, connect};

/// Groups of packets that wait for the forwarder. When it is busy, its faces read no more.
const EVENTS_MAX: usize = 64;

/// Groups of packets that are handled before the answers are sent.
const EVENTS_AT_ONCE: usize = 16;

/// How often expired entries are removed.
const TICK: Duration = Duration::from_millis(100);

/// The most faces, so that the memory for their queues is bounded.
const FACES_MAX: usize = 1024;

/// Data is marked as congested when more than this many bytes wait for its face, as in NFD..
const CONGESTED_BYTES: usize = 64 << 10;

/// ..for so long.
const CONGESTED_TIME: Duration = Duration::from_millis(100);

/// The pause before a route is connected again.
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);

/// Where Interests below a prefix are sent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Route {
    pub prefix: Name,
    /// The next forwarder or producer.
    pub address: FaceAddress,
}

/// A running forwarder. It ends with the process.
#[derive(Clone, Debug)]
pub struct Node {
    events: mpsc::Sender<Event>,
    runtime: Runtime,
}

#[derive(Debug)]
enum Event {
    Add { face: Face, registers: bool, routes: Vec<Name> },
    Packets(FaceId, Batch),
    Gone(FaceId),
    Status(oneshot::Sender<NodeStatus>),
}

/// What a forwarder does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// What it did since it started.
    pub counters: Counters,
    /// The number of packets in its content store.
    pub stored: usize,
    /// The number of faces.
    pub faces: usize,
}

impl Node {
    /// Starts a forwarder whose content store takes `store_bytes`.
    #[must_use]
    pub fn start(runtime: &Runtime, store_bytes: usize) -> Self {
        let (events, received) = mpsc::channel(EVENTS_MAX);
        let mut seed = [0; 8];
        runtime.entropy.fill(&mut seed);
        let switch = Switch {
            runtime: runtime.clone(),
            forwarder: Forwarder::new(store_bytes, u64::from_be_bytes(seed)),
            links: HashMap::new(),
            events: events.clone(),
            next_face: 1,
        };
        runtime.spawn("ndn forwarder", switch.run(received));
        Self { events, runtime: runtime.clone() }
    }

    /// Adds a face. Interests below `routes` are sent to it. It may register prefixes if `registers`.
    pub async fn add(&self, face: Face, registers: bool, routes: Vec<Name>) {
        // The forwarder runs as long as this exists.
        let _ = self.events.send(Event::Add { face, registers, routes }).await;
    }

    /// Adds all faces that a listener accepts. Programs on this machine may register prefixes, others if
    /// `neighbours_register`.
    pub fn accept(&self, mut faces: mpsc::Receiver<Face>, neighbours_register: bool) {
        let node = self.clone();
        self.runtime.spawn("ndn faces", async move {
            while let Some(face) = faces.recv().await {
                let registers = face.same_machine || neighbours_register;
                node.add(face, registers, Vec::new()).await;
            }
        });
    }

    /// Keeps a route connected.
    pub fn connect(&self, route: Route, mtu: usize) {
        let node = self.clone();
        self.runtime.spawn("ndn route", async move {
            let Route { prefix, address } = route;
            let mut worker = Worker::every(&node.runtime, "connecting an NDN route", RECONNECT_PAUSE);
            while worker.next_round().await {
                let face = connect(&node.runtime, &address, mtu).await;
                worker.record(&face.as_ref().map_err(|error| format!("{prefix} to {address}: {error}")));
                let Ok(face) = face else { continue };
                tracing::info!(%prefix, %address, "connected a route");
                let sender = face.sender.clone();
                node.add(face, false, vec![prefix.clone()]).await;
                sender.closed().await;
            }
        });
    }

    /// What it does; `None` if it has ended.
    pub async fn status(&self) -> Option<NodeStatus> {
        let (answer, status) = oneshot::channel();
        self.events.send(Event::Status(answer)).await.ok()?;
        status.await.ok()
    }
}

/// The task that owns the tables.
struct Switch {
    runtime: Runtime,
    forwarder: Forwarder,
    links: HashMap<FaceId, Link>,
    events: mpsc::Sender<Event>,
    next_face: FaceId,
}

struct Link {
    sender: FaceSender,
    congestion: Congestion,
}

impl Switch {
    async fn run(mut self, mut events: mpsc::Receiver<Event>) {
        let clock = self.runtime.clock.clone();
        let mut tick = clock.sleep(TICK);
        let mut out = Output::new();
        loop {
            let event = tokio::select! {
                event = events.recv() => event,
                () = &mut tick => {
                    tick = clock.sleep(TICK);
                    self.forwarder.expire(clock.monotonic());
                    continue;
                }
            };
            let Some(event) = event else { return };
            let now = clock.monotonic();
            self.handle(now, event, &mut out);
            for _ in 1..EVENTS_AT_ONCE {
                let Ok(event) = events.try_recv() else { break };
                self.handle(now, event, &mut out);
            }
            self.send(now, &mut out);
        }
    }

    fn handle(&mut self, now: Duration, event: Event, out: &mut Output) {
        match event {
            Event::Packets(face, batch) => {
                batch.iter().for_each(|packet| self.forwarder.receive(now, face, packet, out));
            }
            Event::Gone(face) => {
                self.links.remove(&face);
                self.forwarder.remove_face(now, face, out);
            }
            Event::Add { face, registers, routes } => self.add(face, registers, routes),
            Event::Status(answer) => {
                let (counters, stored) = (self.forwarder.counters(), self.forwarder.stored().0);
                // Whoever asked may be gone.
                let _ = answer.send(NodeStatus { counters, stored, faces: self.links.len() });
            }
        }
    }

    fn add(&mut self, face: Face, registers: bool, routes: Vec<Name>) {
        if self.links.len() >= FACES_MAX {
            return;
        }
        let id = self.next_face;
        self.next_face += 1;
        let Face { sender, mut receiver, local, .. } = face;
        self.forwarder.add_face(id, FaceTraits { local, registers });
        for prefix in routes {
            self.forwarder.add_route(prefix, id, 0, None);
        }
        self.links.insert(id, Link { sender, congestion: Congestion::default() });
        let events = self.events.clone();
        self.runtime.spawn("ndn face", async move {
            loop {
                let batch = receiver.recv().await;
                let event = batch.map_or(Event::Gone(id), |batch| Event::Packets(id, batch));
                let last = matches!(event, Event::Gone(_));
                if events.send(event).await.is_err() || last {
                    return;
                }
            }
        });
    }

    fn send(&mut self, now: Duration, out: &mut Output) {
        let mut batches: BTreeMap<FaceId, Vec<LpPacket>> = BTreeMap::new();
        for (face, packet) in out.drain(..) {
            batches.entry(face).or_default().push(packet);
        }
        for (face, mut batch) in batches {
            let Some(link) = self.links.get_mut(&face) else { continue };
            if link.congestion.marks(now, link.sender.backlog())
                && let Some(packet) = batch.first_mut()
            {
                packet.congested = true;
            }
            link.sender.send(batch);
        }
    }
}

/// Decides which packets of a face are marked: the first after some time of congestion, then more and more of them.
#[derive(Debug, Default)]
struct Congestion {
    next: Option<Duration>,
    marks: u32,
}

impl Congestion {
    fn marks(&mut self, now: Duration, backlog: usize) -> bool {
        if backlog <= CONGESTED_BYTES {
            *self = Self::default();
            return false;
        }
        let next = *self.next.get_or_insert(now + CONGESTED_TIME);
        if now < next {
            return false;
        }
        self.marks += 1;
        self.next = Some(now + CONGESTED_TIME.div_f64(f64::from(self.marks + 1).sqrt()));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_queue_is_marked_more_and_more_often() {
        let mut congestion = Congestion::default();
        let mut count = |from: u64, backlog: usize| {
            let times = (from..from + 1000).map(Duration::from_millis);
            times.filter(|now| congestion.marks(*now, backlog)).count()
        };
        assert_eq!(count(0, CONGESTED_BYTES), 0);
        let first = count(1000, CONGESTED_BYTES + 1);
        let second = count(2000, CONGESTED_BYTES + 1);
        assert!(first > 10 && second > first + 10, "{first} {second}");
    }
}
