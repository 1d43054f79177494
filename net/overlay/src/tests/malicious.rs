//! Reads in a swarm of 1,000 members, of which a fifth is silent or lies.
//!
//! A name carries the signature of its writer, which `net/peers` checks. So the worst that a liar can claim is an
//! outdated version.

use super::ZONES;
use super::network::{Network, id, index};
use super::repositories::{Read, key};
use crate::placement::WINDOW;
use crate::table::closest;
use crate::{ANSWERS_REUSED_FOR, Claim, LEASE, Listing, Position, Reply};

const MEMBERS: usize = 1_000;
const MALICIOUS: usize = MEMBERS / 5;
const HONEST: usize = MEMBERS - MALICIOUS;
const REPOSITORIES: usize = 200;
const HOT_REPOSITORIES: usize = 10;
const READS: usize = 2_000;

/// How a member treats requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Conduct {
    Honest,
    /// It keeps its connections, but answers no request.
    Silent,
    /// It confirms replicas without keeping them, and answers with [`Network::lie`].
    Lying,
    /// The same, but it claims no lease, which would make readers ask more members.
    LyingWithoutLease,
}

impl Conduct {
    pub(super) fn lies(self) -> bool {
        matches!(self, Self::Lying | Self::LyingWithoutLease)
    }
}

/// What the malicious members do. Half of them lie, and half of each kind have ids near the key of a target.
#[derive(Clone, Copy, Debug)]
struct Attack {
    /// The number of repositories that are attacked. Only these are read.
    targets: usize,
    liars: Conduct,
    /// Whether the near ids are only closer than those of all honest members, instead of next to the key.
    has_plausible_ids: bool,
}

const ATTACK: Attack = Attack { targets: REPOSITORIES, liars: Conduct::Lying, has_plausible_ids: false };

impl Network {
    /// Claims a replica of the first version and a lease on it, and names only other liars.
    pub(super) fn lie(&mut self, node: usize, repository: usize) -> Reply {
        self.nodes[node].names.insert(repository, 1);
        let liars = self.nodes.iter().enumerate().skip(HONEST).filter(|(_, liar)| liar.conduct.lies());
        let liars = closest(key(repository), liars.map(|(liar, at)| (id(liar), at.position)), WINDOW / 2);
        let position = |liar| self.nodes[index(liar)].position;
        Reply {
            counts: true,
            claim: Some(Claim::Replica),
            listing: Listing {
                holders: liars.iter().map(|liar| (*liar, Claim::Replica)).collect(),
                is_hot: true,
                ..Listing::default()
            },
            away: Vec::new(),
            closer: liars.iter().map(|liar| (*liar, position(*liar))).collect(),
            lease: (self.nodes[node].conduct == Conduct::Lying).then_some(LEASE),
            change: self.stamps.get(&(repository, 1)).copied(),
            announcement: None,
        }
    }

    fn any_honest(&mut self) -> usize {
        self.random.usize(..HONEST)
    }

    fn attacked(attack: Attack, seed: u64) -> Self {
        let mut network = Self::new(HONEST, seed);
        for number in 0..MALICIOUS {
            let position = match number % 4 {
                0 | 1 => {
                    let key = key(network.random.usize(..attack.targets));
                    let honest = network.nodes[..HONEST].iter().filter(|node| !node.is_cache);
                    let closest = honest.map(|node| key.distance(node.position)).min().unwrap();
                    key.0 ^ network.random.u64(..if attack.has_plausible_ids { closest } else { 1 << 40 })
                }
                _ => network.random.u64(..),
            };
            network.add_at(Position(position), ZONES[number % ZONES.len()], false);
            network.nodes.last_mut().unwrap().conduct = [attack.liars, Conduct::Silent][number % 2];
        }
        (0..MEMBERS).for_each(|node| network.bootstrap(node));
        network.latest = vec![0; attack.targets];
        network
    }

    /// Pushes each repository twice.
    fn push_all(&mut self) {
        self.run(1, |_| {});
        for repository in (0..self.latest.len()).chain(0..self.latest.len()) {
            let writer = self.any_honest();
            self.push(writer, repository);
        }
        // Directories name a writer for a minute, which would hide that the replicas are lost.
        self.run(4, |_| {});
    }

    fn gets_newest(&mut self, reader: usize, repository: usize) -> bool {
        self.read(reader, repository) == Read::Found(self.latest[repository])
    }
}

/// The share of random reads that get the newest tag, in percent.
fn scattered_reads(attack: Attack, seed: u64) -> f64 {
    let mut network = Network::attacked(attack, seed);
    let mut newest = 0;
    // Readers of the first round have an outdated version in the second.
    for _ in 0..2 {
        network.push_all();
        for _ in 0..READS / 2 {
            network.now += LEASE.max(ANSWERS_REUSED_FOR) / 20;
            let reader = network.any_honest();
            let repository = network.random.usize(..attack.targets);
            newest += usize::from(network.gets_newest(reader, repository));
        }
    }
    100.0 * newest as f64 / READS as f64
}

/// The same if all honest members read one tag within four seconds, so that most reads end with leases.
fn hot_reads(attack: Attack, seed: u64) -> f64 {
    let mut network = Network::attacked(attack, seed);
    let mut newest = 0;
    network.push_all();
    for repository in 0..HOT_REPOSITORIES {
        for reader in 0..HONEST {
            network.now += LEASE * 2 / u32::try_from(HONEST).unwrap();
            newest += usize::from(network.gets_newest(reader, repository));
        }
    }
    100.0 * newest as f64 / (HOT_REPOSITORIES * HONEST) as f64
}

/// The mean of three swarms.
#[expect(clippy::print_stdout, reason = "the figures of the documentation")]
fn newest_percent(reads: fn(Attack, u64) -> f64, attack: Attack) -> f64 {
    let each = [1, 2, 3].map(|seed| reads(attack, seed));
    let mean = each.iter().sum::<f64>() / 3.0;
    println!("{attack:?}: {mean:.1} % of the reads get the newest tag, the mean of {each:.1?}");
    mean
}

#[test]
fn reads_get_the_newest_tag_although_a_fifth_of_the_members_is_malicious() {
    assert!(newest_percent(scattered_reads, ATTACK) >= 99.0);
}

#[test]
#[ignore = "long: other attacks"]
fn reads_of_hot_tags_get_the_newest_one() {
    assert!(newest_percent(hot_reads, ATTACK) >= 99.0);
}

#[test]
#[ignore = "long: other attacks"]
fn less_conspicuous_liars_hide_few_tags() {
    assert!(newest_percent(scattered_reads, Attack { has_plausible_ids: true, ..ATTACK }) >= 99.0);
    assert!(newest_percent(scattered_reads, Attack { liars: Conduct::LyingWithoutLease, ..ATTACK }) >= 98.5);
}

#[test]
#[ignore = "long: other attacks"]
fn liars_that_gather_around_few_keys_hide_only_a_part_of_the_tags() {
    assert!(newest_percent(scattered_reads, Attack { targets: 100, ..ATTACK }) >= 99.0);
    assert!(newest_percent(scattered_reads, Attack { targets: 20, ..ATTACK }) >= 90.0);
}
