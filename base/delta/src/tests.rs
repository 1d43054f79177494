//! Round trips with several encoders, the size of deltas, and damaged ones.

use std::io::Write as _;
use std::process::{Command, Stdio};

use fastrand::Rng;
use flate2::write::GzEncoder;
use flate2::{Compression, GzBuilder};
use miniz_oxide::deflate::core::{
    CompressorOxide, TDEFLFlush, compress_to_output, create_comp_flags_from_zip_params,
};
use proptest::prelude::*;

use crate::window::{BASE_BYTES_MAX, TARGET_BYTES_MAX};
use crate::{DeltaError, Encoder, Input, WINDOW_BYTES_MAX, Wanted, Window, fuzz};

#[derive(Clone, Copy, Debug)]
enum Packing {
    Plain,
    /// The encoder of flate2, with a level.
    Gzip(u32),
    /// miniz with a level and a strategy: filtered, only Huffman codes, only repetitions, or fixed codes.
    Miniz(i32, i32),
    /// Flushed at intervals, as pgzip does.
    Flushed(u32),
    /// Several members with all optional fields, as in eStargz.
    Members(u32),
    /// The program `gzip`, with a level.
    Gnu(u32),
    Zstd,
}

fn pack(packing: Packing, archive: &[u8]) -> Vec<u8> {
    let finish = |mut encoder: GzEncoder<Vec<u8>>, part: &[u8]| {
        encoder.write_all(part).unwrap();
        encoder.finish().unwrap()
    };
    match packing {
        Packing::Plain => archive.to_vec(),
        Packing::Gzip(level) => finish(GzEncoder::new(Vec::new(), Compression::new(level)), archive),
        Packing::Miniz(level, strategy) => {
            let mut compressor =
                CompressorOxide::new(create_comp_flags_from_zip_params(level, -15, strategy));
            let mut packed = vec![0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 3];
            compress_to_output(&mut compressor, archive, TDEFLFlush::Finish, |part| {
                packed.write_all(part).is_ok()
            });
            [&packed[..], &crc32fast::hash(archive).to_le_bytes(), &(archive.len() as u32).to_le_bytes()]
                .concat()
        }
        Packing::Flushed(level) => {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::new(level));
            for part in archive.chunks(50_000) {
                encoder.write_all(part).and_then(|()| encoder.flush()).unwrap();
            }
            finish(encoder, b"")
        }
        Packing::Members(level) => {
            let builder = || GzBuilder::new().filename("a").comment("b").extra([1, 2, 3]);
            let member = |part| finish(builder().write(Vec::new(), Compression::new(level)), part);
            archive.chunks(70_000).flat_map(member).collect()
        }
        Packing::Gnu(level) => {
            let mut gzip = Command::new("gzip");
            let gzip = gzip.arg(format!("-{level}")).stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut child = gzip.spawn().expect("install the package gzip");
            let mut input = child.stdin.take().unwrap();
            std::thread::scope(|scope| {
                scope.spawn(move || input.write_all(archive).unwrap());
                child.wait_with_output().unwrap().stdout
            })
        }
        Packing::Zstd => zstd::encode_all(archive, 3).unwrap(),
    }
}

/// Files of text, random bytes and zeros, of about `bytes` in all.
fn files(seed: u64, bytes: usize) -> Vec<Vec<u8>> {
    let mut random = Rng::with_seed(seed);
    let file = |_| {
        let mut file = vec![0; random.usize(..40_000)];
        match random.u8(..8) {
            0 => {}
            1 => random.fill(&mut file),
            _ => file.chunks_mut(8).for_each(|word| {
                let text = format!("{:<8x}", random.u32(..3_000).wrapping_mul(0x9e37_79b9) >> 4);
                word.copy_from_slice(&text.as_bytes()[..word.len()]);
            }),
        }
        file
    };
    (0..bytes / 20_000).map(file).collect()
}

fn encode(base: &[u8], target: &[u8]) -> Vec<u8> {
    let (mut encoder, mut delta) = (Encoder::new("base", base.len() as u64, target.len() as u64), Vec::new());
    while let Some(Wanted { input, ranges }) = encoder.wanted() {
        let bytes = fuzz::read(if input == Input::Base { base } else { target }, &ranges).unwrap();
        assert!(bytes.len() <= BASE_BYTES_MAX);
        let window = encoder.advance(&bytes).unwrap().map(|window| window.to_bytes()).unwrap_or_default();
        assert!(window.len() <= WINDOW_BYTES_MAX);
        delta.extend(window);
    }
    delta
}

fn decode(base: &[u8], mut delta: &[u8], size: usize) -> Result<Vec<u8>, DeltaError> {
    let mut target = Vec::new();
    while !delta.is_empty() {
        let window = Window::take(&mut delta, size as u64)?;
        assert_eq!(window.target.start, target.len() as u64);
        target.extend(window.rebuild(&fuzz::read(base, &window.base_ranges())?)?);
    }
    Ok(target)
}

/// The size of a delta in percent of its target, which it must rebuild.
fn percent(base: &[u8], target: &[u8]) -> usize {
    let delta = encode(base, target);
    assert!(decode(base, &delta, target.len()).unwrap() == target);
    delta.len() * 100 / target.len().max(1)
}

fn packings() -> impl Strategy<Value = Packing> {
    prop_oneof![
        Just(Packing::Plain),
        Just(Packing::Zstd),
        (0..=9_u32).prop_map(Packing::Gzip),
        (1..=10, 0..=4).prop_map(|(level, strategy)| Packing::Miniz(level, strategy)),
        (0..=9_u32).prop_map(Packing::Flushed),
        (0..=9_u32).prop_map(Packing::Members),
        (1..=9_u32).prop_map(Packing::Gnu),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_layer_is_rebuilt_exactly(
        seed: u64,
        bytes in 0..300_000_usize,
        (packing, other) in (packings(), proptest::option::weighted(0.2, packings())),
        edits in proptest::collection::vec((any::<usize>(), 0..500_usize, any::<Vec<u8>>()), 0..5),
        damage in proptest::option::weighted(0.3, (any::<usize>(), any::<u8>())),
    ) {
        let old = files(seed, bytes).concat();
        let mut new = old.clone();
        for (at, removed, inserted) in edits {
            let at = at % (new.len() + 1);
            new.splice(at..new.len().min(at + removed), inserted);
        }
        let (base, mut target) = (pack(other.unwrap_or(packing), &old), pack(packing, &new));
        // A layer need not be valid.
        if let Some((at, byte)) = damage {
            target.insert(at % (target.len() + 1), byte);
        }
        percent(&base, &target);
        fuzz::layer(&target);
    }
}

#[test]
fn a_changed_file_costs_little_with_every_encoder() {
    let mut files = files(1, 2_000_000);
    let old = files.concat();
    files[20].splice(..0, *b"a change");
    for packing in [Packing::Plain, Packing::Gzip(0), Packing::Gzip(6), Packing::Miniz(9, 0), Packing::Gnu(6)]
    {
        let percent = percent(&pack(packing, &old), &pack(packing, &files.concat()));
        assert!(percent < 3, "{packing:?}: {percent} %");
    }
}

#[test]
fn content_is_found_wherever_it_has_moved() {
    let mut random = Rng::with_seed(1);
    let mut part = |_| {
        let mut bytes = vec![0; TARGET_BYTES_MAX / 2];
        random.fill(&mut bytes);
        [bytes, files(random.u64(..), 200_000).concat()].concat()
    };
    let mut parts: Vec<Vec<u8>> = (0..10).map(&mut part).collect();
    let base = pack(Packing::Gzip(2), &parts.concat());
    parts.reverse();
    assert!(base.len() > BASE_BYTES_MAX + TARGET_BYTES_MAX);
    assert!(percent(&base, &pack(Packing::Gzip(2), &parts.concat())) < 3);
}

#[test]
fn an_unrelated_layer_costs_its_own_size() {
    let [base, target] = [1, 2].map(|seed| pack(Packing::Gzip(6), &files(seed, 500_000).concat()));
    assert!((90..=100).contains(&percent(&base, &target)));
}

#[test]
fn damage_a_wrong_base_and_a_wrong_size_are_refused() {
    let archive = files(1, 300_000).concat();
    let (base, target) = (pack(Packing::Gzip(6), &archive), pack(Packing::Gzip(6), &archive[100..]));
    let delta = encode(&base, &target);
    assert_eq!(decode(&base, &delta, target.len() - 1), Err(DeltaError::TooLong));
    assert_eq!(decode(&base, &delta[..delta.len() - 1], target.len()), Err(DeltaError::Damaged));
    for at in 0..delta.len() {
        let mut damaged = delta.clone();
        damaged[at] ^= 1;
        assert!(decode(&base, &damaged, target.len()).is_err(), "byte {at}");
    }
    let mut other = base.clone();
    other[base.len() / 2] ^= 1;
    assert_eq!(decode(&other, &delta, target.len()), Err(DeltaError::WrongBase));
}

/// Both sides of a delta must derive the same tokens, whatever their releases. Go's encoder and pgzip wrote these layers.
#[test]
fn stored_deltas_of_real_encoders_still_apply() {
    let [go, pgzip, plain] = [
        &include_bytes!("../corpus/window/go")[..],
        include_bytes!("../corpus/window/pgzip"),
        include_bytes!("../corpus/window/plain"),
    ];
    for mut base in [go, pgzip, plain] {
        let window = Window::take(&mut base, 1 << 20).unwrap();
        assert!(!window.excerpts.is_empty());
        let target = window.rebuild(&fuzz::read(base, &window.base_ranges()).unwrap()).unwrap();
        assert!(percent(base, &target) < 50);
    }
}

#[test]
fn the_fuzz_corpus_and_its_mutations_violate_nothing() {
    let targets: [dockless_corpus::Target; 2] = [("window", fuzz::window), ("layer", fuzz::layer)];
    dockless_corpus::replay(
        env!("CARGO_MANIFEST_DIR"),
        &targets,
        &[b"\0", b"\xff\xff", b"\x1f\x8b\x08", b"\x00\x80"],
    );
}
