//! Blobs whose bytes reach a node in another order than clients read them.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dockless_access::Principal;
use dockless_fetch::conformance::memory::{Bring, MemorySource};
use dockless_fetch::conformance::offer::Offer;
use dockless_fetch::{
    ArrivingFile, RequestContext, Source, SourceBlob, SourceError, SourceStatus, SourceTraits, StreamedBlob,
};
use dockless_local::{Error, Manifest};
use dockless_oci::digest::Sha256State;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::disk::{create_dir_durable, write_file_durable};
use dockless_runtime::simulation::Simulation;
use dockless_runtime::{Clock, Runtime, async_trait};
use dockless_store::{BlobRead, ChainList, StoreError, VerifiedFile, piece_bytes};
use futures_util::{StreamExt as _, stream};

use super::fixture::{
    app, check_nothing_is_left, get_blob, is_linked, layer, machine, memory, tagged, true_bytes,
};
use crate::Settings;
use crate::tests::fixture::{Machine, blob_file, context};

/// A source whose blobs can be read only after two minutes, because their first bytes arrive last.
struct FirstBytesLast {
    source: Arc<MemorySource>,
    clock: Arc<dyn Clock>,
    /// The number of other bytes that arrive every ten seconds.
    others: u64,
    file: Option<Arc<PartsOfFile>>,
}

/// A file in which the beginning of a blob arrives in three parts.
struct PartsOfFile {
    runtime: Runtime,
    path: PathBuf,
    bytes: Bytes,
    /// How much of it arrives.
    arriving: u64,
}

#[async_trait]
impl ArrivingFile for PartsOfFile {
    async fn grown(&self, held: u64) -> Option<u64> {
        self.runtime.clock.sleep(Duration::from_secs(1)).await;
        let more = (held + self.bytes.len() as u64 / 3 + 1).min(self.arriving);
        (more > held).then_some(more)
    }

    fn whole(&self) -> Option<VerifiedFile> {
        let piece = usize::try_from(piece_bytes(self.bytes.len() as u64)).unwrap();
        let mut hash = Sha256State::new();
        let states = self.bytes.chunks_exact(piece).map(|piece| {
            hash.update(piece);
            hash.chaining_value().unwrap()
        });
        let list = ChainList::new(self.bytes.len() as u64, states.collect()).unwrap();
        Some(VerifiedFile {
            path: self.path.clone(),
            identity: self.runtime.disk.stat(&self.path).unwrap(),
            list,
        })
    }

    fn taken(&self) {}
}

#[async_trait]
impl BlobRead for PartsOfFile {
    fn try_read(&self, _: u64, _: usize) -> Option<Result<Bytes, StoreError>> {
        None
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        let from = usize::try_from(offset).unwrap();
        Ok(self.bytes.slice(from..self.bytes.len().min(from.saturating_add(max.min(100_000)))))
    }
}

#[async_trait]
impl Source for FirstBytesLast {
    fn traits(&self) -> &SourceTraits {
        self.source.traits()
    }

    async fn manifest(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<Option<Manifest>, SourceError> {
        self.source.manifest(context, reference).await
    }

    async fn blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Option<SourceBlob>, SourceError> {
        let all = true_bytes(&*self.source, context, digest).await;
        let clock = self.clock.clone();
        let others = self.others;
        let size = all.len() as u64;
        let arrived = Arc::new(AtomicU64::new(0));
        let counted = arrived.clone();
        let bytes = stream::once(async move {
            for _ in 0..12 {
                clock.sleep(Duration::from_secs(10)).await;
                counted.fetch_add(others, Ordering::Relaxed);
            }
            Ok(all)
        });
        Ok(Some(SourceBlob::Streamed(StreamedBlob {
            arrived: Some(arrived),
            ahead: self.file.clone().map(|file| file as Arc<dyn BlobRead>),
            file: self.file.clone().map(|file| file as Arc<dyn ArrivingFile>),
            ..StreamedBlob::new(size, "another node".into(), bytes.boxed())
        })))
    }

    async fn tags(&self, context: &RequestContext) -> Result<Option<Vec<Tag>>, SourceError> {
        self.source.tags(context).await
    }

    async fn repositories(&self, principal: &Principal) -> Result<Vec<RepositoryName>, SourceError> {
        self.source.repositories(principal).await
    }

    async fn status(&self) -> SourceStatus {
        self.source.status().await
    }
}

#[test]
fn a_pull_waits_for_its_next_byte_while_others_arrive() {
    let (digest, expected) = app().1.remove(1);
    let pull = |others: u64| -> Result<Bytes, Error> {
        let machine = machine(|runtime| {
            let source = memory(runtime, "peer", Bring::Foreign);
            [Arc::new(FirstBytesLast { source, clock: runtime.clock.clone(), others, file: None })]
        });
        let pulled = machine.run(get_blob(&machine.registry, &context("app"), &digest));
        check_nothing_is_left(&machine);
        pulled
    };
    assert_eq!(pull(100_000), Ok(expected));
    assert!(pull(0).is_err(), "a response that has begun is aborted when nothing arrives");
}

#[test]
fn a_file_with_the_whole_blob_is_taken_over_and_part_of_one_is_not() {
    let bytes = layer(9, 700_000);
    let digest = Digest::sha256(&bytes);
    for arriving in [700_000, 400_000] {
        let simulation = Simulation::new(1);
        let runtime = simulation.runtime();
        let path = PathBuf::from("/pieces/file");
        create_dir_durable(&*runtime.disk, path.parent().unwrap()).unwrap();
        write_file_durable(&*runtime.disk, &path, &bytes, true).unwrap();
        let inode = runtime.disk.stat(&path).unwrap().inode;
        let offer = Offer::new("app").image("1", std::slice::from_ref(&bytes));
        let source = MemorySource::new(runtime.clone(), "peer", Bring::Foreign, vec![offer]);
        let file = PartsOfFile { runtime: runtime.clone(), path, bytes: bytes.clone(), arriving };
        let clock = runtime.clock.clone();
        let source = FirstBytesLast { source, clock, others: 100_000, file: Some(Arc::new(file)) };
        let machine = Machine::durable_with_sources(simulation, Settings::default(), vec![Arc::new(source)]);
        machine.run(machine.registry.manifest(&context("app"), &tagged("1"))).unwrap();
        assert_eq!(machine.run(get_blob(&machine.registry, &context("app"), &digest)), Ok(bytes.clone()));
        check_nothing_is_left(&machine);
        assert!(is_linked(&machine, "app", &digest));
        let stored = runtime.disk.stat(&blob_file(&digest)).unwrap();
        assert_eq!(stored.inode == inode, arriving == 700_000, "{arriving}");
    }
}
