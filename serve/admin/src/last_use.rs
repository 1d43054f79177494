//! When users and tokens were last used, at any member.

use std::sync::Arc;
use std::time::Duration;

use dockless_registry::access::{LastUses, Token, UseTimes, User};
use dockless_registry::jobs::{Jobs, Question};
use dockless_runtime::BoxFuture;

use crate::Node;

/// Asks for the times of the users and tokens in the request. A user waits for the list.
const LAST_USE: Question<UseTimes, UseTimes> = Question::new("last-use", Duration::from_secs(1));

/// The accounts in one query.
const KEYS_AT_ONCE: usize = 5_000;

/// Answers the other members for as long as `own` exists.
pub fn answer_members(own: &Arc<LastUses>, jobs: &Jobs) {
    LAST_USE.answer(jobs, own, |own, _, wanted| async move { Ok(own.of(&wanted)) });
}

/// The times of these users and tokens, at this node and at the members that answer.
pub fn of<'a>(
    node: &'a Node<'_>,
    users: &'a [(String, User)],
    tokens: &'a [(String, Token)],
) -> BoxFuture<'a, UseTimes> {
    Box::pin(async move {
        let mut parts = Vec::new();
        for some in users.chunks(KEYS_AT_ONCE) {
            parts.push(UseTimes {
                users: some.iter().map(|(name, _)| (name.clone(), 0)).collect(),
                ..UseTimes::default()
            });
        }
        for some in tokens.chunks(KEYS_AT_ONCE) {
            parts.push(UseTimes {
                tokens: some.iter().map(|(id, _)| (id.clone(), 0)).collect(),
                ..UseTimes::default()
            });
        }
        let mut times = UseTimes::default();
        for wanted in parts {
            times.merge(node.access.last_uses().of(&wanted));
            let jobs = node.registry.jobs();
            for (_, answer) in LAST_USE.ask_all(jobs, &jobs.workers().others, &wanted).await.answered {
                times.merge(answer);
            }
        }
        for (name, user) in users {
            // That was an earlier user of the same name.
            if times.users.get(name).is_some_and(|at_ms| *at_ms < user.created_ms) {
                times.users.remove(name);
            }
        }
        times
    })
}
