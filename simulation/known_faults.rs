//! Faults that the product still has. Plans are steered around them, so that other faults show. Each has seeds that fail
//! without that; its entry goes when it is fixed.

use crate::change::{Change, Right};
use crate::plan::{Action, Kind, Logins, Plan, Step};

pub(crate) struct KnownFault {
    pub(crate) name: &'static str,
    /// A part of the failure.
    pub(crate) failure: &'static str,
    /// At least one of them fails.
    pub(crate) seeds: &'static [u64],
    /// Changes a plan of a swarm so that it does not meet the fault.
    avoid: fn(&mut Plan),
}

pub(crate) const KNOWN_FAULTS: &[KnownFault] = &[
    KnownFault {
        name: "removed-repository-keeps-its-earlier-images",
        failure: "Manifest",
        seeds: &[168, 187],
        avoid: |plan| only_with_replica(plan, |change| matches!(change, Change::RemoveRepository(_))),
    },
    KnownFault {
        name: "undo-at-a-member-without-a-replica",
        failure: "SetTag",
        seeds: &[88, 44],
        avoid: |plan| only_with_replica(plan, |change| matches!(change, Change::SetTag { .. })),
    },
    KnownFault {
        name: "member-without-a-replica-acts-like-one-node",
        failure: "Prune",
        seeds: &[197, 64],
        avoid: |plan| only_with_replica(plan, |change| matches!(change, Change::Prune(_))),
    },
    KnownFault {
        name: "tags-are-not-listed-after-logins-were-turned-on",
        failure: "gets 404",
        seeds: &[44],
        avoid: |plan| {
            plan.steps.retain(|step| plan.setup.logins != Logins::Later || step.1 != Action::RequireLogins)
        },
    },
    KnownFault {
        name: "retention-in-the-file-of-a-cache-deletes-everywhere",
        failure: "differs from that of a single node",
        seeds: &[36, 117],
        avoid: |plan| plan.setup.has_retention_at_cache = false,
    },
    KnownFault {
        name: "two-edits-of-one-access-rule-undo-both",
        failure: "a right has returned: Right(ByRule",
        seeds: &[35, 599],
        avoid: |plan| {
            let is_edit = |action| {
                matches!(
                    action,
                    Action::Change(Change::RemoveRule | Change::Right { right: Right::ByRule(_), .. })
                )
            };
            for_repetitions(plan, is_edit, |step, first| step.0 = first);
        },
    },
    KnownFault {
        name: "two-rotations-split-the-swarm",
        failure: "the members do not find each other",
        seeds: &[256, 37],
        avoid: |plan| {
            for_repetitions(
                plan,
                |action| action == Action::Rotate,
                |step, _| step.1 = Action::Wait { seconds: 0 },
            )
        },
    },
];

/// Steers a plan around all known faults but one.
pub(crate) fn avoid_all_but(plan: &mut Plan, wanted: &str) {
    for fault in KNOWN_FAULTS.iter().filter(|fault| fault.name != wanted) {
        if plan.setup.kind == Kind::Swarm {
            (fault.avoid)(plan);
        }
    }
}

/// Removes such changes, unless every member has a replica of everything.
fn only_with_replica(plan: &mut Plan, is_meant: fn(Change) -> bool) {
    let can_grow = plan.steps.iter().any(|step| step.1 == Action::Join);
    if plan.setup.members > plan.setup.copies || can_grow {
        plan.steps.retain(|step| !matches!(step.1, Action::Change(change) if is_meant(change)));
    }
}

/// Changes the steps that repeat such an action before the faults are healed. `change` gets the member of the first.
fn for_repetitions(plan: &mut Plan, is_meant: fn(Action) -> bool, change: fn(&mut Step, usize)) {
    let mut first = None;
    for step in plan.steps.iter_mut().filter(|_| plan.setup.has_faults) {
        match first {
            _ if step.1 == Action::Heal => first = None,
            Some(first) if is_meant(step.1) => change(step, first),
            None if is_meant(step.1) => first = Some(step.0),
            _ => {}
        }
    }
}
