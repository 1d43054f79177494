//! Quotas, retention, and periodic verification of blobs.

use std::time::Duration;

use dockless_local::{Error, ImmutableTags, Keep, Quota, Retention, StorageSettings};
use dockless_oci::Digest;
use dockless_runtime::simulation::Simulation;
use dockless_runtime::{Disk as _, OpenMode};
use serde_json::json;

use super::fixture::{
    DATA, Machine, blob_file, context, image, image_of, image_with_foreign_config, name, on_both, tag,
};
use crate::access::Pattern;
use crate::{Caller, Settings};

const DAY: Duration = Duration::from_secs(24 * 3600);

fn limited(repositories: &str, bytes: u64, each: bool) -> Settings {
    let quotas = vec![Quota {
        repositories: repositories.split(' ').map(|one| Pattern::parse(one).unwrap()).collect(),
        bytes,
        each,
    }];
    Settings::from(StorageSettings { quotas, ..Default::default() })
}

#[track_caller]
fn is_refused<T: std::fmt::Debug>(answer: Result<T, Error>) {
    assert!(matches!(&answer, Err(Error::QuotaExceeded(why)) if why.contains("is used up")), "{answer:?}");
}

#[test]
fn concurrent_uploads_cannot_exceed_a_quota_together() {
    for (pattern, each) in [("a", false), ("a", true), ("a*", false), ("**", false)] {
        let machine = Machine::memory(limited(pattern, 1_000, each));
        let caller = Caller::anonymous();
        let first = machine.begin(&caller, "a", &[1; 600]);
        let second = machine.begin(&caller, "a", &[2; 300]);
        is_refused(machine.append(&caller, &second, 300, &[2; 200]));
        machine.run(machine.registry.uploads().cancel_upload(&caller, &name("a"), &first.id)).unwrap();
        assert_eq!(machine.append(&caller, &second, 300, &[2; 600]), Ok(900), "{pattern}");
        machine.finish(&caller, "a", &second.id, &Digest::sha256(&[2; 900])).unwrap();
        let third = machine.begin(&caller, "a", &[3; 100]);
        is_refused(machine.run(machine.registry.uploads().begin_upload(&caller, &name("a"), None)));
        let uses = machine.registry.quotas().unwrap();
        assert!((900..=1_000).contains(&uses[0].used), "{uses:?}");
        machine.run(machine.registry.uploads().cancel_upload(&caller, &name("a"), &third.id)).unwrap();
        machine.run(machine.registry.deleter().delete_blob(&name("a"), &Digest::sha256(&[2; 900]))).unwrap();
        assert_eq!(machine.registry.quotas().unwrap()[0].used, 0);
        let again = machine.begin(&caller, "a", &[4; 1_000]);
        machine.finish(&caller, "a", &again.id, &Digest::sha256(&[4; 1_000])).unwrap();
        is_refused(machine.put("a", "v1", &image_of("x")));
    }
}

#[test]
fn an_image_of_another_repository_must_fit_the_quota_unless_it_is_renamed() {
    let machine = Machine::memory(limited("team/**", 8_000, false));
    machine.push_blob("team/a", b"{}");
    let layer = machine.push_blob("team/a", &[1; 5_000]);
    let manifest = image(&[&[1; 5_000]], json!({}));
    let digest = machine.put("team/a", "v1", &manifest).unwrap().digest;
    let gate = machine.registry.owner_gate();
    is_refused(machine.run(gate.copy_manifest(&context("team/a"), &name("team/b"), &digest)));
    assert!(machine.blob("team/b", &layer).is_err());
    machine.run(machine.registry.owner_gate().rename(&context("team/a"), &context("team/c"))).unwrap();
    assert!(machine.blob("team/c", &layer).is_ok());
}

#[test]
fn a_quota_ignores_expired_uploads_and_other_repositories() {
    let machine = Machine::memory(limited("team/**", 1_000, false));
    let caller = Caller::anonymous();
    machine.begin(&caller, "team/a", &[1; 1_000]);
    is_refused(machine.run(machine.registry.uploads().begin_upload(&caller, &name("team/b"), None)));
    machine.begin(&caller, "other", &[1; 5_000]);
    machine.simulation.run_for(2 * DAY);
    machine.begin(&caller, "team/b", &[1; 1_000]);
}

#[test]
fn the_patterns_of_a_quota_share_it_and_count_a_repository_once() {
    let machine = Machine::memory(limited("team/** team/a other", 1_000, false));
    machine.push_blob("team/a", &[1; 600]);
    machine.push_blob("other", &[2; 400]);
    machine.push_blob("free", &[3; 2_000]);
    machine.simulation.run_for(Duration::from_secs(60));
    assert_eq!(machine.registry.quotas().unwrap()[0].used, 1_000);
    is_refused(machine.run(machine.registry.uploads().begin_upload(
        &Caller::anonymous(),
        &name("team/b"),
        None,
    )));
}

#[test]
fn a_mount_counts_for_its_repository_but_not_for_the_node() {
    let caller = Caller::anonymous();
    for (pattern, fits) in [("**", true), ("b", false)] {
        let machine = Machine::memory(limited(pattern, 1_000, false));
        let digest = machine.push_blob("a", &[1; 1_000]);
        let mounted =
            machine.run(machine.registry.gate(&caller).mount(&name("b"), &digest, Some(&name("a"))));
        assert_eq!(mounted, Ok(true));
        let again = machine.run(machine.registry.gate(&caller).mount(&name("c"), &digest, Some(&name("a"))));
        assert_eq!(again, Ok(true));
        let more = machine.run(machine.registry.uploads().begin_upload(&caller, &name("b"), None));
        assert!(more.is_err(), "{pattern}: the quota is exhausted in both cases, {fits}");
    }
}

#[test]
fn retention_rules_determine_which_tags_are_kept() {
    let keep = Keep {
        newest: 2,
        pushed_within: Some(5 * DAY),
        pulled_within: Some(3 * DAY),
        tags: vec![Pattern::parse_tags("v*").unwrap()],
        ..Keep::default()
    };
    let retention = vec![Retention { repositories: Pattern::parse("ci/**").unwrap(), keep }];
    let immutable = ImmutableTags {
        repositories: Pattern::parse("**").unwrap(),
        tags: Pattern::parse_tags("fixed").unwrap(),
    };
    let settings =
        Settings::from(StorageSettings { retention, immutable_tags: vec![immutable], ..Default::default() });
    let machine = Machine::memory(settings);
    let object = format!("object.{}", Digest::sha256(b"name").hex());
    machine.put("ci/bucket", &object, &image_of("object")).unwrap();
    for reference in ["v1", "fixed", "old", "pulled"] {
        machine.put("ci/app", reference, &image_of(reference)).unwrap();
        machine.put("other", reference, &image_of(reference)).unwrap();
    }
    machine.simulation.run_for(4 * DAY);
    for reference in ["new-1", "new-2"] {
        machine.put("ci/app", reference, &image_of(reference)).unwrap();
        machine.put("ci/bucket", reference, &image_of(reference)).unwrap();
    }
    machine.manifest("ci/app", "pulled").unwrap();
    assert_eq!(machine.tags("ci/app").len(), 6);
    machine.simulation.run_for(2 * DAY);
    assert_eq!(machine.tags("ci/app"), ["fixed", "new-1", "new-2", "pulled", "v1"]);
    machine.simulation.run_for(30 * DAY);
    assert_eq!(machine.tags("ci/app"), ["fixed", "new-1", "new-2", "v1"]);
    assert_eq!(machine.tags("other").len(), 4);
    assert_eq!(machine.tags("ci/bucket"), ["new-1", "new-2", &object], "rules are for images");
    let left = machine.registry.stored().view().unwrap().manifests(&name("ci/app"), None, 99).unwrap();
    assert_eq!(left.len(), 4, "the images of removed tags must be removed, too");
}

#[test]
fn snapshots_of_volumes_follow_only_retention_rules_that_name_them() {
    for (pattern, snapshots) in [("**", 2), ("volumes/**", 1)] {
        let keep = Keep { newest: 1, ..Keep::default() };
        let retention = vec![Retention { repositories: Pattern::parse(pattern).unwrap(), keep }];
        let machine = Machine::memory(Settings::from(StorageSettings { retention, ..Default::default() }));
        for tag in ["monday", "tuesday"] {
            machine.put("volumes/data", tag, &image_of(tag)).unwrap();
            machine.simulation.run_for(2 * DAY);
        }
        assert_eq!(machine.tags("volumes/data").len(), snapshots, "{pattern}");
    }
}

#[test]
fn pruning_keeps_the_newest_tags_and_supports_a_dry_run() {
    on_both(|machine| {
        for number in 0..5 {
            machine.put("a", &format!("t{number}"), &image_of(&number.to_string())).unwrap();
            machine.simulation.run_for(DAY);
        }
        let keep = |newest, days: u32| Keep { newest, pushed_within: Some(days * DAY), ..Keep::default() };
        let prune = |keep, dry_run| {
            let pruned = machine.run(machine.registry.retention().prune(&name("a"), keep, dry_run)).unwrap();
            (pruned.removed.len(), pruned.kept)
        };
        assert_eq!(prune(keep(2, 0), true), (3, 2));
        assert_eq!(machine.tags("a").len(), 5, "nothing was removed");
        assert_eq!(prune(keep(1, 4), false), (2, 3));
        assert_eq!(machine.tags("a"), ["t2", "t3", "t4"]);
        let unknown = machine.run(machine.registry.retention().prune(&name("none"), keep(1, 1), true));
        assert_eq!(unknown, Err(Error::NameUnknown));
    });
}

#[test]
fn a_repository_is_removed_with_everything_in_it() {
    on_both(|machine| {
        machine.push_blob("a", b"{}");
        machine.push_blob("a", b"layer");
        machine.push_blob("a", b"unused");
        let manifest = image(&[b"layer"], json!({}));
        machine.put("a", "v1", &manifest).unwrap();
        machine.push_blob("b", b"{}");
        machine.push_blob("b", b"layer");
        machine.put("b", "v1", &manifest).unwrap();
        let removed = machine.run(machine.registry.deleter().delete_repository(&name("a"), DAY)).unwrap();
        assert_eq!((removed.manifests, removed.blobs, removed.complete), (1, 3, true));
        assert!(!machine.registry.stored().view().unwrap().repository_exists(&name("a")).unwrap());
        assert!(machine.manifest("b", "v1").is_ok());
        let again = machine.run(machine.registry.deleter().delete_repository(&name("a"), DAY));
        assert_eq!(again, Err(Error::NameUnknown));
    });
}

#[test]
fn the_forecast_contains_all_manifests() {
    let machine = Machine::memory(Settings::default());
    let kept = machine.put("a", "v1", &image_of("kept")).unwrap().digest;
    let moved = machine.put("a", "latest", &image_of("moved")).unwrap().digest;
    machine.put("a", "latest", &image_of("latest")).unwrap();
    let removed = machine.put("a", "gone", &image_of("removed")).unwrap().digest;
    machine.run(machine.registry.deleter().delete_tag(&name("a"), &tag("gone"))).unwrap();
    let plan = machine.run(machine.registry.collector().plan(&name("a"), None, 99)).unwrap();
    let now_ms = machine.simulation.runtime().clock.unix_ms();
    let fate = |digest: &Digest| {
        let planned = plan.iter().find(|planned| planned.digest == *digest).unwrap();
        (planned.goes_at_ms.map(|at_ms| (at_ms - now_ms + 3_600_000) / 86_400_000), planned.reason.as_str())
    };
    assert_eq!(plan.len(), 4);
    assert_eq!(fate(&kept), (None, "tag v1"));
    assert_eq!(fate(&moved), (None, "its tag was moved"));
    assert_eq!(fate(&removed), (Some(1), "its tag was removed, or what it belonged to"));
}

fn damage(machine: &Machine, digest: &Digest) {
    let disk = machine.simulation.disk();
    let path = blob_file(digest);
    disk.damage(&path, 3).unwrap();
    assert!(disk.open(&path, OpenMode::Read).is_ok());
}

#[test]
fn a_damaged_blob_is_reported_until_it_is_pushed_again() {
    let settings =
        || Settings::from(StorageSettings { data_directory: Some(DATA.into()), ..Default::default() });
    let machine = Machine::durable(Simulation::new(7), settings());
    let whole = machine.push_blob("a", b"whole");
    let damaged = machine.push_blob("a", b"damaged by the disk");
    let lost = machine.push_blob("a", b"lost by the disk");
    machine
        .put(
            "a",
            "v1",
            &image_with_foreign_config(&[b"whole", b"damaged by the disk", b"lost by the disk"], json!({})),
        )
        .unwrap();
    damage(&machine, &damaged);
    machine.lose_file(&lost);
    machine.simulation.run_for(Duration::from_secs(700));
    let status = machine.run(machine.registry.stored().scrub_status()).unwrap();
    let mut expected = vec![damaged.clone(), lost.clone()];
    expected.sort_unstable();
    assert_eq!((status.damaged, status.blobs, status.finished_ms.is_some()), (expected, 1, true));
    assert_eq!(machine.blob_size("a", &damaged), Err(Error::BlobUnknown), "so that clients push it again");
    assert!(machine.blob_size("a", &whole).is_ok());
    let machine = machine.power_cycle(8, settings());
    let status = machine.run(machine.registry.stored().scrub_status()).unwrap();
    assert!(status.damaged.contains(&damaged), "the damage must be known after a restart");
    machine.push_blob("a", b"damaged by the disk");
    machine.push_blob("a", b"lost by the disk");
    assert_eq!(machine.run(machine.registry.stored().scrub_status()).unwrap().damaged, []);
    assert_eq!(machine.blob("a", &damaged).unwrap(), &b"damaged by the disk"[..]);
}

#[test]
fn the_scrub_goes_on_behind_a_blob_that_cannot_be_opened() {
    let settings =
        Settings::from(StorageSettings { data_directory: Some(DATA.into()), ..Default::default() });
    let machine = Machine::durable(Simulation::new(7), settings);
    let first = [b"x", b"y", b"z"].map(|bytes| machine.push_blob("a", bytes)).into_iter().min().unwrap();
    machine.lose_file(&first);
    machine.simulation.disk().create_dir_all(&blob_file(&first)).unwrap();
    machine.simulation.run_for(Duration::from_secs(700));
    assert_eq!(
        machine.run(machine.registry.stored().scrub_status()).unwrap().finished_ms,
        None,
        "it may be an outage"
    );
    machine.simulation.run_for(Duration::from_secs(1300));
    let status = machine.run(machine.registry.stored().scrub_status()).unwrap();
    assert_eq!((status.blobs, status.finished_ms.is_some()), (2, true));
}

#[test]
fn the_scrub_repeats_after_thirty_days() {
    let settings =
        Settings::from(StorageSettings { data_directory: Some(DATA.into()), ..Default::default() });
    let machine = Machine::durable(Simulation::new(7), settings);
    machine.push_blob("a", b"x");
    let began_after = |days: i64| {
        machine.simulation.clock().jump_wall(days * 86_400_000);
        machine.simulation.run_for(Duration::from_secs(700));
        let status = machine.run(machine.registry.stored().scrub_status()).unwrap();
        assert!(status.finished_ms.is_some());
        status.began_ms
    };
    let first = began_after(0);
    assert_eq!(began_after(29), first);
    assert!(began_after(2) > first);
}
