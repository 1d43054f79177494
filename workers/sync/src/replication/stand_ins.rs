//! A member of a swarm that is cut off runs a rule too, and may copy tags that the others have moved or deleted. Each
//! member therefore counts its work in a row, and the one that runs the rule compares all tags when another's count changes.
//!
//! When two members copy one tag, only one of their records stays, and their clocks decide which. So each also keeps a
//! record of its own, by which the rule recognises the image at the target when the tag is deleted.

use dockless_oci::Tag;
use dockless_registry::jobs::{Rank, Topology};

use super::pass::{Done, Outcome};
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

/// Adds to `changes` this member's own record of a copy, if another member may be running the rule too. The records of
/// all members go with the common one.
pub(super) fn record_copy(runner: &Runner, changes: &mut Changes, inner: &str, tag: &Tag, done: &Done) {
    let Some(record) = &done.record else {
        let copies = runner.rows.copies(inner, tag).unwrap_or_default();
        changes.extend(copies.into_iter().map(|(key, _)| (key, None)));
        return;
    };
    // Without its push time, the copy could not be told from a later push of the same image at the target.
    if !runner.rule.deletes || done.outcome != Outcome::Copied || record.there_ms.is_none() {
        return;
    }
    let workers = runner.registry.jobs().workers();
    let is_any_away = workers.others.iter().any(|member| member.rank != Rank::Cache && !member.is_reachable);
    if workers.topology == Topology::Swarm && is_any_away {
        runner.rows.set_copy(changes, inner, tag, &workers.own.id, record);
    }
}

/// `None` if nothing needs counting. A rule with `every` keeps to its times.
fn own_id(runner: &Runner) -> Option<String> {
    let workers = runner.rule.is_on_push.then(|| runner.registry.jobs().workers())?;
    (workers.topology == Topology::Swarm).then(|| workers.own.id.clone())
}
