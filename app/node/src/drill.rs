//! A restored copy may be a drill beside the real registry. Its webhooks would announce changes that the registry does not
//! have, and its replication would take other registries back in time. So both wait for `dockless restore --live`.

use std::path::Path;
use std::time::Duration;

use dockless_backup::restored::may_be_drill;
use dockless_runtime::{Impact, ProblemKind, Runtime, Worker};
use tokio::sync::watch;

/// The problem of a node that waits.
pub const RESTORED_COPY: ProblemKind = ProblemKind {
    code: "restored",
    impact: Impact::Warning,
    summary: None,
    effect: "it sends no webhooks, and runs no replication rule",
    remedy: "if it is the registry, run `dockless restore --live` on its machine",
};

/// How often such a node looks whether the command has run.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Becomes true once the node is known to be the registry.
pub(super) fn is_live(runtime: &Runtime, data: &Path) -> watch::Receiver<bool> {
    let (disk, data) = (runtime.disk.clone(), data.to_owned());
    let look = move || matches!(may_be_drill(&*disk, &data), Ok(false));
    let (sender, is_live) = watch::channel(look());
    if *is_live.borrow() {
        return is_live;
    }
    let (reporter, machine) = (runtime.reporter(), runtime.clone());
    reporter.replace([RESTORED_COPY.with("this node is a restored copy, and may be a drill")]);
    tracing::warn!("this node is a restored copy: {}; {}", RESTORED_COPY.effect, RESTORED_COPY.remedy);
    let mut worker = Worker::every(runtime, "waiting for `restore --live`", LOOK_EVERY);
    runtime.spawn("restored copy", async move {
        while worker.next_round().await && !sender.is_closed() {
            if matches!(machine.blocking("look for a restore", look.clone()).await, Ok(true)) {
                tracing::info!("this restored copy is the registry now; its webhooks and replication begin");
                sender.send_replace(true);
                break;
            }
        }
        drop(reporter);
    });
    is_live
}
