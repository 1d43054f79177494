//! The problems of all members of a swarm or cluster.

use std::sync::Arc;
use std::time::Duration;

use dockless_common::error::ApiError;
use dockless_registry::jobs::{Jobs, Question};
use dockless_rest::node::{MemberProblems, Problem, RegistryProblems};
use dockless_runtime::{BoxFuture, Problems, Runtime};

use super::{Engines, Reader, check, described};
use crate::Node;

/// Asks for the problems of a member: for their list, and with less patience for the note above other pages.
const PROBLEMS: Question<(), Vec<Problem>> = Question::new("problems", Duration::from_secs(3));
const QUICK_PROBLEMS: Question<(), Vec<Problem>> = Question::new("problems", Duration::from_millis(300));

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
        PROBLEMS.answer(jobs, &members, |members, _, ()| async move { Ok(members.own()) });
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

/// Checks this node, and asks all others.
pub fn of_members<'a>(node: &'a Node<'_>) -> BoxFuture<'a, Result<RegistryProblems, ApiError>> {
    Box::pin(async move {
        check(node, Engines::Asked).await?;
        Ok(gather(node, Duration::ZERO, &PROBLEMS).await)
    })
}

/// The same from the last seconds, which is quick.
pub fn recent<'a>(node: &'a Node<'_>) -> BoxFuture<'a, RegistryProblems> {
    Box::pin(gather(node, RECENT_FOR, &QUICK_PROBLEMS))
}

async fn gather(
    node: &Node<'_>,
    age_max: Duration,
    question: &Question<(), Vec<Problem>>,
) -> RegistryProblems {
    let (members, jobs, clock) = (&node.monitor.members, node.registry.jobs(), &*node.runtime.clock);
    let mut known = members.known.lock().await;
    if known.as_ref().is_none_or(|(at, _)| *at + age_max <= clock.monotonic()) {
        let answers = question.ask_all(jobs, &jobs.workers().others, &()).await;
        let mut others = Vec::new();
        for (name, problems) in answers.answered {
            others.push(MemberProblems { name, own: false, problems, unknown: None });
        }
        for (name, why) in answers.unanswered {
            others.push(MemberProblems {
                name,
                own: false,
                problems: Vec::new(),
                unknown: Some(why.to_string()),
            });
        }
        others.sort_by(|a, b| a.name.cmp(&b.name));
        *known = Some((clock.monotonic(), others));
    }
    let own =
        MemberProblems { name: jobs.workers().own.name, own: true, problems: members.own(), unknown: None };
    let others = known.iter().flat_map(|(_, others)| others).cloned();
    RegistryProblems { members: [own].into_iter().chain(others).collect() }
}
