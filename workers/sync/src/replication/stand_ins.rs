//! A member of a swarm that is cut off runs a rule too, and may copy tags that the others have moved or deleted. Each
//! member therefore counts its work in a row, and the one that runs the rule compares all tags when another's count changes.

use dockless_registry::jobs::Topology;

use super::rows::Changes;
use super::runner::Runner;

/// The counts of the other members at the latest look.
#[derive(Default)]
pub(super) struct StandIns(Vec<(String, String)>);

impl StandIns {
    /// Whether work of another member has become known since the call before.
    pub(super) fn have_worked(&mut self, runner: &Runner) -> bool {
        let Some(Ok(counts)) = own_id(runner).map(|own| runner.rows.work_of_others(&own)) else {
            return false;
        };
        std::mem::replace(&mut self.0, counts) != self.0
    }
}

/// Adds to `changes` that this member has worked.
pub(super) fn count_work(runner: &Runner, changes: &mut Changes) {
    if let Some(own) = own_id(runner) {
        runner.rows.count_work(changes, &own);
    }
}

/// `None` if nothing needs counting. A rule with `every` keeps to its times.
fn own_id(runner: &Runner) -> Option<String> {
    let workers = runner.rule.is_on_push.then(|| runner.registry.jobs().workers())?;
    (workers.topology == Topology::Swarm).then(|| workers.own.id.clone())
}
