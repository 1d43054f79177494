//! The bin: any deletion can be undone, until it expires, gives way or is purged.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use dockless_local::gc::Wait;
use dockless_local::gc::remains::{Elsewhere, Holder};
use dockless_local::{Error, Keep, Quota, StorageSettings, signature_tags};
use dockless_meta::{Member, NodeId};
use dockless_oci::media_type::{OCI_INDEX, OCI_MANIFEST};
use dockless_oci::{Digest, Reference, Tag};
use dockless_runtime::Disk as _;
use dockless_runtime::budget::Priority;
use dockless_runtime::simulation::{Random, Simulation};
use serde_json::json;

use super::fixture::{Machine, context, image, name, on_both, tag};
use crate::access::Pattern;
use crate::{
    BinCursor, BinScope, CacheReport, CachedContent, Caller, CompleteRound, Deletions, Restored, Settings,
};

const HOUR: Duration = Duration::from_secs(3600);
const TAGS: [&str; 4] = ["a", "b", "c", "d"];

fn descriptor(manifest: &[u8]) -> serde_json::Value {
    json!({ "mediaType": OCI_MANIFEST, "digest": Digest::sha256(manifest), "size": manifest.len() })
}

impl Machine {
    /// Pushes an image with these layers, a moment after the last change. Returns its manifest.
    pub(super) fn push_layers(&self, repository: &str, reference: Option<&str>, layers: &[&[u8]]) -> Vec<u8> {
        layers.iter().chain([&&b"{}"[..]]).for_each(|blob| drop(self.push_blob(repository, blob)));
        self.push_bytes(repository, reference, image(layers, json!({})))
    }

    fn push_bytes(&self, repository: &str, reference: Option<&str>, manifest: Vec<u8>) -> Vec<u8> {
        self.simulation.run_for(Duration::from_secs(1));
        self.put(repository, reference.unwrap_or(Digest::sha256(&manifest).as_str()), &manifest).unwrap();
        manifest
    }

    pub(super) fn remove(&self, reference: &str) {
        self.simulation.run_for(Duration::from_secs(1));
        let reference = Reference::parse(reference).unwrap();
        self.run(self.registry.deleter().delete(&context("app"), &reference, None)).unwrap();
    }

    fn remove_repository(&self) {
        self.simulation.run_for(Duration::from_secs(1));
        assert!(self.run(self.registry.deleter().delete_repository(&name("app"), HOUR)).unwrap().complete);
    }

    fn restore(&self, reference: Option<&str>) -> Result<Restored, Error> {
        let reference = reference.map(|text| Reference::parse(text).unwrap());
        self.run(self.registry.bin().restore(&context("app"), reference.as_ref(), Deletions::Latest))
    }

    fn in_bin(&self) -> Vec<String> {
        let listed = self.run(self.registry.bin().list(&BinScope::All, &|_| true)).unwrap();
        listed.images.iter().map(|image| image.reference().to_string()).collect()
    }

    pub(super) fn keeps_file(&self, bytes: &[u8]) -> bool {
        self.run(self.registry.local.has_file(&Digest::sha256(bytes))).unwrap()
    }

    /// All that clients and retention can learn about a repository.
    fn answers(&self, repository: &str, manifests: &[Vec<u8>]) -> Vec<String> {
        let view = self.registry.stored().view().unwrap();
        let name = name(repository);
        let mut answers = Vec::new();
        for (tag, digest) in view.tags(&name, None, 100).unwrap() {
            answers.push(format!("{tag} {digest} {:?}", view.tagged_since(&name, &tag, &digest).unwrap()));
        }
        for digest in manifests.iter().map(|bytes| Digest::sha256(bytes)) {
            let referrers = view.referrers(&name, &digest, None, 100).unwrap();
            answers.push(format!("{:?} {referrers:?}", view.manifest_record(&name, &digest).unwrap()));
            for part in view.facts(&name, &digest).unwrap().unwrap_or_default().references {
                answers.push(format!("{:?}", self.blob(repository, &part.digest)));
            }
        }
        answers
    }

    fn histories(&self) -> Vec<Vec<Digest>> {
        let history = |one| self.run(self.registry.contents().tag_history(&name("app"), &tag(one))).unwrap();
        TAGS.iter().map(|one| history(one).into_iter().map(|image| image.digest).collect()).collect()
    }

    /// Images, indexes, referrers and signature tags, with tags that move between them.
    fn push_at_random(&self, random: &mut Random) -> Vec<Vec<u8>> {
        let mut images = vec![self.push_layers("app", Some("a"), &[b"base"])];
        let mut others = Vec::new();
        for number in 0..8 {
            let reference = Some(*random.pick(&TAGS));
            let earlier = random.pick(&images).clone();
            let reference = if random.one_in(4) { None } else { reference };
            match random.below(5) {
                0 => {
                    let index = json!({ "schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": [descriptor(&earlier)] });
                    others.push(self.push_bytes("app", reference, index.to_string().into_bytes()));
                }
                1 => {
                    let more = json!({ "subject": descriptor(&earlier), "annotations": { "n": number.to_string() } });
                    others.push(self.push_bytes("app", None, image(&[], more)));
                }
                2 => {
                    let sbom = signature_tags(&Digest::sha256(&earlier)).pop().unwrap();
                    others.push(self.push_layers("app", Some(sbom.as_str()), &[b"sbom", &[number]]));
                }
                _ => images.push(self.push_layers("app", reference, &[b"base", &[number]])),
            }
        }
        images.append(&mut others);
        images
    }
}

#[test]
fn any_deletion_and_its_undo_give_the_same_answers() {
    for seed in 0..200 {
        let machine = Machine::memory(Settings::default());
        let mut random = Random::new(seed);
        let manifests = machine.push_at_random(&mut random);
        let before = (machine.answers("app", &manifests), machine.histories());
        match random.below(4) {
            0 => machine.remove(random.pick(&machine.tags("app")).as_str()),
            1 => {
                let digest = Digest::sha256(random.pick(&manifests).as_slice());
                if machine
                    .registry
                    .contents()
                    .stored_tagged_index_of(&name("app"), &digest)
                    .unwrap()
                    .is_some()
                {
                    continue;
                }
                machine.remove(digest.as_str());
            }
            2 => machine.remove_repository(),
            _ => {
                let keep = Keep { newest: 1, ..Keep::default() };
                let pruned = machine.run(machine.registry.retention().prune(&name("app"), keep, false));
                if pruned.unwrap().removed.is_empty() {
                    continue;
                }
            }
        }
        assert_ne!(machine.answers("app", &manifests), before.0, "seed {seed}");
        machine.simulation.run_for(HOUR * random.below(3) as u32);
        machine.collect(Wait::Full);
        let restored = machine.restore(None).unwrap();
        assert!(restored.lost.is_empty() && restored.replaced.is_empty(), "seed {seed}: {restored:?}");
        assert_eq!((machine.answers("app", &manifests), machine.histories()), before, "seed {seed}");
        assert_eq!(machine.in_bin(), [""; 0], "seed {seed}");
    }
}

#[test]
fn a_rename_keeps_all_answers_and_can_be_undone() {
    for seed in 0..40 {
        let machine = Machine::memory(Settings::default());
        let manifests = machine.push_at_random(&mut Random::new(seed));
        // The time of a signature does not count for retention.
        let answers = |repository| {
            let lines = machine.answers(repository, &manifests).into_iter();
            Vec::from_iter(lines.map(|line| match line.split_once(" Some(") {
                Some((signature, _)) if line.starts_with("sha256-") => signature.to_owned(),
                _ => line,
            }))
        };
        let before = answers("app");
        let nothing = answers("new");
        for (from, to) in [("app", "new"), ("new", "app")] {
            let renamed = machine.run(machine.registry.owner_gate().rename(&context(from), &context(to)));
            assert_eq!(renamed.unwrap().in_bin, Vec::<Tag>::new(), "seed {seed}");
            assert_eq!((&answers(to), &answers(from)), (&before, &nothing), "seed {seed}");
        }
    }
}

#[test]
fn a_restore_leaves_a_newer_tag_and_an_earlier_deletion() {
    on_both(|machine| {
        for (number, reference) in TAGS.iter().enumerate() {
            machine.push_layers("app", Some(reference), &[&[number as u8]]);
        }
        machine.remove("a");
        machine.remove_repository();
        let newer = machine.push_layers("app", Some("b"), &[b"newer"]);
        let restored = machine.restore(None).unwrap();
        assert_eq!((restored.replaced[0].tag.clone(), restored.others), (Some(tag("b")), 1));
        assert_eq!(machine.tags("app"), ["b", "c", "d"]);
        assert_eq!(machine.manifest("app", "b").unwrap(), newer);
        assert_eq!(machine.in_bin(), ["b", "a"]);
        machine.restore(Some("a")).unwrap();
        assert_eq!(machine.tags("app"), TAGS);
    });
}

#[test]
fn the_bin_keeps_an_image_for_the_grace_period_and_leaves_only_its_name() {
    on_both(|machine| {
        // The other repository releases the layer earlier.
        let other = machine.push_layers("other", Some("a"), &[b"layer"]);
        machine.push_layers("app", Some("a"), &[b"layer"]);
        machine.push_layers("app", Some("a"), &[b"layer", b"more"]);
        machine
            .run(machine.registry.deleter().delete_manifest(&name("other"), &Digest::sha256(&other)))
            .unwrap();
        machine.simulation.run_for(12 * HOUR);
        machine.remove_repository();
        machine.simulation.run_for(23 * HOUR);
        machine.collect(Wait::Full);
        assert!(machine.keeps_file(b"layer") && machine.in_bin().contains(&"a".to_owned()));
        machine.simulation.run_for(2 * HOUR);
        machine.collect(Wait::Full);
        assert!(!machine.keeps_file(b"layer"));
        assert_eq!(machine.restore(None).unwrap_err(), Error::ManifestUnknown);
        let rows = machine.registry.stored().view().unwrap().accounts("", None, 10).unwrap();
        let keys = Vec::from_iter(rows.iter().map(|(key, _)| key.as_str()));
        assert_eq!(keys, ["last-removal/app", "last-removal/other"]);
    });
}

#[test]
fn the_pages_of_a_long_bin_have_each_image_once_and_the_latest_first() {
    let machine = Machine::memory(Settings::default());
    machine.push_blob("app", b"{}");
    // Signatures and manifests fall into other batches than their images and tags.
    for number in 0..600 {
        let manifest = image(&[], json!({ "annotations": { "n": number.to_string() } }));
        for prefix in ["a", "b"] {
            machine.put("app", &format!("{prefix}{number}"), &manifest).unwrap();
        }
        let signature = image(&[], json!({ "subject": descriptor(&manifest) }));
        machine.put("app", Digest::sha256(&signature).as_str(), &signature).unwrap();
    }
    machine.remove_repository();
    machine.push_layers("app", Some("latest"), &[b"layer"]);
    machine.remove("latest");

    let mut all = machine.in_bin();
    assert_eq!(all.len(), 1_201);
    all.sort();
    for limit in [300, 1_000] {
        let (mut listed, mut after) = (Vec::new(), None);
        loop {
            let (page, next) =
                machine.run(machine.registry.bin().page(&BinScope::All, &|_| true, after, limit)).unwrap();
            assert!(page.images.len() <= limit);
            listed.extend(page.images.iter().map(|image| image.reference().to_string()));
            let Some(next) = next else { break };
            after = BinCursor::parse(&next);
        }
        assert_eq!(listed[0], "latest");
        listed.sort();
        assert_eq!(listed, all);
    }
}

#[test]
fn a_restore_gains_no_blob_of_another_repository() {
    on_both(|machine| {
        let secret = machine.push_blob("private", b"secret");
        machine.push_blob("app", b"{}");
        let layer =
            json!({"mediaType": "a/b", "digest": secret, "size": 6, "urls": ["https://example.org/layer"]});
        machine.push_bytes("app", Some("a"), image(&[], json!({"layers": [layer]})));
        machine.remove_repository();
        machine.restore(None).unwrap();
        assert_eq!(machine.tags("app"), ["a"]);
        assert_eq!(machine.blob("app", &secret), Err(Error::BlobUnknown));
    });
}

#[test]
fn a_purge_removes_one_image_and_keeps_what_others_need() {
    on_both(|machine| {
        machine.push_layers("app", Some("a"), &[b"base", b"fine"]);
        let leaked = machine.push_layers("app", Some("b"), &[b"base", b"secret"]);
        machine.remove("b");
        machine.remove_repository();
        let reference = Reference::Tag(tag("b"));
        let purged = machine.run(machine.registry.bin().purge(&name("app"), Some(&reference))).unwrap();
        assert_eq!(
            BTreeSet::from_iter(purged.kept.into_keys()),
            BTreeSet::from([&b"base"[..], b"{}"].map(Digest::sha256))
        );
        assert!(!machine.keeps_file(b"secret"));
        assert_eq!(
            machine.restore(Some(Digest::sha256(&leaked).as_str())).unwrap_err(),
            Error::ManifestUnknown
        );
        assert_eq!(machine.restore(None).unwrap().images.len(), 1);
        assert_eq!(machine.blob("app", &Digest::sha256(b"base")).unwrap(), &b"base"[..]);
    });
}

#[test]
fn a_purge_names_an_earlier_image_of_the_tag_until_that_is_purged() {
    on_both(|machine| {
        let earlier = Digest::sha256(&machine.push_layers("app", Some("a"), &[b"secret", b"first"]));
        machine.push_layers("app", Some("a"), &[b"secret", b"second"]);
        machine.push_layers("app", Some("b"), &[b"fine"]);
        machine.remove("a");
        let purge = |reference: &str| {
            let reference = Reference::parse(reference).unwrap();
            machine.run(machine.registry.bin().purge(&name("app"), Some(&reference)))
        };
        for _ in 0..2 {
            let exposed = Vec::from_iter(purge("a").unwrap().exposed);
            assert_eq!(exposed, [(Digest::sha256(b"secret"), Some(earlier.clone()))]);
        }
        machine.remove(earlier.as_str());
        assert!(purge(earlier.as_str()).unwrap().exposed.is_empty());
        assert!(purge("a").unwrap().exposed.is_empty() && !machine.keeps_file(b"secret"));
        assert_eq!(purge("a").unwrap_err(), Error::ManifestUnknown);
    });
}

#[test]
fn a_purge_names_the_images_that_share_its_layers() {
    let machine = Machine::memory(Settings::default());
    let purge = |reference| {
        machine.remove(reference);
        machine
            .run(machine.registry.bin().purge(&name("app"), Some(&Reference::Tag(tag(reference)))))
            .unwrap()
    };
    let in_prod = |own| Some(Elsewhere { repository: name("prod"), tag: Some(tag(own)) });
    machine.push_layers("app", Some("a"), &[b"base", b"fine"]);
    machine.push_layers("app", Some("b"), &[b"base", b"secret"]);
    let promoted = machine.push_layers("app", Some("c"), &[b"base", b"promoted"]);
    machine.push_layers("prod", Some("c"), &[b"base", b"promoted"]);

    let purged = purge("b");
    let holders = [Holder::Tag(tag("a")), Holder::Tag(tag("c")), Holder::OtherRepository(in_prod("c"))];
    assert_eq!(purged.kept[&Digest::sha256(b"base")], BTreeSet::from(holders));
    assert!(!purged.keeps_all_layers);

    let purged = purge("c");
    assert_eq!(purged.kept[&Digest::sha256(&promoted)], BTreeSet::from([Holder::Copy(in_prod("c"))]));
    assert!(purged.keeps_all_layers);
}

#[test]
fn a_purge_waits_for_caches_in_contact_and_names_the_others() {
    let machine = Machine::memory(Settings::default());
    let bin = machine.registry.bin();
    let report = |name: &str, round| {
        bin.note_cache(CacheReport { id: Some(name.to_owned()), name: name.to_owned(), round });
    };
    machine.push_layers("app", Some("a"), &[b"secret"]);
    machine.remove("a");
    report("gone", None);
    machine.simulation.run_for(HOUR);
    let purge_beside = |caches: &[&str]| {
        let rounds = async {
            for _ in 0..3 {
                machine.registry.local.runtime.clock.sleep(Duration::from_secs(3)).await;
                let notice = bin.purge_notice(&[], &|_| true).await.unwrap();
                assert!(notice.is_awaited);
                for cache in caches {
                    report(cache, Some(CompleteRound { version: notice.version.clone(), age_ms: 0 }));
                }
            }
        };
        let app = name("app");
        machine.run(futures_util::future::join(bin.purge(&app, None), rounds)).0.unwrap().caches
    };
    report("quick", None);
    report("cut-off", None);
    let caches = purge_beside(&["quick"]);
    assert!(caches.pending.len() == 1 && caches.pending[0].starts_with("cut-off"), "{caches:?}");
    assert!(caches.absent.len() == 1 && caches.absent[0].starts_with("gone"), "{caches:?}");
    report("cut-off", None);
    assert_eq!(purge_beside(&["quick", "cut-off"]).pending, [""; 0]);
    assert_eq!(purge_beside(&["quick", "cut-off", "gone"]).absent, [""; 0]);
}

#[test]
fn a_tombstone_of_a_layer_counts_if_it_arrives_before_that_of_its_manifest() {
    let machine = Machine::memory(Settings::default());
    machine
        .run(machine.registry.set_member(Some(Member { node: NodeId([2; 32]), accounts: false })))
        .unwrap();
    let manifest = machine.push_layers("app", None, &[b"secret"]);
    machine.simulation.run_for(HOUR);
    let other = Member { node: NodeId([3; 32]), accounts: false };
    let now_ms = machine.registry.local.runtime.clock.unix_ms();
    for digest in [Digest::sha256(b"secret"), Digest::sha256(&manifest)] {
        let change = crate::delete::tombstone(&other, &name("app"), Reference::Digest(digest), now_ms);
        machine.run(machine.registry.merge_changes(vec![change])).unwrap();
    }
    assert_eq!(machine.blob("app", &Digest::sha256(b"secret")), Err(Error::BlobUnknown));
}

#[test]
fn a_purge_on_a_full_disk_is_recorded_for_the_caches() {
    let machine = Machine::durable(Simulation::new(1), Settings::default());
    machine.push_layers("app", Some("a"), &[b"secret"]);
    machine.push_layers("app", Some("b"), &[b"fine"]);
    machine.remove("a");
    let disk = machine.simulation.disk();
    disk.set_capacity(1 << 40);
    disk.set_capacity((1 << 40) - disk.free_bytes(Path::new("/")).unwrap() + 100_000);
    machine.simulation.run_for(Duration::from_secs(5));
    assert!(machine.registry.local.runtime.budget.try_allocate(Priority::Ledger, 0).is_err());
    machine.run(machine.registry.bin().purge(&name("app"), Some(&Reference::Tag(tag("a"))))).unwrap();

    let machine = machine.power_cycle(2, Settings::default());
    let digests = vec![Digest::sha256(b"secret"), Digest::sha256(b"fine")];
    let cached = [CachedContent { repository: Some(name("app")), receipt: None, digests }];
    let notice = machine.run(machine.registry.bin().purge_notice(&cached, &|_| true)).unwrap();
    assert_eq!(notice.purged, BTreeSet::from([(Some(name("app")), Digest::sha256(b"secret"))]));
    assert!(!machine.keeps_file(b"secret"));
}

#[test]
fn a_purge_names_a_silent_cache_after_a_restart_and_when_it_is_repeated() {
    let machine = Machine::durable(Simulation::new(1), Settings::default());
    let report = CacheReport { id: Some("1".to_owned()), name: "edge".to_owned(), round: None };
    machine.registry.bin().note_cache(report);
    machine.push_layers("app", Some("a"), &[b"secret"]);
    machine.simulation.run_for(HOUR);
    machine.remove("a");

    let machine = machine.power_cycle(2, Settings::default());
    for _ in 0..2 {
        let purged = machine.run(machine.registry.bin().purge(&name("app"), Some(&Reference::Tag(tag("a")))));
        let caches = purged.unwrap().caches;
        let unconfirmed = [caches.pending, caches.absent].concat();
        assert!(unconfirmed.len() == 1 && unconfirmed[0].starts_with("edge: silent"), "{unconfirmed:?}");
    }
}

#[test]
fn a_purge_removes_a_layer_that_a_client_has_just_asked_for() {
    on_both(|machine| {
        machine.push_layers("app", Some("a"), &[b"secret"]);
        machine.remove("a");
        machine.simulation.run_for(HOUR);
        machine.registry.collector().want(&name("app"), &Digest::sha256(b"secret")).unwrap();
        assert!(machine.run(machine.registry.bin().purge(&name("app"), None)).unwrap().kept.is_empty());
        assert!(!machine.keeps_file(b"secret"));
    });
}

#[test]
fn a_cache_learns_nothing_about_a_repository_that_it_may_not_read() {
    let machine = Machine::memory(Settings::default());
    let [promoted, secret] = [("a", &b"shared"[..]), ("b", b"secret")]
        .map(|(tag, layer)| machine.push_layers("app", Some(tag), &[layer]));
    machine.push_layers("prod", Some("a"), &[b"shared"]);
    let [promoted, secret] = [promoted, secret].map(|manifest| Digest::sha256(&manifest));
    let ask = |repository: &str, may_read: bool| {
        let digests = vec![promoted.clone(), secret.clone(), Digest::sha256(b"other")];
        let cached = [CachedContent { repository: Some(name(repository)), receipt: None, digests }];
        let notice = machine.run(machine.registry.bin().purge_notice(&cached, &|_| may_read)).unwrap();
        (BTreeSet::from_iter(notice.purged.into_iter().map(|(_, digest)| digest)), notice.undecided)
    };
    machine.remove_repository();
    assert_eq!(ask("app", true), (BTreeSet::new(), BTreeSet::new()));
    machine.run(machine.registry.bin().purge(&name("app"), None)).unwrap();
    machine.simulation.run_for(Duration::from_secs(5));

    let only_the_secret = (BTreeSet::from([secret.clone()]), BTreeSet::from([promoted.clone()]));
    for repository in ["app", "prod", "none"] {
        assert_eq!(ask(repository, false), only_the_secret, "{repository}");
    }
    assert_eq!(ask("prod", true), only_the_secret);
    assert_eq!(ask("app", true), (BTreeSet::from([promoted.clone(), secret.clone()]), BTreeSet::new()));
}

#[test]
fn a_large_purge_on_a_full_disk_removes_nothing_until_it_is_recorded() {
    for is_repeated in [true, false] {
        let machine = Machine::durable(Simulation::new(1), Settings::default());
        let layers = Vec::from_iter((0..600).map(|number| format!("secret {number}")));
        machine.push_layers("app", Some("a"), &Vec::from_iter(layers.iter().map(String::as_bytes)));
        machine.push_layers("app", Some("b"), &[b"fine"]);
        machine.remove("a");
        let reference = Reference::parse("a").unwrap();
        let purge = || machine.run(machine.registry.bin().purge(&name("app"), Some(&reference)));
        let disk = machine.simulation.disk();
        disk.set_capacity(1 << 40);
        let used = (1 << 40) - disk.free_bytes(Path::new("/")).unwrap();
        disk.set_capacity(used + 100_000);
        for _ in 0..2 {
            assert!(matches!(purge(), Err(Error::Unavailable(why)) if why.contains("too full")));
            assert!(machine.keeps_file(b"secret 0"));
        }
        disk.set_capacity(1 << 40);
        machine.simulation.run_for(Duration::from_secs(2));
        if is_repeated {
            purge().unwrap();
        } else {
            machine.simulation.run_for(HOUR);
        }
        let (listed, _) = machine.registry.bin().purged_content(&name("app"), None).unwrap();
        assert!(listed.contains(&Digest::sha256(b"secret 0")) && !machine.keeps_file(b"secret 0"));
    }
}

#[test]
fn a_rename_does_not_mix_with_untagged_images() {
    on_both(|machine| {
        machine.push_layers("app", Some("a"), &[b"ours"]);
        machine.push_layers("new", None, &[b"theirs"]);
        let renamed = machine.run(machine.registry.owner_gate().rename(&context("app"), &context("new")));
        assert!(matches!(renamed, Err(Error::Denied(why)) if why.contains("exists already")));
        machine.push_layers("app", Some("b"), &[b"more"]);
        assert_eq!(machine.tags("app"), ["a", "b"]);
    });
}

#[test]
fn a_repeated_rename_is_confirmed_while_the_new_name_has_its_images() {
    let machine = Machine::memory(Settings::default());
    let rename = |from, to| machine.run(machine.registry.owner_gate().rename(&context(from), &context(to)));
    machine.push_layers("old", Some("a"), &[b"ours"]);
    assert!(!rename("old", "app").unwrap().was_done);
    assert!(rename("old", "app").unwrap().was_done);
    assert_eq!(rename("never", "app"), Err(Error::NameUnknown));
    machine.remove_repository();
    machine.push_layers("app", Some("a"), &[b"theirs"]);
    assert_eq!(rename("old", "app"), Err(Error::NameUnknown));
}

#[test]
fn deleted_images_make_room_in_a_quota_and_need_room_to_return() {
    let quotas =
        vec![Quota { repositories: vec![Pattern::parse("app").unwrap()], bytes: 15_000, each: false }];
    let machine = Machine::memory(Settings::from(StorageSettings { quotas, ..Default::default() }));
    let first = [1; 10_000];
    let second = [2; 10_000];
    machine.push_layers("app", Some("a"), &[&first]);
    machine.remove("a");
    machine.push_layers("app", Some("b"), &[&second]);
    assert!(matches!(machine.restore(Some("a")), Err(Error::QuotaExceeded(_))));
    machine.remove("b");
    machine.restore(Some("a")).unwrap();
    assert_eq!(machine.blob("app", &Digest::sha256(&first)).unwrap(), &first[..]);
    assert_eq!(machine.in_bin(), ["b"]);
}

#[test]
fn an_upload_that_stores_nothing_leaves_deleted_images_in_a_full_quota() {
    let layer = [1; 10_000];
    let bytes = (layer.len() + b"{}".len() + image(&[&layer], json!({})).len()) as u64;
    let quotas = vec![Quota { repositories: vec![Pattern::parse("app").unwrap()], bytes, each: false }];
    let machine = Machine::memory(Settings::from(StorageSettings { quotas, ..Default::default() }));
    let digest = Digest::sha256(&machine.push_layers("app", Some("a"), &[&layer]));
    let caller = Caller::anonymous();
    let begin = || machine.run(machine.registry.uploads().begin_upload(&caller, &name("app"), None));
    assert!(matches!(begin(), Err(Error::QuotaExceeded(_))));
    machine.remove("a");
    machine.simulation.run_for(Duration::from_secs(1));
    let is_kept =
        || machine.registry.stored().view().unwrap().manifest_head(&name("app"), &digest).unwrap().is_some();

    let too_large = begin().unwrap();
    assert!(is_kept());
    assert!(matches!(machine.append(&caller, &too_large, 0, &[2; 12_000]), Err(Error::QuotaExceeded(_))));
    assert!(is_kept());
    machine.push_blob("app", &[3; 5_000]);
    assert!(!is_kept());
}

#[test]
fn the_bin_gives_way_to_a_push_that_the_disk_has_no_room_for() {
    for deletes_repository in [false, true] {
        let machine = Machine::durable(Simulation::new(3), Settings::default());
        let first = vec![1; 4 << 20];
        let second = vec![2; 4 << 20];
        machine.push_layers("app", Some("a"), &[&first]);
        if deletes_repository {
            machine.remove_repository()
        } else {
            machine.remove("a")
        }
        let disk = machine.simulation.disk();
        disk.set_capacity(1 << 40);
        let used = (1 << 40) - disk.free_bytes(Path::new("/")).unwrap();
        disk.set_capacity(used + (4 << 20));
        machine.push_layers("other", Some("b"), &[&second]);
        assert!(!machine.keeps_file(&first) && machine.in_bin().is_empty());
    }
}
