//! Shortened plans of seeds that have found a fault. The checks are those of every seed.

use super::swarm;
use crate::change::{Change, Upload};
use crate::plan::{APP, Action, Fault, FrontKind, Logins, Plan, Setup, Step};
use crate::run::{carry_out, simulate};

fn replay(seed: u64, setup: Setup, steps: Vec<Step>) {
    let plan = Plan { seed, setup, steps };
    simulate(seed, async move |simulation| carry_out(simulation, &plan).await).unwrap();
}

fn push(tag: &'static str, image: usize, upload: Upload) -> Change {
    Change::Push { repository: APP, tag, image, upload }
}

#[test]
fn a_member_that_loses_power_just_after_its_join_learns_a_new_secret() {
    let steps = vec![
        Step(0, Action::Fault(Fault::Kill)),
        Step(2, Action::Fault(Fault::PowerCut)),
        Step(1, Action::Rotate),
    ];
    let setup = Setup {
        has_retention: true,
        has_immutable_tags: true,
        has_quota: true,
        has_policy: true,
        bytes_per_second: 10_000_000,
        ..swarm(3, 2)
    };
    replay(80_706, setup, steps);
}

#[test]
fn a_tag_that_has_replaced_one_of_a_fast_clock_goes_with_its_manifest() {
    let steps = vec![
        Step(4, Action::Fault(Fault::ClockAhead { seconds: 120 })),
        Step(4, Action::Change(push("v2", 2, Upload::Whole))),
        Step(0, Action::Change(push("latest", 0, Upload::Chunks))),
        Step(0, Action::Fault(Fault::FullDisk { free: 0 })),
        Step(2, Action::Change(push("v2", 0, Upload::Whole))),
        Step(0, Action::Change(Change::DeleteManifest { repository: APP, image: 0, by_rest: false })),
    ];
    let setup = Setup {
        logins: Logins::Always,
        has_quota: true,
        bytes_per_second: 10_000_000,
        front: Some(FrontKind::Guest),
        ..swarm(5, 2)
    };
    replay(80_814, setup, steps);
}

/// The join changes the guest's token, so the guest restarts.
#[test]
fn a_restarted_guest_does_not_serve_a_tag_that_it_has_seen_deleted() {
    let steps = vec![
        Step(0, Action::Change(push("v1", 2, Upload::Mount))),
        Step(0, Action::Change(push("v2", 2, Upload::Chunks))),
        Step(2, Action::Heal),
        Step(0, Action::Change(Change::Prune(APP))),
        Step(3, Action::JoinWithImage(1)),
        Step(0, Action::FaultAtFront(Fault::Isolate)),
        Step(0, Action::PullAtFront(APP, "v1")),
    ];
    let setup =
        Setup { acknowledge: 2, logins: Logins::Always, front: Some(FrontKind::Guest), ..swarm(3, 3) };
    replay(82_840, setup, steps);
}

/// Most steps only make the notice of the removal arrive while a comparison lists the tags.
#[test]
fn a_rule_reports_deletions_that_it_holds_back_outside_a_comparison() {
    let set = |tag, image| Action::Change(Change::SetTag { repository: APP, tag, image });
    let steps = vec![
        Step(2, Action::Interrupted(push("latest", 2, Upload::Mount), 34, Fault::Kill, 3)),
        Step(0, set("latest", 3)),
        Step(4, Action::Wait { seconds: 5 }),
        Step(1, Action::Change(push("v1", 1, Upload::Whole))),
        Step(3, Action::Restart),
        Step(4, set("v2", 2)),
        Step(3, Action::Rotate),
        Step(0, Action::FaultAtFront(Fault::PowerCut)),
        Step(0, Action::Change(push("latest", 3, Upload::Mount))),
        Step(4, Action::Change(Change::RemoveRepository(APP))),
        Step(4, Action::Fault(Fault::SlowLink)),
        Step(2, Action::Demand(push("v1", 0, Upload::Whole))),
    ];
    let setup = Setup {
        acknowledge: 2,
        has_cache: true,
        has_quota: true,
        front: Some(FrontKind::Target),
        ..swarm(5, 3)
    };
    replay(82_864, setup, steps);
}

/// Member 1 has a full disk, and so lacks a layer of the image that it then prunes.
#[test]
fn a_missing_layer_of_a_pruned_image_needs_no_replica() {
    let steps = vec![
        Step(1, Action::Change(push("v1", 0, Upload::Chunks))),
        Step(1, Action::Change(push("v2", 2, Upload::Chunks))),
        Step(0, Action::Join),
        Step(1, Action::Fault(Fault::FullDisk { free: 307_200 })),
        Step(0, Action::Fault(Fault::ClockAhead { seconds: -3600 })),
        Step(3, Action::Fault(Fault::FullDisk { free: 8192 })),
        Step(0, Action::Change(push("v1", 1, Upload::Whole))),
        Step(1, Action::Change(Change::Prune(APP))),
    ];
    let setup = Setup {
        logins: Logins::Always,
        has_immutable_tags: true,
        has_quota: true,
        bytes_per_second: 100_000,
        ..swarm(3, 3)
    };
    replay(931_801, setup, steps);
}
