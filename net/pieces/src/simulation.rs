//! Many nodes with the shipped [`Exchange`] on a simulated network, compared with the minimum time.
//!
//! A link divides its rate between its transfers as TCP does: equally, and what one cannot use goes to the others.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use fastrand::Rng;

use crate::{Due, Exchange, PieceSet, Slots, Status};

/// The number of neighbours that each node connects to.
const NEIGHBOURS: usize = 16;

/// The time of one piece on a link of rate 1, in nanoseconds of simulated time.
const PIECE_NS: f64 = 1e9;

/// A simulated network. Node 0 has the blob.
#[derive(Clone)]
struct Network {
    /// Rates of the links of the receiving nodes, in pieces per second; the source has rate 1.
    rates: Vec<f64>,
    pieces: usize,
    /// One-way latency in seconds.
    latency: f64,
    /// One of so many transfers pauses for a second, as after lost packets; 0 for none.
    pauses: u32,
    /// When some of the nodes leave, and which.
    leaves: Vec<(f64, usize)>,
    /// When nodes join; all others are there from the beginning.
    joins: Vec<(f64, usize)>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Join(usize),
    Leave(usize),
    Heard {
        to: usize,
        from: usize,
        lacks: Vec<u8>,
        inbound: usize,
        next: usize,
    },
    Asked {
        to: usize,
        from: usize,
        asks: Vec<u8>,
    },
    Began(usize),
    Refused(usize),
    /// The last byte was sent.
    Ended {
        transfer: usize,
        version: u32,
    },
    Received(usize),
    Confirmed(usize),
}

struct Transfer {
    from: usize,
    to: usize,
    piece: usize,
    left: f64,
    rate: f64,
    since: f64,
    version: u32,
    active: bool,
    /// Whether the receiver has the piece, or receives it from another node. The sender learns that later.
    refused: bool,
}

struct Node {
    exchange: Exchange<usize>,
    slots: Slots,
    neighbours: Vec<usize>,
    rate: f64,
    sending: Vec<usize>,
    receiving: Vec<usize>,
    present: bool,
    finished: Option<f64>,
    sent: usize,
    /// The total rate before the last transfer ended.
    last_rate: u64,
}

struct Run {
    network: Network,
    nodes: Vec<Node>,
    transfers: Vec<Transfer>,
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
    /// How often the source sent the blob.
    copies: f64,
    /// Nodes that did not get everything.
    unfinished: usize,
}

impl Network {
    fn equal(nodes: usize, pieces: usize) -> Self {
        let (leaves, joins) = (Vec::new(), Vec::new());
        Self { rates: vec![1.0; nodes], pieces, latency: 0.01, pauses: 0, leaves, joins }
    }

    /// The minimum time: that of the slowest link and of all uploads together, and for the last piece to spread.
    fn minimum(&self) -> f64 {
        let (nodes, pieces) = (self.rates.len() as f64, self.pieces as f64);
        let slowest = self.rates.iter().copied().fold(1.0, f64::min);
        let uploads = 1.0 + self.rates.iter().sum::<f64>();
        (pieces / slowest).max(nodes * pieces / uploads) + nodes.log2().floor()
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
            let have = if node == 0 { PieceSet::full(self.pieces) } else { PieceSet::empty(self.pieces) };
            let rate = if node == 0 { 1.0 } else { self.rates[node - 1] };
            Node {
                exchange: Exchange::new(have, seed ^ node as u64),
                slots: Slots::default(),
                neighbours,
                rate,
                sending: Vec::new(),
                receiving: Vec::new(),
                present: false,
                finished: None,
                sent: 0,
                last_rate: 0,
            }
        };
        let nodes = neighbours.into_iter().enumerate().map(node).collect();
        let mut run = Run {
            network: self.clone(),
            nodes,
            transfers: Vec::new(),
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

    fn finish(&mut self) -> Outcome {
        for node in 0..self.nodes.len() {
            let joins = self.network.joins.iter().find(|(_, joining)| *joining == node);
            let at = joins.map_or(0.0, |(at, _)| *at);
            self.at(at, Event::Join(node));
        }
        for (at, node) in self.network.leaves.clone() {
            self.at(at, Event::Leave(node));
        }
        let limit = self.network.minimum() * 20.0;
        while let Some(Reverse((time, _, event))) = self.events.pop() {
            self.now = time as f64 / PIECE_NS;
            self.handle(event);
            if self.now > limit || self.nodes[1..].iter().all(|node| node.finished.is_some()) {
                break;
            }
        }
        let there = self.nodes[1..].iter().filter(|node| node.present);
        let last = there.clone().filter_map(|node| node.finished).fold(0.0, f64::max);
        Outcome {
            ratio: last / self.network.minimum(),
            copies: self.nodes[0].sent as f64 / self.network.pieces as f64,
            unfinished: there.filter(|node| node.finished.is_none()).count(),
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Join(node) => {
                self.nodes[node].present = true;
                self.nodes[node].neighbours.clone().into_iter().for_each(|to| self.tell(node, to));
            }
            Event::Leave(node) => {
                self.nodes[node].present = false;
                for transfer in
                    [self.nodes[node].sending.clone(), self.nodes[node].receiving.clone()].concat()
                {
                    self.end(transfer);
                }
                for other in self.nodes[node].neighbours.clone() {
                    self.nodes[other].exchange.leave(node);
                    self.tell_due(other);
                    self.send_from(other);
                }
            }
            Event::Heard { to, from, lacks, inbound, next } if self.nodes[from].present => {
                let lacks = PieceSet::from_bytes(self.network.pieces, &lacks).unwrap();
                assert!(self.nodes[to].exchange.on_status(from, Status { lacks, inbound, next }));
                self.tell_due(to);
                self.send_from(to);
            }
            Event::Asked { to, from, asks } if self.nodes[from].present => {
                let asks = PieceSet::from_bytes(self.network.pieces, &asks).unwrap();
                self.nodes[to].exchange.on_request(from, asks);
                self.send_from(to);
            }
            Event::Heard { .. } | Event::Asked { .. } => {}
            Event::Began(transfer) => {
                let Transfer { from, to, piece, .. } = self.transfers[transfer];
                if self.nodes[from].present && !self.nodes[to].exchange.begun(from, piece) {
                    self.transfers[transfer].refused = true;
                    self.at(self.now + self.network.latency, Event::Refused(transfer));
                }
                self.tell_due(to);
            }
            Event::Refused(transfer) => {
                let Transfer { from, to, piece, active, .. } = self.transfers[transfer];
                self.nodes[from].exchange.declined(to);
                if active {
                    self.end(transfer);
                } else {
                    self.nodes[from].exchange.confirmed(to, piece);
                }
                self.send_from(from);
            }
            Event::Ended { transfer, version } => {
                let Transfer { from, to, version: current, active, .. } = self.transfers[transfer];
                if active && version == current {
                    self.transfers[transfer].active = false;
                    self.release(transfer);
                    self.share(from, to);
                    self.send_from(from);
                    self.at(self.now + self.network.latency, Event::Received(transfer));
                }
            }
            Event::Received(transfer) => {
                let Transfer { to, piece, refused, .. } = self.transfers[transfer];
                let node = &mut self.nodes[to];
                if !node.present || refused {
                    return;
                }
                node.exchange.arrived(piece);
                if node.exchange.is_complete() {
                    node.finished.get_or_insert(self.now);
                }
                self.tell_due(to);
                self.send_from(to);
                self.at(self.now + self.network.latency, Event::Confirmed(transfer));
            }
            Event::Confirmed(transfer) => {
                let Transfer { from, to, piece, .. } = self.transfers[transfer];
                self.nodes[from].exchange.confirmed(to, piece);
                self.send_from(from);
            }
        }
    }

    /// Tells the neighbours of a node what they must learn.
    fn tell_due(&mut self, from: usize) {
        if !self.nodes[from].present {
            return;
        }
        let due: Vec<usize> = self.nodes[from].exchange.due().collect();
        for to in due {
            let Due { status, asks } = self.nodes[from].exchange.take_due(to);
            if status {
                self.tell(from, to);
            }
            if asks {
                let asks = self.nodes[from].exchange.asks(to).to_bytes();
                self.at(self.now + self.network.latency, Event::Asked { to, from, asks });
            }
        }
    }

    fn tell(&mut self, from: usize, to: usize) {
        let Status { lacks, inbound, next } = self.nodes[from].exchange.status();
        let event = Event::Heard { to, from, lacks: lacks.to_bytes(), inbound, next };
        self.at(self.now + self.network.latency, event);
    }

    fn send_from(&mut self, from: usize) {
        while self.nodes[from].present && self.nodes[from].slots.has_room(self.rate_of(from)) {
            let Some((to, piece)) = self.nodes[from].exchange.choose() else { return };
            if !self.nodes[to].present {
                self.nodes[from].exchange.leave(to);
                continue;
            }
            let transfer = self.transfers.len();
            let pause = self.network.pauses > 0 && self.random.u32(0..self.network.pauses) == 0;
            let left = if pause { 2.0 } else { 1.0 };
            let (rate, since, version) = (1.0, self.now, 0);
            let (active, refused) = (true, false);
            self.transfers.push(Transfer { from, to, piece, left, rate, since, version, active, refused });
            self.nodes[from].sending.push(transfer);
            self.nodes[from].slots.began();
            self.nodes[from].sent += 1;
            self.nodes[to].receiving.push(transfer);
            self.share(from, to);
            self.at(self.now + self.network.latency, Event::Began(transfer));
        }
    }

    /// The rate at which a node sends, in bytes per second of pieces of 1 MB.
    fn rate_of(&self, node: usize) -> u64 {
        let rates = self.nodes[node].sending.iter().map(|transfer| self.transfers[*transfer].rate);
        (rates.sum::<f64>() * 1e6) as u64
    }

    fn end(&mut self, transfer: usize) {
        if !std::mem::take(&mut self.transfers[transfer].active) {
            return;
        }
        let Transfer { from, to, piece, .. } = self.transfers[transfer];
        self.release(transfer);
        self.nodes[from].exchange.confirmed(to, piece);
        self.share(from, to);
    }

    /// Gives the slot of a transfer, and its part of the links, to others.
    fn release(&mut self, transfer: usize) {
        let Transfer { from, to, .. } = self.transfers[transfer];
        self.nodes[from].last_rate = self.rate_of(from);
        self.nodes[from].sending.retain(|other| *other != transfer);
        self.nodes[to].receiving.retain(|other| *other != transfer);
        let sender = &mut self.nodes[from];
        sender.slots.ended(sender.last_rate);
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
            let (end, version) = (self.now + current.left.max(0.0) / current.rate, current.version);
            self.at(end, Event::Ended { transfer, version });
        }
    }

    /// What a transfer gets of a link: an equal part, and what others cannot use because of their other ends.
    fn part_of(&self, node: usize, sends: bool, transfer: usize) -> f64 {
        let Node { sending, receiving, rate, .. } = &self.nodes[node];
        let transfers = if sends { sending } else { receiving };
        let limit = |transfer: &usize| {
            let other = &self.nodes
                [if sends { self.transfers[*transfer].to } else { self.transfers[*transfer].from }];
            other.rate / if sends { &other.receiving } else { &other.sending }.len() as f64
        };
        let mut limits: Vec<(f64, usize)> = transfers.iter().map(|one| (limit(one), *one)).collect();
        limits.sort_by(|one, other| one.0.total_cmp(&other.0));
        let (mut left, mut count) = (*rate, limits.len() as f64);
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
fn all_nodes_finish_soon_after_the_minimum_time() {
    for (nodes, pieces, seeds, ratio_max, copies_max) in [
        (8, 64, 5, 1.2, 1.1),
        (16, 128, 5, 1.2, 1.1),
        (32, 64, 5, 1.2, 1.2),
        (64, 128, 2, 1.2, 1.2),
        // The first copy of each piece needs ten steps to reach all nodes.
        (1_000, 64, 1, 1.2, 1.4),
    ] {
        let (ratio, copies) = worst(&Network::equal(nodes, pieces), seeds);
        assert!(
            ratio < ratio_max && copies < copies_max,
            "{nodes} nodes, {pieces} pieces: {ratio:.2} times the minimum, {copies:.2} copies"
        );
    }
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
    let mut network = Network::equal(16, 128);
    for (latency, ratio_max) in [(0.3, 1.2), (1.0, 1.2), (3.0, 1.35)] {
        network.latency = latency;
        let (ratio, copies) = worst(&network, 5);
        assert!(ratio < ratio_max && copies < 1.2, "{latency} s: {ratio:.2}, {copies:.2} copies");
    }
}
