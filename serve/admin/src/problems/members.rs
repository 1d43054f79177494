//! The problems of all members of a swarm or cluster.

use std::sync::Arc;
use std::time::Duration;

use dockless_common::error::ApiError;
use dockless_registry::jobs::{JobError, Jobs, QueryHandler};
use dockless_rest::node::{MemberProblems, Problem, RegistryProblems};
use dockless_runtime::{BoxFuture, Problems, Runtime, async_trait};
use serde_json::{Value, json};

use super::{Engines, Reader, check, described};
use crate::Node;

/// The kind of the queries.
const KIND: &str = "problems";

/// How long a member may take for the list of problems, and for the note above other pages.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
const QUICK_ANSWER_WITHIN: Duration = Duration::from_millis(300);

/// How long the answers count for that note.
const RECENT_FOR: Duration = Duration::from_secs(10);

/// The problems of one member that are sent.
const PROBLEMS_MAX: usize = 100;

/// Answers the other members, and remembers their answers.
pub(super) struct Members {
    own: Arc<Problems>,
    /// With the monotonic time at which they came. Locked while the members are asked.
    known: tokio::sync::Mutex<Option<(Duration, Vec<MemberProblems>)>>,
}

impl Members {
    pub(super) fn new(runtime: &Runtime, jobs: &Jobs) -> Arc<Self> {
        let members = Arc::new(Self { own: runtime.problems.clone(), known: None.into() });
        jobs.queries().handle(KIND, Arc::<Self>::downgrade(&members));
        members
    }

    fn own(&self) -> Vec<Problem> {
        self.own
            .list()
            .iter()
            .take(PROBLEMS_MAX)
            .map(|problem| described(problem, Reader::Operator))
            .collect()
    }
}

#[async_trait]
impl QueryHandler for Members {
    async fn answer(&self, _member: &str, _body: Value) -> Result<Value, JobError> {
        Ok(json!(self.own()))
    }
}

/// Checks this node, and asks all others.
pub fn of_members<'a>(node: &'a Node<'_>) -> BoxFuture<'a, Result<RegistryProblems, ApiError>> {
    Box::pin(async move {
        check(node, Engines::Asked).await?;
        Ok(gather(node, Duration::ZERO, ANSWER_WITHIN).await)
    })
}

/// The same from the last seconds, which is quick.
pub fn recent<'a>(node: &'a Node<'_>) -> BoxFuture<'a, RegistryProblems> {
    Box::pin(gather(node, RECENT_FOR, QUICK_ANSWER_WITHIN))
}

async fn gather(node: &Node<'_>, age_max: Duration, limit: Duration) -> RegistryProblems {
    let (members, jobs, clock) = (&node.monitor.members, node.registry.jobs(), &*node.runtime.clock);
    let mut known = members.known.lock().await;
    if known.as_ref().is_none_or(|(at, _)| *at + age_max <= clock.monotonic()) {
        let answers = jobs.queries().ask_all((clock, limit), (KIND, &Value::Null)).await.into_iter();
        let member = |(name, answer): (String, Result<Vec<Problem>, _>)| {
            let unknown = answer.as_ref().err().map(ToString::to_string);
            MemberProblems { name, own: false, problems: answer.unwrap_or_default(), unknown }
        };
        *known = Some((clock.monotonic(), answers.map(member).collect()));
    }
    let own =
        MemberProblems { name: jobs.workers().own.name, own: true, problems: members.own(), unknown: None };
    let others = known.iter().flat_map(|(_, others)| others).cloned();
    RegistryProblems { members: [own].into_iter().chain(others).collect() }
}
