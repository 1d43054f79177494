//! A producer, a forwarder and consumers, connected over real sockets.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::protocol::blob::BlobName;
use crate::protocol::fetch::{FetchError, FetchLimits};
use crate::protocol::signature::SigningKey;
use crate::protocol::{LpPacket, Name, Signer, Verifier};
use bytes::Bytes;
use dockless_oci::Digest;
use dockless_runtime::simulation::free_port;
use dockless_runtime::{Runtime, ShutdownTrigger, async_trait, shutdown};

use crate::consumer::ReadError;
use crate::{
    BlobParts, Consumer, FaceAddress, MTU_DEFAULT, Node, Part, Producer, ProducerSettings, Uplink,
    UplinkSettings, connect, listen,
};

const SEGMENT: usize = 7777;
const LIMITS: FetchLimits = FetchLimits { retries: 10, window: 32 };
/// The longest that a loaded machine may take to connect and register.
const PATIENCE: Duration = Duration::from_secs(20);

/// Blobs in memory, which count how often they are read.
#[derive(Default)]
struct Memory {
    blobs: HashMap<[u8; 32], Bytes>,
    reads: AtomicUsize,
}

impl Memory {
    fn add(&mut self, size: usize) -> BlobName {
        let bytes: Vec<u8> = (0..size).map(|at| (at * 7 + at / 251 + size) as u8).collect();
        let sha256: Vec<u8> = Digest::sha256(&bytes).bytes().collect();
        let sha256 = sha256.try_into().unwrap();
        self.blobs.insert(sha256, bytes.into());
        BlobName { repository: "library/img".to_owned(), sha256 }
    }
}

#[async_trait]
impl BlobParts for Memory {
    async fn part(&self, blob: &BlobName, range: Range<u64>) -> Result<Option<Part>, crate::PartError> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        let Some(bytes) = self.blobs.get(&blob.sha256) else { return Ok(None) };
        let at = |offset: u64| usize::try_from(offset).unwrap().min(bytes.len());
        Ok(Some(Part { total: bytes.len() as u64, bytes: bytes.slice(at(range.start)..at(range.end)) }))
    }
}

fn prefix() -> Name {
    "/example/docker".parse().unwrap()
}

/// A forwarder at an address, and a producer that is connected to it.
struct Scene {
    runtime: Runtime,
    node: Node,
    address: FaceAddress,
    memory: Arc<Memory>,
    producer: Option<ShutdownTrigger>,
}

impl Scene {
    async fn new(address: FaceAddress, memory: Memory, settings: ProducerSettings) -> Self {
        let runtime = Runtime::real();
        let node = Node::start(&runtime, 100 << 20);
        node.accept(listen(&runtime, &address, MTU_DEFAULT).await.unwrap(), false);
        let memory = Arc::new(memory);
        let producer = Producer::new(runtime.clone(), settings, memory.clone());
        let settings = UplinkSettings {
            addresses: vec![address.clone()],
            mtu: MTU_DEFAULT,
            register: true,
            identity: Arc::default(),
        };
        let uplink = Uplink::new(runtime.clone(), settings, producer);
        let (stop, stopping) = shutdown();
        runtime.spawn("uplink", async move { uplink.run(stopping).await });
        Self { runtime, node, address, memory, producer: Some(stop) }
    }

    async fn consumer(&self, anchor: Option<Verifier>) -> Arc<Consumer> {
        let face = connect(&self.runtime, &self.address, MTU_DEFAULT).await.unwrap();
        Consumer::new(self.runtime.clone(), face, anchor.map(Arc::new))
    }

    /// Fetches a blob, once the producer is registered.
    async fn fetch(&self, consumer: &Arc<Consumer>, blob: &BlobName) -> Vec<u8> {
        let start = self.runtime.clock.monotonic();
        loop {
            match read(consumer, blob).await {
                Err(ReadError::Fetch(FetchError::Missing))
                    if self.runtime.clock.monotonic() < start + PATIENCE =>
                {
                    self.runtime.clock.sleep(Duration::from_millis(20)).await;
                }
                read => return read.unwrap(),
            }
        }
    }
}

async fn read(consumer: &Arc<Consumer>, blob: &BlobName) -> Result<Vec<u8>, ReadError> {
    let mut reader = consumer.open(blob.below(&prefix()), LIMITS);
    let mut content = Vec::new();
    loop {
        let segments = reader.next().await?;
        if segments.is_empty() {
            return Ok(content);
        }
        segments.iter().for_each(|segment| content.extend_from_slice(segment));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn blobs_of_all_sizes_arrive_over_every_transport() {
    let folder = tempfile::tempdir().unwrap();
    let unix = format!("unix://{}", folder.path().join("ndn/ndn.sock").display());
    let at = |scheme: &str| format!("{scheme}://127.0.0.1:{}", free_port());
    for address in [unix, at("tcp"), at("udp"), at("ws")] {
        let mut memory = Memory::default();
        let sizes = [0, 1, SEGMENT - 1, SEGMENT, SEGMENT + 1, 512 * SEGMENT, 512 * SEGMENT + 1];
        let blobs = sizes.map(|size| memory.add(size));
        let scene = Scene::new(address.parse().unwrap(), memory, ProducerSettings::new(prefix())).await;
        let consumer = scene.consumer(None).await;
        for (blob, size) in blobs.iter().zip(sizes) {
            let fetched = scene.fetch(&consumer, blob).await;
            assert!(fetched == scene.memory.blobs[&blob.sha256], "{size} bytes over {address}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fragments_over_streams_are_put_together() {
    let runtime = Runtime::real();
    for scheme in ["tcp", "ws"] {
        let address = format!("{scheme}://127.0.0.1:{}", free_port()).parse().unwrap();
        let mut faces = listen(&runtime, &address, MTU_DEFAULT).await.unwrap();
        let left = connect(&runtime, &address, MTU_DEFAULT).await.unwrap();
        let packet = LpPacket::new(Bytes::from(vec![6; 5000]));
        left.sender.send(packet.clone().split(MTU_DEFAULT, &mut 0));
        let mut right = faces.recv().await.unwrap();
        assert_eq!(right.receiver.recv().await.unwrap(), [packet], "{scheme}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_consumers_cost_one_transfer_and_a_third_needs_no_producer() {
    let mut memory = Memory::default();
    let blob = memory.add(2000 * SEGMENT);
    let address = format!("tcp://127.0.0.1:{}", free_port());
    // More parts than are kept in memory.
    let settings = ProducerSettings { part_segments: 100, ..ProducerSettings::new(prefix()) };
    let mut scene = Scene::new(address.parse().unwrap(), memory, settings).await;
    let consumers = (scene.consumer(None).await, scene.consumer(None).await);
    let both = tokio::join!(scene.fetch(&consumers.0, &blob), scene.fetch(&consumers.1, &blob));
    assert!(both.0 == both.1 && both.0 == scene.memory.blobs[&blob.sha256]);
    assert_eq!(scene.memory.reads.load(Ordering::Relaxed), 20, "each part is read once");
    scene.producer = None;
    scene.runtime.clock.sleep(Duration::from_millis(200)).await;
    let third = scene.consumer(None).await;
    assert!(read(&third, &blob).await.unwrap() == both.0);
    let status = scene.node.status().await.unwrap();
    assert!(status.counters.hits >= 2000 && status.stored >= 2000, "{status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_blob_is_refused_at_once() {
    let mut memory = Memory::default();
    let (blob, missing) = (memory.add(5), BlobName { repository: "img".to_owned(), sha256: [9; 32] });
    let address = format!("udp://127.0.0.1:{}", free_port());
    let scene = Scene::new(address.parse().unwrap(), memory, ProducerSettings::new(prefix())).await;
    let consumer = scene.consumer(None).await;
    scene.fetch(&consumer, &blob).await;
    let start = scene.runtime.clock.monotonic();
    assert_eq!(read(&consumer, &missing).await, Err(ReadError::Fetch(FetchError::Missing)));
    assert!(scene.runtime.clock.monotonic() < start + Duration::from_secs(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trust_anchor_accepts_only_its_key() {
    // PKCS#8 of an Ed25519 key for tests: a fixed header and the bytes 0, 0, ..
    let key = |byte: u8| {
        let header = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
        SigningKey::from_pkcs8(&[&header[..], &[byte; 32]].concat(), prefix()).unwrap()
    };
    let anchor = |byte| Verifier::new(&key(byte).public_key().unwrap()).unwrap();
    let mut memory = Memory::default();
    let blob = memory.add(20 * SEGMENT);
    let address = format!("tcp://127.0.0.1:{}", free_port());
    let settings = ProducerSettings { signer: Signer::Key(key(1)), ..ProducerSettings::new(prefix()) };
    let scene = Scene::new(address.parse().unwrap(), memory, settings).await;
    let right = scene.consumer(Some(anchor(1))).await;
    assert_eq!(scene.fetch(&right, &blob).await.len(), 20 * SEGMENT);
    let wrong = scene.consumer(Some(anchor(2))).await;
    assert_eq!(read(&wrong, &blob).await, Err(ReadError::Untrusted));
}
