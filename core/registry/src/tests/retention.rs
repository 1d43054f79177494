//! Retention by last use, and images as units with their platforms and signatures.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dockless_local::gc::Wait;
use dockless_local::gc::use_log::mark_uses_unknown;
use dockless_local::jobs::{Members, Message, Unanswered, Uses, UsesUnavailable, Workers};
use dockless_local::{Error, ImmutableTags, Keep, Retention, StorageSettings};
use dockless_meta::{Member, NameChange, NodeId, Stamp};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::async_trait;
use dockless_runtime::disk::write_file_durable;
use dockless_runtime::simulation::Simulation;

use super::collecting::index;
use super::fixture::{DATA, Machine, context, image_of, name, tag};
use crate::Settings;
use crate::access::Pattern;

const DAY: Duration = Duration::from_secs(24 * 3600);

fn rule(keep: Keep) -> Settings {
    let retention = vec![Retention { repositories: Pattern::parse("**").unwrap(), keep }];
    Settings::from(StorageSettings { retention, ..Default::default() })
}

fn by_use() -> Settings {
    let keep = Keep { pulled_within: Some(2 * DAY), ..Keep::default() };
    Settings::from(StorageSettings { data_directory: Some(DATA.into()), ..rule(keep).storage })
}

fn head(machine: &Machine, reference: &str) {
    machine.head(&context("a"), &Reference::parse(reference).unwrap()).unwrap();
}

#[test]
fn every_kind_of_use_survives_a_power_cut() {
    for (seed, read_only) in [(1, false), (2, false), (3, true)] {
        let machine = Machine::durable(Simulation::new(seed), by_use());
        for tag in ["digest", "get", "head", "idle", "replicated"] {
            machine.put("a", tag, &image_of(tag)).unwrap();
        }
        let platform = image_of("platform");
        machine.put("a", Digest::sha256(&platform).as_str(), &platform).unwrap();
        machine.put("a", "index", &index(&[&platform])).unwrap();
        let machine =
            machine.power_cycle(seed, Settings::from(StorageSettings { read_only, ..by_use().storage }));
        let members = machine.registry.for_members(Vec::new());
        let caller = crate::Caller::anonymous();
        let shared = context("a").repository;
        for (gate, wanted) in
            [(members.gate(&caller, &shared), "replicated"), (machine.registry.gate(&caller), "get")]
        {
            machine
                .run(gate.manifest(
                    &context("a"),
                    &Reference::Tag(tag(wanted)),
                    dockless_contents::ClientInfo::default(),
                ))
                .unwrap();
        }
        head(&machine, "head");
        head(&machine, Digest::sha256(&image_of("digest")).as_str());
        head(&machine, Digest::sha256(&platform).as_str());
        let machine = machine.power_cycle(seed, by_use());
        machine.collect(Wait::Full);
        assert_eq!(machine.tags("a"), ["digest", "get", "head", "index"]);
        machine.simulation.run_for(DAY);
        head(&machine, "head");
        machine.simulation.run_for(DAY * 3 / 2);
        assert_eq!(machine.tags("a"), ["head"]);
    }
}

#[test]
fn after_a_restore_or_damage_everything_counts_as_used_once() {
    for is_restored in [true, false] {
        let machine = Machine::durable(Simulation::new(1), by_use());
        machine.put("a", "idle", &image_of("idle")).unwrap();
        let disk = machine.simulation.runtime().disk;
        if is_restored {
            mark_uses_unknown(&*disk, DATA.as_ref()).unwrap();
        } else {
            write_file_durable(&*disk, "/data/uses.log".as_ref(), b"0\n17", true).unwrap();
        }
        let machine = machine.power_cycle(2, by_use());
        machine.simulation.run_for(2 * DAY);
        assert_eq!(machine.tags("a"), ["idle"]);
        machine.simulation.run_for(DAY / 2);
        assert!(machine.tags("a").is_empty());
    }
}

#[derive(Default)]
struct Unreachable {
    is_back: AtomicBool,
    reported_ms: std::sync::atomic::AtomicU64,
}

#[async_trait]
impl Members for Unreachable {
    fn workers(&self) -> Option<Workers> {
        None
    }

    async fn ask(&self, _: &str, _: Message<'_>, _: Duration) -> Result<serde_json::Value, Unanswered> {
        Err(Unanswered::Silent)
    }

    async fn announce_uses(&self, _: &RepositoryName, _: &Uses) {
        std::future::pending::<()>().await;
    }

    async fn gather_uses(
        &self,
        _: &RepositoryName,
        _: &mut std::collections::HashSet<String>,
    ) -> Result<(), UsesUnavailable> {
        if self.is_back.load(Ordering::Relaxed) {
            Ok(())
        } else {
            let known_until_ms = self.reported_ms.load(Ordering::Relaxed);
            Err(UsesUnavailable { member: "b".to_owned(), known_until_ms, are_caches: false })
        }
    }
}

#[test]
fn an_unreachable_member_pauses_expiry_but_not_pulls_or_deletes() {
    let machine = Machine::memory(Settings::from(StorageSettings {
        gc_untagged_after: Some(DAY),
        ..Default::default()
    }));
    let member = Arc::new(Unreachable::default());
    machine.registry.jobs().connect(&[member.clone() as Arc<dyn Members>]);
    let [untagged, deleted] = ["1", "2"].map(|text| machine.put("a", "v", &image_of(text)).unwrap().digest);
    machine.run(machine.registry.deleter().delete_tag(&name("a"), &tag("v"))).unwrap();
    head(&machine, untagged.as_str());
    machine.simulation.run_for(3 * DAY);
    assert!(machine.holds("a", &untagged) && !machine.holds("a", &deleted));
    assert!(machine.registry.retention().retention_problem().unwrap().contains("the member b"));
    member.is_back.store(true, Ordering::Relaxed);
    machine.collect(Wait::Full);
    assert!(!machine.holds("a", &untagged));
    assert_eq!(machine.registry.retention().retention_problem(), None);
}

#[test]
fn only_what_had_expired_at_the_last_report_of_an_absent_member_is_removed() {
    let machine = Machine::memory(Settings::from(StorageSettings {
        gc_untagged_after: Some(DAY),
        ..Default::default()
    }));
    let member = Arc::new(Unreachable::default());
    machine.registry.jobs().connect(&[member.clone() as Arc<dyn Members>]);
    let put = |text| machine.put("a", "v", &image_of(text)).unwrap().digest;
    let early = put("1");
    let late = put("2");
    machine.simulation.run_for(2 * DAY);
    put("3");
    member.reported_ms.store(machine.registry.local.runtime.clock.unix_ms(), Ordering::Relaxed);
    machine.simulation.run_for(3 * DAY);
    assert!(!machine.holds("a", &early) && machine.holds("a", &late));
}

#[test]
fn of_two_rules_the_longer_untagged_time_applies_also_if_it_is_the_default() {
    let rules = |untagged_for| rule(Keep { newest: 1, untagged_for, ..Keep::default() }).storage.retention;
    for (default, one, other, expected) in [
        (None, None, Some(DAY), None),
        (Some(2 * DAY), Some(DAY), None, Some(2 * DAY)),
        (Some(DAY), None, Some(2 * DAY), Some(2 * DAY)),
        (None, Some(DAY), Some(2 * DAY), Some(2 * DAY)),
    ] {
        let settings = Settings::from(StorageSettings {
            gc_untagged_after: default,
            retention: rules(one),
            shared_retention: rules(other),
            ..Default::default()
        });
        assert_eq!(
            settings.storage.untagged_after(&name("a"), false, false),
            expected,
            "{default:?} {one:?} {other:?}"
        );
    }
}

#[test]
fn untagged_manifests_are_not_pruned_while_a_member_of_the_swarm_is_away() {
    let machine = Machine::memory(Settings::default());
    machine
        .run(machine.registry.set_member(Some(Member { node: NodeId([2; 32]), accounts: false })))
        .unwrap();
    let member = Arc::new(Unreachable::default());
    machine.registry.jobs().connect(&[member.clone() as Arc<dyn Members>]);
    let [untagged, _] = ["1", "2"].map(|text| machine.put("a", "v", &image_of(text)).unwrap().digest);
    machine.simulation.run_for(DAY / 2);
    let repository = name("a");
    let prune =
        || machine.run(machine.registry.retention().prune_untagged(&repository, Duration::ZERO, false));
    assert!(matches!(prune(), Err(Error::Unavailable(why)) if why.contains("the member b")));
    assert!(machine.holds("a", &untagged));
    member.is_back.store(true, Ordering::Relaxed);
    prune().unwrap();
    assert!(!machine.holds("a", &untagged));
}

#[test]
fn signature_tags_stay_and_go_with_their_image() {
    let machine = Machine::memory(rule(Keep { newest: 1, ..Keep::default() }));
    let [old, new] = ["old", "new"].map(|text| {
        let platform = image_of(text);
        let digest = machine.put("a", Digest::sha256(&platform).as_str(), &platform).unwrap().digest;
        machine.put("a", text, &index(&[&platform])).unwrap();
        machine.simulation.run_for(Duration::from_secs(1));
        let signed = format!("sha256-{}.sig", digest.hex());
        machine.put("a", &signed, &image_of(&signed)).unwrap();
        machine.put("signatures", &signed, &image_of(&signed)).unwrap();
        signed
    });
    assert_eq!(machine.collect(Wait::Full).tags, 1);
    assert!(machine.tags("a").contains(&old), "its image can still be pulled by digest");
    assert_eq!(machine.collect(Wait::None).manifests, 3);
    assert_eq!(machine.tags("a"), ["new", &new]);
    machine.simulation.run_for(3 * DAY);
    assert_eq!(machine.tags("a"), ["new", &new]);
    assert_eq!(machine.tags("signatures"), [new]);
}

#[test]
fn objects_are_immutable_only_by_rules_that_name_buckets() {
    let version = format!("version.{}.1", Digest::sha256(b"key").hex());
    for (pattern, expected) in [("**", Ok(())), ("s3/*", Err(Error::TagImmutable))] {
        let repositories = Pattern::parse(pattern).unwrap();
        let tags = Pattern::parse_tags("v*").unwrap();
        let immutable_tags = vec![ImmutableTags { repositories, tags }];
        let machine =
            Machine::memory(Settings::from(StorageSettings { immutable_tags, ..Default::default() }));
        machine.put("s3/b", &version, &image_of("1")).unwrap();
        assert_eq!(machine.put("s3/b", &version, &image_of("2")).map(drop), expected);
        assert_eq!(
            machine.run(machine.registry.deleter().delete_tag(&name("s3/b"), &tag(&version))),
            expected
        );
    }
}

#[test]
fn compaction_keeps_the_uses_of_held_images() {
    let machine = Machine::durable(Simulation::new(1), by_use());
    let [used, _] = ["used", "idle"].map(|tag| machine.put("a", tag, &image_of(tag)).unwrap().digest);
    // The clock of the reporting member was never set.
    let others = (0..30_000_u32).map(|number| Digest::sha256(&number.to_le_bytes()));
    let manifests = others.chain([used]).map(|digest| (digest, 5)).collect();
    machine
        .run(
            machine
                .registry
                .retention()
                .merge_uses(&name("a"), Uses { now_ms: 9, unknown_until_ms: 0, manifests }),
        )
        .unwrap();
    let machine = machine.power_cycle(2, by_use());
    assert_eq!(machine.run(machine.registry.retention().uses(&name("a"))).unwrap().manifests.len(), 1);
    machine.collect(Wait::Full);
    assert_eq!(machine.tags("a"), ["used"]);
}

#[test]
fn a_tag_pushed_again_on_another_member_is_recent() {
    let machine = Machine::memory(rule(Keep { newest: 2, ..Keep::default() }));
    machine
        .run(machine.registry.set_member(Some(Member { node: NodeId([2; 32]), accounts: false })))
        .unwrap();
    for tag in ["again", "old", "new"] {
        machine.put("a", tag, &image_of(tag)).unwrap();
        machine.simulation.run_for(Duration::from_secs(1));
    }
    let change = NameChange {
        repository: name("a"),
        name: Reference::Tag(tag("again")),
        target: Some(Digest::sha256(&image_of("again"))),
        stamp: Stamp { time_ms: machine.simulation.runtime().clock.unix_ms(), node: NodeId([1; 32]) },
        accounts: false,
        signature: None,
        last_target: None,
    };
    machine.run(machine.registry.merge_changes(vec![change])).unwrap();
    machine.collect(Wait::Full);
    assert_eq!(machine.tags("a"), ["again", "new"]);
}

#[test]
fn pushing_the_same_image_again_renews_its_tag() {
    let keep = Keep { pushed_within: Some(2 * DAY), ..Keep::default() };
    let machine = Machine::durable(Simulation::new(1), rule(keep));
    for tag in ["forgotten", "nightly", "promoted"] {
        machine.put("a", tag, &image_of(tag)).unwrap();
    }
    machine.simulation.run_for(DAY);
    machine.put("a", "nightly", &image_of("nightly")).unwrap();
    let promoted = Digest::sha256(&image_of("promoted"));
    machine.run(machine.registry.pusher().set_tag(&name("a"), &tag("promoted"), &promoted)).unwrap();
    machine.simulation.run_for(DAY + DAY / 2);
    machine.collect(Wait::Full);
    assert_eq!(machine.tags("a"), ["nightly", "promoted"]);
}

#[test]
fn a_push_that_races_with_retention_keeps_its_tag() {
    let keep = Keep { pushed_within: Some(DAY), ..Keep::default() };
    let repository = name("a");
    let image = image_of("nightly");
    let reference = tag("nightly");
    let digest = Digest::sha256(&image);
    for seed in 0..20 {
        let machine = Machine::durable(Simulation::new(seed), Settings::default());
        machine.put("a", "nightly", &image).unwrap();
        machine.simulation.run_for(2 * DAY);
        let clock = machine.simulation.runtime().clock;
        let registry = &machine.registry;
        let pushing = async {
            clock.sleep(Duration::from_micros(100 * seed)).await;
            registry.pusher().set_tag(&repository, &reference, &digest).await.map(drop)
        };
        let (pruned, pushed) = machine.run(futures_util::future::join(
            registry.retention().prune(&repository, keep.clone(), false),
            pushing,
        ));
        assert!(pruned.is_ok() && pushed.is_ok(), "seed {seed}: {pruned:?} {pushed:?}");
        assert_eq!(machine.tags("a"), ["nightly"], "seed {seed}");
    }
}
