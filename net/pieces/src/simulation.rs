//! Many nodes with the shipped [`Exchange`] on a simulated network, compared with the minimum time.
//!
//! A link divides its rate between its transfers as TCP does: equally, and what one cannot use goes to the others.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use fastrand::Rng;

use crate::{Due, Exchange, PieceSet, Slots, Status};

/// The number of neighbours that each node connects to.
const NEIGHBOURS: usize = 16;

/// The layers that a node receives at the same time, and those of them that its client waits for.
const LAYERS_AHEAD: usize = 16;
const LAYERS_AWAITED: usize = 3;

/// The time of one piece on a link of rate 1, in nanoseconds of simulated time.
const PIECE_NS: f64 = 1e9;

/// A simulated network. Node 0 has the blobs.
#[derive(Clone)]
struct Network {
    /// Rates of the links of the receiving nodes, in pieces per second; the source has rate 1.
    rates: Vec<f64>,
    /// The pieces of each blob.
    blobs: Vec<usize>,
    /// Whether the nodes take offers, as those of earlier releases do not.
    takes_offers: bool,
    variant: u8,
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
        blob: usize,
        to: usize,
        from: usize,
        lacks: Vec<u8>,
        inbound: usize,
        next: usize,
    },
    Asked {
        blob: usize,
        to: usize,
        from: usize,
        asks: Vec<u8>,
    },
    Began(usize),
    Taken(usize),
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
    blob: usize,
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
    is_offer: bool,
}

struct Node {
    exchanges: Vec<Exchange<usize>>,
    /// The number of blobs whose exchange has begun.
    opened: usize,
    /// The blobs and neighbours of which it has a status.
    heard: BTreeSet<(usize, usize)>,
    /// Offers that wait for their answer.
    offers: usize,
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
    /// What the nodes received twice, as a part of the blobs.
    repeated: f64,
    /// Nodes that did not get everything.
    unfinished: usize,
}

impl Network {
    fn equal(nodes: usize, pieces: usize) -> Self {
        let (leaves, joins) = (Vec::new(), Vec::new());
        let (rates, blobs) = (vec![1.0; nodes], vec![pieces]);
        Self { rates, blobs, takes_offers: true, variant: 0, latency: 0.01, pauses: 0, leaves, joins }
    }

    fn pieces(&self) -> f64 {
        self.blobs.iter().sum::<usize>() as f64
    }

    /// The minimum time: that of the slowest link and of all uploads together, and for the last piece to spread.
    fn minimum(&self) -> f64 {
        let (nodes, pieces) = (self.rates.len() as f64, self.pieces());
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
            let exchange = |(blob, pieces): (usize, &usize)| {
                let have = if node == 0 { PieceSet::full(*pieces) } else { PieceSet::empty(*pieces) };
                Exchange::new(have, seed ^ (node + blob * count) as u64)
            };
            let rate = if node == 0 { 1.0 } else { self.rates[node - 1] };
            Node {
                exchanges: self.blobs.iter().enumerate().map(exchange).collect(),
                opened: 0,
                heard: BTreeSet::new(),
                offers: 0,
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
        let refused = self.transfers.iter().filter(|transfer| transfer.refused && !transfer.is_offer);
        let repeated: f64 = refused.map(|transfer| (1.0 - transfer.left).max(0.0)).sum();
        Outcome {
            repeated: repeated / self.network.pieces() / self.network.rates.len() as f64,
            ratio: last / self.network.minimum(),
            copies: self.nodes[0].sent as f64 / self.network.pieces(),
            unfinished: there.filter(|node| node.finished.is_none()).count(),
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Join(node) => {
                self.nodes[node].present = true;
                self.open_more(node);
            }
            Event::Leave(node) => {
                self.nodes[node].present = false;
                for transfer in
                    [self.nodes[node].sending.clone(), self.nodes[node].receiving.clone()].concat()
                {
                    self.end(transfer);
                }
                for other in self.nodes[node].neighbours.clone() {
                    for blob in 0..self.nodes[other].opened {
                        self.nodes[other].exchanges[blob].leave(node);
                        self.tell_due(other, blob);
                    }
                    self.send_from(other);
                }
            }
            Event::Heard { blob, to, from, lacks, inbound, next }
                if self.nodes[from].present && blob < self.nodes[to].opened =>
            {
                let (node, pieces) = (&mut self.nodes[to], self.network.blobs[blob]);
                let (exchange, lacks) =
                    (&mut node.exchanges[blob], PieceSet::from_bytes(pieces, &lacks).unwrap());
                if from != 0 {
                    exchange.add_relay(from);
                }
                assert!(exchange.on_status(from, Status { lacks, inbound, next }));
                // As on a link, a neighbour asks for nothing at first.
                if node.heard.insert((blob, from)) {
                    exchange.on_request(from, PieceSet::empty(pieces));
                }
                self.tell_due(to, blob);
                self.send_from(to);
            }
            Event::Asked { blob, to, from, asks } if self.nodes[from].present => {
                let asks = PieceSet::from_bytes(self.network.blobs[blob], &asks).unwrap();
                self.nodes[to].exchanges[blob].on_request(from, asks);
                self.send_from(to);
            }
            Event::Heard { .. } | Event::Asked { .. } => {}
            Event::Began(transfer) => {
                let Transfer { blob, from, to, piece, is_offer, .. } = self.transfers[transfer];
                if self.nodes[from].present && !self.nodes[to].exchanges[blob].begun(from, piece) {
                    self.transfers[transfer].refused = true;
                    self.at(self.now + self.network.latency, Event::Refused(transfer));
                } else if is_offer {
                    self.at(self.now + self.network.latency, Event::Taken(transfer));
                }
                self.tell_due(to, blob);
            }
            Event::Taken(transfer) => {
                let Transfer { from, to, .. } = self.transfers[transfer];
                self.nodes[from].offers -= 1;
                if self.nodes[from].present && self.nodes[to].present {
                    self.start(transfer);
                } else {
                    self.nodes[from].slots.ended(0);
                }
                self.send_from(from);
            }
            Event::Refused(transfer) => {
                let Transfer { blob, from, to, piece, active, is_offer, .. } = self.transfers[transfer];
                let sender = &mut self.nodes[from];
                if !is_offer || self.network.variant & 1 == 0 {
                    sender.exchanges[blob].declined(to);
                }
                if is_offer {
                    sender.offers -= 1;
                    sender.slots.ended(0);
                }
                if active {
                    self.end(transfer);
                } else {
                    sender.exchanges[blob].confirmed(to, piece);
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
                let Transfer { blob, to, piece, refused, .. } = self.transfers[transfer];
                let node = &mut self.nodes[to];
                if !node.present || refused {
                    return;
                }
                node.exchanges[blob].arrived(piece);
                if node.exchanges.iter().all(Exchange::is_complete) {
                    node.finished.get_or_insert(self.now);
                }
                self.tell_due(to, blob);
                self.open_more(to);
                self.send_from(to);
                self.at(self.now + self.network.latency, Event::Confirmed(transfer));
            }
            Event::Confirmed(transfer) => {
                let Transfer { blob, from, to, piece, .. } = self.transfers[transfer];
                self.nodes[from].exchanges[blob].confirmed(to, piece);
                self.send_from(from);
            }
        }
    }

    /// Begins the exchanges of the next layers, as a client and the node's read-ahead do.
    fn open_more(&mut self, node: usize) {
        let mut unfinished = 0;
        for blob in 0..self.network.blobs.len() {
            if unfinished == LAYERS_AHEAD {
                return;
            }
            let exchange = &mut self.nodes[node].exchanges[blob];
            if !exchange.is_complete() {
                exchange.set_awaited(unfinished < LAYERS_AWAITED);
                unfinished += 1;
            }
            if blob == self.nodes[node].opened {
                self.nodes[node].opened += 1;
                self.nodes[node].neighbours.clone().into_iter().for_each(|to| self.tell(node, to, blob));
            }
            self.tell_due(node, blob);
        }
    }

    /// Tells the neighbours of a node what they must learn.
    fn tell_due(&mut self, from: usize, blob: usize) {
        if !self.nodes[from].present {
            return;
        }
        let due: Vec<usize> = self.nodes[from].exchanges[blob].due().collect();
        for to in due {
            let Due { status, asks } = self.nodes[from].exchanges[blob].take_due(to);
            if status {
                self.tell(from, to, blob);
            }
            if asks {
                let asks = self.nodes[from].exchanges[blob].asks(to).to_bytes();
                self.at(self.now + self.network.latency, Event::Asked { blob, to, from, asks });
            }
        }
    }

    fn tell(&mut self, from: usize, to: usize, blob: usize) {
        let Status { lacks, inbound, next } = self.nodes[from].exchanges[blob].status();
        let event = Event::Heard { blob, to, from, lacks: lacks.to_bytes(), inbound, next };
        self.at(self.now + self.network.latency, event);
    }

    /// The blob of which a node sends the next piece.
    fn most_urgent(&mut self, node: usize) -> Option<usize> {
        let exchanges = &mut self.nodes[node].exchanges;
        if exchanges.len() == 1 {
            return Some(0);
        }
        let unconfirmed = exchanges.iter().map(Exchange::unconfirmed).sum();
        let ranked = exchanges.iter_mut().enumerate().filter_map(|(blob, exchange)| {
            exchange.set_unconfirmed_in_all(unconfirmed);
            Some((exchange.propose()?.urgency, blob))
        });
        ranked.min().map(|(_, blob)| blob)
    }

    fn send_from(&mut self, from: usize) {
        // A node averages its rate, which therefore does not drop while it waits for an answer.
        let has_room = |run: &Self| {
            let waits = run.nodes[from].offers > 0 && run.network.variant & 2 == 0;
            run.nodes[from].slots.has_room(if waits { u64::MAX } else { run.rate_of(from) })
        };
        while self.nodes[from].present && has_room(self) {
            let Some(blob) = self.most_urgent(from) else { return };
            let Some((to, piece)) = self.nodes[from].exchanges[blob].choose() else { return };
            if !self.nodes[to].present {
                self.nodes[from].exchanges[blob].leave(to);
                continue;
            }
            let transfer = self.transfers.len();
            let pause = self.network.pauses > 0 && self.random.u32(0..self.network.pauses) == 0;
            let left = if pause { 2.0 } else { 1.0 };
            let (rate, since, version) = (1.0, self.now, 0);
            let (active, refused) = (false, false);
            let is_offer = self.network.takes_offers
                && (self.nodes[from].exchanges[blob].is_contested(to, piece)
                    || self.network.variant & 4 != 0 && from != 0);
            self.transfers.push(Transfer {
                blob,
                from,
                to,
                piece,
                left,
                rate,
                since,
                version,
                active,
                refused,
                is_offer,
            });
            self.nodes[from].slots.began();
            if is_offer {
                self.nodes[from].offers += 1;
            } else {
                self.start(transfer);
            }
            self.at(self.now + self.network.latency, Event::Began(transfer));
        }
    }

    /// The bytes of a piece begin to flow.
    fn start(&mut self, transfer: usize) {
        let Transfer { from, to, .. } = self.transfers[transfer];
        (self.transfers[transfer].active, self.transfers[transfer].since) = (true, self.now);
        self.nodes[from].sending.push(transfer);
        self.nodes[from].sent += 1;
        self.nodes[to].receiving.push(transfer);
        self.share(from, to);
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
        let Transfer { blob, from, to, piece, .. } = self.transfers[transfer];
        self.release(transfer);
        self.nodes[from].exchanges[blob].confirmed(to, piece);
        self.share(from, to);
    }

    /// Gives the slot of a transfer, and its part of the links, to others.
    fn release(&mut self, transfer: usize) {
        let Transfer { from, to, since, rate, .. } = self.transfers[transfer];
        self.transfers[transfer].left -= (self.now - since) * rate;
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

/// The pieces of the layers of the benchmark's images, without those that are too small for an exchange.
fn small_layers() -> Vec<usize> {
    [4, 1, 10, 5, 1, 2, 3].repeat(8)
}
const TYPICAL_LAYERS: [usize; 12] = [111, 14, 50, 13, 2, 92, 10, 6, 15, 4, 31, 9];

#[test]
#[ignore = "long: prints the figures of images for docs/pieces.md"]
#[expect(clippy::print_stdout, reason = "the figures are the result")]
fn images_arrive_with_and_without_offers() {
    for (name, blobs) in [("small", small_layers()), ("typical", TYPICAL_LAYERS.to_vec()), ("one", vec![64])]
    {
        for latency in [0.05, 0.3, 1.0] {
            for (takes_offers, variant) in [(false, 0), (true, 0), (true, 1), (true, 2), (true, 3), (true, 6)]
            {
                let network =
                    Network { blobs: blobs.clone(), takes_offers, variant, latency, ..Network::equal(16, 0) };
                let Outcome { ratio, copies, repeated, unfinished } = network.run(1);
                println!(
                    "{name}, latency {latency}, offers {takes_offers} {variant}: {ratio:.2} x, {copies:.2} copies, {repeated:.3} repeated"
                );
                assert_eq!(unfinished, 0);
            }
        }
    }
}
