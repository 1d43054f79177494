//! Tells the operator about the members that are refused, because their releases do not work with this one.

use std::sync::Arc;
use std::time::Duration;

use dockless_peers::{Peers, label};
use dockless_runtime::{Impact, ProblemKind, Worker};

/// The maximum number of refused members that are listed.
const LISTED_MAX: usize = 10;

const REFUSED: ProblemKind = ProblemKind {
    code: "release",
    impact: Impact::Warning,
    summary: None,
    effect: "nothing is exchanged with it, and it counts as away",
    remedy: "upgrade as the message says, or run `dockless swarm forget` if the member is gone for good",
};

/// Lists a problem for each refused member, until the node leaves the swarm.
pub(crate) async fn report_refused(peers: Arc<Peers>) {
    let reporter = peers.runtime.reporter();
    let mut worker = Worker::on_demand(&peers.runtime, "listing refused members")
        .first_after(Duration::ZERO)
        .woken_by_changes(peers.discovery.changes());
    while worker.next_round().await {
        let mut refusals = peers.discovery.select(|member| {
            // Check first without the label, which is costly to make for every member.
            member.incompatibility("").and_then(|_| member.incompatibility(&label(member)))
        });
        refusals.truncate(LISTED_MAX);
        let before = reporter.replace(refusals.iter().map(|refusal| REFUSED.with(refusal)));
        for refusal in refusals.iter().map(ToString::to_string) {
            if before.iter().all(|problem| problem.message != refusal) {
                tracing::warn!("{refusal}; {}", REFUSED.effect);
            }
        }
    }
}
