//! Images that run are kept, and rules count images among the tags that they choose.

use std::collections::BTreeSet;
use std::time::Duration;

use dockless_local::fleet::{ContainerGroup, Report};
use dockless_local::gc::Wait;
use dockless_local::{Error, Keep, Retention, StorageSettings};
use dockless_oci::media_type::{OCI_CONFIG, OCI_MANIFEST};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::disk::write_file_durable;
use dockless_runtime::simulation::Simulation;
use serde_json::json;

use super::collecting::index;
use super::fixture::{DATA, Machine, context, image, image_of, image_with_foreign_config, name, tag};
use crate::Settings;
use crate::access::Pattern;

const DAY: Duration = Duration::from_secs(24 * 3600);

fn rule(among: &[&str], newest: usize) -> Retention {
    let among = among.iter().map(|text| Pattern::parse_tags(text).unwrap()).collect();
    Retention { repositories: Pattern::parse("**").unwrap(), keep: Keep { among, newest, ..Keep::default() } }
}

/// Keeps the newest image, and no untagged one.
fn strict() -> Settings {
    Settings::from(StorageSettings {
        retention: vec![rule(&[], 1)],
        gc_untagged_after: Some(Duration::from_secs(1)),
        data_directory: Some(DATA.into()),
        ..Default::default()
    })
}

fn report(host: &str, images: &[(&str, &Digest)]) -> Report {
    let group = |(image, digest): &(&str, &Digest)| ContainerGroup {
        image: format!("registry.lan/{image}").into(),
        digests: [(*digest).clone()].into(),
        namespace: None,
        workload: None,
        running: 0,
        stopped: 1,
        since_ms: 1,
    };
    Report { name: host.to_owned(), groups: images.iter().map(group).collect(), ..Report::default() }
}

impl Machine {
    pub(super) fn report(&self, host: &str, images: &[(&str, &Digest)]) {
        self.run(self.registry.running().note(report(host, images), None)).unwrap();
    }

    /// Pushes a manifest a minute after the one before.
    fn push_later(&self, repository: &str, reference: &str, manifest: &[u8]) -> Digest {
        self.simulation.run_for(Duration::from_secs(60));
        self.put(repository, reference, manifest).unwrap();
        Digest::sha256(manifest)
    }

    fn try_delete(&self, reference: &str, is_forced: bool) -> Result<(), Error> {
        let deleter = self.registry.deleter().forced(is_forced);
        self.run(deleter.delete(&context("a"), &Reference::parse(reference).unwrap(), None))
    }
}

#[test]
fn an_image_that_runs_stays_with_its_index_tags_and_referrers() {
    let machine = Machine::memory(strict());
    let config = machine.push_blob("a", b"config");
    let platform = image(&[], json!({"config": {"mediaType": OCI_CONFIG, "digest": config, "size": 6}}));
    let other_platform = image_of("arm64");
    let mut parts = Vec::new();
    for manifest in [&platform, &other_platform] {
        parts.push(machine.push_later("a", Digest::sha256(manifest).as_str(), manifest));
    }
    let release = index(&[&platform, &other_platform]);
    let root = machine.push_later("a", "v1", &release);
    machine.push_later("a", "stable", &release);
    let subject = json!({"mediaType": OCI_MANIFEST, "digest": root, "size": release.len()});
    let sbom = image_with_foreign_config(&[], json!({"subject": subject}));
    parts.push(machine.push_later("a", Digest::sha256(&sbom).as_str(), &sbom));
    let signature = format!("sha256-{}.sig", root.hex());
    parts.push(machine.push_later("a", &signature, &image_of("signature")));
    let replaced = machine.push_later("a", "latest", &image_of("replaced"));
    // An engine without manifests knows only the configuration.
    machine.report("edge", &[("a:v1", &config), ("a:latest", &replaced)]);
    machine.report("other", &[("a:v1", &root)]);
    machine.push_later("a", "idle", &image_of("idle"));
    machine.push_later("a", "latest", &image_of("latest"));
    parts.extend([root.clone(), replaced.clone()]);

    machine.simulation.run_for(2 * DAY);
    machine.collect(Wait::None);
    let pruned =
        machine.run(machine.registry.retention().prune(&name("a"), rule(&[], 1).keep, false)).unwrap();
    assert_eq!((pruned.removed, pruned.running), (vec![], vec![(tag("stable"), 2), (tag("v1"), 2)]));
    let untagged =
        machine.run(machine.registry.retention().prune_untagged(&name("a"), Duration::ZERO, false));
    assert_eq!(untagged, Ok((vec![], 0)));
    assert_eq!(machine.tags("a"), ["latest", &signature, "stable", "v1"]);
    assert!(parts.iter().all(|part| machine.holds("a", part)));
    let plan = machine.run(machine.registry.collector().plan(&name("a"), None, 100)).unwrap();
    assert!(plan.iter().all(|planned| planned.goes_at_ms.is_none()), "{plan:?}");
    assert_eq!(
        plan.iter().find(|planned| planned.digest == root).unwrap().reason,
        "kept: runs on 2 machines"
    );
    let listed = machine.run(machine.registry.running().list(&|_| true)).unwrap().images;
    let listed =
        Vec::from_iter(listed.iter().map(|(image, places)| (&image.digest, image.has_moved, places.len())));
    assert_eq!(listed, [(&replaced, true, 1), (&root, false, 2)]);

    machine.report("edge", &[]);
    assert_eq!(machine.run(machine.registry.running().fleet().forget("other")), Ok(1));
    machine.simulation.run_for(3 * DAY);
    assert_eq!(machine.tags("a"), ["latest"]);
    assert!(!parts.iter().any(|part| machine.holds("a", part)));
}

#[test]
fn the_report_of_a_silent_machine_survives_a_power_cut_and_holds_30_days() {
    let machine = Machine::durable(Simulation::new(1), strict());
    let old = machine.push_later("a", "old", &image_of("old"));
    machine.push_later("a", "new", &image_of("new"));
    machine.report("edge", &[("a:old", &old)]);
    let machine = machine.power_cycle(2, strict());
    machine.simulation.run_for(29 * DAY);
    assert_eq!(machine.tags("a"), ["new", "old"]);
    machine.simulation.run_for(2 * DAY);
    assert_eq!(machine.tags("a"), ["new"]);
}

#[test]
fn nothing_is_deleted_while_a_report_cannot_be_read() {
    let machine = Machine::durable(Simulation::new(1), strict());
    let old = machine.push_later("a", "old", &image_of("old"));
    machine.push_later("a", "new", &image_of("new"));
    machine.report("edge", &[("a:other", &Digest::sha256(b"other"))]);
    let damaged = format!("{DATA}/machines/1.json");
    write_file_durable(&*machine.simulation.runtime().disk, damaged.as_ref(), b"{", true).unwrap();
    let machine = machine.power_cycle(2, strict());
    machine.simulation.run_for(DAY);
    assert_eq!(machine.tags("a"), ["new", "old"]);
    assert!(machine.try_delete(old.as_str(), false).unwrap_err().to_string().contains(&damaged));
    machine.simulation.runtime().disk.remove(damaged.as_ref()).unwrap();
    machine.simulation.run_for(DAY);
    assert_eq!(machine.tags("a"), ["new"]);
}

#[test]
fn a_report_keeps_only_what_its_sender_may_pull() {
    let machine = Machine::memory(strict());
    let old = Digest::sha256(&image_of("old"));
    for repository in ["own", "private"] {
        machine.push_later(repository, "old", &image_of("old"));
        machine.push_later(repository, "new", &image_of("new"));
    }
    let may_pull = |repository: &RepositoryName| *repository == name("own");
    machine
        .run(machine.registry.running().note(report("guest", &[("private:old", &old)]), Some(&may_pull)))
        .unwrap();
    machine.collect(Wait::Full);
    assert_eq!((machine.tags("own").len(), machine.tags("private").len()), (2, 1));
}

#[test]
fn deleting_what_runs_needs_force_and_a_purge_names_the_machines() {
    let machine = Machine::memory(Settings::default());
    let digest = machine.push_later("a", "v1", &image_of("app"));
    machine.push_later("a", "pr-7", &image_of("app"));
    machine.report("edge", &[("a:v1", &digest)]);
    for reference in ["v1", digest.as_str()] {
        assert_eq!(machine.try_delete(reference, false), Err(Error::Running(1)));
    }
    let removed = machine.run(machine.registry.deleter().delete_repository(&name("a"), DAY));
    assert_eq!(removed, Err(Error::Running(1)));
    assert_eq!(machine.try_delete("pr-7", false), Ok(()), "no container needs this tag");
    assert_eq!(machine.tags("a"), ["v1"]);

    machine.try_delete("v1", true).unwrap();
    machine.run(machine.registry.collector().collect_from(Default::default(), Wait::Full, DAY)).unwrap();
    assert!(machine.holds("a", &digest));
    let purged = machine.run(machine.registry.bin().purge(&name("a"), None)).unwrap();
    assert_eq!(purged.machines, ["edge"]);
    assert!(!machine.holds("a", &digest));
}

#[test]
fn rules_count_images_among_the_tags_that_they_choose() {
    let kept = |retention: Vec<Retention>, owners_retention: Vec<Retention>| {
        let machine = Machine::memory(Settings::from(StorageSettings {
            retention,
            owners_retention,
            ..Default::default()
        }));
        for tags in ["v1 a", "pr-1", "v2 b", "pr-2", "v3 c", "pr-3"] {
            for reference in tags.split(' ') {
                machine.push_later("a", reference, &image_of(tags));
            }
        }
        machine.collect(Wait::Full);
        Vec::from_iter(BTreeSet::from_iter(machine.tags("a"))).join(" ")
    };
    assert_eq!(kept(vec![rule(&[], 4)], vec![]), "b c pr-2 pr-3 v2 v3");
    assert_eq!(kept(vec![rule(&["pr-*"], 1), rule(&["v*"], 2)], vec![]), "a b c pr-3 v2 v3");
    assert_eq!(kept(vec![rule(&["pr-*"], 2), rule(&[], 1)], vec![]), "c pr-2 pr-3 v3");
    assert_eq!(kept(vec![rule(&[], 1), rule(&["v*"], 3)], vec![]), "pr-3", "the first rule applies");
    assert_eq!(kept(vec![rule(&[], 1)], vec![rule(&["v*"], 1)]), "pr-3 v3", "each list keeps its tags");
}
