//! Metadata is parsed only within a memory limit, and not again if a request did not wait for it.

use std::fmt::Write as _;
use std::io::Write as _;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use dockless_oci::Digest;
use dockless_runtime::Runtime;
use dockless_store::READ_BYTES_MAX;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::future::join_all;

use super::{LayerError, LayerLocation, Layers, every_kind, header, read_from, sparse};
use crate::file::EngineFile;
use crate::layout::LAYOUT_BYTES_MAX;
use crate::metadata::MetadataReader;

const TIME_MAX: Duration = Duration::from_secs(20);

#[tokio::test]
async fn layouts_are_parsed_only_within_the_memory_limit() {
    let stored = [every_kind().unpack(), sparse().unpack()];
    // Only enough memory for the smallest layout.
    let metadata = MetadataReader::limited(600 << 10, Duration::from_secs(1));
    let layers = Layers::with(Runtime::real(), metadata);
    let held = layers.open(&stored[0].place).await.unwrap();
    let refused = layers.open(&stored[1].place).await.err();
    assert!(matches!(&refused, Some(LayerError::Busy(why)) if why.contains("memory")), "{refused:?}");
    // Open layers can still be read.
    assert_eq!(read_from(&held, 0, READ_BYTES_MAX).await, (stored[0].tar.clone(), None));
    layers.shared.open.remove(&layers.shared.identity(&stored[0].place).await.unwrap());
    drop(held);
    assert!(layers.open(&stored[1].place).await.is_ok());
}

#[tokio::test]
async fn a_hundred_usual_layers_fit_in_the_memory_of_the_largest() {
    let stored: Vec<_> = (0..100).map(|_| every_kind().unpack()).collect();
    let layers = Layers::with(Runtime::real(), MetadataReader::limited(LAYOUT_BYTES_MAX, TIME_MAX));
    let opened = join_all(stored.iter().map(|stored| layers.open(&stored.place))).await;
    assert_eq!(opened.iter().filter(|opened| opened.is_ok()).count(), 100);
}

/// The metadata of a layer with many equal files. Its compressed size is smaller than the layout in memory.
fn many_alike() -> (tempfile::TempDir, LayerLocation, usize) {
    let (head, sum) = (header(b"f", b'0', 1), BASE64.encode([7; 8]));
    let first = BASE64.encode(head);
    let next = BASE64.encode([&[0; 511][..], &head].concat());
    let mut json = String::new();
    for file in 0..34_000 {
        let (payload, at) = (if file == 0 { &first } else { &next }, 2 * file);
        writeln!(json, r#"{{"type":2,"payload":"{payload}","position":{at}}}"#).unwrap();
        writeln!(json, r#"{{"type":1,"name":"f","size":1,"payload":"{sum}","position":{}}}"#, at + 1)
            .unwrap();
    }
    let mut packed = GzEncoder::new(Vec::new(), Compression::best());
    packed.write_all(json.as_bytes()).unwrap();
    let packed = packed.finish().unwrap();
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("split"), &packed).unwrap();
    let split = EngineFile::root(directory.path()).join("split");
    let place = LayerLocation { diff_id: Digest::sha256(b"any"), split, root: directory.path().to_owned() };
    (directory, place, packed.len())
}

#[tokio::test]
async fn metadata_larger_than_estimated_gets_memory_or_is_refused() {
    let (_directory, place, packed) = many_alike();
    let usual = 2 * packed + (512 << 10);
    let little = Layers::with(Runtime::real(), MetadataReader::limited(usual, TIME_MAX));
    let refused = little.open(&place).await.err();
    assert!(matches!(&refused, Some(LayerError::Busy(_))), "{refused:?}");
    // Compressors differ in the size they reach, so the second limit does not depend on it.
    let enough = Layers::with(Runtime::real(), MetadataReader::limited(LAYOUT_BYTES_MAX, TIME_MAX));
    let opened = enough.open(&place).await;
    assert!(opened.is_ok(), "{:?}", opened.err());
}

#[tokio::test]
async fn slowly_parsed_metadata_is_kept_for_the_next_request() {
    let (_directory, place, _) = many_alike();
    let (runtime, impatient) =
        (Runtime::real(), MetadataReader::limited(LAYOUT_BYTES_MAX, Duration::from_millis(1)));
    let layers = Layers::with(runtime.clone(), impatient);
    assert!(matches!(layers.size(&place).await, Err(LayerError::Late(_))));
    // Parsing continues between the requests. If it started again each time, it would never be complete.
    let until = runtime.clock.monotonic() + TIME_MAX;
    let size = loop {
        match layers.size(&place).await {
            Err(LayerError::Late(_)) if runtime.clock.monotonic() < until => {}
            size => break size,
        }
    };
    assert_eq!(size, Ok(34_000 * 1024 - 511));
}
