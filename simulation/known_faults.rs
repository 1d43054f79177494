//! Faults that the product still has. Plans are steered around them, so that other faults show. Each has seeds that fail
//! without that; its entry goes when it is fixed.

use crate::change::{Change, Right};
use crate::plan::{Action, Kind, Plan, Step};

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
