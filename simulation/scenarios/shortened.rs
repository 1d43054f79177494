//! Shortened plans of seeds that have found a fault. The checks are those of every seed.

use super::swarm;
use crate::change::{Change, Right, Upload};
use crate::objects::ObjectRequest;
use crate::plan::{APP, Action, EXPIRING, Fault, FrontKind, Kind, Line, Logins, Plan, Setup, Slip, Step};
use crate::run::{carry_out, simulate};
use crate::seeds::log_to_test;

fn replay(seed: u64, setup: Setup, steps: Vec<Step>) {
    let plan = Plan { seed, setup, steps };
    let played = simulate(seed, async move |simulation| {
        let _logging = log_to_test(simulation);
        carry_out(simulation, &plan).await
    });
    played.unwrap();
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
    // With the first seed, two comparisons overlap.
    for seed in [29, 82_864] {
        replay(seed, setup.clone(), steps.clone());
    }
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

/// Member 2 has met member 1 only half a second before.
#[test]
fn members_that_crash_just_after_a_join_find_each_other_after_a_rotation() {
    let steps = vec![
        Step(0, Action::Fault(Fault::PowerCut)),
        Step(2, Action::Fault(Fault::Kill)),
        Step(1, Action::Rotate),
    ];
    let setup = Setup { acknowledge: 2, has_immutable_tags: true, has_quota: true, ..swarm(3, 3) };
    replay(990_604, setup, steps);
}

/// The clock ends up two minutes behind, and the member with the first push does not answer.
#[test]
fn a_corrected_push_stays_later_than_the_one_that_it_has_replaced() {
    let steps = vec![
        Step(
            0,
            Action::Change(Change::Push {
                repository: "other/db",
                tag: "v1",
                image: 3,
                upload: Upload::Whole,
            }),
        ),
        Step(1, Action::Change(push("v2", 3, Upload::Whole))),
        Step(1, Action::Heal),
        Step(1, Action::Fault(Fault::Isolate)),
        Step(0, Action::Fault(Fault::ClockAhead { seconds: 3_600 })),
        Step(0, Action::Change(push("v2", 1, Upload::Chunks))),
        Step(0, Action::Fault(Fault::ClockAhead { seconds: -120 })),
        Step(1, Action::Change(Change::RemoveRepository("other/db"))),
    ];
    let setup =
        Setup { logins: Logins::Always, has_retention: true, bytes_per_second: 100_000, ..swarm(2, 2) };
    replay(992_258, setup, steps);
}

/// Member 1 has no replica, and has pulled only the manifest for the mirror.
#[test]
fn a_member_with_an_outdated_tag_stops_offering_its_collected_image() {
    let steps = vec![
        Step(0, Action::FaultAtFront(Fault::PowerCut)),
        Step(1, Action::Wait { seconds: 40 }),
        Step(0, Action::Collect),
        Step(0, Action::Change(push("v1", 2, Upload::Chunks))),
        Step(0, Action::PullAtFront(APP, "v1")),
        Step(2, Action::Change(Change::Prune("other/db"))),
        Step(0, Action::Rotate),
        Step(2, Action::Collect),
        Step(0, Action::Wait { seconds: 40 }),
        Step(0, Action::Change(push("latest", 2, Upload::Chunks))),
        Step(0, Action::PullAtFront(APP, "latest")),
        Step(3, Action::Collect),
        Step(2, Action::Change(Change::Prune(APP))),
        Step(3, Action::Undo(Slip::Repository, Some(Fault::PowerCut))),
        Step(0, Action::Change(push("v2", 1, Upload::Chunks))),
        Step(2, Action::Change(Change::Prune(APP))),
        Step(2, Action::Collect),
        Step(4, Action::JoinWithImage(3)),
    ];
    let setup = Setup {
        has_retention: true,
        has_quota: true,
        has_policy: true,
        bytes_per_second: 100_000,
        front: Some(FrontKind::Mirror),
        ..swarm(4, 3)
    };
    replay(991_973, setup, steps);
}

/// The member that confirms the deletion has never had the tag.
#[test]
fn a_deletion_at_a_cache_can_be_undone_at_once_at_another_member() {
    let steps = vec![
        Step(2, Action::Change(Change::SetTag { repository: "other/db", tag: "latest", image: 0 })),
        Step(2, Action::Change(Change::Right { right: Right::AsOwner, is_given: true })),
        Step(1, Action::Change(Change::Right { right: Right::ByRule("bob"), is_given: false })),
        Step(3, Action::Change(Change::RemoveRepository(APP))),
        Step(1, Action::Heal),
        Step(2, Action::Change(Change::Prune(APP))),
        Step(1, Action::Restart),
        Step(0, Action::Change(Change::DeleteManifest { repository: "other/db", image: 3, by_rest: false })),
        Step(3, Action::Change(push("v1", 1, Upload::Whole))),
        Step(3, Action::Change(Change::Prune("other/db"))),
        Step(0, Action::Exclude),
        Step(0, Action::Change(push("latest", 0, Upload::Whole))),
        Step(
            4,
            Action::Change(Change::Push {
                repository: "other/db",
                tag: "v2",
                image: 0,
                upload: Upload::Chunks,
            }),
        ),
        Step(0, Action::Rotate),
        Step(2, Action::Restart),
        Step(
            3,
            Action::Change(Change::Push {
                repository: "other/db",
                tag: "v1",
                image: 3,
                upload: Upload::Chunks,
            }),
        ),
        Step(1, Action::Rotate),
        Step(3, Action::Fault(Fault::Isolate)),
        Step(3, Action::Change(push("v1", 1, Upload::Whole))),
        Step(0, Action::Change(push("v1", 2, Upload::Whole))),
        Step(1, Action::Change(push("latest", 0, Upload::Mount))),
        Step(0, Action::Change(push("latest", 1, Upload::Whole))),
        Step(
            0,
            Action::ReplaceDisks {
                count: 3,
                is_forgotten_first: true,
                hindrance: Some(Fault::FullDisk { free: 307_200 }),
            },
        ),
        Step(3, Action::Change(push("latest", 0, Upload::Whole))),
        Step(2, Action::Wait { seconds: 5 }),
        Step(
            0,
            Action::Change(Change::Push {
                repository: "other/db",
                tag: "v1",
                image: 1,
                upload: Upload::Chunks,
            }),
        ),
        Step(0, Action::Undo(Slip::Tag, Some(Fault::Pause))),
        Step(0, Action::Change(push("v1", 3, Upload::Chunks))),
    ];
    let setup = Setup {
        has_cache: true,
        has_retention_at_cache: true,
        logins: Logins::Always,
        has_immutable_tags: true,
        has_quota: true,
        bytes_per_second: 10_000_000,
        ..swarm(4, 2)
    };
    replay(992_681, setup, steps);
}

/// Member 0 copies last, but its clock is behind, so the record of member 2 stays.
#[test]
fn a_rule_deletes_a_tag_that_two_members_have_copied_during_a_partition() {
    let steps = vec![
        Step(4, Action::Change(Change::AddToken)),
        Step(2, Action::Fault(Fault::Isolate)),
        Step(1, Action::Change(push("v2", 0, Upload::Chunks))),
        Step(0, Action::DeployAcross(Line::JustBack, push("v2", 0, Upload::Chunks))),
        Step(3, Action::Change(push("v1", 1, Upload::Whole))),
        Step(1, Action::Change(push("v2", 2, Upload::Mount))),
        Step(2, Action::ReplaceDisks { count: 1, is_forgotten_first: true, hindrance: None }),
        Step(3, Action::Heal),
        Step(0, Action::PushAtFront(push("v2", 0, Upload::Chunks))),
        Step(2, Action::Restart),
        Step(
            1,
            Action::Change(Change::Push {
                repository: "team/builds",
                tag: "latest",
                image: 2,
                upload: Upload::Mount,
            }),
        ),
        Step(0, Action::Weeks),
        Step(2, Action::Change(push("latest", 1, Upload::Whole))),
        Step(1, Action::Fault(Fault::Pause)),
        Step(1, Action::Change(push("v2", 1, Upload::Whole))),
        Step(
            3,
            Action::Change(Change::Push {
                repository: "team/builds",
                tag: "v2",
                image: 0,
                upload: Upload::Chunks,
            }),
        ),
        Step(0, Action::PullAtFront(APP, "latest")),
        Step(2, Action::Fault(Fault::Isolate)),
        Step(0, Action::Fault(Fault::ClockAhead { seconds: -120 })),
        Step(2, Action::Together(push("v2", 0, Upload::Whole), 0, 2, Some(push("v2", 0, Upload::Whole)))),
        Step(3, Action::Wait { seconds: 5 }),
        Step(0, Action::Wait { seconds: 5 }),
        Step(0, Action::Join),
        Step(2, Action::List(APP)),
        Step(0, Action::Change(push("latest", 3, Upload::Whole))),
        Step(0, Action::Fault(Fault::Isolate)),
        Step(2, Action::Change(Change::Prune(APP))),
    ];
    let setup = Setup {
        has_cache: true,
        has_retention_at_cache: true,
        logins: Logins::Always,
        has_retention: true,
        bytes_per_second: 100_000,
        front: Some(FrontKind::Target),
        ..swarm(4, 2)
    };
    replay(990_323, setup, steps);
}

/// The only other member in the backup is gone. Member 2 has joined later, but before the rotation.
#[test]
fn a_restored_member_that_knows_nobody_learns_a_new_secret() {
    let steps = vec![
        Step(0, Action::BackUp),
        Step(2, Action::JoinWithImage(1)),
        Step(1, Action::Rotate),
        Step(1, Action::ReplaceDisks { count: 1, is_forgotten_first: true, hindrance: None }),
        Step(0, Action::Restore),
    ];
    let setup = Setup {
        logins: Logins::Always,
        has_quota: true,
        has_policy: true,
        front: Some(FrontKind::Guest),
        ..swarm(2, 2)
    };
    replay(1_001_559, setup, steps);
}

/// The records of member 1 reach member 0 while that one, back from its pause, looks at the deleted tag.
#[test]
fn a_rule_deletes_a_tag_that_was_copied_and_deleted_while_its_member_was_paused() {
    let steps = vec![
        Step(0, Action::Change(push("latest", 1, Upload::Chunks))),
        Step(1, Action::Exclude),
        Step(1, Action::Change(push("latest", 2, Upload::Chunks))),
        Step(0, Action::Fault(Fault::Pause)),
        Step(
            1,
            Action::Change(Change::Push {
                repository: "team/builds",
                tag: "v1",
                image: 1,
                upload: Upload::Mount,
            }),
        ),
        Step(1, Action::Change(Change::RemoveRepository(APP))),
    ];
    let setup = Setup {
        acknowledge: 2,
        logins: Logins::Always,
        has_retention: true,
        has_immutable_tags: true,
        front: Some(FrontKind::Target),
        ..swarm(2, 2)
    };
    replay(1_010_290, setup, steps);
}

/// The leader has the change in its log, and its heartbeats reach the others a second before its entries.
#[test]
fn a_cluster_has_not_caught_up_while_its_leader_holds_a_refused_change() {
    let steps = vec![
        Step(2, Action::Fault(Fault::Isolate)),
        Step(1, Action::Fault(Fault::Isolate)),
        Step(0, Action::Change(Change::Right { right: Right::ByRule("bob"), is_given: false })),
        Step(2, Action::Wait { seconds: 40 }),
        Step(0, Action::Wait { seconds: 40 }),
        Step(1, Action::Heal),
    ];
    let setup = Setup {
        kind: Kind::Cluster,
        logins: Logins::Always,
        has_quota: true,
        bytes_per_second: 10_000_000,
        front: Some(FrontKind::Agent),
        ..swarm(3, 3)
    };
    replay(990_101, setup, steps);
}

/// The first member has pulled only the manifest, and gets the others' confirmations before it takes over a replica.
#[test]
fn a_member_that_becomes_a_holder_fetches_the_layers_that_it_lacks() {
    let release = Change::Push { repository: "team/release", tag: "latest", image: 0, upload: Upload::Whole };
    let steps = vec![
        Step(2, Action::Restart),
        Step(2, Action::Fault(Fault::Isolate)),
        Step(2, Action::Change(push("latest", 0, Upload::Chunks))),
        Step(2, Action::Change(release)),
        Step(1, Action::Heal),
        Step(0, Action::Change(Change::DeleteTag { repository: APP, tag: "latest", by_rest: true })),
        Step(0, Action::Restart),
        Step(2, Action::ReplaceDisks { count: 1, is_forgotten_first: true, hindrance: None }),
    ];
    let setup = Setup { acknowledge: 2, has_cache: true, bytes_per_second: 100_000_000, ..swarm(4, 2) };
    replay(1_072_636, setup, steps);
}

/// The undo removes the trust policy, and `RequireLogins` applies it again. The mirror's login may push.
#[test]
fn a_mirror_refuses_a_cached_tag_once_the_policy_of_its_upstream_does() {
    let unsigned = Change::Push { repository: "team/signed", tag: "v1", image: 1, upload: Upload::Mount };
    let steps = vec![
        Step(1, Action::Change(unsigned)),
        Step(0, Action::Change(Change::UndoSettings)),
        Step(0, Action::PullAtFront("team/signed", "v1")),
        Step(0, Action::RequireLogins),
    ];
    let setup = Setup {
        kind: Kind::Cluster,
        has_faults: false,
        logins: Logins::Later,
        has_policy: true,
        front: Some(FrontKind::Mirror),
        ..swarm(3, 2)
    };
    replay(1_080_914, setup, steps);
}

/// A pull searches for a layer while the members reconnect with the new secret. All are back before it is answered. The
/// other steps only set the timing.
#[test]
fn a_layer_is_not_unknown_because_its_holder_reconnected_during_the_search() {
    let pushed =
        |repository, tag, image, upload| Action::Change(Change::Push { repository, tag, image, upload });
    let tagged = |repository, tag, image| Action::Change(Change::SetTag { repository, tag, image });
    let right = |right, is_given| Action::Change(Change::Right { right, is_given });
    let release = "team/release";
    let steps = vec![
        Step(2, Action::Restart),
        Step(1, pushed(release, "v2", 1, Upload::Whole)),
        Step(0, Action::Fault(Fault::ClockAhead { seconds: -3600 })),
        Step(0, Action::BackUp),
        Step(1, tagged(release, "v2", 3)),
        Step(1, pushed(APP, "latest", 3, Upload::Whole)),
        Step(0, right(Right::ByRule("carol"), false)),
        Step(1, tagged(release, "latest", 3)),
        Step(0, pushed(APP, "v1", 0, Upload::Whole)),
        Step(3, right(Right::Enabled, false)),
        Step(2, tagged(release, "v2", 3)),
        Step(2, tagged(APP, "v1", 1)),
        Step(1, Action::Rotate),
        Step(1, tagged(APP, "v1", 1)),
        Step(0, pushed(release, "v1", 2, Upload::Chunks)),
        Step(4, right(Right::AsOwner, false)),
        Step(2, right(Right::Organisation, true)),
        Step(2, tagged(APP, "latest", 2)),
        Step(2, right(Right::ByTeam("bob"), true)),
    ];
    replay(8, Setup { logins: Logins::Always, has_immutable_tags: true, ..swarm(4, 2) }, steps);
}

/// The undo removes the quota, and `RequireLogins` applies it again. A single node is then over it, but not member 0.
#[test]
fn a_cancelled_upload_leaves_a_deleted_image_in_a_swarm_as_on_a_single_node() {
    let repository = "team/small";
    let steps = vec![
        Step(2, Action::Change(Change::UndoSettings)),
        Step(4, Action::Change(Change::Push { repository, tag: "v1", image: 0, upload: Upload::Chunks })),
        Step(0, Action::RequireLogins),
        Step(1, Action::Change(Change::DeleteTag { repository, tag: "v1", by_rest: false })),
        Step(0, Action::Change(Change::CancelUpload(repository))),
    ];
    let setup = Setup {
        has_faults: false,
        has_cache: true,
        logins: Logins::Later,
        has_retention: true,
        has_quota: true,
        has_policy: true,
        bytes_per_second: 100_000,
        ..swarm(5, 2)
    };
    replay(1_101_732, setup, steps);
}

#[test]
fn a_new_holder_does_not_wait_for_a_layer_that_the_others_have_collected() {
    let repository = "other/db";
    let steps = vec![
        Step(2, Action::Leave),
        Step(3, Action::Fault(Fault::Pause)),
        Step(2, Action::Change(Change::DeleteManifest { repository: APP, image: 2, by_rest: false })),
        Step(3, Action::List(repository)),
        Step(3, Action::List(repository)),
        Step(1, Action::Object(ObjectRequest::Put("b"))),
        Step(1, Action::Change(Change::Push { repository, tag: "v1", image: 0, upload: Upload::Whole })),
        Step(1, Action::Change(Change::DeleteTag { repository, tag: "v1", by_rest: false })),
        Step(3, Action::Fault(Fault::Pause)),
        Step(2, Action::Join),
        Step(0, Action::Weeks),
        Step(0, Action::Collect),
        Step(0, Action::Leave),
    ];
    let setup = Setup {
        has_cache: true,
        has_retention_at_cache: true,
        has_retention: true,
        has_policy: true,
        ..swarm(5, 2)
    };
    replay(1_132_341, setup, steps);
}

/// Member 0 knows the new tag and the old deletion of its manifest, and checks them just as logins are turned on.
#[test]
fn a_refused_lookup_does_not_prove_that_a_tag_dangles() {
    let steps = vec![
        Step(
            2,
            Action::Change(Change::Push { repository: EXPIRING, tag: "v2", image: 2, upload: Upload::Mount }),
        ),
        Step(
            1,
            Action::Change(Change::Push { repository: APP, tag: "v2", image: 3, upload: Upload::Chunks }),
        ),
        Step(
            2,
            Action::Change(Change::Push { repository: EXPIRING, tag: "v2", image: 5, upload: Upload::Mount }),
        ),
        Step(0, Action::FaultAtFront(Fault::Kill)),
        Step(
            0,
            Action::Change(Change::Push { repository: APP, tag: "v2", image: 2, upload: Upload::Chunks }),
        ),
        Step(0, Action::List(APP)),
        Step(2, Action::Change(Change::RemoveRepository(APP))),
        Step(
            2,
            Action::Change(Change::Push { repository: EXPIRING, tag: "v1", image: 0, upload: Upload::Mount }),
        ),
        Step(2, Action::Change(Change::RemoveRepository(APP))),
        Step(
            0,
            Action::Change(Change::Push {
                repository: EXPIRING,
                tag: "v2",
                image: 4,
                upload: Upload::Chunks,
            }),
        ),
        Step(0, Action::Change(Change::SetTag { repository: EXPIRING, tag: "v2", image: 4 })),
        Step(0, Action::Change(Change::RemoveRepository(EXPIRING))),
        Step(2, Action::Change(Change::RemoveRepository(APP))),
        Step(
            2,
            Action::Change(Change::Push {
                repository: EXPIRING,
                tag: "v1",
                image: 1,
                upload: Upload::Chunks,
            }),
        ),
        Step(0, Action::Change(Change::SetTag { repository: APP, tag: "v1", image: 0 })),
        Step(0, Action::Change(Change::SetTag { repository: APP, tag: "v1", image: 5 })),
        Step(1, Action::Change(Change::SetTag { repository: EXPIRING, tag: "v2", image: 3 })),
        Step(2, Action::Change(Change::Push { repository: APP, tag: "v2", image: 1, upload: Upload::Whole })),
        Step(0, Action::List(EXPIRING)),
        Step(
            1,
            Action::Change(Change::Push { repository: APP, tag: "v1", image: 1, upload: Upload::Chunks }),
        ),
        Step(0, Action::PullAtFront(APP, "latest")),
        Step(0, Action::RequireLogins),
        Step(0, Action::PullAtFront(EXPIRING, "v1")),
    ];
    let setup =
        Setup { has_faults: false, logins: Logins::Later, front: Some(FrontKind::Guest), ..swarm(3, 2) };
    replay(1_132_619, setup, steps);
}
