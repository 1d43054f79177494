//! Members that have left, and those that come after them.

use crate::change::{Change, Right, Upload};
use crate::plan::{APP, Action, EXPIRING, Fault, Logins, Plan, Setup, Step};
use crate::run::{carry_out, simulate};

/// All members are replaced between two heartbeats, which would have told the new ones of the departure. Most steps
/// only produce that timing.
#[test]
fn members_that_are_all_new_do_not_wait_for_one_that_left_before_them() {
    let push = |tag, image, upload| Action::Change(Change::Push { repository: EXPIRING, tag, image, upload });
    let set = |repository, tag, image| Action::Change(Change::SetTag { repository, tag, image });
    let revoke = |user| Action::Change(Change::Right { right: Right::ByRule(user), is_given: false });
    let remove = |repository| Action::Change(Change::RemoveRepository(repository));
    let steps = vec![
        Step(2, Action::Restart),
        Step(2, push("latest", 3, Upload::Chunks)),
        Step(3, remove(APP)),
        Step(2, push("latest", 3, Upload::Mount)),
        Step(0, set(APP, "latest", 0)),
        Step(3, revoke("bob")),
        Step(3, set(EXPIRING, "latest", 1)),
        Step(3, remove(EXPIRING)),
        Step(3, Action::Leave),
        Step(2, Action::Restart),
        Step(1, revoke("carol")),
        Step(3, Action::Fault(Fault::Kill)),
        Step(1, Action::Collect),
        Step(3, set(APP, "v2", 3)),
        Step(2, revoke("carol")),
        Step(0, revoke("bob")),
        Step(1, Action::ReplaceDisks { count: 3, is_forgotten_first: false, hindrance: None }),
        Step(1, push("v1", 0, Upload::Chunks)),
    ];
    let setup = Setup { logins: Logins::Always, has_retention: true, has_policy: true, ..super::swarm(4, 2) };
    let plan = Plan { seed: 66_234, setup, steps };
    simulate(plan.seed, async move |simulation| carry_out(simulation, &plan).await).unwrap();
}
