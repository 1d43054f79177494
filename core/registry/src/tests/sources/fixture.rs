//! A registry with sources, and short functions for common requests.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use dockless_access::Principal;
use dockless_fetch::conformance::faulty::{FaultySource, SourceFault};
use dockless_fetch::conformance::memory::{Bring, MemorySource};
use dockless_fetch::conformance::offer::Offer;
use dockless_fetch::conformance::read_blob;
use dockless_fetch::{RequestContext, Source};
use dockless_local::{BlobBody, Error};
use dockless_oci::{Digest, Reference};
use dockless_runtime::Runtime;
use dockless_runtime::simulation::{Random, Simulation};

use crate::tests::fixture::{Machine, context};
use crate::{Registry, Settings};

/// The bytes of a layer, different for each number.
pub(super) fn layer(number: u64, size: usize) -> Bytes {
    let mut random = Random::new(number);
    let mut bytes = Vec::with_capacity(size + 8);
    while bytes.len() < size {
        bytes.extend_from_slice(&random.bits().to_le_bytes());
    }
    bytes.truncate(size);
    bytes.into()
}

/// Two repositories with an index and images that have small, large and no layers. One layer is in both.
pub(super) fn offers() -> Vec<Offer> {
    static OFFERS: LazyLock<Vec<Offer>> = LazyLock::new(make_offers);
    OFFERS.clone()
}

fn make_offers() -> Vec<Offer> {
    let small = layer(1, 1_000);
    let large = layer(2, 200_000);
    vec![
        Offer::new("app").image("1", &[small.clone(), large.clone()]).image("empty", &[]),
        Offer::new("team/tool")
            .image("latest", &[large, layer(3, 65_537), Bytes::new()])
            .index("multi", &[&[layer(4, 70_000)], &[small]]),
    ]
}

/// The image `app:1` of [`offers`]: the digest of its manifest, and its layers, the smallest first.
pub(super) fn app() -> (Digest, Vec<(Digest, Bytes)>) {
    let offer = offers().remove(0);
    let manifest = offer.tags["1".parse().as_ref().unwrap()].clone();
    let layers = [layer(1, 1_000), layer(2, 200_000)];
    (manifest, layers.into_iter().map(|bytes| (Digest::sha256(&bytes), bytes)).collect())
}

pub(super) fn tagged(text: &str) -> Reference {
    Reference::parse(text).unwrap()
}

pub(super) fn as_user(repository: &str, user: &str) -> RequestContext {
    RequestContext { principal: Principal::User(user.into()), ..context(repository) }
}

pub(crate) fn memory(runtime: &Runtime, label: &str, bring: Bring) -> Arc<MemorySource> {
    MemorySource::new(runtime.clone(), label, bring, offers())
}

/// A source in memory that always has the same fault.
pub(crate) fn faulty(runtime: &Runtime, label: &str, bring: Bring, fault: SourceFault) -> Arc<FaultySource> {
    FaultySource::new(memory(runtime, label, bring), runtime.clone(), move || fault)
}

/// A registry in memory with these sources.
pub(super) fn machine<const N: usize>(make: impl FnOnce(&Runtime) -> [Arc<dyn Source>; N]) -> Machine {
    let simulation = Simulation::new(1);
    let sources = make(&simulation.runtime()).into_iter().collect();
    Machine::with_sources(simulation, Settings::default(), sources)
}

/// Reads a blob like a client. Fails if it is incomplete.
pub(super) async fn get_blob(
    registry: &Registry,
    context: &RequestContext,
    digest: &Digest,
) -> Result<Bytes, Error> {
    let content =
        registry.owner_gate().blob(context, digest, dockless_contents::ClientInfo::default()).await?.0;
    let bytes = match content.body {
        BlobBody::Cached(bytes) => bytes,
        BlobBody::File(blob) => {
            let mut bytes = Vec::new();
            while (bytes.len() as u64) < blob.size {
                bytes.extend_from_slice(&blob.read(bytes.len() as u64, usize::MAX).await?);
            }
            bytes.into()
        }
    };
    assert_eq!(bytes.len() as u64, content.size);
    Ok(bytes)
}

/// Checks that no unfinished upload remains.
#[track_caller]
pub(super) fn check_nothing_is_left(machine: &Machine) {
    // Dropped uploads are removed by a separate task.
    machine.simulation.run_for(std::time::Duration::from_secs(1));
    assert_eq!(machine.run(machine.registry.local.blobs.uploads()).unwrap(), []);
}

/// Whether the store has a file for this digest.
pub(super) fn is_stored(machine: &Machine, digest: &Digest) -> bool {
    machine.run(machine.registry.local.blobs.open(digest)).unwrap().is_some()
}

/// Whether the blob belongs to the repository according to the ledger.
pub(super) fn is_linked(machine: &Machine, repository: &str, digest: &Digest) -> bool {
    machine.registry.stored().view().unwrap().blob(&context(repository).repository, digest).unwrap().is_some()
}

/// The bytes that the source itself returns.
pub(super) async fn true_bytes(source: &dyn Source, context: &RequestContext, digest: &Digest) -> Bytes {
    read_blob(source, context, digest).await.unwrap().unwrap()
}
