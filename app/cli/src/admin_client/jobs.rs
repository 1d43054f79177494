//! Waits for requests that take as long as the registry is large: shows their progress, and fails if they make none.

use std::time::Duration;

use dockless_config::failure::{Exit, Failure};
use dockless_rest::node::{Jobs, RunningJob};
use dockless_rest::operations as op;
use dockless_runtime::Runtime;

use crate::NodeArgs;
use crate::terminal::output;
use crate::terminal::progress::CopyBar;

/// How often the node is asked.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// How long a job may make no progress. A bucket is retried for a minute, and may then be silent for two.
const STALL_MAX_MS: u64 = 300_000;

/// Runs `requests`, which the node answers with jobs of this `name`. Their client needs no time limit: this fails
/// when the jobs stall, or when the node stops answering.
pub(crate) async fn follow<T>(
    node: &NodeArgs,
    name: &str,
    requests: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    tokio::select! {
        biased;
        result = Box::pin(requests) => result,
        Err(failure) = Box::pin(watch(node, name)) => Err(failure),
    }
}

/// Returns if this user may not see the jobs.
async fn watch(node: &NodeArgs, name: &str) -> Result<(), Failure> {
    let clock = Runtime::real().clock;
    clock.sleep(LOOK_EVERY).await;
    let (mut client, progress) = (node.connect().await?, CopyBar::of_text());
    loop {
        let mut answer = client.ask_optional(op::ListJobs::at()).await;
        if answer.is_err() {
            // A proxy may have closed the connection.
            client = node.connect().await?;
            answer = client.ask_optional(op::ListJobs::at()).await;
        }
        let jobs = match answer {
            Ok(Some(Jobs { jobs })) => jobs,
            Ok(None) => return Ok(()),
            Err(failure) if failure.exit == Exit::Unreachable => return Err(failure),
            // A node that joins a cluster may refuse it.
            Err(_) => Vec::new(),
        };
        if let Some(job) = most_active(&jobs, name)? {
            progress.begin(job.to_string());
        }
        clock.sleep(LOOK_EVERY).await;
    }
}

/// A job may wait for another one of its name, so only the one with the latest progress counts.
fn most_active<'a>(jobs: &'a [RunningJob], name: &str) -> Result<Option<&'a RunningJob>, Failure> {
    match jobs.iter().filter(|job| job.name == name).min_by_key(|job| job.idle_ms) {
        Some(job) if job.idle_ms > STALL_MAX_MS => {
            let idle = output::elapsed(job.idle_ms / 1000);
            Err(Failure::failed(format!("the node's {name} has made no progress for {idle}"))
                .hint("its disk, its bucket or another member may hang: see its log and `dockless status`"))
        }
        job => Ok(job),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_fails_for_lack_of_progress_and_not_for_its_length() {
        let job = |name: &str, idle_ms| RunningJob {
            name: name.to_owned(),
            step: "rows read".to_owned(),
            done: 1,
            total: None,
            elapsed_ms: 86_400_000,
            idle_ms,
        };
        let jobs = [job("a", STALL_MAX_MS + 1), job("a", 5), job("b", STALL_MAX_MS + 1)];
        assert_eq!(most_active(&jobs, "a").ok().flatten().map(|job| job.idle_ms), Some(5));
        assert!(most_active(&jobs, "b").is_err_and(|failure| failure.message.contains("no progress")));
        assert!(matches!(most_active(&jobs, "c"), Ok(None)));
    }
}
