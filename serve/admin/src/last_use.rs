//! When users and tokens were last used, at any member.

use std::sync::Arc;
use std::time::Duration;

use dockless_registry::access::{LastUses, Token, UseTimes, User};
use dockless_registry::jobs::{JobError, Jobs, QueryHandler};
use dockless_runtime::{BoxFuture, async_trait};
use serde_json::{Value, json};

use crate::Node;

/// The kind of the queries.
const KIND: &str = "last-use";

/// How long a member may take. A user waits for the list.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// The accounts in one query.
const KEYS_AT_ONCE: usize = 5_000;

/// Answers the other members for as long as it exists.
pub struct LastUseQueries(Arc<LastUses>);

impl LastUseQueries {
    #[must_use]
    pub fn start(own: Arc<LastUses>, jobs: &Jobs) -> Arc<Self> {
        let queries = Arc::new(Self(own));
        jobs.queries().handle(KIND, Arc::<Self>::downgrade(&queries));
        queries
    }
}

#[async_trait]
impl QueryHandler for LastUseQueries {
    async fn answer(&self, _member: &str, body: Value) -> Result<Value, JobError> {
        Ok(json!(self.0.of(&serde_json::from_value(body).map_err(JobError::failed)?)))
    }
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
            let queries = node.registry.jobs().queries();
            for (_, answer) in
                queries.ask_all((&*node.runtime.clock, ANSWER_WITHIN), (KIND, &json!(wanted))).await
            {
                times.merge(answer.unwrap_or_default());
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
