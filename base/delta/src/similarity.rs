//! Finds the parts of the base that resemble a window of the target, wherever they are.
//!
//! *Anchors* are places that a rolling hash of the tokens selects, so equal content has equal anchors in both layers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::tokenizer::Cursor;
use crate::window::{BASE_BYTES_MAX, Excerpt};

/// The tokens of the base are chosen in segments of this size. Fewer than 256 excerpts fill a window.
pub(crate) const SEGMENT_TOKENS: usize = 128 << 10;

/// The most segments, for 32 GiB of tokens. The rest of a larger base is not used.
const SEGMENTS_MAX: usize = 1 << 18;

/// The most entries of the table of anchors, which then takes 32 MiB.
const ANCHORS_MAX: u64 = 1 << 22;

/// The least mean distance of anchors. It grows for a base that would overfill the table.
const SPACING_MIN: u64 = 256;

/// A segment is used if it has this many anchors of the window. Single ones are phrases that occur everywhere.
const VOTES_MIN: u32 = 3;

/// Up to this many segments between two chosen ones are used too: they probably hold what has changed.
const GAP_MAX: usize = 4;

/// The segments of the base, and their anchors.
pub(crate) struct BaseIndex {
    segments: Vec<Segment>,
    /// By the hash of an anchor: more bits of it, and the number of its segment counted from 1.
    anchors: Vec<(u32, u32)>,
    /// A hash below this is an anchor.
    threshold: u64,
}

struct Segment {
    start: Cursor,
    /// The offset after its last byte.
    end: u64,
    tokens: usize,
}

impl Segment {
    /// What it takes of [`BASE_BYTES_MAX`].
    fn cost(&self) -> usize {
        ((self.end - self.start.byte()) as usize).max(self.tokens).max(SEGMENT_TOKENS)
    }
}

impl BaseIndex {
    pub(crate) fn new(base_size: u64) -> Self {
        // Tokens take about one and a half times the bytes, and a third of the table stays empty.
        let spacing = (base_size / (ANCHORS_MAX / 2)).max(SPACING_MIN);
        let entries = (base_size / spacing * 4).clamp(1 << 10, ANCHORS_MAX).next_power_of_two();
        Self { segments: Vec::new(), anchors: vec![(0, 0); entries as usize], threshold: u64::MAX / spacing }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.segments.len() >= SEGMENTS_MAX
    }

    /// Adds the next segment.
    pub(crate) fn add(&mut self, start: Cursor, end: &Cursor, tokens: &[u8]) {
        self.segments.push(Segment { start, end: end.bit.div_ceil(8), tokens: tokens.len() });
        let (number, entries) = (self.segments.len() as u32, self.anchors.len());
        each_anchor(tokens, self.threshold, |hash| self.anchors[slot(hash, entries)] = (hash as u32, number));
    }

    /// The excerpts of the base that have most in common with some tokens, in their order.
    pub(crate) fn similar_to(&self, tokens: &[u8]) -> Vec<Excerpt> {
        let mut votes = BTreeMap::<usize, u32>::new();
        each_anchor(tokens, self.threshold, |hash| {
            let (check, number) = self.anchors[slot(hash, self.anchors.len())];
            if check == hash as u32 && number > 0 {
                *votes.entry(number as usize - 1).or_default() += 1;
            }
        });
        let mut ranked = Vec::from_iter(votes.into_iter().filter(|(_, votes)| *votes >= VOTES_MIN));
        ranked.sort_by_key(|(_, votes)| Reverse(*votes));
        let mut room = BASE_BYTES_MAX;
        let mut fits = |segment: &usize| {
            room.checked_sub(self.segments[*segment].cost()).map(|left| room = left).is_some()
        };
        let mut chosen: BTreeSet<usize> =
            ranked.into_iter().map(|(segment, _)| segment).filter(&mut fits).collect();
        let gaps = chosen.iter().zip(chosen.iter().skip(1)).map(|(before, after)| before + 1..*after);
        let between: Vec<usize> = gaps.filter(|gap| gap.len() <= GAP_MAX).flatten().filter(fits).collect();
        chosen.extend(between);
        let excerpt = |run: &[usize]| {
            let (first, last) = (&self.segments[run[0]], &self.segments[run[run.len() - 1]]);
            Excerpt { start: first.start.clone(), bytes: (last.end - first.start.byte()) as usize }
        };
        Vec::from_iter(chosen).chunk_by(|before, after| before + 1 == *after).map(excerpt).collect()
    }
}

fn slot(hash: u64, entries: usize) -> usize {
    (hash >> 32) as usize % entries
}

/// A random number for each byte (SplitMix64).
static GEAR: [u64; 256] = {
    let (mut table, mut byte) = ([0; 256], 0);
    while byte < table.len() {
        table[byte] = mix((byte as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        byte += 1;
    }
    table
};

const fn mix(value: u64) -> u64 {
    let value = (value ^ value >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ value >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ value >> 31
}

/// Passes on the hash of each anchor, which depends on the 32 bytes before it (gear hash).
fn each_anchor(tokens: &[u8], threshold: u64, mut found: impl FnMut(u64)) {
    let (mut hash, mut last) = (0_u64, 0);
    for byte in tokens {
        hash = (hash << 2).wrapping_add(GEAR[usize::from(*byte)]);
        // Repetitions have one anchor.
        if hash < threshold && hash != last {
            last = hash;
            found(mix(hash));
        }
    }
}
