//! `dockless restore --live` without a backup: says that a restored copy is the registry.

use std::time::Duration;

use dockless_backup::restored::{Unfinished, set_may_be_drill};
use dockless_config::failure::{Exit, Failure};
use dockless_node::drill::RESTORED_COPY;
use dockless_rest::node::Status;
use dockless_rest::operations as op;
use dockless_runtime::disk::RealDisk;
use dockless_runtime::{Disk as _, Runtime};
use serde_json::json;

use crate::NodeArgs;
use crate::terminal::output;

/// How long a running node may take to notice.
const NOTICED_WITHIN: Duration = Duration::from_secs(30);

/// How often it is asked.
const ASK_EVERY: Duration = Duration::from_millis(100);

pub(super) async fn confirm(node: &NodeArgs) -> Result<(), Failure> {
    let data = node.data()?;
    Unfinished::refuse(&RealDisk, &data)?;
    if RealDisk.stat(&data.join("ledger")).is_err() {
        return Err(Failure::failed(format!("`{}` does not contain the data of a node", data.display()))
            .hint("name the restored directory with --data"));
    }
    set_may_be_drill(&RealDisk, &data, false).map_err(|error| Failure::failed(error.to_string()))?;
    let is_running = wait_for_node(node).await?;
    if node.json {
        return output::json(&json!({ "live": true, "running": is_running }));
    }
    let when = if is_running { "now" } else { "once it is started" };
    output::line(&format!("the node in {} sends its webhooks and replicates {when}", data.display()))
}

/// Waits until the node has noticed. Returns false if it does not run.
async fn wait_for_node(node: &NodeArgs) -> Result<bool, Failure> {
    let mut client = match node.connect().await {
        Err(Failure { exit: Exit::Unreachable, .. }) => return Ok(false),
        connected => connected?,
    };
    let clock = Runtime::real().clock;
    let until = clock.monotonic() + NOTICED_WITHIN;
    while clock.monotonic() < until {
        let status: Status = client.ask(op::ShowStatus::at()).await?;
        if status.problems.iter().all(|problem| problem.code != RESTORED_COPY.code) {
            return Ok(true);
        }
        clock.sleep(ASK_EVERY).await;
    }
    Err(Failure::failed("the node still counts as a restored copy")
        .hint("see `dockless status`, and restart it"))
}
