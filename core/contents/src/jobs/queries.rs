//! Queries to the other member nodes of a cluster or swarm. A query does not concern a single repository: for example,
//! it asks which problems a member has.
//!
//! Only members that share their accounts and settings answer each other, because the answers are meant for
//! administrators.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use dockless_runtime::{Clock, async_trait, timeout};
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{JobError, Jobs, Worker};

/// The maximum number of members that are asked at once.
const MEMBERS_AT_ONCE: usize = 128;

/// Answers one kind of query.
#[async_trait]
pub trait QueryHandler: Send + Sync {
    /// Answers a query from the member whose id is `member`.
    async fn answer(&self, member: &str, body: Value) -> Result<Value, JobError>;
}

/// The handler for each kind of query.
pub(super) type Handlers = Mutex<BTreeMap<&'static str, Weak<dyn QueryHandler>>>;

/// Why a member has given no answer.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Unanswered {
    /// The member cannot answer this query, so a retry is pointless.
    #[error("it does not know this query, or does not share the accounts")]
    Unsupported,
    /// The member is unreachable or too slow, or its handler has failed.
    #[error("it does not answer")]
    Silent,
}

/// Sends and answers queries.
#[derive(Clone, Copy)]
pub struct Queries<'a>(pub(super) &'a Jobs);

impl Queries<'_> {
    /// Passes the queries of a kind to `handler`, for as long as the handler exists.
    pub fn handle(self, kind: &'static str, handler: Weak<dyn QueryHandler>) {
        self.0.query_handlers.lock().insert(kind, handler);
    }

    /// Answers the query of another member.
    pub async fn answer(self, member: &str, kind: &str, body: Value) -> Result<Value, JobError> {
        let handler = self.0.query_handlers.lock().get(kind).and_then(Weak::upgrade);
        handler.ok_or(JobError::Refused)?.answer(member, body).await
    }

    /// Sends a query to one member, and waits at most `limit` for the answer.
    pub async fn ask<T: DeserializeOwned>(
        self,
        (clock, limit): (&dyn Clock, Duration),
        member: &Worker,
        (kind, body): (&str, Value),
    ) -> Result<T, Unanswered> {
        if !member.is_reachable {
            return Err(Unanswered::Silent);
        }
        if !member.shares_state {
            return Err(Unanswered::Unsupported);
        }
        let peers = self.0.joined().ok_or(Unanswered::Unsupported)?;
        match timeout(clock, limit, peers.query(&member.id, kind, body)).await {
            Ok(Ok(answer)) => serde_json::from_value(answer).map_err(|_| Unanswered::Unsupported),
            Ok(Err(JobError::Refused)) => Err(Unanswered::Unsupported),
            Ok(Err(JobError::Failed(_))) | Err(_) => Err(Unanswered::Silent),
        }
    }

    /// Asks all other members. Returns their names with their answers, sorted by name.
    pub async fn ask_all<T: DeserializeOwned + Send>(
        self,
        within: (&dyn Clock, Duration),
        (kind, body): (&str, &Value),
    ) -> Vec<(String, Result<T, Unanswered>)> {
        let ask = |member: Worker| async move {
            let answer = self.ask(within, &member, (kind, body.clone())).await;
            (member.name, answer)
        };
        let asking = Vec::from_iter(self.0.workers().others.into_iter().map(ask));
        let mut answers: Vec<_> = stream::iter(asking).buffer_unordered(MEMBERS_AT_ONCE).collect().await;
        answers.sort_by(|(a, _), (b, _)| a.cmp(b));
        answers
    }
}
