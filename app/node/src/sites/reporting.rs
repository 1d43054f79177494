//! An agent or guest reports to its servers, and gives their answers to its subscriber.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_config::failure::Failure;
use dockless_registry::{Registry, fleet};
use dockless_rest::caches::{Cache, Inventory, REPORT_PATH, Report};
use dockless_rest::running::CONTAINERS_PATH;
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{ProblemKind, Runtime, StateFile, Worker, timeout};
use dockless_upstream::{Members, Servers};
use futures_util::StreamExt as _;
use futures_util::future::Either;
use http::{HeaderValue, Method, Request, StatusCode, Uri, header};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Notify;

use super::inventory::hash;
use super::subscriber::Subscriber;
use crate::{Context, failed};

/// The file with the id in the reports.
const ID_FILE: &str = "cache-id";
const ID_BYTES: usize = 16;

/// How often a cache reports, and how often a site does.
const CACHE_REPORTS_EVERY: Duration = Duration::from_secs(60);
const SITE_REPORTS_EVERY: Duration = Duration::from_secs(5);

/// A site pauses at least so many times as long as its last round took, which bounds the load on a server.
const PAUSE_FACTOR: u32 = 4;

/// The time limit for a report, whose answer may be long and the line slow.
const ANSWER_MAX: Duration = Duration::from_secs(300);

/// The time limit for a report of containers, after which the next one has newer ones.
const CONTAINERS_SENT_WITHIN: Duration = Duration::from_secs(60);

/// More than the longest inventory needs.
const ANSWER_BYTES_MAX: usize = 64 << 20;

const INCOMPLETE: ProblemKind = ProblemKind::warning(
    "sync",
    "this node may lack images of `agent.keep`",
    "they are missing or outdated while its servers are away",
    "remove the cause; the node keeps trying",
);

pub(crate) struct Reporting {
    runtime: Runtime,
    servers: Arc<Servers>,
    /// The `Authorization` of an agent, or the pull token of a guest.
    login: Option<HeaderValue>,
    id: String,
    name: String,
    is_guest: bool,
    contact_ms: Mutex<Option<u64>>,
    subscriber: Option<Arc<Subscriber>>,
    /// The subscriber has fetched all that it can.
    has_caught_up: Arc<Notify>,
}

impl Reporting {
    /// Does not connect yet. `members` are those of a guest, and `agent_login` is that of an agent.
    pub(crate) async fn open(
        context: &Context<'_>,
        servers: Arc<Servers>,
        members: Option<Arc<Members>>,
        agent_login: Option<HeaderValue>,
    ) -> Result<Arc<Self>, Failure> {
        let (runtime, settings) = (&context.runtime, &context.settings.agent);
        let mut login = agent_login;
        if let Some(text) = settings.pull_authorization(&*runtime.disk)? {
            let mut value = HeaderValue::from_str(&text).map_err(failed("cannot use `agent.pull_token`"))?;
            value.set_sensitive(true);
            login = Some(value);
        }
        let has_caught_up = Arc::<Notify>::default();
        let mut subscriber = None;
        if !settings.keep.is_empty() {
            let guest = members.clone().zip(login.clone());
            subscriber =
                Some(Subscriber::new(runtime.clone(), &settings.keep, guest, has_caught_up.clone())?);
        }
        Ok(Arc::new(Self {
            runtime: runtime.clone(),
            servers,
            login,
            id: own_id(context).await,
            name: dockless_config::host_name(),
            is_guest: members.is_some(),
            contact_ms: Mutex::default(),
            subscriber,
            has_caught_up,
        }))
    }

    /// Protects the subscribed images, before anything is evicted.
    pub(crate) fn attach(&self, registry: &Registry) {
        if let Some(subscriber) = &self.subscriber {
            subscriber.protect(registry);
        }
    }

    pub(crate) fn start(self: &Arc<Self>, registry: &Registry) {
        self.runtime.spawn("report to the servers", self.clone().run());
        if let Some(subscriber) = &self.subscriber {
            self.runtime.spawn("fetch subscribed images", subscriber.clone().run(registry.clone()));
        }
    }

    pub(crate) fn status(&self) -> Cache {
        Cache {
            id: hash(&format!("{} {}", self.id, self.name)),
            name: self.name.clone(),
            is_guest: self.is_guest,
            contact_ms: *self.contact_ms.lock(),
            subscription: self.subscriber.as_ref().map(|subscriber| subscriber.status()),
        }
    }

    async fn run(self: Arc<Self>) {
        let clock = &self.runtime.clock;
        let reporter = self.runtime.reporter();
        let mut worker = Worker::every(&self.runtime, "reporting to the servers", CACHE_REPORTS_EVERY)
            .woken_by(self.has_caught_up.clone());
        while worker.next_round().await {
            let Some(subscriber) = &self.subscriber else {
                // Servers of 0.4.0 take no report, and an outage is listed as a problem already.
                let _ = Box::pin(self.report(false)).await;
                continue;
            };
            let began = clock.monotonic();
            let mut pause = SITE_REPORTS_EVERY;
            match Box::pin(self.follow(subscriber)).await {
                Ok(()) => pause = pause.max(clock.monotonic().saturating_sub(began) * PAUSE_FACTOR),
                Err(why) => subscriber.note_failure(why),
            }
            worker.set_period(pause.min(CACHE_REPORTS_EVERY));
            let status = subscriber.status();
            let failed = status.lacking_tags.iter().find(|lacking| lacking.problem.is_some());
            let why = status.problem.clone().or(failed.map(ToString::to_string));
            reporter.set(why.map(|why| INCOMPLETE.with(why)));
        }
    }

    /// Asks for the version of the inventory, and for the changes if there are any.
    async fn follow(&self, subscriber: &Subscriber) -> Result<(), String> {
        let inventory = self.report(false).await?;
        if !subscriber.confirm(&inventory) {
            subscriber.update(self.report(true).await?);
        }
        Ok(())
    }

    async fn report(&self, wants_tags: bool) -> Result<Inventory, String> {
        let subscriber = self.subscriber.as_ref();
        let report = Report {
            id: self.id.clone(),
            name: self.name.clone(),
            subscription: subscriber.map(|subscriber| subscriber.status()),
            revisions: if wants_tags { subscriber.map(|subscriber| subscriber.revisions()) } else { None },
        };
        let body = serde_json::to_vec(&report).map_err(|error| error.to_string())?;
        let answer = timeout(&*self.runtime.clock, ANSWER_MAX, self.post(REPORT_PATH, body.into())).await;
        let (status, body) = answer.map_err(|_| "no server answers".to_owned())??;
        match status {
            StatusCode::OK => {
                *self.contact_ms.lock() = Some(self.runtime.clock.unix_ms());
                serde_json::from_slice(&body).map_err(|error| format!("the list of tags is invalid: {error}"))
            }
            StatusCode::NOT_FOUND => Err("the server knows no subscriptions: upgrade it".to_owned()),
            _ => Err(refusal(status, &body)),
        }
    }

    /// Sends the containers of the machine. Returns whether a server took them, and fails if it refused.
    pub(crate) async fn report_containers(&self, report: &fleet::Report) -> Result<bool, String> {
        let body = serde_json::to_vec(report).map_err(|error| error.to_string())?;
        match timeout(&*self.runtime.clock, CONTAINERS_SENT_WITHIN, self.post(CONTAINERS_PATH, body.into()))
            .await
        {
            Ok(Ok((StatusCode::OK, _))) => Ok(true),
            // Servers of 0.4.0 take no report, and an outage is listed as a problem already.
            Ok(Ok((StatusCode::NOT_FOUND, _)) | Err(_)) | Err(_) => Ok(false),
            Ok(Ok((status, body))) => Err(refusal(status, &body)),
        }
    }

    async fn post(&self, path: &'static str, body: Bytes) -> Result<(StatusCode, Vec<u8>), String> {
        let mut request = Request::new(Either::Left(body));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = Uri::from_static(path);
        request.headers_mut().extend(self.login.clone().map(|login| (header::AUTHORIZATION, login)));
        let answer = self.servers.forward(request).await.map_err(|error| format!("the registry {error}"))?;
        let status = answer.status();
        let mut chunks = answer.into_body();
        let mut body = Vec::new();
        while let Some(bytes) = chunks.next().await {
            body.extend_from_slice(&bytes.map_err(|error| error.to_string())?);
            if body.len() > ANSWER_BYTES_MAX {
                return Err("the list of tags is too long: narrow `agent.keep`".to_owned());
            }
        }
        Ok((status, body))
    }
}

fn refusal(status: StatusCode, body: &[u8]) -> String {
    let error: Value = serde_json::from_slice(body).unwrap_or_default();
    let message = error["errors"][0]["message"].as_str();
    message.map_or_else(|| format!("the server answers {status}"), str::to_owned)
}

/// The stored id, or a new one. If that cannot be stored, the servers list this cache twice after its next start.
pub(crate) async fn own_id(context: &Context<'_>) -> String {
    let runtime = &context.runtime;
    let file = StateFile::<String>::text(context.data.join(ID_FILE), 4 * ID_BYTES);
    if let Ok(Some(id)) = file.load_async(runtime).await {
        return id;
    }
    let id = hex_id(&*runtime.entropy, ID_BYTES);
    if let Err(error) = file.save_async(runtime, &id).await {
        tracing::warn!(%error, "cannot store the id of this cache");
    }
    id
}
