//! The questions that members ask each other. Each is a constant beside its handler, with its name, its types and its
//! time limit. Its type says who may ask it.
//!
//! The name `KIND` is sent as that kind, with the request as the body. `KIND/VARIANT` is sent as serde sends the variant
//! of an enum. Members of the previous release ask the same questions, so a declaration cannot simply change.

use std::collections::HashMap;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use dockless_oci::RepositoryName;
use dockless_runtime::{BoxFuture, timeout};
use futures_util::{StreamExt as _, stream};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::Jobs;
use super::members::{Message, Unanswered, Worker};

/// The maximum number of members that are asked at once.
const MEMBERS_AT_ONCE: usize = 128;

/// A request or an answer.
pub trait Payload: Serialize + DeserializeOwned + Send + Sync + 'static {}

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> Payload for T {}

/// A question between members that share their accounts and settings. Its answer may be meant for administrators.
pub struct Question<Q, A> {
    name: &'static str,
    limit: Duration,
    types: PhantomData<fn(Q) -> A>,
}

/// A question between members of a swarm that share the repository that it is about. A cluster has none, because its
/// members have the same ledger.
pub struct RepositoryQuestion<Q, A>(Question<Q, A>);

/// Who asks a [`RepositoryQuestion`], and about what.
pub struct Asker {
    /// The id of the member.
    pub member: String,
    pub repository: RepositoryName,
}

/// The results of asking many members, each with the name of its member, and sorted by it.
pub struct Answers<A> {
    pub answered: Vec<(String, A)>,
    pub unanswered: Vec<(String, Unanswered)>,
}

/// Gets who asks, and the request.
type Handler<W> = Arc<dyn Fn(W, Value) -> BoxFuture<'static, Result<Value, Unanswered>> + Send + Sync>;

/// The handlers by the names of their questions. The tables are separate, because their permissions differ.
#[derive(Default)]
pub(super) struct Handlers {
    of_accounts: HashMap<&'static str, Handler<String>>,
    of_repositories: HashMap<&'static str, Handler<Asker>>,
}

impl<Q: Payload, A: Payload> Question<Q, A> {
    /// A member that has not answered within `limit` counts as silent.
    #[must_use]
    pub const fn new(name: &'static str, limit: Duration) -> Self {
        Self { name, limit, types: PhantomData }
    }

    /// Answers this question for as long as `owner` exists. `handler` gets the id of the asking member.
    pub fn answer<O: Send + Sync + 'static, F: Future<Output = Result<A, Unanswered>> + Send + 'static>(
        &self,
        jobs: &Jobs,
        owner: &Arc<O>,
        handler: fn(Arc<O>, String, Q) -> F,
    ) {
        jobs.handlers.lock().of_accounts.insert(self.name, untyped(owner, handler));
    }

    /// Asks one member. A failure counts as silence, because its cause is not meant for every user who sees the result.
    pub async fn ask(&self, jobs: &Jobs, member: &Worker, request: &Q) -> Result<A, Unanswered> {
        if !member.is_reachable {
            return Err(Unanswered::Silent);
        }
        if !member.shares_state {
            return Err(Unanswered::Refused);
        }
        match self.send(jobs, &member.id, None, request).await {
            Err(Unanswered::Failed(error)) => {
                tracing::debug!(member = member.name, question = self.name, %error, "asking a member failed");
                Err(Unanswered::Silent)
            }
            answer => answer,
        }
    }

    /// Asks `members` concurrently.
    pub async fn ask_all(&self, jobs: &Jobs, members: &[Worker], request: &Q) -> Answers<A> {
        let mut asking = Vec::new();
        for member in members {
            asking.push(async move { (member.name.clone(), self.ask(jobs, member, request).await) });
        }
        let mut results: Vec<_> = stream::iter(asking).buffer_unordered(MEMBERS_AT_ONCE).collect().await;
        results.sort_by(|(a, _), (b, _)| a.cmp(b));
        let mut answers = Answers { answered: Vec::new(), unanswered: Vec::new() };
        for (name, result) in results {
            match result {
                Ok(answer) => answers.answered.push((name, answer)),
                Err(why) => answers.unanswered.push((name, why)),
            }
        }
        answers
    }

    async fn send(
        &self,
        jobs: &Jobs,
        member: &str,
        repository: Option<&RepositoryName>,
        request: &Q,
    ) -> Result<A, Unanswered> {
        let members = jobs.joined().ok_or(Unanswered::Silent)?;
        let (kind, body) = match (self.name.split_once('/'), json!(request)) {
            (None, body) => (self.name, body),
            (Some((kind, variant)), Value::Null) => (kind, json!(variant)),
            (Some((kind, variant)), body) => (kind, json!({ variant: body })),
        };
        let asking = members.ask(member, Message { kind, repository, body }, self.limit);
        let answer = timeout(&*jobs.clock, self.limit, asking).await.map_err(|_| Unanswered::Silent)??;
        serde_json::from_value(answer).map_err(Unanswered::failed)
    }
}

impl<Q: Payload, A: Payload> RepositoryQuestion<Q, A> {
    /// A member that has not answered within `limit` counts as silent.
    #[must_use]
    pub const fn new(name: &'static str, limit: Duration) -> Self {
        Self(Question::new(name, limit))
    }

    /// Answers this question for as long as `owner` exists.
    pub fn answer<O: Send + Sync + 'static, F: Future<Output = Result<A, Unanswered>> + Send + 'static>(
        &self,
        jobs: &Jobs,
        owner: &Arc<O>,
        handler: fn(Arc<O>, Asker, Q) -> F,
    ) {
        jobs.handlers.lock().of_repositories.insert(self.0.name, untyped(owner, handler));
    }

    /// Asks the member with this id.
    pub async fn ask(
        &self,
        jobs: &Jobs,
        member: &str,
        repository: &RepositoryName,
        request: &Q,
    ) -> Result<A, Unanswered> {
        self.0.send(jobs, member, Some(repository), request).await
    }
}

impl Jobs {
    /// Answers the member with this id. The caller has checked the member's permission.
    pub async fn answer(&self, member: &str, message: Message<'_>) -> Result<Value, Unanswered> {
        let Message { kind, repository, body } = message;
        let member = member.to_owned();
        if let Some(repository) = repository.cloned() {
            let (handler, request) = find(&self.handlers.lock().of_repositories, kind, body)?;
            handler(Asker { member, repository }, request).await
        } else {
            let (handler, request) = find(&self.handlers.lock().of_accounts, kind, body)?;
            handler(member, request).await
        }
    }
}

/// The handler of a message, and its request.
fn find<W>(
    handlers: &HashMap<&'static str, Handler<W>>,
    kind: &str,
    body: Value,
) -> Result<(Handler<W>, Value), Unanswered> {
    if let Some(handler) = handlers.get(kind) {
        return Ok((handler.clone(), body));
    }
    let (variant, request) = match body {
        Value::String(variant) => (variant, Value::Null),
        Value::Object(fields) if fields.len() == 1 => fields.into_iter().next().ok_or(Unanswered::Refused)?,
        _ => return Err(Unanswered::Refused),
    };
    let handler = handlers.get(format!("{kind}/{variant}").as_str()).ok_or(Unanswered::Refused)?;
    Ok((handler.clone(), request))
}

fn untyped<O, W, Q, A, F>(owner: &Arc<O>, handler: fn(Arc<O>, W, Q) -> F) -> Handler<W>
where
    O: Send + Sync + 'static,
    W: Send + 'static,
    Q: Payload,
    A: Payload,
    F: Future<Output = Result<A, Unanswered>> + Send + 'static,
{
    let owner = Arc::downgrade(owner);
    Arc::new(move |asker, request| {
        let owner = owner.upgrade();
        Box::pin(async move {
            let owner = owner.ok_or(Unanswered::Refused)?;
            let request = serde_json::from_value(request).map_err(|_| Unanswered::Refused)?;
            let answer = handler(owner, asker, request).await?;
            Ok(json!(answer))
        })
    })
}
