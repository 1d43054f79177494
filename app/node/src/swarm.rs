//! Connects the swarm with the other parts of the node.

use std::sync::{Arc, Weak};

use dockless_agent::Agent;
use dockless_api::{Guest, MemberStream, Peer, SwarmAnswer, SwarmApi, SwarmParts, SwarmRequest};
use dockless_cluster::Cluster;
use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_config::join::Role;
use dockless_meta::NodeId;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_registry::access::{Access, Caller, Pattern};
use dockless_registry::{
    Manifest, Principal, Registry, RequestContext, Source, SourceBlob, SourceError, SourceStatus,
    SourceTraits,
};
use dockless_rest::caches::{Caches, Inventory, Report};
use dockless_rest::declaration::{Declaration, Method};
use dockless_rest::guests::GuestStatus;
use dockless_rest::nodes::{Join, JoinToken};
use dockless_rest::operations::Operation;
use dockless_rest::route::Route;
use dockless_runtime::{MetricRegistry, Problem, Runtime, async_trait};
use dockless_store::DataDirectory;
use dockless_swarm::{Call, Request, Response, Swarm};
use dockless_transport::GuestStream;
use dockless_upstream::Beside;
use http::StatusCode;
use tokio::sync::mpsc;

use super::agent_servers::AgentServer;
use super::guests::Guests;
use super::joining::Joining;
use super::settings::LiveSettings;
use super::sites::{CacheDirectory, Reporting};
use super::{Context, Services, cluster};

/// The number of connections of other members that may wait for the HTTP server.
const WAITING_MAX: usize = 64;

/// Creates the swarm part of a node; nothing runs until it joins a swarm. Also returns the connections of other
/// members.
pub(super) fn open(
    runtime: &Runtime,
    settings: &Settings,
    directory: &DataDirectory,
    access: &Arc<Access>,
    metrics: &MetricRegistry,
) -> (Arc<Swarm>, mpsc::Receiver<MemberStream>) {
    let (streams, mut incoming) = mpsc::channel(WAITING_MAX);
    let (accepted, connections) = mpsc::channel(WAITING_MAX);
    // A guest must not use the files of an earlier membership.
    let files = if settings.agent.is_guest() { directory.swarm().join("guest") } else { directory.swarm() };
    let swarm = Swarm::new(runtime.clone(), settings.swarm(), files, access.clone(), streams, metrics);
    let ((queue, mut guests), of_guests) = (mpsc::channel(WAITING_MAX), accepted.clone());
    swarm.admit_guests(queue);
    runtime.spawn("guests", async move {
        while let Some(GuestStream { node, address, issuer, stream }) = guests.recv().await {
            let peer = Peer::Guest(Guest { node, address, issuer });
            if of_guests.send(MemberStream { peer, stream: Box::new(stream) }).await.is_err() {
                return;
            }
        }
    });
    runtime.spawn("members", async move {
        while let Some(stream) = incoming.recv().await {
            let dockless_transport::IncomingStream { node, stream, .. } = stream;
            if accepted
                .send(MemberStream { peer: Peer::Member(node), stream: Box::new(stream) })
                .await
                .is_err()
            {
                return;
            }
        }
    });
    (swarm, connections)
}

/// The registry in `swarm.beside`, if it is set.
pub(super) fn beside(runtime: &Runtime, settings: &Settings) -> Result<Option<Arc<dyn Source>>, Failure> {
    let Some(address) = settings.swarm.beside()? else { return Ok(None) };
    let authority = settings.beside_ca(&*runtime.disk)?;
    let beside = Beside::new(runtime.clone(), address, authority.as_deref());
    let beside = beside.map_err(|error| Failure::usage(format!("cannot use `swarm.beside_ca`: {error}")))?;
    Ok(Some(beside))
}

/// Sets what the swarm shares: pushed images, those of the registry `beside` this node, and those of engines that the
/// settings allow. Then joins the swarm from the settings, or the one that the node was in before.
pub(super) async fn start(
    context: &Context<'_>,
    services: &Services,
    listeners: &[String],
) -> Result<SwarmParts, Failure> {
    let Context { runtime, settings, .. } = context;
    let Services { swarm, registry, live, .. } = services;
    let (cluster, engines, beside) =
        (services.cluster.clone(), services.engine_sources(), services.beside.clone());
    let mut offered: Vec<Arc<dyn Source>> = match settings.swarm.engines.as_slice() {
        [] => Vec::new(),
        patterns => {
            let offer = |engine| {
                let agent = services.agent.as_ref().map(|parts| Arc::downgrade(&parts.agent));
                Arc::new(Offered { engine, patterns: patterns.to_vec(), agent }) as Arc<dyn Source>
            };
            engines.into_iter().map(offer).collect()
        }
    };
    offered.extend(beside);
    let shared = registry.for_members(offered.clone());
    swarm.attach(registry.clone(), offered);
    let token = settings.swarm_token(&*runtime.disk)?;
    if !cluster.is_joined() {
        swarm.start(token).await.map_err(|error| Failure::failed(error.to_string()))?;
    } else if token.is_some() {
        return Err(Failure::usage("this node is in a cluster, so it cannot join a swarm")
            .hint("leave out `--join`, `swarm.token` and `swarm.token_file`"));
    }
    let agents = AgentServer::open(context, services, listeners)?;
    swarm.guest_queue().into_iter().for_each(|queue| cluster.admit_guests(queue));
    let guests = Guests::new(
        runtime.clone(),
        (!settings.agent.is_on()).then(|| swarm.clone()),
        cluster.clone(),
        registry.for_clients(),
        settings.swarm.zone.clone(),
    );
    let api = Api {
        swarm: swarm.clone(),
        cluster,
        live: live.clone(),
        agents,
        guests: guests.clone(),
        is_guest: settings.agent.is_guest(),
        listeners: listeners.to_vec(),
        agent: services.agent.as_ref().map(|parts| (parts.agent.clone(), registry.for_clients())),
        joining: Arc::new(Joining::new(context, services)),
        caches: CacheDirectory::open(context, registry.for_clients()).await,
        reporting: services.agent.as_ref().and_then(|parts| parts.reporting.clone()),
    };
    Ok(SwarmParts { api: Arc::new(api), guests, registry: shared })
}

struct Api {
    swarm: Arc<Swarm>,
    cluster: Arc<Cluster>,
    live: Arc<LiveSettings>,
    agents: Arc<AgentServer>,
    /// Set if this node is an agent or a guest.
    agent: Option<(Arc<Agent>, Registry)>,
    listeners: Vec<String>,
    guests: Arc<Guests>,
    is_guest: bool,
    joining: Arc<Joining>,
    caches: Arc<CacheDirectory>,
    /// Set if this node is an agent or guest of a registry.
    reporting: Option<Arc<Reporting>>,
}

impl Api {
    /// Answers the requests about guests, and refuses those that a guest cannot carry out.
    async fn administer_guests(&self, operation: Operation) -> Option<SwarmAnswer> {
        let Declaration { method, path, .. } = operation.declaration();
        let is_change = *method == Method::Post;
        Some(match operation {
            Operation::ShowGuest | Operation::RefreshGuest => cluster::json(&GuestStatus {
                listeners: self.listeners.clone(),
                ..self.swarm.guest_status(is_change).await?
            }),
            Operation::LeaveSwarm | Operation::JoinSwarm | Operation::JoinCluster if self.is_guest => {
                cluster::refusal(
                    StatusCode::CONFLICT,
                    "this node is a guest, and only a cache: for another role, start it with an empty data directory and \
                 without a guest token",
                )
            }
            _ if self.is_guest && (is_change || path.ends_with("token")) => {
                cluster::refusal(StatusCode::CONFLICT, "this node is a guest: run that on a member")
            }
            Operation::ShowGuestToken => {
                self.swarm.until_secret_is_switched().await;
                match self.guests.token() {
                    Some(token) => cluster::json(&JoinToken { token: token.to_string() }),
                    None => cluster::refusal(
                        StatusCode::CONFLICT,
                        "only members of a swarm or cluster have guests: create one with `dockless swarm create`",
                    ),
                }
            }
            _ => return None,
        })
    }

    /// Answers a request to join, if it has the token of a guest or an agent.
    async fn join_as_cache(&self, body: &[u8]) -> Option<SwarmAnswer> {
        let request: Join = serde_json::from_slice(body).ok()?;
        let role = Role::of(&request.token).ok().filter(|role| matches!(role, Role::Guest | Role::Agent))?;
        Some(match self.joining.become_cache(role, request).await {
            Ok(()) => SwarmAnswer::Json(StatusCode::ACCEPTED, br#"{"joined":false}"#.to_vec()),
            Err(failure) => cluster::refusal(StatusCode::CONFLICT, &failure.message),
        })
    }

    /// Passes on the response to `create`, once members that join would get this node's need for logins.
    async fn founded(&self, response: SwarmAnswer) -> SwarmAnswer {
        match self.live.share_accounts().await {
            Ok(()) => response,
            Err(error) => {
                let message = format!(
                    "it was created, but other members would not need logins ({error}): set `access.accounts = true` with \
                     `dockless settings apply`"
                );
                cluster::refusal(StatusCode::SERVICE_UNAVAILABLE, &message)
            }
        }
    }

    /// Tells another agent what is public or allowed, and takes its word on a refused login.
    async fn answer_agent(&self, asked: &SwarmRequest) -> Option<SwarmAnswer> {
        let (agent, registry) = self.agent.as_ref()?;
        let call = Call::find(&asked.method, &asked.path)?;
        if self.is_guest || !matches!(call, Call::ShowPublicity | Call::SendRefusal) {
            return None;
        }
        let get = |name| asked.query.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str());
        let copy = RepositoryName::parse(get("repository")?).ok()?;
        let login = str::from_utf8(&asked.body).ok().filter(|hash| !hash.is_empty());
        if call == Call::SendRefusal {
            agent.end_consent(&copy, login?).await;
            return Some(cluster::json(&true));
        }
        let reference = Reference::parse(get("reference")?).ok()?;
        Some(cluster::json(&agent.public().publicity(registry, &copy, &reference, login).await))
    }
}

fn request(request: SwarmRequest) -> Request {
    let SwarmRequest { method, path, query, body } = request;
    Request { method, path, query, body }
}

fn answer(answer: Response) -> SwarmAnswer {
    match answer {
        Response::Json(status, body) => SwarmAnswer::Json(status, body),
        Response::Blob(repository, digest) => SwarmAnswer::Blob(repository, digest),
    }
}

#[async_trait]
impl SwarmApi for Api {
    fn may_read(&self, member: &NodeId, repository: &RepositoryName) -> bool {
        self.swarm.may_read(member, repository)
    }

    fn is_agent(&self, token: &str) -> bool {
        self.agents.is_agent(token)
    }

    fn was_removed(&self) -> bool {
        self.cluster.was_removed()
    }

    async fn list_servers(&self, token: Option<&str>) -> (String, SwarmAnswer) {
        self.agents.list(token).await
    }

    fn sign_certificates(&self, nonce: &str) -> Option<dockless_rest::agents::SignedCertificates> {
        self.agents.certificates(nonce)
    }

    async fn answer_cache(
        &self,
        report: Report,
        is_guest: bool,
        reader: &Caller,
    ) -> Result<Inventory, dockless_registry::Error> {
        self.caches.answer(report, is_guest, reader).await
    }

    fn is_caught_up(&self) -> bool {
        self.swarm.accounts().is_caught_up()
    }

    async fn catch_up(&self) -> Result<(), dockless_registry::Error> {
        self.swarm
            .accounts()
            .catch_up()
            .await
            .map_err(|why| dockless_registry::Error::Unavailable(why.to_string()))
    }

    fn problems(&self) -> Vec<Problem> {
        [self.swarm.problems(), self.cluster.problems()].concat()
    }

    async fn answer(&self, member: &NodeId, asked: SwarmRequest) -> SwarmAnswer {
        match self.answer_agent(&asked).await {
            Some(answer) => answer,
            None => answer(self.swarm.answer(member, request(asked)).await),
        }
    }

    async fn administer(&self, route: &Route, body: &[u8]) -> SwarmAnswer {
        let (operation, was_joined) = (route.operation, self.cluster.is_joined());
        if operation == Operation::JoinSwarm
            && let Some(answer) = self.join_as_cache(body).await
        {
            return answer;
        }
        if operation == Operation::ListCaches {
            return cluster::json(&match &self.reporting {
                Some(own) => Caches { caches: vec![own.status()], unanswered: Vec::new() },
                None if self.agent.is_some() => Caches::default(),
                None => self.caches.list().await,
            });
        }
        if let Some(answer) = self.administer_guests(operation).await {
            return answer;
        }
        if was_joined && matches!(operation, Operation::CreateSwarm | Operation::JoinSwarm) {
            return cluster::refusal(
                StatusCode::CONFLICT,
                "this node is in a cluster, not in a swarm, and no node can be in both",
            );
        }
        if operation.declaration().path.starts_with("/swarm") {
            return answer(self.swarm.administer(route, body).await);
        }
        let agents = if operation == Operation::ShowAgentToken { self.agents.tokens().await } else { None };
        let response = cluster::administer(&self.cluster, agents, route, body).await;
        if operation == Operation::CreateCluster && !was_joined && self.cluster.is_joined() {
            return self.founded(response).await;
        }
        response
    }
}

/// The images of an engine that other members may pull.
struct Offered {
    engine: Arc<dyn Source>,
    patterns: Vec<Pattern>,
    /// Set if this node is an agent.
    agent: Option<Weak<Agent>>,
}

impl Offered {
    /// The engine keeps an image that was purged, but an agent does not pass it on.
    fn is_refused(&self, repository: &RepositoryName, digest: &Digest) -> bool {
        self.agent.as_ref().and_then(Weak::upgrade).is_some_and(|agent| agent.refuses(repository, digest))
    }

    fn offers(&self, repository: &RepositoryName) -> bool {
        self.patterns.iter().any(|pattern| pattern.matches(repository.as_str()))
    }
}

#[async_trait]
impl Source for Offered {
    fn traits(&self) -> &SourceTraits {
        self.engine.traits()
    }

    fn is_private(&self) -> bool {
        self.engine.is_private()
    }

    async fn manifest(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<Option<Manifest>, SourceError> {
        if !self.offers(&context.repository) {
            return Ok(None);
        }
        let manifest = self.engine.manifest(context, reference).await?;
        Ok(manifest.filter(|manifest| !self.is_refused(&context.repository, &manifest.digest)))
    }

    async fn blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Option<SourceBlob>, SourceError> {
        if !self.offers(&context.repository) || self.is_refused(&context.repository, digest) {
            return Ok(None);
        }
        self.engine.blob(context, digest).await
    }

    async fn repositories_with(&self, like: &RepositoryName, digest: &Digest) -> Vec<RepositoryName> {
        self.engine.repositories_with(like, digest).await
    }

    async fn tags(&self, context: &RequestContext) -> Result<Option<Vec<Tag>>, SourceError> {
        if self.offers(&context.repository) { self.engine.tags(context).await } else { Ok(None) }
    }

    async fn repositories(&self, principal: &Principal) -> Result<Vec<RepositoryName>, SourceError> {
        let mut names = self.engine.repositories(principal).await?;
        names.retain(|name| self.offers(name));
        Ok(names)
    }

    async fn status(&self) -> SourceStatus {
        self.engine.status().await
    }
}
