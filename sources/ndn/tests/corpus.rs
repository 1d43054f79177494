//! Replays the committed corpus of every fuzz target, and deterministic mutations of each entry.

use dockless_ndn::protocol::fuzz::TARGETS;

/// What readers of packets stumble over: long lengths, integers, critical elements, empty names.
const TOKENS: &[&[u8]] = &[
    &[253, 1, 0],
    &[255; 9],
    &[254, 0, 1, 0, 0],
    &[7, 0],
    &[0],
    &[5],
    &[6],
    &[100],
    &[0x24, 0],
    &[0x22, 1, 0],
    &[0x32, 1, 0],
];

#[test]
fn every_target_survives_its_corpus_and_mutations_of_it() {
    dockless_corpus::replay(env!("CARGO_MANIFEST_DIR"), &TARGETS, TOKENS);
}
