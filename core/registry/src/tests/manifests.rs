//! Manifests: stored and read unchanged, tagged, with conditions, and with missing references.

use bytes::Bytes;
use dockless_oci::media_type::{OCI_INDEX, OCI_LAYER_NONDISTRIBUTABLE_GZIP, OCI_MANIFEST};
use dockless_oci::{Algorithm, Digest, Reference};
use futures_util::future::join;
use serde_json::json;

use super::collecting::index;
use super::fixture::{Machine, context, image, image_of, image_with_foreign_config, name, on_both, tag};
use crate::access::Pattern;
use crate::*;

#[test]
fn a_manifest_is_returned_unchanged_by_tag_and_digest() {
    on_both(|machine| {
        let odd = String::from_utf8(image_of("x")).unwrap().replacen('{', "{ \"unknown\" : [ 1.0 ],\n", 1);
        for bytes in [image_of("plain"), odd.into_bytes(), image_of(&"long ".repeat(100_000))] {
            let done = machine.put("a", "v1", &bytes).unwrap();
            assert_eq!(
                done,
                PutDone {
                    digest: Digest::sha256(&bytes),
                    tags: vec![tag("v1")],
                    subject: None,
                    missing: 0,
                    copies: Copies::Enough
                }
            );
            for reference in ["v1", done.digest.as_str()] {
                assert_eq!(machine.manifest("a", reference).unwrap(), bytes);
                assert_eq!(machine.manifest("a", reference).unwrap(), bytes, "cached");
                assert_eq!(machine.manifest("b", reference), Err(Error::ManifestUnknown));
            }
        }
        assert_eq!(machine.manifest("a", "v2"), Err(Error::ManifestUnknown));
    });
}

#[test]
fn a_digest_is_verified_with_its_algorithm() {
    on_both(|machine| {
        let bytes = image_of("x");
        for algorithm in Algorithm::ALL {
            let digest = Digest::of(algorithm, &bytes);
            let done = machine.put("a", digest.as_str(), &bytes).unwrap();
            assert_eq!((&done.digest, done.tags.len()), (&digest, 0));
            assert_eq!(machine.manifest("a", digest.as_str()).unwrap(), bytes);
            let spaced = [&bytes[..], b"  "].concat();
            let refused = machine.put("a", digest.as_str(), &spaced);
            assert!(
                matches!(refused, Err(Error::DigestInvalid(message)) if message.contains(digest.as_str()))
            );
        }
    });
}

#[test]
fn an_invalid_manifest_is_rejected_with_a_reason() {
    let machine = Machine::memory(Settings::default());
    for (bytes, expected) in
        [(&b"nonsense"[..], "JSON"), (b"", "JSON"), (br#"{"schemaVersion":1,"name":"a"}"#, "schema 1")]
    {
        let refused = machine.put("a", "v1", bytes);
        assert!(
            matches!(&refused, Err(Error::ManifestInvalid(message)) if message.contains(expected)),
            "{refused:?}"
        );
    }
    let huge = image_of(&"x".repeat(4 << 20));
    assert_eq!(machine.put("a", "v1", &huge), Err(Error::ManifestTooLarge));
    let request = PutRequest {
        reference: Reference::Tag(tag("v1")),
        tags: Vec::new(),
        content_type: Some(OCI_INDEX.into()),
        bytes: image_of("x").into(),
        if_match: None,
    };
    let refused = machine.run(machine.registry.pusher().put_manifest(&context("a"), request));
    assert!(matches!(refused, Err(Error::ManifestInvalid(message)) if message.contains(OCI_MANIFEST)));
    assert_eq!(
        machine.run(machine.registry.contents().tag_page(&context("a"), None, None)),
        Err(Error::NameUnknown),
        "nothing was stored"
    );
    let small = Machine::memory(Settings { manifest_bytes_max: 100, ..Settings::default() });
    assert_eq!(small.put("a", "v1", &image_of("x")), Err(Error::ManifestTooLarge));
}

fn put_tags(machine: &Machine, reference: &str, tags: &[&str], bytes: &[u8]) -> Result<Vec<String>, Error> {
    let request = PutRequest {
        reference: Reference::parse(reference).unwrap(),
        tags: tags.iter().map(|text| tag(text)).collect(),
        content_type: None,
        bytes: Bytes::copy_from_slice(bytes),
        if_match: None,
    };
    let done = machine.run(machine.registry.pusher().put_manifest(&context("a"), request))?;
    Ok(done.tags.iter().map(ToString::to_string).collect())
}

#[test]
fn several_tags_are_set_at_once() {
    on_both(|machine| {
        let bytes = image_of("x");
        let digest = Digest::of(Algorithm::Sha512, &bytes);
        assert_eq!(put_tags(machine, digest.as_str(), &["b", "a", "b"], &bytes).unwrap(), ["b", "a"]);
        assert_eq!(put_tags(machine, "path", &["c", "path"], &bytes).unwrap(), ["path", "c"]);
        assert_eq!(machine.tags("a"), ["a", "b", "c", "path"]);
        let head = machine.head(&context("a"), &Reference::Tag(tag("a"))).unwrap();
        assert_eq!(head.digest, digest, "with the algorithm of the push");
        let many: Vec<String> = (0..=TAGS_PER_PUT_MAX).map(|number| format!("t{number}")).collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        let limit = TAGS_PER_PUT_MAX;
        assert_eq!(put_tags(machine, "path", &many, &bytes), Err(Error::TooManyTags { limit }));
        assert_eq!(put_tags(machine, "path", &many[..limit], &bytes).unwrap().len(), limit + 1);
    });
}

#[test]
fn a_put_is_rejected_if_its_condition_on_the_tag_fails() {
    on_both(|machine| {
        let one = image_of("1");
        let two = image_of("2");
        let first = Digest::sha256(&one);
        let second = Digest::sha256(&two);
        let check = |bytes: &[u8], condition: TagCondition, happens: bool| {
            let done = machine.put_if("a", "v1", bytes, Some(condition.clone()));
            assert_eq!(done.is_ok(), happens, "{condition:?}");
            assert!(happens || done == Err(Error::TagChanged));
        };
        check(&one, TagCondition::Exists, false);
        check(&one, TagCondition::MatchOneOf(Vec::new()), false);
        check(&one, TagCondition::MatchOneOf(vec![first.clone()]), false);
        check(&one, TagCondition::Absent, true);
        check(&one, TagCondition::Absent, false);
        check(&two, TagCondition::MatchOneOf(vec![second.clone()]), false);
        assert_eq!(machine.manifest("a", "v1").unwrap(), one, "a rejected put changes nothing");
        assert_eq!(machine.manifest("a", second.as_str()), Err(Error::ManifestUnknown));
        check(&two, TagCondition::MatchOneOf(vec![first.clone()]), true);
        check(&one, TagCondition::MatchOneOf(vec![first, second]), true);
        check(&two, TagCondition::Exists, true);
    });
}

#[test]
fn a_condition_applies_to_all_tags_of_a_put() {
    let machine = Machine::memory(Settings::default());
    let one = image_of("1");
    let two = image_of("2");
    let three = image_of("3");
    let first = machine.put("a", "v1", &one).unwrap().digest;
    let second = machine.put("a", "v2", &two).unwrap().digest;
    let put = |tags: &[&str], condition: TagCondition| {
        let request = PutRequest {
            reference: Reference::Digest(Digest::sha256(&three)),
            tags: tags.iter().map(|text| tag(text)).collect(),
            content_type: None,
            bytes: three.clone().into(),
            if_match: Some(condition),
        };
        machine.run(machine.registry.pusher().put_manifest(&context("a"), request)).map(drop)
    };
    let both = TagCondition::MatchOneOf(vec![first.clone(), second]);
    assert_eq!(put(&["v1", "v2"], TagCondition::MatchOneOf(vec![first])), Err(Error::TagChanged));
    assert_eq!(put(&["v1", "v3"], both.clone()), Err(Error::TagChanged));
    assert_eq!(put(&["v1", "v3"], TagCondition::Exists), Err(Error::TagChanged));
    assert_eq!(put(&["v3", "v1"], TagCondition::Absent), Err(Error::TagChanged));
    assert_eq!(put(&["v1", "v2"], both), Ok(()));
    machine.put("a", "v2", &two).unwrap();
    assert_eq!(put(&["v1", "v2"], TagCondition::Exists), Ok(()));
}

#[test]
fn a_concurrent_delete_never_removes_required_content() {
    let mut outcomes = [0; 2];
    for seed in 0..100 {
        let machine = Machine::slow(seed, Settings::default());
        let config = machine.push_blob("a", b"{}");
        let bytes = image(&[], json!({}));
        let request = PutRequest {
            reference: Reference::Tag(tag("v1")),
            tags: Vec::new(),
            content_type: None,
            bytes: bytes.clone().into(),
            if_match: None,
        };
        let repository = name("a");
        let (put, deleted) = machine.run(join(
            machine.registry.pusher().put_manifest(&context("a"), request),
            machine.registry.deleter().delete_blob(&repository, &config),
        ));
        assert_ne!(put.is_ok(), deleted.is_ok(), "seed {seed}: {put:?} {deleted:?}");
        outcomes[usize::from(put.is_ok())] += 1;
        assert_eq!(machine.manifest("a", "v1").is_ok(), machine.blob("a", &config).is_ok(), "seed {seed}");
    }
    assert!(outcomes.iter().all(|times| *times > 10), "both orders happen: {outcomes:?}");
}

#[test]
fn a_concurrent_delete_never_makes_a_copy_incomplete() {
    let mut outcomes = [0; 2];
    for seed in 0..100 {
        let machine = Machine::slow(seed, Settings::default());
        let [config, _] = ["a", "b"].map(|repository| machine.push_blob(repository, b"{}"));
        let digest = machine.put("a", "v1", &image(&[], json!({}))).unwrap().digest;
        let (copied, deleted) = machine.run(join(
            machine.registry.owner_gate().copy_manifest(&context("a"), &name("b"), &digest),
            machine.registry.deleter().delete_blob(&name("b"), &config),
        ));
        assert_eq!(copied.is_ok(), machine.blob("b", &config).is_ok(), "seed {seed}: {copied:?} {deleted:?}");
        outcomes[usize::from(copied.is_ok())] += 1;
    }
    assert!(outcomes.iter().all(|times| *times > 0), "both orders happen: {outcomes:?}");
}

#[test]
fn a_tagged_index_keeps_its_platforms() {
    let machine = Machine::memory(Settings::default());
    let platform = image_of("x");
    let inner = index(&[&platform]);
    let digest = machine.put("a", "amd64", &platform).unwrap().digest;
    let index = machine.put("a", "v1", &inner).unwrap().digest;
    let delete = |reference: Reference| {
        machine.run(machine.registry.deleter().delete(&context("a"), &reference, None))
    };
    assert_eq!(
        delete(Reference::Digest(digest.clone())),
        Err(Error::PlatformOfTag { index, tag: tag("v1") })
    );
    assert_eq!(machine.manifest("a", "amd64").unwrap(), platform);
    delete(Reference::Tag(tag("v1"))).unwrap();
    delete(Reference::Digest(digest.clone())).unwrap();
    assert!(!machine.holds("a", &digest));
}

#[test]
fn a_concurrent_delete_takes_no_platform_from_a_new_index() {
    let mut outcomes = [0; 2];
    for seed in 0..100 {
        let machine = Machine::slow(seed, Settings::default());
        let platform = image_of("x");
        let digest = Reference::Digest(machine.put("a", "amd64", &platform).unwrap().digest);
        let request = PutRequest::new(Reference::Tag(tag("v1")), OCI_INDEX, index(&[&platform]).into());
        let (put, deleted) = machine.run(join(
            machine.registry.pusher().put_manifest(&context("a"), request),
            machine.registry.deleter().delete(&context("a"), &digest, None),
        ));
        assert_ne!(put.is_ok(), deleted.is_ok(), "seed {seed}: {put:?} {deleted:?}");
        assert_eq!(machine.manifest("a", "amd64").is_ok(), put.is_ok(), "seed {seed}");
        outcomes[usize::from(put.is_ok())] += 1;
    }
    assert!(outcomes.iter().all(|times| *times > 10), "both orders happen: {outcomes:?}");
}

#[test]
fn without_a_tag_the_condition_applies_to_the_manifest() {
    let machine = Machine::memory(Settings::default());
    let bytes = image_of("x");
    let digest = Digest::sha256(&bytes);
    let put = |condition| machine.put_if("a", digest.as_str(), &bytes, Some(condition));
    assert_eq!(put(TagCondition::Exists), Err(Error::TagChanged));
    assert!(put(TagCondition::Absent).is_ok());
    assert_eq!(put(TagCondition::Absent), Err(Error::TagChanged));
    assert!(put(TagCondition::Exists).is_ok());
    assert!(put(TagCondition::MatchOneOf(vec![digest.clone()])).is_ok());
}

#[test]
fn missing_layers_are_refused_and_missing_platforms_counted() {
    let foreign = json!({
        "mediaType": OCI_LAYER_NONDISTRIBUTABLE_GZIP, "digest": Digest::sha256(b"foreign").as_str(), "size": 7,
        "urls": ["https://example.org/layer"],
    });
    let sparse = image(&[b"one", b"two"], json!({}));
    let with_foreign = image(&[], json!({"layers": [foreign]}));
    let child = Digest::sha256(b"no such child");
    let index = serde_json::to_vec(&json!({
        "schemaVersion": 2, "mediaType": OCI_INDEX,
        "manifests": [{"mediaType": OCI_MANIFEST, "digest": child.as_str(), "size": 3}],
    }))
    .unwrap();
    let machine = Machine::memory(Settings::default());
    machine.push_blob("a", b"one");
    machine.push_blob("elsewhere", b"two");
    let missing = vec![Digest::sha256(b"{}"), Digest::sha256(b"two")];
    assert_eq!(machine.put("a", "v1", &sparse), Err(Error::ManifestBlobUnknown(missing)));
    assert_eq!(machine.put("a", "index", &index).unwrap().missing, 1);
    assert_eq!(machine.metric("dockless_references_missing_total"), 1);
    machine.push_blob("a", b"two");
    machine.push_blob("a", b"{}");
    machine.put("a", "v1", &sparse).unwrap();
    machine.put("a", "foreign", &with_foreign).unwrap();
    let strict = Machine::memory(Settings { require_blobs: true, ..Settings::default() });
    assert_eq!(strict.put("a", "v1", &index), Err(Error::ManifestBlobUnknown(vec![child])));
}

#[test]
fn a_wrong_size_in_a_descriptor_is_refused() {
    let machine = Machine::memory(Settings::default());
    let digest = machine.push_blob("a", b"layer");
    let layer = json!({"mediaType": "application/x", "digest": digest.as_str(), "size": 6});
    let refused = machine.put("a", "v1", &image_with_foreign_config(&[], json!({"layers": [layer]})));
    assert!(
        matches!(&refused, Err(Error::SizeInvalid(message)) if message.contains("5 bytes")),
        "{refused:?}"
    );
}

#[test]
fn the_result_of_a_put_contains_the_subject() {
    let machine = Machine::memory(Settings::default());
    let subject = Digest::sha256(b"never pushed");
    let descriptor = json!({"mediaType": OCI_MANIFEST, "digest": subject.as_str(), "size": 12});
    let done =
        machine.put("a", "v1", &image_with_foreign_config(&[], json!({"subject": descriptor}))).unwrap();
    assert_eq!(done.subject, Some(subject));
}

#[test]
fn a_tag_can_only_point_to_a_manifest_of_its_repository() {
    on_both(|machine| {
        let bytes = image_of("x");
        let digest = machine.put("a", "v1", &bytes).unwrap().digest;
        machine.run(machine.registry.pusher().set_tag(&name("a"), &tag("latest"), &digest)).unwrap();
        assert_eq!(machine.manifest("a", "latest").unwrap(), bytes);
        let elsewhere = machine.run(machine.registry.pusher().set_tag(&name("b"), &tag("v1"), &digest));
        assert_eq!(elsewhere, Err(Error::ManifestUnknown));
    });
}

fn immutable() -> Settings {
    let repositories = Pattern::parse("a").unwrap();
    let tags = Pattern::parse("v*").unwrap();
    Settings::from(StorageSettings {
        immutable_tags: vec![ImmutableTags { repositories, tags }],
        ..Default::default()
    })
}

#[test]
fn immutable_tags_are_set_once() {
    let machine = Machine::memory(immutable());
    let one = image_of("1");
    let two = image_of("2");
    let first = machine.put("a", "v1", &one).unwrap().digest;
    machine.put("a", "v1", &one).expect("setting the same digest is not a change");
    assert_eq!(machine.put("a", "v1", &two), Err(Error::TagImmutable));
    machine.put("a", "latest", &one).unwrap();
    machine.put("a", "latest", &two).unwrap();
    machine.put("b", "v1", &one).unwrap();
    machine.put("b", "v1", &two).unwrap();
    let moved = machine.run(machine.registry.pusher().set_tag(&name("a"), &tag("v1"), &Digest::sha256(&two)));
    assert_eq!(moved, Err(Error::TagImmutable));
    assert_eq!(put_tags(&machine, "latest", &["v1", "v2"], &two), Err(Error::TagImmutable));
    assert_eq!(machine.tags("a"), ["latest", "v1"], "all tags are set, or none");
    assert_eq!(put_tags(&machine, "latest", &["v1", "v2"], &one).unwrap(), ["latest", "v1", "v2"]);
    let delete =
        |reference: &str| machine.run(machine.registry.deleter().delete_tag(&name("a"), &tag(reference)));
    assert_eq!(delete("v1"), Err(Error::TagImmutable));
    assert_eq!(delete("v3"), Err(Error::ManifestUnknown));
    assert_eq!(delete("latest"), Ok(()));
    assert_eq!(
        machine.run(machine.registry.deleter().delete_manifest(&name("a"), &first)),
        Err(Error::TagImmutable)
    );
    machine.run(machine.registry.deleter().delete_manifest(&name("a"), &Digest::sha256(&two))).unwrap();
    assert_eq!(machine.manifest("a", "v1").unwrap(), one);
}

#[test]
fn an_immutable_tag_keeps_the_platforms_of_its_index() {
    let machine = Machine::memory(immutable());
    let put_index = |reference: &str, media_type: &str, child: &[u8]| {
        let entry = json!({ "mediaType": media_type, "digest": Digest::sha256(child), "size": child.len() });
        let index = json!({ "schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": [entry] }).to_string();
        machine.put("a", Digest::sha256(child).as_str(), child).unwrap();
        machine.put("a", reference, index.as_bytes()).unwrap();
        index.into_bytes()
    };
    let delete = |bytes: &[u8]| {
        machine.run(machine.registry.deleter().delete_manifest(&name("a"), &Digest::sha256(bytes)))
    };
    let released = image_of("1");
    let free = image_of("2");
    let inner = put_index("inner", OCI_MANIFEST, &released);
    put_index("v1", OCI_INDEX, &inner);
    put_index("latest", OCI_MANIFEST, &free);
    assert_eq!([delete(&released), delete(&inner)], [Err(Error::TagImmutable), Err(Error::TagImmutable)]);
    assert_eq!(delete(&free), Ok(()));
}

#[test]
fn an_immutable_tag_keeps_the_media_type_of_its_manifest() {
    let machine = Machine::memory(immutable());
    // These bytes do not contain a media type.
    let bytes = Bytes::from_static(br#"{"schemaVersion":2,"config":{},"layers":[]}"#);
    let digest = Digest::sha256(&bytes);
    let put = |reference: &str, media_type: &str| {
        let request = PutRequest {
            reference: Reference::parse(reference).unwrap(),
            tags: Vec::new(),
            content_type: Some(media_type.to_owned()),
            bytes: bytes.clone(),
            if_match: None,
        };
        machine.run(machine.registry.pusher().put_manifest(&context("a"), request)).map(drop)
    };
    put("latest", "application/vnd.one+json").unwrap();
    put(digest.as_str(), "application/vnd.two+json").expect("no immutable tag points to it");
    put("v1", "application/vnd.one+json").unwrap();
    for reference in [digest.as_str(), "latest", "v1"] {
        assert_eq!(put(reference, "application/vnd.two+json"), Err(Error::TagImmutable), "{reference}");
        put(reference, "application/vnd.one+json").expect("setting the same digest is not a change");
    }
    let head = machine.head(&context("a"), &Reference::Tag(tag("v1"))).unwrap();
    assert_eq!(head.media_type, "application/vnd.one+json");
}

#[test]
fn concurrent_puts_never_move_an_immutable_tag() {
    for seed in 0..50 {
        let machine = Machine::slow(seed, immutable());
        let results = machine.run(async {
            let put = |number: usize| {
                let request = PutRequest {
                    reference: Reference::Tag(tag("v1")),
                    // With and without another, mutable tag, which uses different code.
                    tags: if (number as u64 + seed).is_multiple_of(2) {
                        vec![tag("latest")]
                    } else {
                        Vec::new()
                    },
                    content_type: None,
                    bytes: image_of(&number.to_string()).into(),
                    if_match: None,
                };
                let registry = machine.registry.clone();
                async move { registry.pusher().put_manifest(&context("a"), request).await }
            };
            futures_util::future::join_all((0..6).map(put)).await
        });
        let accepted: Vec<_> = results.iter().flatten().collect();
        assert_eq!(accepted.len(), 1, "{results:?}");
        let head = machine.head(&context("a"), &Reference::Tag(tag("v1"))).unwrap();
        assert_eq!(head.digest, accepted[0].digest);
    }
}
