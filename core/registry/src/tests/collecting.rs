//! Garbage collection: which content is removed and when, and that pushes can rely on the blobs that they did not
//! send.

use std::time::Duration;

use dockless_local::gc::{Collected, Cursor, Wait};
use dockless_local::{Error, StorageSettings};
use dockless_meta::{Command, Unused};
use dockless_oci::Digest;
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::media_type::{BUILDKIT_CACHE_CONFIG, OCI_INDEX, OCI_MANIFEST};
use futures_util::future::join;
use serde_json::json;

use super::fixture::{Machine, context, image, image_of, name, on_both, push_blob, tag};
use crate::{Caller, Settings};

const HOUR: Duration = Duration::from_secs(3600);
const LONG: Duration = Duration::from_secs(60);

impl Machine {
    pub(super) fn collect(&self, wait: Wait) -> Collected {
        let done = self.run(self.registry.collector().collect(wait, LONG)).unwrap();
        assert!(done.complete);
        done
    }

    /// Pushes an image with a config and one layer.
    fn push_image(&self, repository: &str, reference: &str, layer: &[u8]) -> Digest {
        self.push_blob(repository, b"{}");
        self.push_blob(repository, layer);
        self.put(repository, reference, &image(&[layer], json!({}))).unwrap().digest
    }

    /// Whether the store contains a blob.
    fn has_file(&self, bytes: &[u8]) -> bool {
        self.run(self.registry.local.blobs.open(&Digest::sha256(bytes))).unwrap().is_some()
    }

    /// Whether a repository contains a manifest. Does not count as a pull, which would keep it longer.
    pub(super) fn holds(&self, repository: &str, digest: &Digest) -> bool {
        self.registry.stored().view().unwrap().manifest_head(&name(repository), digest).unwrap().is_some()
    }

    fn delete_manifest(&self, repository: &str, digest: &Digest) {
        self.run(self.registry.deleter().delete_manifest(&name(repository), digest)).unwrap();
    }

    fn delete_tag(&self, repository: &str, text: &str) {
        self.run(self.registry.deleter().delete_tag(&name(repository), &tag(text))).unwrap();
    }
}

/// An index of these manifests.
pub(super) fn index(children: &[&[u8]]) -> Vec<u8> {
    let descriptor = |bytes: &&[u8]| json!({"mediaType": OCI_MANIFEST, "digest": Digest::sha256(bytes).as_str(), "size": bytes.len()});
    let manifests: Vec<_> = children.iter().map(descriptor).collect();
    serde_json::to_vec(&json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": manifests})).unwrap()
}

/// A signature of a manifest.
fn referrer(subject: &[u8]) -> Vec<u8> {
    let digest = Digest::sha256(subject);
    let subject = json!({"mediaType": OCI_MANIFEST, "digest": digest.as_str(), "size": subject.len()});
    image(&[], json!({"subject": subject}))
}

#[test]
fn a_deleted_image_leaves_the_disk_after_the_grace_time() {
    on_both(|machine| {
        let first = machine.push_image("a", "v1", b"only here");
        machine.push_image("a", "v2", b"kept");
        let third = machine.push_image("a", "v3", b"by its tag");
        machine.push_image("b", "v1", b"kept elsewhere");
        machine.push_blob("a", b"kept elsewhere");
        machine.delete_manifest("a", &first);
        machine.delete_tag("a", "v3");
        machine.simulation.run_for(23 * HOUR);
        assert!(
            machine.has_file(b"only here") && machine.has_file(b"by its tag"),
            "the grace time has not passed"
        );
        assert!(machine.holds("a", &third));
        machine.simulation.run_for(3 * HOUR);
        assert!(!machine.has_file(b"only here") && !machine.has_file(b"by its tag"));
        assert_eq!(machine.manifest("a", third.as_str()), Err(Error::ManifestUnknown));
        for kept in [&b"kept"[..], b"kept elsewhere", b"{}"] {
            assert!(machine.has_file(kept));
        }
        assert_eq!(
            machine.blob("a", &Digest::sha256(b"kept elsewhere")),
            Err(Error::BlobUnknown),
            "never used"
        );
        assert_eq!(machine.metric("dockless_gc_removed_total{content=\"file\"} "), 2);
    });
}

fn untagged_after(time: Duration) -> Settings {
    Settings::from(StorageSettings { gc_untagged_after: Some(time), ..Default::default() })
}

#[test]
fn an_image_without_a_tag_expires_only_by_a_setting() {
    for (settings, expires) in [(Settings::default(), false), (untagged_after(30 * 24 * HOUR), true)] {
        let machine = Machine::memory(settings);
        let first = machine.push_image("a", "latest", b"first");
        machine.push_image("a", "latest", b"second");
        let by_digest = image_of("pinned");
        let pinned = machine.put("a", Digest::sha256(&by_digest).as_str(), &by_digest).unwrap().digest;
        machine.simulation.run_for(29 * 24 * HOUR);
        assert!(machine.has_file(b"first") && machine.holds("a", &first));
        machine.simulation.run_for(if expires { 48 * HOUR } else { 40 * 24 * HOUR });
        assert_eq!([machine.has_file(b"first"), machine.holds("a", &pinned)], [!expires; 2]);
        assert!(machine.has_file(b"second"));
    }
}

#[test]
fn a_build_cache_expires_a_day_after_it_lost_its_tag() {
    let descriptor = |bytes: &[u8]| json!({"mediaType": BUILDKIT_CACHE_CONFIG, "digest": Digest::sha256(bytes), "size": bytes.len()});
    let as_manifest = |config: &[u8]| image(&[], json!({"config": descriptor(config)}));
    let as_index = |config: &[u8]| {
        json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": [descriptor(config)]})
            .to_string()
            .into_bytes()
    };
    for cache in [&as_manifest as &dyn Fn(&[u8]) -> Vec<u8>, &as_index] {
        for (settings, expires) in [(Settings::default(), true), (untagged_after(Duration::MAX), false)] {
            let machine = Machine::memory(settings);
            for config in [&b"first"[..], b"second"] {
                machine.push_blob("a", config);
                machine.put("a", "cache", &cache(config)).unwrap();
            }
            machine.simulation.run_for(23 * HOUR);
            assert!(machine.has_file(b"first"));
            machine.simulation.run_for(3 * HOUR);
            assert_eq!([machine.has_file(b"first"), machine.has_file(b"second")], [!expires, true]);
        }
    }
}

#[test]
fn the_shortest_rule_leaves_a_platform_until_its_index_arrives() {
    let machine = Machine::memory(untagged_after(Duration::ZERO));
    let [platform, abandoned] = ["amd64", "abandoned"].map(image_of);
    let [kept, left] = [&platform, &abandoned]
        .map(|bytes| machine.put("a", Digest::sha256(bytes).as_str(), bytes).unwrap().digest);
    machine.simulation.run_for(3 * HOUR);
    machine.collect(Wait::None);
    assert_eq!(machine.put("a", "v1", &index(&[&platform])).unwrap().missing, 0);
    machine.simulation.run_for(23 * HOUR);
    assert!(machine.holds("a", &kept) && !machine.holds("a", &left));
}

#[test]
fn a_pull_by_digest_keeps_a_manifest_without_a_tag() {
    let machine = Machine::memory(untagged_after(30 * 24 * HOUR));
    let first = machine.push_image("a", "latest", b"first");
    machine.push_image("a", "latest", b"second");
    machine.simulation.run_for(20 * 24 * HOUR);
    machine.manifest("a", first.as_str()).unwrap();
    machine.simulation.run_for(29 * 24 * HOUR);
    assert!(machine.has_file(b"first"));
    machine.simulation.run_for(2 * 24 * HOUR);
    assert!(!machine.has_file(b"first"));
}

#[test]
fn blobs_of_an_unfinished_push_are_removed() {
    on_both(|machine| {
        machine.push_blob("a", b"abandoned");
        let upload = machine.begin(&Caller::anonymous(), "a", b"half of");
        machine.simulation.run_for(26 * HOUR);
        assert!(!machine.has_file(b"abandoned"));
        assert!(
            machine
                .run(machine.registry.uploads().upload(&Caller::anonymous(), &name("a"), &upload.id))
                .is_err()
        );
    });
}

#[test]
fn manifests_of_an_index_and_referrers_are_kept() {
    on_both(|machine| {
        let amd64 = image(&[b"amd64"], json!({}));
        let arm64 = image(&[b"arm64"], json!({}));
        for layer in [&b"{}"[..], b"amd64", b"arm64"] {
            machine.push_blob("a", layer);
        }
        for child in [&amd64, &arm64] {
            machine.put("a", Digest::sha256(child).as_str(), child).unwrap();
        }
        let index = index(&[&amd64, &arm64]);
        let digest = machine.put("a", "v1", &index).unwrap().digest;
        for subject in [&index, &amd64] {
            let signature = referrer(subject);
            machine.put("a", Digest::sha256(&signature).as_str(), &signature).unwrap();
        }
        machine.simulation.run_for(40 * 24 * HOUR);
        let held = || machine.registry.stored().view().unwrap().manifests(&name("a"), None, 9).unwrap().len();
        assert_eq!(held(), 5);
        machine.delete_manifest("a", &digest);
        machine.simulation.run_for(26 * HOUR);
        assert_eq!(held(), 0);
        assert!(!machine.has_file(b"{}") && !machine.has_file(b"arm64"));
    });
}

#[test]
fn without_waiting_only_blobs_of_running_pushes_are_kept() {
    on_both(|machine| {
        let old = machine.push_image("a", "v1", b"old");
        machine.delete_manifest("a", &old);
        machine.push_blob("b", b"just pushed");
        assert!(machine.registry.collector().want(&name("a"), &Digest::sha256(b"{}")).is_ok());
        let done = machine.collect(Wait::None);
        assert_eq!((done.manifests, done.blobs, done.files, done.bytes), (0, 1, 1, 3));
        assert!(!machine.has_file(b"old") && machine.has_file(b"{}") && machine.has_file(b"just pushed"));
        machine.simulation.run_for(Duration::from_secs(601));
        assert_eq!(machine.collect(Wait::None).files, 2, "those pushes are over");
        machine.push_image("a", "v1", b"tagged");
        machine.push_image("a", "v1", b"tagged again");
        assert_eq!(machine.collect(Wait::None), Collected { complete: true, ..Collected::default() });
    });
}

#[test]
fn in_a_cluster_a_push_cancels_the_removal_by_another_node() {
    let machine = Machine::slow(1, Settings::default());
    let old = machine.push_image("a", "v1", b"layer");
    machine.delete_manifest("a", &old);
    machine.simulation.run_for(20 * HOUR);
    let digest = Digest::sha256(b"layer");
    let listed = || {
        let view = machine.registry.stored().view().unwrap();
        view.unused_since(ReferenceKind::Blob, &name("a"), &digest).unwrap()
    };
    let Unused { repository, digest: blob, kind, since_ms, .. } = listed().unwrap();
    machine.run(machine.registry.collector().want_everywhere(&name("a"), &digest)).unwrap();
    assert!(listed().unwrap().since_ms > since_ms);
    let remove = Command::RemoveUnused { repository, digest: blob, kind, since_ms };
    assert_eq!(machine.run(machine.registry.local.submit(remove)).unwrap(), Ok(Vec::new()));
    assert!(machine.registry.stored().view().unwrap().blob(&name("a"), &digest).unwrap().is_some());
}

#[test]
fn a_blob_that_a_push_asked_for_is_kept_for_a_day() {
    on_both(|machine| {
        let old = machine.push_image("a", "v1", b"layer");
        machine.delete_manifest("a", &old);
        machine.simulation.run_for(20 * HOUR);
        assert!(machine.registry.collector().want(&name("a"), &Digest::sha256(b"layer")).is_ok());
        machine.simulation.run_for(23 * HOUR);
        assert!(machine.has_file(b"layer") && !machine.has_file(b"{}"));
        machine.simulation.run_for(3 * HOUR);
        assert!(!machine.has_file(b"layer"));
    });
}

#[test]
fn a_push_longer_than_the_grace_time_keeps_its_first_layers() {
    on_both(|machine| {
        let caller = Caller::anonymous();
        let slow = machine.begin(&caller, "a", b"");
        machine.push_blob("a", b"first");
        let mut at = 0;
        for _ in 0..30 {
            machine.simulation.run_for(HOUR);
            at = machine.append(&caller, &slow, at, b"more ").unwrap();
        }
        assert!(machine.has_file(b"first"));
        machine.finish(&caller, "a", &slow.id, &Digest::sha256("more ".repeat(30).as_bytes())).unwrap();
        assert_eq!(machine.collect(Wait::None).files, 0);
        machine.simulation.run_for(23 * HOUR);
        assert!(machine.has_file(b"first"), "as if it was just pushed");
    });
}

#[test]
fn the_predicted_space_is_freed() {
    on_both(|machine| {
        let removed = machine.push_image("a", "v1", b"removed");
        machine.push_image("a", "latest", b"moved from");
        machine.push_image("a", "latest", b"kept");
        machine.push_image("b", "v1", b"kept in b");
        machine.push_blob("a", b"kept in b");
        machine.delete_manifest("a", &removed);
        machine
            .run(machine.registry.deleter().delete_blob(&name("a"), &Digest::sha256(b"kept in b")))
            .unwrap();
        machine.push_blob("c", b"loose");
        machine.run(machine.registry.deleter().delete_blob(&name("c"), &Digest::sha256(b"loose"))).unwrap();
        let space = machine.run(machine.registry.collector().space()).unwrap();
        let bytes: Vec<u64> = space.bytes.values().copied().collect();
        assert_eq!((space.files, &bytes[..]), (2, &[12][..]), "the image that lost its tag stays");
        machine.simulation.run_for(26 * HOUR);
        assert_eq!(machine.metric("dockless_gc_freed_bytes_total "), 12);
        machine.simulation.run_for(30 * 24 * HOUR);
        assert_eq!(machine.metric("dockless_gc_freed_bytes_total "), 12);
        assert_eq!(machine.run(machine.registry.collector().space()).unwrap().files, 0);
    });
}

/// Blobs that a push did not send, because the registry had them, can be used in a manifest even if the collector runs
/// at the same time.
#[test]
fn a_push_never_loses_blobs_that_it_did_not_send() {
    for seed in 0..200 {
        let machine = Machine::slow(seed, Settings::default());
        let old = machine.push_image("a", "v1", b"layer");
        machine.delete_manifest("a", &old);
        let registry = &machine.registry;
        let digest = Digest::sha256(b"layer");
        let push = async {
            let here = match registry.collector().want(&name("a"), &digest) {
                Ok(()) => registry.resolver().blob_size(&context("a"), &digest).await.is_ok(),
                Err(error) => {
                    assert_eq!(error, Error::BlobUnknown);
                    false
                }
            };
            if !here {
                push_blob(registry, "a", b"layer", &digest).await.unwrap();
            }
        };
        let (collected, ()) = machine.run(join(registry.collector().collect(Wait::None, LONG), push));
        collected.unwrap();
        // The configuration was collected too.
        machine.push_blob("a", b"{}");
        machine.put("a", "v1", &image(&[b"layer"], json!({}))).unwrap();
        assert_eq!(machine.blob("a", &digest).unwrap(), &b"layer"[..], "seed {seed}");
    }
}

/// A pushed layer stays on the list of unused content until the grace period is over, although a manifest uses it.
#[test]
fn content_in_use_exists_while_the_collector_checks_it() {
    for seed in 0..200 {
        let machine = Machine::slow(seed, Settings::default());
        machine.push_image("a", "v1", b"layer");
        machine.simulation.run_for(Duration::from_secs(601));
        let registry = &machine.registry;
        let digest = Digest::sha256(b"layer");
        let clock = machine.simulation.runtime().clock.clone();
        let ask = async {
            clock.sleep(Duration::from_micros(100 * seed)).await;
            registry.collector().want(&name("a"), &digest)
        };
        let (collected, asked) = machine.run(join(registry.collector().collect(Wait::None, LONG), ask));
        assert_eq!(collected, Ok(Collected { complete: true, ..Collected::default() }));
        assert_eq!(asked, Ok(()), "seed {seed}");
    }
}

#[test]
fn a_read_only_registry_removes_nothing() {
    let machine = Machine::memory(Settings::from(StorageSettings { read_only: true, ..Default::default() }));
    let collected = machine.run(machine.registry.collector().collect(Wait::None, LONG));
    assert_eq!(collected, Err(Error::ReadOnly));
    assert_eq!(machine.put("a", "v1", &image_of("x")), Err(Error::ReadOnly));
}

#[test]
fn runs_without_any_time_complete_a_collection_by_their_cursor() {
    let machine = Machine::memory(Settings::default());
    // Entries that are not due come first, and fill more than a page.
    for number in 0..300 {
        machine.push_blob("a", format!("young {number}").as_bytes());
    }
    let image = machine.push_image("z", "v1", b"layer");
    machine.delete_manifest("z", &image);
    let mut cursor = Cursor::default();
    let mut runs = 0;
    loop {
        let (done, next) = machine
            .run(machine.registry.collector().collect_from(cursor, Wait::None, Duration::ZERO))
            .unwrap();
        (cursor, runs) = (next, runs + 1);
        assert!(runs < 20, "it does not advance: {cursor:?}");
        if done.complete {
            break;
        }
    }
    assert!(runs > 1 && !machine.has_file(b"layer") && machine.has_file(b"young 7"));
}
