//! `dockless replicate`: runs a replication rule now, and shows how its tags compare.

use std::time::Duration;

use clap::Args;
use dockless_config::failure::Failure;
use dockless_rest::node::Status;
use dockless_rest::operations as op;
use dockless_rest::replication::{Comparison, RequestedRun, RuleStatus, RunRule};
use dockless_runtime::Runtime;

use crate::NodeArgs;
use crate::admin_client::AdminClient;
use crate::terminal::output;
use crate::terminal::progress::CopyBar;

/// How often the node is asked whether the run has ended.
const POLL_EVERY: Duration = Duration::from_millis(250);

/// `dockless replicate RULE`.
#[derive(Args)]
#[command(after_help = "\
Rules are the `[[replication]]` tables of `dockless settings`, and `dockless
status` lists them. The node compares all tags of the rule, and copies what the
target lacks. It goes on if the command is interrupted.")]
pub(crate) struct Replicate {
    /// The name of the rule
    rule: String,
    /// Also delete the tags that the source has lost in large numbers
    #[arg(long)]
    confirm_deletions: bool,
    #[command(flatten)]
    node: NodeArgs,
}

impl Replicate {
    /// Waits for the run, and prints its result.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let run = RunRule { name: self.rule.clone(), confirm_deletions: self.confirm_deletions };
        let status = run_rule(&mut self.node.connect().await?, &run).await?;
        report(&self.node, &status)
    }
}

/// Has all tags of a rule compared and copied, and returns its status after that.
pub(super) async fn compare(client: &mut AdminClient, name: &str) -> Result<RuleStatus, Failure> {
    run_rule(client, &RunRule { name: name.to_owned(), confirm_deletions: false }).await
}

async fn run_rule(client: &mut AdminClient, run: &RunRule) -> Result<RuleStatus, Failure> {
    let (name, RequestedRun { request }) =
        (run.name.as_str(), client.tell(op::RunReplication::at(), run).await?);
    let (clock, progress, mut most) = (Runtime::real().clock, CopyBar::of_items("tags"), 0);
    loop {
        let status: Status = client.ask(op::ShowStatus::at()).await?;
        let rule = status.replication.into_iter().find(|rule| rule.name == name);
        let rule =
            rule.ok_or_else(|| Failure::failed(format!("the rule `{name}` was removed while it ran")))?;
        if rule.comparison.as_ref().is_some_and(|comparison| comparison.request >= request) {
            return Ok(rule);
        }
        most = rule.pending.max(most);
        progress.set(most - rule.pending + rule.failed.min(rule.pending), most);
        clock.sleep(POLL_EVERY).await;
    }
}

/// Prints the latest comparison of a rule, and fails if anything has.
pub(super) fn report(node: &NodeArgs, status: &RuleStatus) -> Result<(), Failure> {
    let Comparison {
        equal, copied, deleted, withheld, kept, kept_tags, unconfirmed, unconfirmed_tags, ..
    } = status.comparison.clone().unwrap_or_default();
    status.failures.iter().for_each(|failure| output::note(&output::visible(failure)));
    if node.json {
        output::json(status)?;
    } else {
        for tag in &kept_tags {
            output::line(&format!("{tag} differs: it was changed at the target, and stays so"))?;
        }
        for tag in &unconfirmed_tags {
            output::line(&format!("{tag} is missing at the source, and stays until that is confirmed"))?;
        }
        let rare = [
            (deleted, "deleted"),
            (unconfirmed, "missing at the source"),
            (withheld, "withheld by the trust policy"),
        ];
        let rare: String = rare
            .iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, what)| format!(", {count} {what}"))
            .collect();
        output::line(&format!(
            "tags: {equal} equal, {copied} copied, {kept} differ, {} failed{rare}",
            status.failed
        ))?;
    }
    match status.failed {
        0 if unconfirmed > 0 => {
            Err(Failure::failed(format!("the source has lost {unconfirmed} tags, which the target keeps"))
                .hint(format!(
                    "restore the source, or delete them: dockless replicate {} --confirm-deletions",
                    status.name
                )))
        }
        0 => Ok(()),
        failed => Err(Failure::failed(format!("the target is incomplete: {failed} failed"))),
    }
}

/// The state of a rule in a line.
pub(crate) fn summary(status: &RuleStatus, now_ms: u64) -> String {
    let state = match (status.behind_since_ms, &status.comparison) {
        (Some(_), _) => {
            format!("{} pending, {} behind", status.pending, output::elapsed(status.lag_seconds(now_ms)))
        }
        (None, None) => "has not run yet".to_owned(),
        (None, Some(Comparison { finished_ms, .. })) => {
            format!(
                "nothing pending, compared {} ago",
                output::elapsed(now_ms.saturating_sub(*finished_ms) / 1000)
            )
        }
    };
    let withheld =
        status.comparison.as_ref().map(|comparison| comparison.withheld).filter(|count| *count > 0);
    let withheld =
        withheld.map(|count| format!(", {count} withheld by the trust policy")).unwrap_or_default();
    let waiting =
        status.comparison.as_ref().map(|comparison| comparison.unconfirmed).filter(|count| *count > 0);
    let waiting =
        waiting.map(|count| format!(", {count} deletions wait for a confirmation")).unwrap_or_default();
    let failed = status
        .failures
        .first()
        .map(|first| format!("; {} failed: {}", status.failed, output::visible(first)));
    format!(
        "{} {}: {state}{withheld}{waiting}{}",
        status.name,
        status.description,
        failed.unwrap_or_default()
    )
}
