//! Reads in a swarm of 1,000 members, of which a fifth is silent or lies.
//!
//! A name carries the signature of its writer, which `net/swarm` checks. So the worst that a liar can claim is an
//! outdated version.

use super::ZONES;
use super::network::{Network, id, index};
use super::repositories::{Read, key};
use crate::placement::WINDOW;
use crate::table::closest;
use crate::{ANSWERS_REUSED_FOR, Claim, LEASE, Listing, Position, Reply};

const MEMBERS: usize = 1_000;
const MALICIOUS: usize = MEMBERS / 5;
const REPOSITORIES: usize = 200;
const READS: usize = 2_000;

/// How a member treats requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Conduct {
    Honest,
    /// It keeps its connections, but answers no request.
    Silent,
    /// It confirms replicas without keeping them, and answers with [`Network::lie`].
    Lying,
}

impl Network {
    /// Claims a replica of the first version and a lease on it, and names only other liars.
    pub(super) fn lie(&mut self, node: usize, repository: usize) -> Reply {
        self.nodes[node].names.insert(repository, 1);
        let liars = self.nodes.iter().enumerate().filter(|(_, liar)| liar.conduct == Conduct::Lying);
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
            lease: Some((LEASE, self.nodes[node].position)),
        }
    }

    fn any_honest(&mut self) -> usize {
        self.random.usize(..MEMBERS - MALICIOUS)
    }
}

/// The reads of a thousand that get the newest tag. Half of the malicious members lie. Half of each kind have ids next
/// to the key of one of the first `targets` repositories, and only these are read.
fn newest_per_mille(targets: usize, seed: u64) -> usize {
    let mut network = Network::new(MEMBERS - MALICIOUS, seed);
    for number in 0..MALICIOUS {
        let position = match number % 4 {
            0 | 1 => key(network.random.usize(..targets)).0 ^ network.random.u64(..1 << 40),
            _ => network.random.u64(..),
        };
        network.add_at(Position(position), ZONES[number % ZONES.len()], false);
        network.nodes.last_mut().unwrap().conduct = [Conduct::Lying, Conduct::Silent][number % 2];
    }
    (0..MEMBERS).for_each(|node| network.bootstrap(node));
    network.latest = vec![0; targets];
    let mut newest = 0;
    // Readers of the first round have an outdated version in the second.
    for _ in 0..2 {
        network.run(1, |_| {});
        for repository in (0..targets).chain(0..targets) {
            let writer = network.any_honest();
            network.push(writer, repository);
        }
        // Directories name a writer for a minute, which would hide that the replicas are lost.
        network.run(4, |_| {});
        for _ in 0..READS / 2 {
            network.now += LEASE.max(ANSWERS_REUSED_FOR) / 20;
            let (reader, repository) = (network.any_honest(), network.random.usize(..targets));
            newest +=
                usize::from(network.read(reader, repository) == Read::Found(network.latest[repository]));
        }
    }
    newest * 1_000 / READS
}

#[expect(clippy::print_stdout, reason = "the figures of the documentation")]
fn mean_per_mille(targets: usize) -> usize {
    let newest = [1, 2, 3].map(|seed| newest_per_mille(targets, seed));
    println!("{targets} targets: {newest:?} of 1000 reads get the newest tag");
    newest.iter().sum::<usize>() / newest.len()
}

#[test]
fn two_of_three_reads_get_the_newest_tag_although_a_fifth_of_the_members_is_malicious() {
    // The goal of 990 is not reached: one liar with a lease ends a lookup.
    assert!(mean_per_mille(REPOSITORIES) >= 660);
}

#[test]
#[ignore = "long: liars that gather around few repositories"]
fn liars_that_gather_around_few_keys_hide_only_a_part_of_the_tags() {
    assert!(mean_per_mille(REPOSITORIES / 2) >= 550);
}
