//! Downloads from senders of different speeds.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dockless_contents::ClientInfo;
use dockless_fetch::conformance::memory::Bring;
use dockless_fetch::{
    BlobStream, RequestContext, Source, SourceBlob, SourceError, SourceStatus, SourceTraits, StreamedBlob,
};
use dockless_oci::Digest;
use dockless_runtime::simulation::Simulation;
use dockless_runtime::{Clock, Runtime, async_trait};
use futures_util::{StreamExt as _, stream};

use super::fixture::{check_nothing_is_left, get_blob, is_stored, layer, memory};
use crate::Settings;
use crate::tests::fixture::{Machine, context};

const SIZE: u64 = 6_000_000;
const FAST: u64 = 10_000_000;

/// The bytes that every sender sends fast.
const FAST_BYTES: u64 = 1_000_000;

/// A source that returns the same bytes for every digest.
struct Sender {
    traits: SourceTraits,
    clock: Arc<dyn Clock>,
    bytes: Bytes,
    /// Bytes per second after [`FAST_BYTES`].
    rate: u64,
    sent: Arc<AtomicU64>,
}

impl Sender {
    fn new(runtime: &Runtime, label: &str, bytes: &Bytes, rate: u64) -> Arc<Self> {
        let traits = memory(runtime, label, Bring::Foreign).traits().clone();
        Arc::new(Self {
            traits,
            clock: runtime.clock.clone(),
            bytes: bytes.clone(),
            rate,
            sent: Arc::default(),
        })
    }

    fn send(&self, offset: u64) -> BlobStream {
        let clock = self.clock.clone();
        let bytes = self.bytes.clone();
        let rate = self.rate;
        let sent = self.sent.clone();
        let parts = stream::unfold(offset, move |at| {
            let clock = clock.clone();
            let bytes = bytes.clone();
            let sent = sent.clone();
            async move {
                let end = (at + if at < FAST_BYTES { FAST } else { rate } / 10).min(SIZE);
                clock.sleep(Duration::from_millis(100)).await;
                if end == at && at < SIZE {
                    std::future::pending::<()>().await;
                }
                sent.fetch_add(end - at, Ordering::Relaxed);
                (at < SIZE).then(|| (Ok(bytes.slice(at as usize..end as usize)), end))
            }
        });
        parts.boxed()
    }
}

#[async_trait]
impl Source for Sender {
    fn traits(&self) -> &SourceTraits {
        &self.traits
    }

    async fn blob(&self, _: &RequestContext, _: &Digest) -> Result<Option<SourceBlob>, SourceError> {
        Ok(Some(SourceBlob::Streamed(StreamedBlob::new(
            SIZE,
            self.traits.label.as_str().into(),
            self.send(0),
        ))))
    }

    async fn resume_blob(
        &self,
        _: &RequestContext,
        _: &Digest,
        rest: Range<u64>,
    ) -> Result<Option<BlobStream>, SourceError> {
        Ok(Some(self.send(rest.start)))
    }

    async fn status(&self) -> SourceStatus {
        SourceStatus::default()
    }
}

fn machine(bytes: &Bytes, rates: &[u64]) -> (Machine, Vec<Arc<Sender>>) {
    let simulation = Simulation::new(1);
    let runtime = simulation.runtime();
    let sender = |(at, rate): (usize, &u64)| Sender::new(&runtime, &format!("sender {at}"), bytes, *rate);
    let senders: Vec<_> = rates.iter().enumerate().map(sender).collect();
    let sources = senders.iter().map(|sender| sender.clone() as Arc<dyn Source>).collect();
    (Machine::with_sources(simulation, Settings::default(), sources), senders)
}

/// Pulls a layer from senders with these rates. Returns the seconds that it took, and the bytes of each sender.
fn pull(rates: &[u64]) -> (u64, Vec<u64>) {
    let bytes = layer(1, SIZE as usize);
    let (machine, senders) = machine(&bytes, rates);
    let began = senders[0].clock.monotonic();
    let pulled = machine.run(get_blob(&machine.registry, &context("app"), &Digest::sha256(&bytes)));
    assert!(pulled.unwrap() == bytes);
    let took = senders[0].clock.monotonic() - began;
    check_nothing_is_left(&machine);
    (took.as_secs(), senders.iter().map(|sender| sender.sent.load(Ordering::Relaxed)).collect())
}

#[test]
fn a_download_leaves_a_sender_that_stops_or_trickles_at_the_byte_it_reached() {
    for rate in [0, 1_000, 200_000] {
        let (seconds, sent) = pull(&[rate, FAST]);
        assert!(seconds < 4 && sent[1] <= SIZE - FAST_BYTES, "{rate}: {seconds} s, {sent:?}");
    }
    let (seconds, sent) = pull(&[1_000, 0, FAST]);
    assert!(seconds < 5, "the second sender is no better: {seconds} s, {sent:?}");
}

#[test]
fn a_sender_keeps_a_download_unless_another_is_much_faster() {
    assert_eq!(pull(&[FAST / 10, FAST]).1, [SIZE, 0], "it is fast enough");
    assert_eq!(pull(&[20_000]).1, [SIZE], "it is the only one");
    let (_, sent) = pull(&[20_000, 30_000]);
    assert!(sent[0] == SIZE && sent[1] < SIZE / 20, "{sent:?}");
}

#[test]
fn a_layer_without_a_manifest_is_streamed_and_never_completes_with_wrong_bytes() {
    let (machine, senders) = machine(&layer(1, SIZE as usize), &[FAST / 10]);
    let digest = Digest::sha256(b"another layer");
    let context = context("app");
    let gate = machine.registry.owner_gate();
    let opened = machine.run(gate.blob(&context, &digest, ClientInfo::default())).unwrap();
    assert!(opened.0.size == SIZE && senders[0].sent.load(Ordering::Relaxed) < SIZE);
    assert!(machine.run(get_blob(&machine.registry, &context, &digest)).is_err());
    check_nothing_is_left(&machine);
    assert!(!is_stored(&machine, &digest));
}

#[test]
fn a_member_reads_a_layer_that_is_arriving_for_a_client() {
    let bytes = layer(1, SIZE as usize);
    let (machine, senders) = machine(&bytes, &[FAST / 10]);
    let digest = Digest::sha256(&bytes);
    let context = context("app");
    let _of_client =
        machine.run(machine.registry.owner_gate().blob(&context, &digest, ClientInfo::default())).unwrap();
    let members = machine.registry.for_members(Vec::new());
    let caller = crate::Caller::anonymous();
    let (blob, _) = machine
        .run(members.gate(&caller, &context.repository).blob(&context, &digest, ClientInfo::default()))
        .unwrap();
    assert!(senders[0].sent.load(Ordering::Relaxed) < SIZE);
    let first = machine.run(blob.read(0)).unwrap();
    assert!(!first.is_empty() && bytes.starts_with(&first));
}
