//! Blobs that are read in place in a source: with delays, by several readers, or with errors.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dockless_fetch::Source;
use dockless_fetch::conformance::memory::{Bring, MemorySource};
use dockless_local::{BlobBody, Error};
use dockless_oci::Reference;
use dockless_runtime::{Clock, Runtime, async_trait};
use dockless_store::{Blob, BlobRead, StoreError};
use futures_util::future::join_all;

use super::fixture::{app, check_nothing_is_left, get_blob, machine, memory, offers};
use crate::tests::fixture::context;

/// How a blob in place is read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reading {
    /// The first bytes are delayed by this time.
    Late(Duration),
    /// Each reader can only read sequentially from the start.
    InOrder,
    /// The disk fails.
    Fails,
}

/// A reader of a blob.
struct Reader {
    blob: Blob,
    clock: Arc<dyn Clock>,
    reading: Reading,
    at: AtomicU64,
}

fn engine(runtime: &Runtime, reading: Reading) -> Arc<MemorySource> {
    let source = memory(runtime, "engine", Bring::InPlace);
    let clock = runtime.clock.clone();
    source.slow_down(Duration::from_millis(5));
    source.wrap_blobs(move |blob| {
        let size = blob.size;
        Blob::new(size, Arc::new(Reader { blob, clock: clock.clone(), reading, at: AtomicU64::new(0) }))
    });
    source
}

#[async_trait]
impl BlobRead for Reader {
    fn try_read(&self, _: u64, _: usize) -> Option<Result<Bytes, StoreError>> {
        None
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        let at = self.at.load(Ordering::Relaxed);
        match self.reading {
            Reading::Late(time) if at == 0 => self.clock.sleep(time).await,
            Reading::Late(_) => {}
            Reading::InOrder if offset == at => {}
            Reading::InOrder => return Err(StoreError::Io(format!("expected a read at {at}, not {offset}"))),
            Reading::Fails => return Err(StoreError::Io("the disk fails".to_owned())),
        }
        let bytes = self.blob.read(offset, max.min(50_000)).await?;
        self.at.store(offset + bytes.len() as u64, Ordering::Relaxed);
        Ok(bytes)
    }
}

#[test]
fn a_push_waits_for_the_first_byte_of_a_layer() {
    let put = |late: Duration| {
        let machine = machine(|runtime| [engine(runtime, Reading::Late(late))]);
        let manifest = offers()[0].manifests[&app().0].bytes.clone();
        let put = machine.put("app", "v1", &manifest);
        check_nothing_is_left(&machine);
        put.map(|done| done.missing)
    };
    assert_eq!(put(Duration::from_secs(10 * 60)), Ok(0), "the source may read a large file completely first");
    let stuck = put(Duration::from_secs(24 * 3600));
    assert!(matches!(&stuck, Err(Error::Unavailable(why)) if why.contains("stalled")), "{stuck:?}");
}

#[test]
fn each_client_has_its_own_reader() {
    let machine = machine(|runtime| [engine(runtime, Reading::InOrder)]);
    let (digest, bytes) = app().1.remove(1);
    let registry = &machine.registry;
    let app = context("app");
    let pulled = machine.run(async { join_all((0..10).map(|_| get_blob(registry, &app, &digest))).await });
    assert!(pulled.into_iter().all(|pulled| pulled.as_ref() == Ok(&bytes)));
}

#[test]
fn an_unreadable_blob_does_not_pause_its_source() {
    let machine = machine(|runtime| [engine(runtime, Reading::Fails)]);
    let registry = &machine.registry;
    let blobs = app().1;
    let app = context("app");
    for _ in 0..10 {
        for (digest, _) in &blobs {
            assert!(machine.run(get_blob(registry, &app, digest)).is_err());
        }
    }
    let report = machine.run(registry.sources()).remove(0);
    assert_eq!((report.rests, report.failures), (false, 0));
    assert!(machine.run(registry.manifest(&app, &Reference::parse("1").unwrap())).is_ok());
}

#[test]
fn a_retry_for_an_unreadable_blob_uses_another_source() {
    let machine = machine(|runtime| {
        [engine(runtime, Reading::Fails) as Arc<dyn Source>, memory(runtime, "other", Bring::InPlace)]
    });
    let registry = &machine.registry;
    let blobs = app().1;
    let app = context("app");
    let small = &blobs[0];
    let large = &blobs[1];
    assert!(machine.run(get_blob(registry, &app, &small.0)).is_ok_and(|bytes| bytes == small.1));
    assert!(machine.run(get_blob(registry, &app, &large.0)).is_err(), "the transfer must be aborted");
    assert!(machine.run(get_blob(registry, &app, &large.0)).is_ok_and(|bytes| bytes == large.1));
    assert_eq!(registry.pulls()[0].from.as_ref(), "other");
    machine.simulation.run_for(Duration::from_secs(60));
    let content = machine
        .run(registry.owner_gate().blob(&app, &large.0, dockless_contents::ClientInfo::default()))
        .unwrap()
        .0;
    assert!(matches!(content.body, BlobBody::File(_)));
    assert_eq!(registry.pulls()[0].from.as_ref(), "engine", "the first source must be tried again");
}
