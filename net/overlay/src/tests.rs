//! Swarms of thousands of nodes in virtual time.
//!
//! Every decision is made by the code of this crate. The rest is modelled: Kademlia fills the table of a new node, a
//! request takes no time, an offer copies a repository at once, and a repository has one tag.

mod malicious;
mod network;
mod repositories;

use std::time::Duration;

use self::network::Network;
use self::repositories::Read;
use crate::table::{LINKS_MAX, MEMBERS_MAX};
use crate::{ANSWERS_REUSED_FOR, DIRECTORY_MEMBERS, LEASE};

const COPIES: usize = 3;
const ZONES: [&str; 3] = ["a", "b", "c"];

/// The step of background work, within which pings notice a lost connection.
const TICK: Duration = Duration::from_secs(30);

/// The default of `swarm.absent_after`, and the time between probes that follows from it.
const ABSENT_AFTER: Duration = Duration::from_secs(600);
const PROBED_EVERY: Duration = Duration::from_secs(300);

/// The number of ticks within which a lost copy must be replaced: a probe, `ABSENT_AFTER`, and some slack.
const REPAIRED_WITHIN: usize = 34;

/// The number of operations from which a cost is averaged.
const SAMPLES: usize = 300;

/// What a swarm costs its members.
#[derive(Debug)]
struct Costs {
    /// Requests for a read by a node that has not read the repository before, for its next one, for a miss and for a push.
    first_read: usize,
    next_read: usize,
    miss: usize,
    push: usize,
    /// The largest table, and the most connections of a node.
    table: usize,
    links: usize,
    /// Requests and handshakes that a node receives in an hour of churn: the mean and the maximum.
    churn: (usize, usize),
    /// The most requests and handshakes that one node receives when all read one tag within ten seconds.
    herd: usize,
}

impl Network {
    /// A swarm with one repository for every five nodes.
    fn filled(count: usize, seed: u64) -> Self {
        let mut network = Self::new(count, seed);
        network.latest = vec![0; count / 5];
        for repository in 0..network.latest.len() {
            let writer = network.any();
            network.push(writer, repository);
        }
        network.run(2, |_| {});
        network
    }

    fn run(&mut self, ticks: usize, mut each: impl FnMut(&mut Self)) {
        for _ in 0..ticks {
            each(self);
            self.tick();
        }
    }

    /// The mean number of requests of an operation on a random node and repository.
    fn mean_cost(&mut self, mut operation: impl FnMut(&mut Self, usize, usize) -> usize) -> usize {
        let mut sum = 0;
        for _ in 0..SAMPLES {
            self.now += ANSWERS_REUSED_FOR * 2;
            let node = self.any();
            let repository = self.random.usize(..self.latest.len());
            sum += operation(self, node, repository);
        }
        sum.div_ceil(SAMPLES)
    }

    fn requests_of(&mut self, operation: impl FnOnce(&mut Self)) -> usize {
        let before = self.requests;
        operation(self);
        self.requests - before
    }

    fn assert_current(&mut self, node: usize, repository: usize) {
        let expected = Read::Found(self.latest[repository]);
        assert_eq!(self.read(node, repository), expected, "repository {repository} at {:?}", self.now);
    }

    /// Pushes and reads some repositories.
    fn work(&mut self) {
        for _ in 0..self.latest.len() / 20 {
            let writer = self.any();
            let reader = self.any();
            let repository = self.random.usize(..self.latest.len());
            self.assert_current(reader, repository);
            self.push(writer, repository);
            self.assert_current(reader, repository);
        }
    }

    fn assert_replicated(&self) {
        let few = self.copies().iter().position(|zones| zones.len() < COPIES);
        assert_eq!(few, None, "a repository has too few copies at {:?}", self.now);
    }

    /// Replaces 6 % of the nodes in an hour, and restarts as many.
    fn churn(&mut self) -> (usize, usize) {
        let mut short_for = vec![0; self.latest.len()];
        let count = self.nodes.len();
        let mut victims = 0;
        self.nodes.iter_mut().for_each(|node| node.load = 0);
        self.run(120, |network| {
            let copies = network.copies();
            for (repository, zones) in copies.iter().enumerate() {
                short_for[repository] = if zones.len() < COPIES { short_for[repository] + 1 } else { 0 };
                // A second replica holder may fail just before the first is replaced.
                assert!(short_for[repository] <= 2 * REPAIRED_WITHIN, "{repository} is not repaired");
            }
            victims += count;
            for _ in 0..victims / 2_000 {
                let gone = network.any();
                let restarted = network.any();
                // No design survives the loss of all replica holders before the first is replaced.
                if network.copies_without(gone) {
                    network.nodes[gone].is_up = false;
                    network.add(ZONES[gone % ZONES.len()], network.nodes[gone].is_cache);
                }
                network.restart(restarted);
            }
            victims %= 2_000;
        });
        let loads: Vec<usize> = self.nodes.iter().filter(|node| node.is_up).map(|node| node.load).collect();
        (loads.iter().sum::<usize>() / loads.len(), loads.into_iter().max().unwrap())
    }

    /// Splits the swarm for twenty minutes. Nothing is reported as absent meanwhile, and the latest push wins afterwards.
    fn partition(&mut self) {
        for node in 0..self.nodes.len() {
            self.nodes[node].side = self.random.bool();
        }
        self.run(40, |network| {
            for _ in 0..network.latest.len() / 20 {
                let node = network.any();
                let repository = network.random.usize(..network.latest.len());
                assert_ne!(network.read(node, repository), Read::Absent, "{repository} at {:?}", network.now);
                let writer = network.any();
                network.push(writer, repository);
            }
        });
        self.nodes.iter_mut().for_each(|node| node.side = false);
        self.run(12, |_| {});
    }

    /// All nodes read one tag, and again after a push. Returns the most requests that one of them receives in a round.
    fn herd(&mut self) -> usize {
        let readers: Vec<usize> = (0..self.nodes.len()).filter(|node| self.nodes[*node].is_up).collect();
        let mut most = 0;
        for _ in 0..2 {
            self.nodes.iter_mut().for_each(|node| node.load = 0);
            let writer = self.any();
            self.push(writer, 0);
            for reader in &readers {
                self.now += LEASE * 5 / u32::try_from(readers.len()).unwrap();
                self.assert_current(*reader, 0);
            }
            most = self.nodes.iter().map(|node| node.load).fold(most, usize::max);
        }
        most
    }
}

/// Takes a swarm through churn, a partition, the removal of surplus copies and the loss of a zone.
fn simulate(count: usize, seed: u64) -> Costs {
    let mut network = Network::filled(count, seed);
    network.assert_replicated();
    let read = |network: &mut Network, node, repository| {
        network.requests_of(|network| network.assert_current(node, repository))
    };
    let first_read = network.mean_cost(read);
    let next_read = network.mean_cost(|network, node, repository| {
        read(network, node, repository);
        network.now += ANSWERS_REUSED_FOR * 2;
        read(network, node, repository)
    });
    let miss = network.mean_cost(|network, node, repository| {
        network.requests_of(|network| assert_eq!(network.read(node, count + repository), Read::Absent))
    });
    let push =
        network.mean_cost(|network, node, repository| network.requests_of(|one| one.push(node, repository)));
    let herd = network.herd();
    network.run(2, |_| {});
    let table = network.nodes.iter().map(|node| node.table.len()).max().unwrap();
    let links = network.nodes.iter().map(|node| node.links.len()).max().unwrap();

    let churn = network.churn();
    network.run(REPAIRED_WITHIN, Network::work);
    network.assert_replicated();
    network.partition();
    network.assert_replicated();
    network.run(2, Network::work);

    network.drop_surplus();
    network.assert_replicated();
    let repositories = network.latest.len();
    let stored: usize = network.nodes.iter().filter(|node| node.is_up).map(|node| node.held.len()).sum();
    assert!(stored < repositories * (COPIES + 1), "{stored} copies of {repositories} repositories are left");

    network.nodes.iter_mut().filter(|node| node.zone == ZONES[0]).for_each(|node| node.is_up = false);
    for repository in 0..repositories {
        let reader = network.any();
        network.assert_current(reader, repository);
    }
    network.run(REPAIRED_WITHIN, |_| {});
    network.assert_replicated();
    assert!(network.copies().iter().all(|zones| zones.iter().any(|zone| *zone != zones[0])));
    Costs { first_read, next_read, miss, push, table, links, churn, herd }
}

#[expect(clippy::print_stdout, reason = "the figures of the documentation")]
#[expect(clippy::disallowed_methods, reason = "a variable repeats a seed")]
fn assert_scales(count: usize) {
    let seed = std::env::var("DOCKLESS_SEED").map_or(1, |seed| seed.parse().unwrap());
    let costs = simulate(count, seed);
    println!("{count} nodes, seed {seed}: {costs:?}");
    let log = count.ilog2() as usize;
    assert!(
        costs.next_read <= DIRECTORY_MEMBERS + COPIES && costs.first_read.max(costs.miss) <= 2 * log,
        "{costs:?}"
    );
    assert!(costs.push <= 3 * log && costs.churn.0 <= 10 * log && costs.churn.1 <= 100 * log, "{costs:?}");
    assert!(costs.table <= MEMBERS_MAX && costs.links <= LINKS_MAX + 8, "{costs:?}");
    // Each member that knows a replica holder costs it a handshake and a request, and some of them renew leases.
    assert!(costs.herd <= 300 * log, "{costs:?}");
}

#[test]
fn a_hundred_nodes_lose_nothing_at_logarithmic_cost() {
    assert_scales(100);
}

#[test]
fn a_thousand_nodes_lose_nothing_at_logarithmic_cost() {
    assert_scales(1_000);
}

#[test]
#[ignore = "long: ten thousand nodes"]
fn ten_thousand_nodes_lose_nothing_at_logarithmic_cost() {
    assert_scales(10_000);
}
