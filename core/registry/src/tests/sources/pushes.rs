//! Pushes of images whose blobs exist in a source: they are copied, because the client does not send them.

use std::sync::Arc;

use dockless_access::Principal;
use dockless_fetch::conformance::faulty::SourceFault;
use dockless_fetch::conformance::memory::{Bring, MemorySource};
use dockless_fetch::conformance::private::PrivateSource;
use dockless_fetch::{RequestContext, Source};
use dockless_local::{Error, Manifest};
use dockless_oci::media_type::{OCI_INDEX, OCI_MANIFEST};
use dockless_oci::{Digest, Reference};
use dockless_runtime::simulation::Simulation;
use futures_util::future::join_all;
use serde_json::json;

use super::fixture::{
    app, as_user, check_nothing_is_left, faulty, get_blob, is_linked, machine, memory, offers, tagged,
};
use crate::tests::fixture::{Machine, context, image};
use crate::{PutDone, PutRequest, Registry, Settings};

fn request(reference: &str, bytes: &[u8]) -> PutRequest {
    PutRequest {
        reference: Reference::parse(reference).unwrap(),
        tags: Vec::new(),
        content_type: None,
        bytes: bytes.to_vec().into(),
        if_match: None,
    }
}

/// Pushes an image like a client: asks for each blob, and sends only the manifest if all exist.
async fn push(registry: &Registry, context: &RequestContext, manifest: &Manifest) -> Result<PutDone, Error> {
    for (digest, bytes) in &offers()[0].blobs {
        assert_eq!(registry.resolver().blob_size(context, digest).await, Ok(bytes.len() as u64));
    }
    registry.pusher().put_manifest(context, request("mine", &manifest.bytes)).await
}

fn app_manifest() -> Manifest {
    offers()[0].manifests[&app().0].clone()
}

#[test]
fn a_push_copies_missing_blobs_from_a_source() {
    for bring in [Bring::InPlace, Bring::Foreign, Bring::ForeignWithoutSize] {
        let simulation = Simulation::new(4);
        let source = memory(&simulation.runtime(), "engine", bring);
        let sources: Vec<Arc<dyn Source>> = vec![source.clone()];
        let machine = Machine::durable_with_sources(simulation, Settings::default(), sources);
        let manifest = app_manifest();
        let registry = machine.registry.clone();
        let done = machine.run(push(&registry, &context("app"), &manifest)).unwrap();
        assert_eq!((done.missing, &done.digest), (0, &manifest.digest));
        source.offer(Vec::new());
        assert_eq!(machine.manifest("app", "mine").unwrap(), manifest.bytes);
        for (digest, bytes) in app().1 {
            assert_eq!(machine.blob("app", &digest).unwrap(), bytes);
            assert_eq!(machine.registry.pulls()[0].from.as_ref(), "store");
        }
        check_nothing_is_left(&machine);
    }
}

#[test]
fn blobs_that_no_source_has_are_missing() {
    let missing = image(&[b"nowhere"], json!({}));
    let machine = machine(|runtime| [memory(runtime, "engine", Bring::InPlace)]);
    assert!(matches!(machine.put("app", "v1", &missing), Err(Error::ManifestBlobUnknown(_))));
    machine.put("app", "v2", &app_manifest().bytes).expect("required blobs may come from a source");
}

#[test]
fn a_push_fails_if_the_sources_of_its_blobs_do_not_answer() {
    for fault in
        [SourceFault::Unreachable, SourceFault::WrongBytes, SourceFault::Stall, SourceFault::DamagedInPlace]
    {
        let machine = machine(|runtime| [faulty(runtime, "engine", Bring::InPlace, fault)]);
        let refused = machine.put("app", "v1", &app_manifest().bytes);
        assert!(
            matches!(&refused, Err(Error::Unavailable(why)) if why.contains("engine")),
            "{fault:?}: {refused:?}"
        );
        assert_eq!(
            machine.registry.stored().view().unwrap().totals().unwrap().manifests,
            0,
            "nothing was stored"
        );
        check_nothing_is_left(&machine);
    }
    let machine = machine(|runtime| {
        [
            faulty(runtime, "faulty", Bring::InPlace, SourceFault::DamagedInPlace),
            memory(runtime, "engine", Bring::InPlace),
        ]
    });
    assert_eq!(
        machine.put("app", "v1", &app_manifest().bytes).unwrap().missing,
        0,
        "the next push copies it"
    );
}

#[test]
fn an_index_is_copied_with_its_manifests() {
    let mut source = None;
    let machine = machine(|runtime| {
        let made = memory(runtime, "engine", Bring::InPlace);
        source = Some(made.clone());
        [made]
    });
    let source: Arc<MemorySource> = source.unwrap();
    let offer = offers().remove(1);
    let multi = &offer.manifests[&offer.tags[&"multi".parse().unwrap()]];
    assert_eq!(multi.media_type, OCI_INDEX);
    let outer = json!({
        "schemaVersion": 2, "mediaType": OCI_INDEX,
        "manifests": [
            {"mediaType": OCI_INDEX, "digest": multi.digest.as_str(), "size": multi.bytes.len()},
            {"mediaType": OCI_MANIFEST, "digest": Digest::sha256(b"nowhere").as_str(), "size": 7},
        ],
    });
    let done = machine.put("team/tool", "outer", outer.to_string().as_bytes()).unwrap();
    assert_eq!(done.missing, 1);
    source.offer(Vec::new());
    assert_eq!(machine.manifest("team/tool", multi.digest.as_str()).unwrap(), multi.bytes);
    let children = offer.manifests.values().filter(|manifest| {
        manifest.media_type == OCI_MANIFEST && !offer.tags.values().any(|tagged| *tagged == manifest.digest)
    });
    for child in children {
        assert_eq!(machine.manifest("team/tool", child.digest.as_str()).unwrap(), child.bytes);
        let parsed = dockless_oci::manifest::ParsedManifest::parse(&child.bytes, None).unwrap();
        for reference in parsed.facts.references {
            assert_eq!(machine.blob("team/tool", &reference.digest).unwrap(), offer.blobs[&reference.digest]);
        }
    }
    let unknown = machine.run(machine.registry.manifest(&context("team/tool"), &tagged("multi")));
    assert_eq!(unknown, Err(Error::ManifestUnknown), "its tag must not be copied");
}

#[test]
fn concurrent_pushes_copy_each_blob_once() {
    let mut source = None;
    let machine = machine(|runtime| {
        let made = memory(runtime, "engine", Bring::InPlace);
        made.slow_down(std::time::Duration::from_secs(1));
        source = Some(made.clone());
        [made]
    });
    let source = source.unwrap();
    let registry = &machine.registry;
    machine.run(async {
        let bytes = app_manifest().bytes;
        let app = context("app");
        let puts =
            (0..5).map(|number| registry.pusher().put_manifest(&app, request(&format!("t{number}"), &bytes)));
        assert!(join_all(puts).await.into_iter().all(|done| done.unwrap().missing == 0));
    });
    assert_eq!(source.calls(), 3, "a config and two layers");
    check_nothing_is_left(&machine);
}

#[test]
fn pushing_a_private_image_of_a_source_publishes_it() {
    let owner = Principal::User("owner".into());
    let machine =
        machine(|runtime| [PrivateSource::new(memory(runtime, "private", Bring::Foreign), owner, true)]);
    let registry = machine.registry.clone();
    let (manifest, blobs) = app();
    let others = machine
        .run(registry.pusher().put_manifest(&as_user("app", "other"), request("x", &app_manifest().bytes)));
    assert!(matches!(others, Err(Error::ManifestBlobUnknown(_))), "a reference does not grant access");
    assert!(!is_linked(&machine, "app", &blobs[1].0));
    let own = machine.run(push(&registry, &as_user("app", "owner"), &app_manifest())).unwrap();
    assert_eq!((own.missing, own.digest), (0, manifest));
    let public = machine.run(get_blob(&registry, &context("app"), &blobs[1].0));
    assert_eq!(public.as_ref(), Ok(&blobs[1].1));
}
