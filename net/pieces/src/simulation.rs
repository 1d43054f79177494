//! Many nodes with the shipped [`Exchange`] pull an image on a simulated network, compared with the minimum time.
//!
//! A link divides its rate between its transfers as TCP does: equally, and what one cannot use goes to the others.
//! Transfers that compete for a link fill its queue, in which messages wait too.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::time::Duration;

use fastrand::Rng;

use crate::exchange::EARLIER_NODES_MIN;
use crate::{Chain, Due, Exchange, Laggards, PieceSet, Place, Queue, Role, Slots, Status, Survey, Traffic};

/// The number of neighbours that each node connects to.
const NEIGHBOURS: usize = 16;

/// The time of one piece on a link of rate 1, in nanoseconds of simulated time.
const PIECE_NS: f64 = 1e9;

const PIECE_MB: f64 = 0.262_144;

/// The real time between two reviews.
const REVIEW_EVERY: Duration = Duration::from_millis(250);

/// The part of a piece that is in the buffers of its connection, and is sent although the piece was cancelled.
const BUFFERED: f64 = 0.5;

/// A client downloads so many layers at a time.
const DOWNLOADS: usize = 3;

/// Its node fetches up to so many further layers, and so many pieces of them.
const AHEAD: (usize, f64) = (16, 64.0);

/// The real time after which a node that does not answer its probe is silent, and before which none is probed.
const SILENT_AFTER: Duration = Duration::from_secs(2);
const QUIET_AFTER: Duration = Duration::from_secs(1);

/// How much later the messages of a node with a full, slow uplink arrive, in pieces.
const TRICKLE_DELAY: f64 = 50.0;

/// What happens to a node whose connections stay open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Freeze,
    /// Its uplink has a hundredth of the rate.
    Trickle,
    /// Its uplink has a third of the rate.
    SlowUplink,
}

/// A simulated network. Node 0 has the image.
#[derive(Clone)]
struct Network {
    /// Rates of the links of the receiving nodes, in pieces per second; the source has rate 1.
    rates: Vec<f64>,
    /// The sizes of the layers, in pieces.
    layers: Vec<f64>,
    /// One-way latency in seconds.
    latency: f64,
    /// The seconds that each further transfer on a link adds to it, and their limit.
    queue: (f64, f64),
    /// The real time of one simulated second.
    piece_time: Duration,
    /// Whether the nodes form a chain.
    has_chain: bool,
    /// Whether its places come from a queue, as among members. Otherwise they come from trials.
    has_queue: bool,
    /// Whether node 0 is an upstream registry, from which one node fetches each layer for all.
    is_upstream: bool,
    /// The node that fetches all layers from that registry, and so must join first. Otherwise there is no queue.
    head: Option<usize>,
    /// One of so many transfers pauses for a second, as after lost packets; 0 for none.
    pauses: u32,
    /// When some of the nodes leave, and which.
    leaves: Vec<(f64, usize)>,
    /// When nodes join; all others are there from the beginning.
    joins: Vec<(f64, usize)>,
    faults: Vec<(f64, usize, Fault)>,
    /// The node whose first request for a ticket fails.
    misses_ticket: Option<usize>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Join(usize),
    /// A node gets the answer of the queue.
    Ticket(usize),
    Leave(usize),
    Fail(usize, Fault),
    /// A node has found the holders of a layer.
    Open {
        node: usize,
        layer: usize,
    },
    /// The nodes note which clients have waited long.
    Review,
    /// A node may have more to send.
    Send(usize),
    Heard {
        layer: usize,
        to: usize,
        from: usize,
        lacks: Vec<u8>,
        inbound: usize,
        next: usize,
        role: Role,
    },
    Asked {
        layer: usize,
        to: usize,
        from: usize,
        asks: Vec<u8>,
    },
    Skipped {
        layer: usize,
        to: usize,
        from: usize,
        place: Place,
    },
    Began(usize),
    Refused(usize),
    /// The last byte was sent.
    Ended {
        transfer: usize,
        version: u32,
    },
    Received(usize),
    /// The sender has given up a streamed piece.
    Stopped(usize),
    Confirmed(usize),
}

struct Transfer {
    layer: usize,
    from: usize,
    to: usize,
    piece: usize,
    /// Its size in pieces, which is less than 1 at the end of a layer, and when it began.
    length: f64,
    began: f64,
    left: f64,
    rate: f64,
    since: f64,
    version: u32,
    active: bool,
    /// Whether the receiver has the piece, or receives it from another node. The sender learns that later.
    refused: bool,
    /// The end of a streamed piece, which is sent once the sender has all of it. It is not a part of `left`.
    held_back: f64,
}

impl Transfer {
    /// How much of it has arrived and counts.
    fn progress(&self, now: f64) -> f64 {
        let left = (self.left - (now - self.since) * self.rate).max(0.0) + self.held_back;
        if self.refused { 0.0 } else { (self.length - left).clamp(0.0, self.length) }
    }
}

struct Node {
    /// One for each layer.
    exchanges: Vec<Exchange<usize>>,
    /// The layers that it has begun to fetch, and those that it exchanges by now.
    wanted: BTreeSet<usize>,
    open: BTreeSet<usize>,
    slots: Slots,
    chain: Chain<usize>,
    /// What its ended transfers have brought, in pieces.
    arrived: f64,
    neighbours: Vec<usize>,
    /// The nodes that it connects to unless it follows those of its ticket.
    others: Vec<usize>,
    awaits_ticket: bool,
    laggards: Laggards<usize>,
    /// Since when its probes of other nodes are unanswered.
    probed: BTreeMap<usize, Duration>,
    rate: f64,
    /// With the real time at which it began.
    fault: Option<(Fault, Duration)>,
    sending: Vec<usize>,
    receiving: Vec<usize>,
    present: bool,
    /// Whether an [`Event::Send`] is queued.
    will_send: bool,
    finished: Option<f64>,
    sent: f64,
}

impl Node {
    fn is_frozen(&self) -> bool {
        matches!(self.fault, Some((Fault::Freeze, _)))
    }

    /// The rate of its link in one direction.
    fn rate(&self, sends: bool) -> f64 {
        match self.fault {
            Some((Fault::Freeze, _)) => 1e-6,
            Some((Fault::Trickle, _)) if sends => self.rate / 100.0,
            Some((Fault::SlowUplink, _)) if sends => self.rate / 3.0,
            _ => self.rate,
        }
    }
}

struct Run {
    network: Network,
    nodes: Vec<Node>,
    transfers: Vec<Transfer>,
    queue: Queue<usize>,
    /// For each layer, the nodes and the neighbours that they have heard of.
    met: BTreeSet<(usize, usize, usize)>,
    /// When the last message from one node arrives at another, so that none overtakes it.
    arrivals: BTreeMap<(usize, usize), f64>,
    events: BinaryHeap<Reverse<(u64, u64, Event)>>,
    count: u64,
    now: f64,
    random: Rng,
}

/// The result of a run.
#[derive(Debug)]
struct Outcome {
    /// When the last node had everything, relative to the minimum time.
    ratio: f64,
    /// How often the source sent the image.
    copies: f64,
    /// The part of all transfers that their receivers did not want.
    refused: f64,
    /// Nodes that did not get everything.
    unfinished: usize,
    /// When each receiver had everything, relative to one transfer over the link of the source.
    times: Vec<f64>,
}

impl Network {
    fn equal(nodes: usize, pieces: usize) -> Self {
        Self::with_layers(nodes, vec![pieces as f64])
    }

    fn with_layers(nodes: usize, layers: Vec<f64>) -> Self {
        let leaves = Vec::new();
        let joins = Vec::new();
        // A piece at 13 Mbit/s.
        let queue = (0.0, 0.0);
        let piece_time = Duration::from_millis(160);
        Self {
            rates: vec![1.0; nodes],
            layers,
            latency: 0.01,
            queue,
            piece_time,
            has_chain: true,
            has_queue: nodes >= 6,
            is_upstream: false,
            head: None,
            pauses: 0,
            leaves,
            joins,
            faults: Vec::new(),
            misses_ticket: None,
        }
    }

    /// The benchmark: its typical layers, links of 50 Mbit/s, and queues of 100 ms.
    fn of_benchmark(nodes: usize) -> Self {
        let layers = [29.0, 3.5, 13.0, 3.2, 0.3, 24.0, 2.6, 1.4, 3.8, 0.9, 8.0, 2.2].map(|mb| mb / PIECE_MB);
        let network = Self::with_layers(nodes, layers.to_vec());
        Self { latency: 0.1, queue: (0.8, 2.3), piece_time: Duration::from_millis(44), ..network }
    }

    fn uses_queue(&self) -> bool {
        self.has_chain && self.has_queue && (!self.is_upstream || self.head.is_some())
    }

    fn size(&self) -> f64 {
        self.layers.iter().sum()
    }

    /// The node that fetches a layer for all.
    fn origin(&self, layer: usize) -> Option<usize> {
        self.head.or(self.is_upstream.then(|| Rng::with_seed(layer as u64).usize(1..=self.rates.len())))
    }

    fn pieces(&self, layer: usize) -> usize {
        self.layers[layer].ceil() as usize
    }

    /// The minimum time: that of the slowest link and of all uploads together, and for the last piece to spread.
    fn minimum(&self) -> f64 {
        let nodes = self.rates.len() as f64;
        let pieces = self.size();
        let slowest = self.rates.iter().copied().fold(1.0, f64::min);
        let uploads = 1.0 + self.rates.iter().sum::<f64>();
        (pieces / slowest).max(nodes * pieces / uploads) + nodes.log2().floor()
    }

    /// How much longer than one transfer the last node of a chain from tickets may need, in pieces.
    fn delay_of_chain(&self) -> f64 {
        let nodes = self.rates.len() as f64;
        let mut laggards = Laggards::<usize>::default();
        (0..8).for_each(|_| laggards.transferred((PIECE_MB * 1e6) as u64, self.piece_time));
        let block = laggards.streamed_block_bytes() as f64 / 1e6 / PIECE_MB;
        // The first nodes pass on whole pieces, the others blocks, and the last nothing.
        let whole = EARLIER_NODES_MIN as f64;
        let hops = whole + (nodes - whole - 1.0) * block + nodes * self.latency;
        // The ticket, the greetings and the first request take up to six round trips, and a node may be one piece late.
        hops + 12.0 * self.latency + 1.0
    }

    fn run(&self, seed: u64) -> Outcome {
        let mut random = Rng::with_seed(seed);
        let count = self.rates.len() + 1;
        let mut neighbours = vec![Vec::new(); count];
        for node in 1..count {
            neighbours[node].push(0);
            neighbours[0].push(node);
            let wanted = NEIGHBOURS.min(count - 1);
            while neighbours[node].len() < wanted {
                let other = random.usize(1..count);
                if other != node && !neighbours[node].contains(&other) {
                    neighbours[node].push(other);
                    neighbours[other].push(node);
                }
            }
        }
        let node = |(node, neighbours): (usize, Vec<usize>)| {
            let have = if node == 0 { PieceSet::full } else { PieceSet::empty };
            let exchange = |layer| {
                let mut exchange =
                    Exchange::new(have(self.pieces(layer)), seed ^ (node + (layer << 16)) as u64);
                if self.origin(layer) == Some(node) {
                    exchange.bring_from_upstream();
                }
                exchange
            };
            let rate = if node == 0 { 1.0 } else { self.rates[node - 1] };
            Node {
                exchanges: (0..self.layers.len()).map(exchange).collect(),
                wanted: BTreeSet::new(),
                open: if node == 0 { (0..self.layers.len()).collect() } else { BTreeSet::new() },
                slots: Slots::default(),
                chain: Chain::new(seed ^ (node << 32) as u64),
                arrived: 0.0,
                neighbours: if node == 0 || !self.uses_queue() { neighbours.clone() } else { vec![0] },
                others: neighbours,
                awaits_ticket: false,
                laggards: Laggards::default(),
                probed: BTreeMap::new(),
                rate,
                fault: None,
                sending: Vec::new(),
                receiving: Vec::new(),
                present: false,
                will_send: false,
                finished: None,
                sent: 0.0,
            }
        };
        let nodes = neighbours.into_iter().enumerate().map(node).collect();
        let mut run = Run {
            network: self.clone(),
            nodes,
            transfers: Vec::new(),
            queue: Queue::new(1),
            met: BTreeSet::new(),
            arrivals: BTreeMap::new(),
            events: BinaryHeap::new(),
            count: 0,
            now: 0.0,
            random,
        };
        run.finish()
    }
}

impl Run {
    fn at(&mut self, time: f64, event: Event) {
        self.count += 1;
        self.events.push(Reverse(((time * PIECE_NS) as u64, self.count, event)));
    }

    /// Lets an event happen when a message from one node has reached another.
    fn deliver(&mut self, from: usize, to: usize, event: Event) {
        if self.nodes[from].is_frozen() || self.nodes[to].is_frozen() {
            return;
        }
        let (step, most) = self.network.queue;
        let queue = |transfers: &[usize]| (transfers.len().saturating_sub(1) as f64 * step).min(most);
        let delay =
            self.network.latency + queue(&self.nodes[from].sending) + queue(&self.nodes[to].receiving);
        let trickles = matches!(self.nodes[from].fault, Some((Fault::Trickle, _)));
        let delay = if trickles { delay + TRICKLE_DELAY } else { delay };
        let last = self.arrivals.entry((from, to)).or_default();
        *last = last.max(self.now + delay);
        let at = *last;
        self.at(at, event);
    }

    fn clock(&self) -> Duration {
        self.network.piece_time.mul_f64(self.now)
    }

    fn update_chain(&mut self, node: usize) {
        let now = self.clock();
        let mut survey = Survey::default();
        let partly = self.nodes[node].receiving.iter().map(|one| self.transfers[*one].progress(self.now));
        let arrived = ((self.nodes[node].arrived + partly.sum::<f64>()) * PIECE_MB * 1e6) as u64;
        let Node { exchanges, chain, wanted, .. } = &mut self.nodes[node];
        if !self.network.has_chain {
            return;
        }
        wanted.iter().for_each(|layer| exchanges[*layer].survey((PIECE_MB * 1e6) as u64, &mut survey));
        chain.update(now, arrived, &survey);
        wanted.iter().for_each(|layer| exchanges[*layer].follow(now, chain));
        wanted.clone().into_iter().for_each(|layer| self.tell_due(layer, node));
        if self.nodes[node].chain.wants_last_place() {
            self.ask_for_ticket(node);
        }
        if self.nodes[node].chain.role() == Role::NoChain {
            self.connect(node);
        }
    }

    fn ask_for_ticket(&mut self, node: usize) {
        if !std::mem::replace(&mut self.nodes[node].awaits_ticket, true) {
            let round_trip = self.network.latency * (2.0 + self.random.f64());
            self.at(self.now + round_trip, Event::Ticket(node));
        }
    }

    /// Makes a node the neighbour of those that its place calls for.
    fn connect(&mut self, node: usize) {
        let Node { chain, others, neighbours, .. } = &self.nodes[node];
        let others = if chain.follows_predecessors() { &[][..] } else { others };
        let wanted = chain.predecessors().iter().chain(others).chain(&self.network.head);
        let new = wanted.filter(|other| **other != node && !neighbours.contains(other));
        for other in BTreeSet::from_iter(new.copied()) {
            for (from, to) in [(node, other), (other, node)] {
                self.nodes[from].neighbours.push(to);
                self.nodes[from].open.clone().into_iter().for_each(|layer| self.tell(layer, from, to));
            }
        }
    }

    fn finish(&mut self) -> Outcome {
        for node in 0..self.nodes.len() {
            let joins = self.network.joins.iter().find(|(_, joining)| *joining == node);
            let at = joins.map_or(0.0, |(at, _)| *at);
            self.at(at, Event::Join(node));
        }
        for (at, node) in self.network.leaves.clone() {
            self.at(at, Event::Leave(node));
        }
        for (at, node, fault) in self.network.faults.clone() {
            self.at(at, Event::Fail(node, fault));
        }
        self.at(0.0, Event::Review);
        let limit = self.network.minimum() * 20.0;
        let is_done = |node: &Node| {
            node.finished.is_some() || node.is_frozen() || !node.present && !node.open.is_empty()
        };
        while let Some(Reverse((time, _, event))) = self.events.pop() {
            self.now = time as f64 / PIECE_NS;
            self.handle(event);
            if self.now > limit || self.nodes[1..].iter().all(is_done) {
                break;
            }
        }
        let there = self.nodes[1..].iter().filter(|node| node.present && !node.is_frozen());
        let last = there.clone().filter_map(|node| node.finished).fold(0.0, f64::max);
        Outcome {
            ratio: last / self.network.minimum(),
            copies: self.nodes[0].sent / self.network.size(),
            refused: self.transfers.iter().filter(|one| one.refused).count() as f64
                / self.transfers.len() as f64,
            unfinished: there.filter(|node| node.finished.is_none()).count(),
            times: self.nodes[1..]
                .iter()
                .map(|node| node.finished.unwrap_or(limit) / self.network.size())
                .collect(),
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Join(node) => {
                self.nodes[node].present = true;
                if node > 0 && self.network.uses_queue() {
                    self.ask_for_ticket(node);
                } else {
                    self.pull(node);
                }
            }
            Event::Ticket(node) => {
                let now = self.clock();
                self.nodes[node].awaits_ticket = false;
                let chain = &mut self.nodes[node].chain;
                if self.network.misses_ticket == Some(node) && chain.first_ticket_due().is_some() {
                    chain.on_missed_ticket();
                } else {
                    chain.on_ticket(now, self.queue.issue(now, node));
                }
                self.connect(node);
                self.pull(node);
                self.update_chain(node);
            }
            Event::Leave(node) => self.leave(node),
            Event::Fail(node, fault) => {
                self.nodes[node].fault = Some((fault, self.clock()));
                self.share(node, node);
            }
            Event::Open { node, layer } => {
                self.nodes[node].open.insert(layer);
                self.nodes[node].neighbours.clone().into_iter().for_each(|to| self.tell(layer, node, to));
            }
            Event::Send(node) => self.send(node),
            Event::Review => {
                (0..self.nodes.len()).for_each(|node| self.review(node));
                (1..self.nodes.len()).for_each(|node| self.update_chain(node));
                self.at(self.now + REVIEW_EVERY.div_duration_f64(self.network.piece_time), Event::Review);
            }
            Event::Heard { layer, to, from, lacks, inbound, next, role } => {
                if !self.nodes[from].present || !self.nodes[to].open.contains(&layer) {
                    return;
                }
                let lacks = PieceSet::from_bytes(self.network.pieces(layer), &lacks).unwrap();
                let role = if self.nodes[to].laggards.was_skipped(self.clock(), from) {
                    role.after_skip()
                } else {
                    role
                };
                let is_new = self.met.insert((layer, to, from));
                let exchange = &mut self.nodes[to].exchanges[layer];
                if lacks.is_empty() && inbound == 0 && exchange.is_complete() {
                    // Both ends close the channel.
                    exchange.leave(from);
                    return self.nodes[from].exchanges[layer].leave(to);
                }
                if is_new && from != 0 && self.network.origin(layer) != Some(from) {
                    exchange.add_relay(from);
                }
                exchange.on_role(from, role);
                assert!(exchange.on_status(from, Status { lacks, inbound, next }));
                self.tell_due(layer, to);
                self.send_if_wanted(layer, to, from);
            }
            Event::Asked { layer, to, from, asks } if self.nodes[from].present => {
                let asks = PieceSet::from_bytes(self.network.pieces(layer), &asks).unwrap();
                self.nodes[to].exchanges[layer].on_request(from, asks);
                self.send_if_wanted(layer, to, from);
            }
            Event::Asked { .. } => {}
            Event::Skipped { layer, to, from, place } => self.on_skip(layer, to, from, place),
            Event::Began(transfer) => {
                let Transfer { layer, from, to, piece, .. } = self.transfers[transfer];
                if self.nodes[from].present && !self.nodes[to].exchanges[layer].begun(from, piece) {
                    self.transfers[transfer].refused = true;
                    self.deliver(to, from, Event::Refused(transfer));
                }
                self.tell_due(layer, to);
                if self.nodes[to].exchanges[layer].streamed().is_some() {
                    self.send_from(to);
                }
            }
            Event::Stopped(transfer) => {
                let Transfer { layer, to, piece, refused, .. } = self.transfers[transfer];
                if !refused {
                    self.nodes[to].exchanges[layer].failed(piece);
                    self.tell_due(layer, to);
                }
            }
            Event::Refused(transfer) => {
                let Transfer { layer, from, to, piece, active, .. } = self.transfers[transfer];
                self.nodes[from].exchanges[layer].declined(to);
                self.nodes[from].exchanges[layer].confirmed(to, piece);
                if active {
                    let Transfer { left, rate, since, held_back, .. } = &mut self.transfers[transfer];
                    *held_back = 0.0;
                    *left = left.min((self.now - *since) * *rate + BUFFERED);
                    self.share(from, to);
                }
                self.send_from(from);
            }
            Event::Ended { transfer, version } => {
                let Transfer { from, to, version: current, active, held_back, .. } = self.transfers[transfer];
                if active && version == current && held_back == 0.0 {
                    self.transfers[transfer].active = false;
                    self.deliver(from, to, Event::Received(transfer));
                    self.release(transfer);
                    self.share(from, to);
                    self.send_from(from);
                }
            }
            Event::Received(transfer) => {
                let Transfer { layer, from, to, piece, refused, .. } = self.transfers[transfer];
                if !self.nodes[to].present || refused {
                    return;
                }
                let now = self.clock();
                let (bytes, took) = self.measure(transfer);
                self.nodes[to].laggards.received(now, from, bytes, took);
                self.nodes[to].exchanges[layer].arrived(piece);
                self.send_held_back(to, layer, piece);
                if self.nodes[to].chain.role() == Role::Unplaced {
                    self.update_chain(to);
                }
                self.pull(to);
                self.tell_due(layer, to);
                self.send_from(to);
                self.deliver(to, from, Event::Confirmed(transfer));
            }
            Event::Confirmed(transfer) => {
                let Transfer { layer, from, to, piece, .. } = self.transfers[transfer];
                let now = self.clock();
                let (bytes, took) = self.measure(transfer);
                self.nodes[from].laggards.transferred(bytes, took);
                self.nodes[from].slots.confirmed(now.saturating_sub(took), now, bytes);
                self.nodes[from].chain.sent(bytes, took);
                self.nodes[from].exchanges[layer].confirmed(to, piece);
                self.send_from(from);
            }
        }
    }

    /// Lets a node send the end of a piece that it has streamed.
    fn send_held_back(&mut self, node: usize, layer: usize, piece: usize) {
        for transfer in self.nodes[node].sending.clone() {
            let sent = &mut self.transfers[transfer];
            if (sent.layer, sent.piece) == (layer, piece) && sent.held_back > 0.0 {
                let unsent = (sent.left - (self.now - sent.since) * sent.rate).max(0.0);
                sent.left = unsent + std::mem::take(&mut sent.held_back);
                sent.since = self.now;
                let to = sent.to;
                self.share(node, to);
            }
        }
    }

    /// Lets a node give up the streamed pieces that it gets too slowly, or not at all.
    fn stop_slow_streams(&mut self, node: usize) {
        for transfer in self.nodes[node].sending.clone() {
            let Transfer { layer, to, piece, held_back, .. } = self.transfers[transfer];
            if held_back == 0.0 {
                continue;
            }
            let (bytes, took) = self.measure(transfer);
            let Node { exchanges, laggards, .. } = &mut self.nodes[node];
            let is_slow = laggards.streaming_limit(bytes).is_some_and(|limit| took >= limit);
            if is_slow || exchanges[layer].status().lacks.contains(piece) {
                exchanges[layer].stop_streaming(piece);
                self.end(transfer);
                self.deliver(node, to, Event::Stopped(transfer));
            }
        }
    }

    /// Lets a node find the neighbours that lag or are silent.
    fn review(&mut self, node: usize) {
        self.stop_slow_streams(node);
        let now = self.clock();
        let mut awaited = BTreeSet::new();
        let Node { exchanges, laggards, open, .. } = &mut self.nodes[node];
        // The search for laggards would take most of the time of a thousand nodes.
        if self.network.rates.len() > 64 {
            return exchanges.iter_mut().for_each(|exchange| _ = exchange.overdue(now, Duration::MAX));
        }
        let patience = laggards.patience((PIECE_MB * 1e6) as u64).unwrap_or(Duration::MAX);
        for layer in open.iter() {
            let exchange = &mut exchanges[*layer];
            awaited.extend(
                exchange.suppliers().into_iter().chain(exchange.receivers()).chain(exchange.next_parents()),
            );
            exchange
                .overdue(now, patience)
                .into_iter()
                .for_each(|other| _ = laggards.overdue(now, other, patience));
        }
        awaited.retain(
            |other| matches!(self.nodes[*other].fault, Some((Fault::Freeze, at)) if now >= at + QUIET_AFTER),
        );
        let Node { exchanges, laggards, open, probed, slots, sending, chain, .. } = &mut self.nodes[node];
        chain.skip_lagging_parent(now, laggards);
        let silent_after = chain.silent_after(patience).min(SILENT_AFTER);
        awaited.into_iter().for_each(|other| _ = probed.entry(other).or_insert(now));
        let lags = |other| {
            laggards.lags(now, other) || probed.get(&other).is_some_and(|at| now >= *at + silent_after)
        };
        open.iter().for_each(|layer| exchanges[*layer].avoid(lags));
        slots.set_stuck(sending.iter().filter(|transfer| lags(self.transfers[**transfer].to)).count());
        open.clone().into_iter().for_each(|layer| self.tell_due(layer, node));
        self.send_from(node);
    }

    fn on_skip(&mut self, layer: usize, to: usize, from: usize, place: Place) {
        let now = self.clock();
        let Node { chain, laggards, exchanges, .. } = &mut self.nodes[to];
        if !laggards.was_skipped(now, from) {
            chain.on_skip(place);
            exchanges[layer].node_at(place).into_iter().for_each(|node| laggards.skipped(now, node));
        }
    }

    /// The bytes of a transfer, and the real time since it began.
    fn measure(&self, transfer: usize) -> (u64, Duration) {
        let Transfer { length, began, .. } = self.transfers[transfer];
        ((length * PIECE_MB * 1e6).round() as u64, self.network.piece_time.mul_f64(self.now - began))
    }

    fn leave(&mut self, node: usize) {
        self.nodes[node].present = false;
        for transfer in [self.nodes[node].sending.clone(), self.nodes[node].receiving.clone()].concat() {
            self.end(transfer);
        }
        for other in self.nodes[node].neighbours.clone() {
            for layer in 0..self.network.layers.len() {
                self.nodes[other].exchanges[layer].leave(node);
                self.tell_due(layer, other);
            }
            self.send_from(other);
        }
    }

    /// Begins the layers that the client of a node asks for by now, and those that the node fetches ahead.
    fn pull(&mut self, node: usize) {
        let exchanges = &self.nodes[node].exchanges;
        let sizes = &self.network.layers;
        let lacking = (0..sizes.len()).filter(|layer| !exchanges[*layer].is_complete());
        let requested: Vec<usize> = lacking.take(DOWNLOADS).collect();
        let Some(last) = requested.last() else {
            self.nodes[node].finished.get_or_insert(self.now);
            return;
        };
        let mut room = AHEAD.1;
        let fits = |layer: &usize| {
            let fits = sizes[*layer] <= room;
            room -= if fits { sizes[*layer] } else { 0.0 };
            fits
        };
        let ahead: Vec<usize> = (last + 1..sizes.len()).filter(fits).take(AHEAD.0).collect();
        for layer in [&requested[..], &ahead].concat() {
            self.nodes[node].exchanges[layer].set_awaited(requested.contains(&layer));
            self.tell_due(layer, node);
            for node in self.network.origin(layer).into_iter().chain([node]) {
                if self.nodes[node].wanted.insert(layer) {
                    self.update_chain(node);
                    // A request to the holder, and its response.
                    let lookup = if self.now > 0.0 { 2.0 * self.network.latency } else { 0.0 };
                    self.at(self.now + lookup, Event::Open { node, layer });
                }
            }
        }
    }

    /// Tells the neighbours of a node what they must learn.
    fn tell_due(&mut self, layer: usize, from: usize) {
        if !self.nodes[from].present {
            return;
        }
        let due: Vec<usize> = self.nodes[from].exchanges[layer].due().collect();
        for to in due {
            let Due { status, asks, role, skip } = self.nodes[from].exchanges[layer].take_due(to);
            if let Some(place) = skip {
                self.deliver(from, to, Event::Skipped { layer, to, from, place });
            }
            if status || role {
                self.tell(layer, from, to);
            }
            if asks {
                let asks = self.nodes[from].exchanges[layer].asks(to).to_bytes();
                self.deliver(from, to, Event::Asked { layer, to, from, asks });
            }
        }
    }

    fn tell(&mut self, layer: usize, from: usize, to: usize) {
        let Status { mut lacks, mut inbound, next } = self.nodes[from].exchanges[layer].status();
        match self.network.origin(layer) {
            Some(origin) if origin == from && to != 0 => {
                (lacks, inbound) = (PieceSet::empty(lacks.length()), 0)
            }
            Some(origin) if from.min(to) == 0 && from.max(to) != origin => return,
            _ => {}
        }
        let role = self.nodes[from].exchanges[layer].role();
        let event = Event::Heard { layer, to, from, lacks: lacks.to_bytes(), inbound, next, role };
        self.deliver(from, to, event);
    }

    fn send_if_wanted(&mut self, layer: usize, from: usize, to: usize) {
        if self.nodes[from].exchanges[layer].has_piece_for(to) {
            self.send_from(from);
        }
    }

    /// Lets a node choose pieces after the messages that arrive at the same time.
    fn send_from(&mut self, from: usize) {
        if !std::mem::replace(&mut self.nodes[from].will_send, true) {
            self.at(self.now + 1e-3, Event::Send(from));
        }
    }

    fn send(&mut self, from: usize) {
        self.nodes[from].will_send = false;
        while self.nodes[from].present && self.nodes[from].slots.has_room() {
            let now = self.clock();
            let mut traffic = Traffic::default();
            let exchanges = &mut self.nodes[from].exchanges;
            exchanges.iter().for_each(|exchange| exchange.add_to(&mut traffic));
            let ranked = exchanges.iter_mut().enumerate();
            let ranked =
                ranked.filter_map(|(layer, exchange)| Some((exchange.urgency(now, &traffic)?, layer)));
            let Some((_, layer)) = ranked.min() else { return };
            let (to, piece) = exchanges[layer].choose().unwrap();
            if !self.nodes[to].present {
                self.nodes[from].exchanges[layer].leave(to);
                continue;
            }
            let transfer = self.transfers.len();
            let length = (self.network.layers[layer] - piece as f64).min(1.0);
            let pause = self.network.pauses > 0 && self.random.u32(0..self.network.pauses) == 0;
            let Node { exchanges, laggards, .. } = &self.nodes[from];
            let block = (laggards.streamed_block_bytes() as f64 / 1e6 / PIECE_MB).min(length);
            let held_back = if exchanges[layer].have().contains(piece) { 0.0 } else { block };
            let left = if pause { length + 1.0 } else { length } - held_back;
            let rate = 1.0;
            let since = self.now;
            let version = 0;
            let active = true;
            let refused = false;
            self.transfers.push(Transfer {
                layer,
                from,
                to,
                piece,
                length,
                began: since,
                left,
                rate,
                since,
                version,
                active,
                refused,
                held_back,
            });
            self.nodes[from].sending.push(transfer);
            self.nodes[from].slots.began();
            self.nodes[from].sent += length;
            self.nodes[to].receiving.push(transfer);
            self.share(from, to);
            self.deliver(from, to, Event::Began(transfer));
        }
    }

    fn end(&mut self, transfer: usize) {
        if !std::mem::take(&mut self.transfers[transfer].active) {
            return;
        }
        let Transfer { layer, from, to, piece, .. } = self.transfers[transfer];
        self.release(transfer);
        self.nodes[from].exchanges[layer].confirmed(to, piece);
        self.share(from, to);
    }

    /// Gives the slot of a transfer, and its part of the links, to others.
    fn release(&mut self, transfer: usize) {
        let Transfer { layer, from, to, .. } = self.transfers[transfer];
        self.nodes[from].exchanges[layer].written(to);
        self.nodes[to].arrived += self.transfers[transfer].progress(self.now);
        self.nodes[from].sending.retain(|other| *other != transfer);
        self.nodes[to].receiving.retain(|other| *other != transfer);
        self.nodes[from].slots.ended();
    }

    /// Updates the rates of all transfers that share a link with one between these nodes.
    fn share(&mut self, from: usize, to: usize) {
        for transfer in [self.nodes[from].sending.clone(), self.nodes[to].receiving.clone()].concat() {
            let Transfer { from, to, .. } = self.transfers[transfer];
            let rate = self.part_of(from, true, transfer).min(self.part_of(to, false, transfer));
            let current = &mut self.transfers[transfer];
            current.left -= (self.now - current.since) * current.rate;
            current.since = self.now;
            current.rate = rate;
            current.version += 1;
            let end = self.now + current.left.max(0.0) / current.rate;
            let version = current.version;
            self.at(end, Event::Ended { transfer, version });
        }
    }

    /// What a transfer gets of a link: an equal part, and what others cannot use because of their other ends.
    fn part_of(&self, node: usize, sends: bool, transfer: usize) -> f64 {
        let Node { sending, receiving, .. } = &self.nodes[node];
        let transfers = if sends { sending } else { receiving };
        let limit = |transfer: &usize| {
            let other = &self.nodes
                [if sends { self.transfers[*transfer].to } else { self.transfers[*transfer].from }];
            other.rate(!sends) / if sends { &other.receiving } else { &other.sending }.len() as f64
        };
        let mut limits: Vec<(f64, usize)> = transfers.iter().map(|one| (limit(one), *one)).collect();
        limits.sort_by(|one, other| one.0.total_cmp(&other.0));
        let mut left = self.nodes[node].rate(sends);
        let mut count = limits.len() as f64;
        for (limit, one) in limits {
            let part = (left / count).min(limit);
            if one == transfer {
                return left / count;
            }
            left -= part;
            count -= 1.0;
        }
        unreachable!("the link has the transfer")
    }
}

/// Runs some seeds and returns the worst ratio and number of copies.
fn worst(network: &Network, seeds: u64) -> (f64, f64) {
    let runs: Vec<Outcome> = (0..seeds).map(|seed| network.run(seed)).collect();
    for (seed, run) in runs.iter().enumerate() {
        assert_eq!(run.unfinished, 0, "seed {seed}: {run:?}");
    }
    let most = |value: fn(&Outcome) -> f64| runs.iter().map(value).fold(0.0, f64::max);
    (most(|run| run.ratio), most(|run| run.copies))
}

#[test]
fn a_thousand_nodes_finish_soon_after_the_minimum_time() {
    // Most get no ticket, and the first copy of each piece needs ten steps to reach them all.
    let (ratio, copies) = worst(&Network::equal(1_000, 64), 1);
    assert!(ratio < 1.5 && copies < 1.4, "{ratio:.2} times the minimum, {copies:.2} copies");
}

#[test]
fn a_single_node_gets_the_blob_at_the_rate_of_the_link() {
    let (ratio, copies) = worst(&Network::equal(1, 64), 1);
    assert!(ratio < 1.05 && copies < 1.01, "{ratio:.2}, {copies:.2} copies");
}

#[test]
fn slow_links_and_pauses_delay_only_their_own_nodes() {
    let mut network = Network::equal(16, 128);
    network.rates[3] = 0.25;
    network.rates[4] = 0.25;
    network.pauses = 50;
    network.latency = 0.1;
    let (ratio, copies) = worst(&network, 5);
    assert!(ratio < 1.4 && copies < 2.0, "{ratio:.2}, {copies:.2} copies");
    // That minimum is the time of the slow links: four transfers.
    for seed in 0..5 {
        let time = slowest_fast_node(&network, seed);
        assert!(time < 1.5, "seed {seed}: a fast node took {time:.2} transfers");
    }
}

#[test]
fn nodes_come_and_go() {
    let mut network = Network::equal(16, 64);
    network.leaves = vec![(20.0, 1), (20.0, 2), (40.0, 3), (50.0, 4)];
    network.joins = vec![(30.0, 5), (30.0, 6)];
    let (ratio, _) = worst(&network, 5);
    assert!(ratio < 1.7, "{ratio:.2}");
}

#[test]
fn peers_finish_without_the_source_if_they_have_all_pieces() {
    let mut network = Network::equal(8, 64);
    // The source has sent each piece once after about 64 s.
    network.leaves = vec![(80.0, 0)];
    let (ratio, _) = worst(&network, 5);
    assert!(ratio < 1.5, "{ratio:.2}");
}

#[test]
fn messages_that_take_longer_than_a_piece_delay_the_blob_little() {
    // In a chain, the last node waits for the latency of every link.
    for (latency, has_chain, ratio_max) in
        [(0.3, false, 1.25), (1.0, false, 1.25), (3.0, false, 1.45), (1.0, true, 1.4), (3.0, true, 1.8)]
    {
        let network = Network { latency, has_chain, ..Network::equal(16, 128) };
        let (ratio, copies) = worst(&network, 2);
        assert!(ratio < ratio_max && copies < 1.2, "{latency} s: {ratio:.2}, {copies:.2} copies");
    }
}

#[test]
fn small_layers_spread_almost_like_one_blob() {
    let layers = [0.9, 0.2, 2.5, 1.3, 0.1, 0.5, 0.7].map(|mb| mb / PIECE_MB).repeat(8);
    let mut network = Network::with_layers(16, layers);
    network.latency = 0.3;
    let run = network.run(1);
    assert!(run.unfinished == 0 && run.ratio < 1.25 && run.copies < 1.1 && run.refused < 0.06, "{run:?}");
}

/// When the slowest of the nodes with a full link that have stayed had everything, relative to one transfer.
fn slowest_fast_node(network: &Network, seed: u64) -> f64 {
    let run = network.run(seed);
    assert_eq!(run.unfinished, 0, "seed {seed}: {run:?}");
    let counts = |node: usize| {
        network.rates[node - 1] >= 1.0
            && network.leaves.iter().all(|(_, left)| *left != node)
            && network.faults.iter().all(|(_, failed, _)| *failed != node)
    };
    (1..).zip(run.times).filter(|(node, _)| counts(*node)).map(|(_, time)| time).fold(0.0, f64::max)
}

#[test]
fn without_a_chain_the_benchmark_takes_as_long_as_on_real_links() {
    for (nodes, measured) in [(4, 1.19), (16, 1.39)] {
        let time = slowest_fast_node(&Network { has_chain: false, ..Network::of_benchmark(nodes) }, 0);
        assert!((time - measured).abs() < 0.05, "{nodes} nodes: {time:.2}");
    }
}

#[test]
fn a_chain_takes_one_transfer_and_the_delays_of_its_hops() {
    let single = [(8, 64), (16, 128), (32, 64)].map(|(nodes, pieces)| (Network::equal(nodes, pieces), 5));
    let layered = [16, 32, 64].map(|nodes| (Network::of_benchmark(nodes), 1));
    for (network, seeds) in single.into_iter().chain(layered) {
        let limit = 1.0 + network.delay_of_chain() / network.size();
        for run in (0..seeds).map(|seed| network.run(seed)) {
            let is_in_time = run.times.iter().all(|time| *time < limit);
            assert!(run.unfinished == 0 && is_in_time && run.copies < 1.01, "limit {limit:.3}: {run:?}");
        }
    }
}

#[test]
fn a_short_chain_without_tickets_keeps_the_links_full() {
    let (time, copies) = worst(&Network::of_benchmark(4), 1);
    assert!(time < 1.05 && copies < 1.01, "{time:.2}, {copies:.2} copies");
}

#[test]
fn slow_late_and_lost_nodes_do_not_hold_up_a_chain() {
    let equal = Network::of_benchmark(16);
    let rates = (0..16).map(|node| if node % 6 == 0 { 0.25 } else { 1.0 }).collect();
    // The last one comes after 0.57 transfers, and needs 1.76 without a chain.
    let joins = (1..=16).map(|node| (node as f64 * 12.5, node)).collect();
    let leaves = (1..=16).step_by(4).map(|node| (90.0, node)).collect();
    for (network, time_max) in [
        (Network { rates, ..equal.clone() }, 1.3),
        (Network { joins, ..equal.clone() }, 1.8),
        (Network { misses_ticket: Some(5), ..equal.clone() }, 1.2),
        (Network { leaves, ..equal }, 1.2),
    ] {
        let time = slowest_fast_node(&network, 0);
        assert!(time < time_max, "{time:.2} is not below {time_max}");
    }
}

#[test]
fn layers_that_enter_at_different_nodes_go_round_the_chain() {
    for (nodes, time_max) in [(4, 1.06), (8, 1.1), (16, 1.15)] {
        let network = Network { is_upstream: true, ..Network::of_benchmark(nodes) };
        let [with, without] =
            [true, false].map(|has_chain| worst(&Network { has_chain, ..network.clone() }, 1).0);
        assert!(with < time_max && without > 1.3, "{nodes} nodes: {with:.2}, without a chain {without:.2}");
    }
}

#[test]
fn the_head_of_many_caches_feeds_their_chain() {
    for (nodes, slow, time_max) in [(32, vec![], 1.25), (32, vec![4, 11, 20], 1.5)] {
        let joins = (2..=nodes).map(|node| (1.0, node)).collect();
        let mut network = Network { is_upstream: true, head: Some(1), joins, ..Network::of_benchmark(nodes) };
        for node in &slow {
            network.rates[*node] = 0.25;
        }
        let time = slowest_fast_node(&network, 0);
        assert!(time < time_max, "{nodes} nodes, {slow:?} slow: {time:.2}");
    }
}

#[test]
fn a_chain_skips_nodes_that_freeze_or_trickle() {
    for (fault, time_max) in [(Fault::Freeze, 1.27), (Fault::Trickle, 1.45)] {
        let faults = (13..=16).map(|node| (100.0, node, fault)).collect();
        let network = Network { faults, ..Network::of_benchmark(16) };
        for seed in 0..3 {
            let time = slowest_fast_node(&network, seed);
            assert!(time < time_max, "{fault:?}, seed {seed}: {time:.2}");
        }
    }
}

#[test]
fn a_fast_node_behind_a_slow_one_is_not_taken_for_slow() {
    let rates = (0..16).map(|node| if node % 4 == 0 { 0.34 } else { 1.0 }).collect();
    let network = Network { rates, ..Network::of_benchmark(16) };
    for seed in 0..3 {
        let time = slowest_fast_node(&network, seed);
        assert!(time < 1.4, "seed {seed}: {time:.2}");
    }
}

#[test]
fn a_chain_passes_over_nodes_that_receive_faster_than_they_send() {
    let faults = [3, 9].map(|node| (0.0, node, Fault::SlowUplink)).to_vec();
    let network = Network { faults, ..Network::of_benchmark(16) };
    for seed in 0..3 {
        let time = slowest_fast_node(&network, seed);
        assert!(time < 1.3, "seed {seed}: {time:.2}");
    }
}
