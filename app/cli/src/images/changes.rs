//! `dockless changes`: the latest pushes and deletions.

use clap::Args;
use dockless_config::failure::Failure;
use dockless_rest::activity::{self, Change, ChangeAction};
use dockless_rest::operations as op;
use dockless_runtime::Runtime;

use crate::NodeArgs;
use crate::terminal::output::{self, Table};

/// `dockless changes [-n N]`.
#[derive(Args)]
#[command(after_help = "\
The node keeps changes for some hours; in a swarm, those that have reached it.")]
pub(crate) struct Changes {
    /// The number of changes to show, newest first
    #[arg(short, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000))]
    n: u16,
    #[command(flatten)]
    node: NodeArgs,
}

impl Changes {
    /// Prints the list.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let mut client = self.node.connect().await?;
        let (mut changes, mut after) = (Vec::new(), String::new());
        // A page can be short when the caller may not see many repositories.
        while changes.len() < usize::from(self.n) {
            let page: activity::Changes =
                client.ask(op::ListChanges::at().with("n", self.n).with("after", &after)).await?;
            changes.extend(page.changes);
            let Some(next) = page.next else { break };
            after = next;
        }
        changes.truncate(usize::from(self.n));
        if self.node.json {
            return output::json(&activity::Changes { changes, next: None });
        }
        if changes.is_empty() {
            output::note("nothing was pushed or deleted lately");
            return Ok(());
        }
        output::text(&shown(&changes, Runtime::real().clock.unix_ms()))
    }
}

/// The text output at the time `now_ms`.
fn shown(changes: &[Change], now_ms: u64) -> String {
    let has_users = changes.iter().any(|change| change.user.is_some());
    let mut table = Table::new(&[">AGO", "CHANGE", "IMAGE", "BY"][..3 + usize::from(has_users)]);
    for Change { at_ms, action, repository, tag, digest, user, cached } in changes {
        let ago = at_ms.map(|at| output::elapsed(now_ms.saturating_sub(at) / 1000));
        let image = match (tag, digest) {
            (Some(tag), _) => format!("{repository}:{tag}"),
            (None, Some(digest)) => format!("{repository}@{}:{}", digest.algorithm(), output::digits(digest)),
            (None, None) => repository.to_string(),
        };
        let action = if *action == ChangeAction::Delete {
            "deleted"
        } else if *cached {
            "cached"
        } else {
            "pushed"
        };
        let mut row = vec![ago.unwrap_or_else(|| "-".to_owned()), action.to_owned(), image];
        row.extend(has_users.then(|| user.clone().unwrap_or_else(|| "-".to_owned())));
        table.row(row);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pushes_and_deletions_are_told_apart() {
        let changes = [
            json!({ "at_ms": 1_000, "action": "push", "repository": "a", "tag": "v1", "digest": null }),
            json!({ "at_ms": null, "action": "delete", "repository": "a", "tag": null,
                    "digest": format!("sha256:{}", "0123456789abcdef".repeat(4)) }),
        ];
        let text = shown(&changes.map(|change| serde_json::from_value(change).unwrap()), 61_000);
        let rows: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(rows[1], ["1", "m", "0", "s", "pushed", "a:v1"]);
        assert_eq!(rows[2], ["-", "deleted", "a@sha256:0123456789ab"]);
    }
}
