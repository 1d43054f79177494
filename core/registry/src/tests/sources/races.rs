//! Many clients, and sources that randomly send wrong bytes, stall and fail. No wrong byte is served, nothing
//! unfinished remains, lookups are shared, and all requests end.

use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use bytes::Bytes;
use dockless_access::Principal;
use dockless_fetch::conformance::faulty::{FaultySource, SourceFault};
use dockless_fetch::conformance::memory::{Bring, MemorySource};
use dockless_fetch::conformance::offer::Offer;
use dockless_fetch::conformance::private::PrivateSource;
use dockless_fetch::{RequestContext, Source};
use dockless_local::{BlobBody, Error};
use dockless_oci::{Digest, Reference};
use dockless_runtime::simulation::{Random, Simulation};
use dockless_runtime::{Runtime, timeout};
use futures_util::future::join_all;
use tokio::sync::oneshot;

use super::fixture::{check_nothing_is_left, layer, offers};
use crate::tests::fixture::{Machine, context};
use crate::{Caller, InternalRegistry, PutRequest, Settings};

/// The time limit of a request: two stalls and two timeouts for each of three sources, and the time of their answers.
const REQUEST_MAX: Duration = Duration::from_secs(3 * 2 * (20 + 30) + 60);

/// The time limit of a put, which may copy two levels of references, four at a time.
const PUT_MAX: Duration = Duration::from_secs(3 * 300);

const CLIENTS: usize = 12;
const STEPS: usize = 6;

/// The possible faults of a source. Each answer gets a random one.
struct RandomFaults {
    faults: Vec<SourceFault>,
    random: Random,
}

/// A registry, its sources, and the expected content.
struct Scenario {
    machine: Machine,
    memories: Vec<Arc<MemorySource>>,
    random_faults: Vec<Arc<Mutex<RandomFaults>>>,
    refusing: bool,
}

/// Private content of a source that is never pushed.
fn vault() -> Offer {
    static VAULT: LazyLock<Offer> = LazyLock::new(|| Offer::new("vault").image("1", &[layer(9, 100_000)]));
    VAULT.clone()
}

fn owner() -> Principal {
    Principal::User("owner".into())
}

impl Scenario {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let simulation = Simulation::new(seed);
        let runtime = simulation.runtime();
        let mut memories = Vec::new();
        let mut random_faults = Vec::new();
        let mut sources: Vec<Arc<dyn Source>> = Vec::new();
        let mut refusing = false;
        for number in 0..=random.below(3) {
            let bring = *random.pick(&[Bring::InPlace, Bring::Foreign, Bring::ForeignWithoutSize]);
            let private = random.one_in(4);
            let mut offered = offers();
            offered.extend(private.then(vault));
            let absence = Duration::from_secs(*random.pick(&[0, 0, 30]));
            let label = format!("source {number}");
            let memory = MemorySource::with_absence(runtime.clone(), &label, bring, offered, absence);
            memory.slow_down(Duration::from_millis(*random.pick(&[0, 5, 300, 3_000])));
            let faults: Vec<SourceFault> =
                (0..random.below(4)).map(|_| *random.pick(&SourceFault::ALL)).collect();
            refusing |= faults.contains(&SourceFault::Denied) || private;
            let faults = faults.into_iter().chain([SourceFault::None]).collect();
            let source_faults =
                Arc::new(Mutex::new(RandomFaults { faults, random: Random::new(seed + number as u64) }));
            let source = FaultySource::new(memory.clone(), runtime.clone(), {
                let source_faults = source_faults.clone();
                move || {
                    let RandomFaults { faults, random } = &mut *source_faults.lock().unwrap();
                    *random.pick(faults)
                }
            });
            sources.push(if private { PrivateSource::new(source, owner(), true) } else { source });
            memories.push(memory);
            random_faults.push(source_faults);
        }
        let machine = if seed.is_multiple_of(4) {
            Machine::durable_with_sources(simulation, Settings::default(), sources)
        } else {
            Machine::with_sources(simulation, Settings::default(), sources)
        };
        Self { machine, memories, random_faults, refusing }
    }

    /// Runs all clients in an order determined by the seed.
    fn run_clients(&self, seed: u64) {
        let runtime = self.machine.simulation.runtime();
        let clients = (0..CLIENTS).map(|number| {
            let client = Client {
                registry: self.machine.registry.clone(),
                runtime: runtime.clone(),
                random: Random::new(seed.wrapping_mul(1_000) + number as u64),
                principal: if number % 3 == 0 { owner() } else { Principal::Anonymous },
            };
            let (done, end) = oneshot::channel();
            runtime.spawn("client", async move {
                client.run().await;
                let _ = done.send(());
            });
            end
        });
        let ends = self.machine.run(join_all(clients.collect::<Vec<_>>()));
        assert!(ends.into_iter().all(|end| end.is_ok()), "seed {seed}");
    }

    /// Checks that the store and the ledger are consistent.
    fn check_consistency(&self, seed: u64) {
        check_nothing_is_left(&self.machine);
        let view = self.machine.registry.stored().view().unwrap();
        for offer in offers().into_iter().chain([vault()]) {
            for (digest, bytes) in &offer.blobs {
                let linked = view.blob(&offer.repository, digest).unwrap();
                assert!(linked.is_none_or(|size| size == bytes.len() as u64), "seed {seed}");
                assert!(linked.is_none() || offer.repository.as_str() != "vault", "seed {seed}: published");
                let file = self.machine.run(self.machine.registry.local.blobs.open(digest)).unwrap();
                assert!(linked.is_none() || file.is_some(), "seed {seed}: {digest} has no file");
                let Some(file) = file else { continue };
                assert_eq!(self.machine.run(read_all(&file)).as_ref(), Ok(bytes), "seed {seed}: {digest}");
            }
        }
        for memory in &self.memories {
            assert_eq!(memory.under_way(), 0, "seed {seed}: a lookup without callers is still running");
            // Checking the existence of a blob, reading it, and copying it for a push are separate lookups.
            assert!(self.refusing || memory.at_once_max() <= 3, "seed {seed}: {}", memory.at_once_max());
        }
    }

    /// Checks that all content is available after the faults have ended.
    fn check_after_faults(&self, seed: u64) {
        for source_faults in &self.random_faults {
            source_faults.lock().unwrap().faults = vec![SourceFault::None];
        }
        self.machine.simulation.run_for(Duration::from_secs(60));
        for offer in offers() {
            let context = RequestContext { principal: owner(), ..context(offer.repository.as_str()) };
            for manifest in offer.manifests.values() {
                let reference = Reference::Digest(manifest.digest.clone());
                let pulled = self.machine.run(self.machine.registry.manifest(&context, &reference));
                assert_eq!(
                    pulled.map(|manifest| manifest.bytes).as_ref(),
                    Ok(&manifest.bytes),
                    "seed {seed}"
                );
            }
            for (digest, bytes) in &offer.blobs {
                let pulled =
                    self.machine.run(super::fixture::get_blob(&self.machine.registry, &context, digest));
                assert_eq!(pulled.as_ref(), Ok(bytes), "seed {seed}");
            }
        }
    }
}

async fn read_all(blob: &dockless_store::Blob) -> Result<Bytes, Error> {
    let mut bytes = Vec::new();
    while (bytes.len() as u64) < blob.size {
        bytes.extend_from_slice(&blob.read(bytes.len() as u64, usize::MAX).await?);
    }
    Ok(bytes.into())
}

struct Client {
    registry: InternalRegistry,
    runtime: Runtime,
    random: Random,
    principal: Principal,
}

impl Client {
    async fn run(mut self) {
        for _ in 0..STEPS {
            if self.random.one_in(2) {
                self.runtime.clock.sleep(Duration::from_millis(self.random.below(40_000) as u64)).await;
            }
            let all = [offers(), vec![vault()]].concat();
            let offer = self.random.pick(&all).clone();
            let impatient = self.random.one_in(4);
            let patience = Duration::from_millis(self.random.below(5_000) as u64);
            let is_put = self.random.one_in(6) && offer.repository.as_str() != "vault";
            let limit = if is_put { PUT_MAX } else { REQUEST_MAX };
            let clock = self.runtime.clock.clone();
            let step = async { if is_put { self.put(&offer).await } else { self.get(&offer).await } };
            let ended = timeout(&*clock, if impatient { patience } else { limit }, step).await;
            assert!(impatient || ended.is_ok(), "a request took longer than {limit:?}");
        }
    }

    fn context(&self, offer: &Offer) -> RequestContext {
        RequestContext { principal: self.principal.clone(), ..context(offer.repository.as_str()) }
    }

    async fn get(&mut self, offer: &Offer) {
        let context = self.context(offer);
        let manifests: Vec<_> = offer.manifests.values().collect();
        let blobs: Vec<_> = offer.blobs.iter().collect();
        let (tag, tagged) = offer.tags.iter().nth(self.random.below(offer.tags.len())).unwrap();
        match self.random.below(7) {
            0 | 1 => {
                let pulled = self.registry.manifest(&context, &Reference::Tag(tag.clone())).await;
                self.check(offer, pulled.map(|manifest| manifest.bytes), &offer.manifests[tagged].bytes);
            }
            2 => {
                let manifest = *self.random.pick(&manifests);
                let reference = Reference::Digest(manifest.digest.clone());
                let pulled = self.registry.manifest(&context, &reference).await;
                self.check(offer, pulled.map(|manifest| manifest.bytes), &manifest.bytes);
            }
            3 | 4 => {
                let (digest, bytes) = *self.random.pick(&blobs);
                self.get_blob(offer, &context, digest, bytes).await;
            }
            5 => {
                let (digest, _) = *self.random.pick(&blobs);
                // The size from a faulty source may be wrong, which is only detected when the blob is read.
                self.check_error(self.registry.resolver().blob_size(&context, digest).await.err());
            }
            _ => {
                let tags = self.registry.contents().tag_page(&context, None, None).await;
                let tags = tags.map(|page| page.items).unwrap_or_default();
                assert!(tags.iter().all(|tag| offer.tags.contains_key(tag) || tag.as_str() == "mine"));
                self.registry
                    .stored()
                    .search(&Caller::anonymous(), &dockless_contents::SearchTerms::default(), None, None)
                    .await
                    .unwrap();
            }
        }
    }

    async fn get_blob(&self, offer: &Offer, context: &RequestContext, digest: &Digest, bytes: &Bytes) {
        let content = match self.registry.blob(context, digest).await {
            Ok(content) => content,
            Err(error) => return self.check_error(Some(error)),
        };
        let blob = match content.body {
            BlobBody::Cached(cached) => return self.check(offer, Ok(cached), bytes),
            BlobBody::File(blob) => blob,
        };
        let mut received = 0;
        while received < bytes.len() {
            match blob.read(received as u64, 50_000).await {
                Ok(part) => {
                    let expected = bytes.slice(received..received + part.len());
                    self.check(offer, Ok(part), &expected);
                    received += expected.len();
                }
                // The connection was closed because of an error.
                Err(_) => return,
            }
        }
        assert_eq!(blob.size, bytes.len() as u64);
    }

    async fn put(&mut self, offer: &Offer) {
        let manifests: Vec<_> = offer.manifests.values().collect();
        let manifest = (*self.random.pick(&manifests)).clone();
        let request = PutRequest {
            reference: Reference::parse("mine").unwrap(),
            tags: Vec::new(),
            content_type: None,
            bytes: manifest.bytes,
            if_match: None,
        };
        self.check_error(self.registry.pusher().put_manifest(&self.context(offer), request).await.err());
    }

    fn check(&self, offer: &Offer, pulled: Result<Bytes, Error>, expected: &Bytes) {
        match pulled {
            Ok(bytes) => {
                assert!(bytes == *expected, "{} wrong bytes got out", offer.repository);
                assert!(
                    offer.repository.as_str() != "vault" || self.principal == owner(),
                    "private bytes were served to another user"
                );
            }
            Err(error) => self.check_error(Some(error)),
        }
    }

    fn check_error(&self, error: Option<Error>) {
        use Error::{BlobUnknown, Denied, ManifestUnknown, Unavailable};
        let expected = [None, Some(ManifestUnknown), Some(BlobUnknown)].contains(&error);
        assert!(
            expected || matches!(error, Some(Unavailable(_) | Denied(_) | Error::ManifestBlobUnknown(_))),
            "{error:?}"
        );
    }
}

#[test]
fn misbehaving_sources_never_cause_wrong_bytes_or_leaks() {
    for seed in 0..200 {
        let scenario = Scenario::new(seed);
        scenario.run_clients(seed);
        scenario.check_consistency(seed);
        scenario.check_after_faults(seed);
        check_nothing_is_left(&scenario.machine);
    }
}
