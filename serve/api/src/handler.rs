//! Handles one request: request id, access log, limits, and the response headers that all responses share.

mod admission;
mod agent;
mod browser;
mod close;
mod commands;
mod consents;
mod distribution;
mod guest;
mod head;
mod legacy;
mod loopback;
mod member;
mod memory;
mod objects;
mod ollama;
mod probe;
mod purges;
mod reports;
mod route;
mod settings;
mod trace;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use dockless_admin::NodeFacts;
use dockless_admin::last_use;
use dockless_admin::problems::Monitor;
use dockless_admin::settings::SettingsApi;
use dockless_common::body::BoxError;
use dockless_common::body::request::RequestBody;
use dockless_common::body::response::ResponseBody;
use dockless_common::browser::{Guard, Initiator, NOSNIFF, SANDBOX};
use dockless_common::connection::proxy::{RequestOrigin, TrustedProxies};
use dockless_common::connection::{Connection, Peer};
use dockless_common::error::ApiError;
use dockless_common::objects::ObjectApi;
use dockless_common::reply;
use dockless_common::settings::{Settings, SettingsError};
use dockless_common::swarm::SwarmParts;
use dockless_common::telemetry::metrics::HttpMetrics;
use dockless_common::telemetry::record::RequestRecord;
use dockless_common::telemetry::{Telemetry, audit, target};
use dockless_legacy::Legacy;
use dockless_registry::Registry;
use dockless_registry::access::{Access, Namespaces};
use dockless_registry::{Actor, Requester};
use dockless_runtime::entropy::hex_id;
use dockless_runtime::pool::{Consumer, Pool, Resource};
use dockless_runtime::{MetricRegistry, Runtime};
use dockless_tls::Certificates;
use dockless_volumes::VolumeService;
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, Version, header};
use http_body::Body;
use tracing::Instrument as _;

/// The longest request id accepted from a client: twice the length of a UUID.
const REQUEST_ID_BYTES_MAX: usize = 72;

/// Pages, searches and lists of the REST API that are worked on at once. Some read the whole registry.
const VIEWS_MAX: u64 = 64;
const VIEWS: Resource = Resource::new("pages and lists at once", "wait");

/// What a [`Handler`] needs.
pub struct HandlerParts {
    /// The registry that requests are about.
    pub registry: Registry,
    /// Authentication and authorisation.
    pub access: Arc<Access>,
    /// Clock, tasks and disk.
    pub runtime: Runtime,
    /// The user's settings.
    pub settings: Settings,
    /// Where metrics are registered, and what `/metrics` shows.
    pub metrics: Arc<MetricRegistry>,
    /// The certificates of TLS listeners. Without them a TLS client gets an error in plain HTTP.
    pub tls: Option<Arc<Certificates>>,
    /// Facts about the node for `status`.
    pub facts: NodeFacts,
    /// The node's part in a swarm. Without it, requests of members are refused.
    pub swarm: Option<SwarmParts>,
    /// The directory for the keys with which older protocols sign. Without it, they last until the end of the handler.
    pub keys: Option<PathBuf>,
    /// The audit log and traces.
    pub telemetry: Telemetry,
}

/// A request on its way to the code that answers it.
struct Incoming<'a> {
    parts: &'a Parts,
    body: &'a mut RequestBody,
    connection: &'a Connection,
    origin: &'a RequestOrigin,
    record: &'a mut RequestRecord,
}

/// Marks a request whose client is not known to be on this machine.
#[derive(Clone, Copy)]
struct FromOtherMachine;

type Answer = Result<Response<ResponseBody>, ApiError>;

/// Answers HTTP requests. Knows nothing of sockets.
pub struct Handler {
    pub(crate) registry: Registry,
    pub(crate) access: Arc<Access>,
    /// `access` has only a weak reference, because the sources of the registry have `access`.
    _namespaces: Arc<dyn Namespaces>,
    pub(crate) runtime: Runtime,
    pub(crate) settings: Settings,
    pub(crate) registered: Arc<MetricRegistry>,
    pub(crate) metrics: Arc<HttpMetrics>,
    pub(crate) tls: Option<Arc<Certificates>>,
    pub(crate) swarm: Option<SwarmParts>,
    legacy: Legacy,
    memory: memory::MessageMemory,
    views: Arc<Pool>,
    facts: NodeFacts,
    monitor: Monitor,
    began: Duration,
    pub(crate) draining: AtomicBool,
    /// Whether the log already has a warning about proxies.
    doubted: AtomicBool,
    proxies: TrustedProxies,
    guard: Guard,
    request_prefix: String,
    request_count: AtomicU64,
    telemetry: Telemetry,
    /// Answers the older object service, if there is object storage.
    pub(crate) objects: OnceLock<Arc<dyn ObjectApi>>,
    /// The volumes, and the directory of Dockyard's API for them.
    volumes: OnceLock<(Arc<VolumeService>, Option<PathBuf>)>,
    agent: OnceLock<agent::AgentRole>,
    registry_settings: OnceLock<Arc<dyn SettingsApi>>,
}

impl std::fmt::Debug for Handler {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handler").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl Handler {
    /// Creates the handler and registers its metrics.
    ///
    /// # Errors
    /// [`SettingsError`] for an invalid setting.
    pub fn new(parts: HandlerParts) -> Result<Arc<Self>, SettingsError> {
        let proxies = TrustedProxies::parse(&parts.settings.trusted_proxies)?;
        parts.settings.check()?;
        let guard = parts.settings.guard()?;
        let metrics = Arc::new(HttpMetrics::register(&parts.metrics));
        let namespaces: Arc<dyn Namespaces> = Arc::new(parts.registry.clone());
        parts.access.connect_namespaces(Arc::downgrade(&namespaces));
        let monitor = Monitor::new(&parts.runtime, &parts.metrics, parts.registry.jobs());
        last_use::answer_members(&parts.access.last_uses(), parts.registry.jobs());
        Ok(Arc::new(Self {
            _namespaces: namespaces,
            registry: parts.registry,
            access: parts.access,
            began: parts.runtime.clock.monotonic(),
            // A random prefix keeps ids of different nodes and runs apart.
            request_prefix: hex_id(&*parts.runtime.entropy, 6),
            request_count: AtomicU64::new(0),
            monitor,
            legacy: Legacy::new(&parts.runtime, parts.keys),
            memory: memory::MessageMemory::new(&parts.runtime),
            views: Pool::new(&parts.runtime, &VIEWS, VIEWS_MAX),
            runtime: parts.runtime,
            settings: parts.settings,
            registered: parts.metrics,
            metrics,
            tls: parts.tls,
            facts: parts.facts,
            swarm: parts.swarm,
            draining: AtomicBool::new(false),
            doubted: AtomicBool::new(false),
            proxies,
            guard,
            telemetry: parts.telemetry,
            objects: OnceLock::new(),
            volumes: OnceLock::new(),
            agent: OnceLock::new(),
            registry_settings: OnceLock::new(),
        }))
    }

    /// Adds volumes to the REST API and the console, once. With `dockyard`, the directory for its mounts, the API of
    /// Dockyard is answered too.
    pub fn add_volumes(&self, service: Arc<VolumeService>, dockyard: Option<PathBuf>) {
        self.volumes.get_or_init(|| (service, dockyard));
    }

    /// Sends clients to other nodes, while requests are still answered: `/readyz` fails, and each response closes its
    /// connection.
    pub fn announce_stop(&self) {
        self.draining.store(true, Ordering::Relaxed);
    }

    /// Answers one request.
    pub(crate) async fn handle<B>(
        &self,
        request: Request<B>,
        connection: &Connection,
    ) -> Response<ResponseBody>
    where
        B: Body<Data = Bytes> + Send + Sync + 'static,
        B::Error: Into<BoxError>,
    {
        let (mut parts, body) = request.into_parts();
        if matches!(connection.peer, Peer::Guest(_)) {
            // Whatever a guest says, its requests are not those of a client on this machine.
            parts.headers.insert(reply::AGENT, HeaderValue::from_static("1"));
        }
        let routed = if connection.debug { self.route_debug_request(&mut parts) } else { Ok(()) };
        let prefix = self.strip_prefix(&mut parts);
        ollama::move_token_to_header(&self.access, &mut parts);
        let origin = self.proxies.origin(connection, &parts.uri, &parts.headers);
        let mut record = self.record(&parts, connection, &origin);
        let clock = &self.runtime.clock;
        // HTTP/2 streams have windows of their own, so none waits for the frames of another.
        let activity = connection.activity.clone().filter(|_| parts.version < Version::HTTP_2);
        let idle = self.settings.idle_timeout;
        let mut body = RequestBody::new(body, &parts.headers, activity.clone(), clock, idle, &self.metrics);
        let admitted = match self.await_settings(&parts, connection).await {
            Ok(()) => self.admit(&mut parts, connection, prefix.is_some()).await,
            unknown => unknown,
        };
        if admission::is_from_outside(&parts, connection) || parts.headers.contains_key(reply::AGENT) {
            parts.extensions.insert(FromOtherMachine);
        }
        let is_open_read = parts.method.is_safe() && !connection.admin && !self.access.required();
        let initiator = self.initiator(&parts, connection, &origin);
        let mut response = match (routed.and(admitted), &connection.objects) {
            (Err(error), _) => error.into_response(),
            (_, Some(api)) if !self.refuses_plain(connection) => {
                // Object storage decides itself, because signed requests of other origins are legitimate.
                if initiator != Initiator::Direct {
                    parts.extensions.insert(initiator);
                }
                let span = record.span.clone();
                let answered = objects::answer(&**api, &self.registry, &parts, &mut body, &mut record);
                answered.instrument(span).await
            }
            _ => {
                let mut response = match browser::intercept(&initiator, &parts) {
                    Some(response) => response,
                    None => {
                        let span = record.span.clone();
                        let actor = self.actor(&parts, &origin, &record);
                        let (body, record) = (&mut body, &mut *record);
                        let answered = self.answer(Incoming {
                            parts: &parts,
                            body,
                            connection,
                            origin: &origin,
                            record,
                        });
                        let refuse = |error: ApiError| error.naming_member(&self.registry).into_response();
                        let answer = actor.clone().run(answered.instrument(span)).await;
                        let mut response = answer.unwrap_or_else(refuse);
                        if let Some(deleted) = actor.take_deleted() {
                            response.extensions_mut().insert(deleted);
                        }
                        response
                    }
                };
                if !self.settings.allowed_origins.is_empty() {
                    browser::set_cors_headers(response.headers_mut(), initiator);
                }
                response
            }
        };
        if is_open_read && let Some(refusal) = self.refusal_if_closed(&parts).await {
            response = refusal.into_response();
        }
        // The response to a change must arrive, and members and the operator have no share.
        if parts.method == Method::GET && !connection.admin && !matches!(connection.peer, Peer::Member(_)) {
            let consumer = || record.account.clone().unwrap_or_else(|| Consumer::at(origin.client));
            if let Err(refusal) = self.memory.count_response(response.body_mut(), consumer) {
                response = ApiError::from(dockless_registry::Error::from(refusal)).into_response();
            }
        }
        self.challenge_for_password(&mut response, &parts, connection);
        if let Some(prefix) = prefix {
            distribution::add_prefix(&mut response, prefix);
        }
        self.locate_for_ollama(&mut response, &parts, &origin, record.route);
        self.set_common_headers(&mut response, &parts, &record);
        explain_in_status_line(&mut response, &parts);
        close::discard_body(&mut response, &parts, &mut body, connection, &self.runtime).await;
        if parts.version < Version::HTTP_2
            && self.draining.load(Ordering::Relaxed)
            && !matches!(connection.peer, Peer::Member(_))
        {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        record.received = body.received();
        if let Some(log) = &record.audit
            && let Some(entry) = audit::entry(&record, &parts.headers, &response)
        {
            log.write(&entry).await;
        }
        if parts.method == Method::HEAD {
            *response.body_mut() = ResponseBody::empty();
        }
        record.response_began(response.status(), response.body().remaining());
        response.body_mut().attach(activity, record);
        response
    }

    /// Whether a request came without TLS where that is needed. Logins can be turned on while a connection is open.
    fn refuses_plain(&self, connection: &Connection) -> bool {
        connection.refuse_plain && (!self.settings.plain_without_logins || self.access.required())
    }

    /// Opens the record of a request.
    fn actor(&self, parts: &Parts, origin: &RequestOrigin, record: &RequestRecord) -> Actor {
        if parts.method.is_safe() {
            return Actor::default();
        }
        let user_agent = parts.headers.get(header::USER_AGENT).and_then(|value| value.to_str().ok());
        let request = Requester {
            id: record.request_id.to_string(),
            method: parts.method.to_string(),
            // The admin socket has no address.
            host: origin.client.and(origin.host.clone()),
            address: origin.client,
            user_agent: user_agent.map(target::logged_text),
        };
        Actor::of_request(request, self.access.required())
    }

    fn record(&self, parts: &Parts, connection: &Connection, origin: &RequestOrigin) -> Box<RequestRecord> {
        let user_agent = parts.headers.get(header::USER_AGENT).and_then(|value| value.to_str().ok());
        let audit = self.telemetry.audit.as_ref().filter(|log| log.is_on(self.access.required()));
        let logged = audit.is_some() || RequestRecord::is_logged();
        let peer = || origin.client.map_or_else(|| connection.peer.to_string(), |client| client.to_string());
        self.metrics.began();
        Box::new(RequestRecord {
            clock: self.runtime.clock.clone(),
            metrics: self.metrics.clone(),
            began: self.runtime.clock.monotonic(),
            method: parts.method.clone(),
            version: parts.version,
            target: if logged { target::logged(&parts.uri) } else { String::new() },
            request_id: self.request_id(parts),
            peer: if logged { peer() } else { String::new() },
            user_agent: user_agent.filter(|_| logged).map(target::logged_text).unwrap_or_default(),
            route: "other",
            subject: "-".to_owned(),
            account: None,
            claimed: None,
            token: None,
            details: None,
            body: None,
            audit: audit.cloned(),
            repository: None,
            organisation: None,
            status: None,
            received: 0,
            sent: 0,
            remaining: 0,
            active: connection.activity.as_ref().map(|activity| activity.head_read()),
            span: trace::open(parts, self.telemetry.continue_trace),
        })
    }

    /// The client's `X-Request-Id` if it is valid, else a new one.
    fn request_id(&self, parts: &Parts) -> Arc<str> {
        let sane = |id: &&str| {
            let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
            !id.is_empty() && id.len() <= REQUEST_ID_BYTES_MAX && id.bytes().all(allowed)
        };
        let given = parts.headers.get(reply::REQUEST_ID).and_then(|value| value.to_str().ok()).filter(sane);
        match given {
            Some(id) => id.into(),
            None => {
                let count = self.request_count.fetch_add(1, Ordering::Relaxed);
                format!("{}-{count:x}", self.request_prefix).into()
            }
        }
    }

    /// Sets the headers that all responses have.
    fn set_common_headers(
        &self,
        response: &mut Response<ResponseBody>,
        parts: &Parts,
        record: &RequestRecord,
    ) {
        let headers = response.headers_mut();
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, NOSNIFF);
        // Only the pages of the console have a policy of their own.
        headers.entry(header::CONTENT_SECURITY_POLICY).or_insert(SANDBOX);
        reply::set(headers, reply::REQUEST_ID, &record.request_id);
        if parts.uri.path().starts_with("/v2") {
            headers.insert(reply::DOCKER_API_VERSION, HeaderValue::from_static("registry/2.0"));
        }
        if parts.uri.path() == "/v2/" && self.registry.settings().announces_signature_api() {
            headers.insert("x-registry-supports-signatures", HeaderValue::from_static("1"));
        }
    }
}

/// Engines show no body of a 503, and containerd begins a pull with a `HEAD`, which has none. They print the status line.
fn explain_in_status_line(response: &mut Response<ResponseBody>, parts: &Parts) {
    let is_body_shown = parts.method != Method::HEAD && response.status().is_client_error();
    if is_body_shown || !parts.uri.path().starts_with("/v2/") {
        return;
    }
    let Some(message) = response.headers().get(reply::ERROR).and_then(|text| text.to_str().ok()) else {
        return;
    };
    let usual = response.status().canonical_reason().unwrap_or_default();
    if let Ok(reason) = hyper::ext::ReasonPhrase::try_from(format!("{usual}: {message}")) {
        response.extensions_mut().insert(reason);
    }
}
