//! Connects an agent with its cluster and its mirrored registries.

mod containerd;
mod hosts;
mod purges;
mod upkeep;
mod upstreams;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use dockless_agent::{Agent, Asker, Chunks, Location, Registries, SendError};
use dockless_config::failure::Failure;
use dockless_engines::Engine;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_registry::access::Pattern;
use dockless_registry::{
    DECRYPTED_PREFIX, InternalRegistry, LayerKeeper, Registry, RequestContext, Source, SourceError,
};
use dockless_rest::agents::Publicity;
use dockless_rest::node::ReceivedBytes;
use dockless_runtime::{Clock, async_trait, timeout};
use dockless_swarm::{Isolation, Swarm};
use dockless_upstream::{
    Account, CLUSTER, Follower, Members, Servers, UpstreamMetrics, UpstreamRegistry, UpstreamSetupError,
};
use futures_util::future::Either;
use http::{HeaderValue, Request, Response};
use parking_lot::Mutex;

use self::hosts::MachineHosts;
use self::purges::PurgeFollower;
use self::upstreams::Upstreams;
use super::Context;
use super::sites::Reporting;

/// The file of an agent in its data directory.
pub const FILE: &str = "agent.json";

/// The file in which it remembers the servers of its cluster.
const SERVERS_FILE: &str = "servers.json";

/// How long an engine may take to look up a tag. Another agent waits two seconds for the whole answer.
const ENGINE_ANSWER_MAX: Duration = Duration::from_secs(1);

/// The parts of a node that is an agent or a guest.
pub(super) struct AgentParts {
    pub(super) agent: Arc<Agent>,
    /// `None` without a cluster.
    pub(super) reporting: Option<Arc<Reporting>>,
    registries: Arc<AgentRegistries>,
    /// Until it runs.
    follower: Mutex<Option<Follower>>,
    /// The `Authorization` of an agent at its cluster.
    login: Option<HeaderValue>,
}

struct AgentRegistries {
    clock: Arc<dyn Clock>,
    servers: Option<Arc<Servers>>,
    /// Set if the agent is a guest.
    members: Option<Arc<Members>>,
    /// The names of the cluster in images.
    names: Vec<String>,
    upstreams: Arc<Upstreams>,
    swarm: Arc<Swarm>,
    /// As `agent.imported`.
    imported: Vec<Pattern>,
    /// The repositories that other agents may read from `engines`.
    offered: Vec<Pattern>,
    engines: OnceLock<Vec<Arc<Engine>>>,
}

impl AgentParts {
    /// `None` if the node is no agent. Does not connect yet. `via` is sent in the header of that name.
    pub(super) async fn open(
        context: &Context<'_>,
        via: &str,
        swarm: &Arc<Swarm>,
    ) -> Result<Option<Self>, Failure> {
        let Context { runtime, settings, data, .. } = context;
        if !settings.agent.is_on() {
            return Ok(None);
        }
        let (agent, metrics) = (&settings.agent, UpstreamMetrics::new(&context.metrics));
        let unusable = |error: UpstreamSetupError| {
            Failure::usage(format!("cannot use `agent.servers` or `agent.ca`: {error}"))
        };
        let (mut servers, mut members, mut follower, mut cluster) = (None, None, None, None);
        let mut own_login = None;
        if let Some(token) = agent.guest_token()? {
            let joined = super::guests::join(runtime, token, swarm, data).await?;
            let source = UpstreamRegistry::members(runtime.clone(), joined.clone(), &metrics);
            cluster = Some(source.map_err(|error| Failure::usage(error.to_string()))?);
            (servers, members) = (Some(joined.servers()), Some(joined));
        } else if let Some(token) =
            settings.own_agent_token(&*runtime.disk)?.filter(|_| !agent.servers.is_empty())
        {
            let (ca, login) = (settings.agent_ca(&*runtime.disk)?, token.login());
            let named = Servers::new(runtime.clone(), &agent.servers, ca.as_deref()).map_err(unusable)?;
            cluster = Some(
                UpstreamRegistry::cluster(runtime.clone(), named.clone(), &login, &metrics)
                    .map_err(unusable)?,
            );
            let file = data.join(SERVERS_FILE);
            let opened =
                Follower::open(runtime.clone(), named.clone(), (&agent.servers, ca), &login, file).await;
            (servers, follower) = (Some(named), Some(opened.map_err(unusable)?));
            own_login = follower.as_ref().map(Follower::login);
        }
        if let Some(servers) = &servers {
            servers.set_zone(&settings.swarm.zone);
        }
        let reporting = match &servers {
            Some(servers) => {
                Some(Reporting::open(context, servers.clone(), members.clone(), own_login.clone()).await?)
            }
            None => None,
        };
        let upstreams =
            Arc::new(Upstreams::new(runtime.clone(), metrics, via, cluster.map(|source| source as _)));
        let of_machine = MachineHosts::read(&*runtime.disk, agent.containerd_hosts.as_ref());
        upstreams.configure(settings.upstreams(&*runtime.disk)?, of_machine)?;
        let hosts =
            agent.servers.iter().filter_map(|server| Some(server.split_once("://")?.1.trim_end_matches('/')));
        let registries = Arc::new(AgentRegistries {
            clock: runtime.clock.clone(),
            servers,
            members,
            names: hosts.map(str::to_owned).chain(agent.names.iter().cloned()).collect(),
            upstreams,
            swarm: swarm.clone(),
            imported: agent.imported.clone(),
            offered: settings.swarm.engines.clone(),
            engines: OnceLock::new(),
        });
        let token = if agent.is_guest() { None } else { settings.own_agent_token(&*runtime.disk)? };
        let salt = token.map(|token| token.login_salt());
        let agent = Agent::open(runtime.clone(), registries.clone(), data.join(FILE), salt).await;
        Ok(Some(Self { agent, reporting, registries, follower: follower.into(), login: own_login }))
    }

    /// The sources of its registry.
    pub(super) fn sources(&self) -> Vec<Arc<dyn Source>> {
        self.registries.upstreams.sources()
    }

    /// Connects it with the registry that has its sources, before clients ask.
    pub(super) fn attach(&self, registry: &Registry) {
        self.registries.upstreams.attach(registry);
        if let Some(reporting) = &self.reporting {
            reporting.attach(registry);
        }
    }

    /// Starts its work in the background.
    pub(super) fn start(&self, context: &Context<'_>, internal: &InternalRegistry, engines: &[Arc<Engine>]) {
        let registry = &internal.for_clients();
        let AgentRegistries { upstreams, swarm, .. } = &*self.registries;
        self.registries.engines.get_or_init(|| engines.to_vec());
        if let Some(reporting) = &self.reporting {
            reporting.start(registry);
        }
        upkeep::start(context, upstreams.clone(), swarm.clone(), self.follower.lock().take());
        if self.registries.has_cluster() {
            let following = self.agent.clone().follow_consents(registry.clone(), self.login.clone());
            context.runtime.spawn("follow permissions", following);
            let purges = PurgeFollower::new(self.agent.clone(), registry.clone(), self.login.clone());
            context.runtime.spawn("follow purges", purges.run(context.runtime.clone()));
        }
        if context.settings.agent.is_guest() {
            return;
        }
        let keeper = |engine: &Arc<Engine>| -> Arc<dyn LayerKeeper> {
            Arc::new(containerd::Keeper { engine: engine.clone(), offered: self.registries.offered.clone() })
        };
        internal.kept_layers().set_keepers(engines.iter().map(keeper).collect());
        for engine in engines {
            let store = containerd::ContentStore {
                runtime: context.runtime.clone(),
                engine: engine.clone(),
                offered: context.settings.swarm.engines.clone(),
                agent: self.agent.clone(),
                registry: registry.clone(),
            };
            context.runtime.spawn("share containerd's images", store.run());
        }
    }
}

#[async_trait]
impl Registries for AgentRegistries {
    fn has_cluster(&self) -> bool {
        self.servers.is_some()
    }

    fn is_guest(&self) -> bool {
        self.members.is_some()
    }

    fn note_reader(&self, copy: &RepositoryName, authorization: Option<&HeaderValue>) {
        match (&self.members, authorization) {
            (Some(members), Some(authorization)) => members.note_login(copy, authorization),
            (Some(members), None) => members.note_public(copy),
            (None, _) => {}
        }
    }

    fn locate(&self, context: &RequestContext, is_local: bool) -> Option<Location> {
        // A name without a registry is one of the cluster, and never also one of docker.io.
        let named = self.upstreams.named(context).filter(|(_, name)| name.explicit || !self.has_cluster());
        if let Some((upstream, name)) = named {
            if self.imported.iter().any(|pattern| pattern.matches(name.repository.as_str())) {
                return Some(Location::Imported { copy: name.repository });
            }
            return Some(Location::Upstream {
                copy: name.repository,
                is_open: upstream.settings.share_private,
            });
        }
        let is_other = |host: &&str| !self.names.iter().any(|name| name.eq_ignore_ascii_case(host));
        if let Some(host) = context.namespace.as_deref().filter(is_other) {
            if let Some(name) = self.members.as_ref().and_then(|members| members.mirrored(context)) {
                return Some(Location::MirrorOfMembers { name });
            }
            // Others must not make the agent connect to any address.
            return if is_local && self.upstreams.add(host) { self.locate(context, false) } else { None };
        }
        self.servers.as_ref()?;
        let name = context.repository.as_str();
        // Plain text must not reach the disk.
        let is_kept =
            !name.starts_with(DECRYPTED_PREFIX) && !dockless_registry::access::Namespace::holds_data(name);
        let copy = RepositoryName::parse(&format!("{CLUSTER}/{name}")).ok().filter(|_| is_kept);
        Some(Location::Cluster { copy })
    }

    async fn send(&self, request: Request<Either<Bytes, Chunks>>) -> Result<Response<Chunks>, SendError> {
        let servers = self.servers.as_ref().ok_or(SendError::NoCluster)?;
        servers.forward(request).await.map_err(|error| SendError::Failed(error.into()))
    }

    async fn send_briefly(
        &self,
        request: Request<Bytes>,
        is_optional: bool,
    ) -> Result<Response<Chunks>, SendError> {
        let servers = self.servers.as_ref().ok_or(SendError::NoCluster)?;
        let answer = if is_optional {
            servers.forward_optional(request).await
        } else {
            servers.forward_briefly(request).await
        };
        answer.map_err(|error| SendError::Failed(error.into()))
    }

    async fn until_away(&self) {
        if let Some(servers) = &self.servers {
            servers.until_given_up().await;
        }
    }

    async fn serves(&self, copy: &RepositoryName, path: &str, asker: Asker<'_>) -> Result<bool, SourceError> {
        // A registry that only an old image names may be long gone, which is no problem.
        let upstream = match asker {
            Asker::Background => self.upstreams.owner(copy),
            _ => self.upstreams.wanted(copy),
        };
        let Some(upstream) = upstream else { return Ok(false) };
        let asker = match asker {
            Asker::Anonymous | Asker::Background => dockless_upstream::Asker::Anonymous,
            Asker::Client { user, password } => {
                dockless_upstream::Asker::Client(Account::with_password("", user, password))
            }
            Asker::Node => dockless_upstream::Asker::Node,
        };
        upstream.check.serves(copy, path, asker).await
    }

    async fn ask_agents(
        &self,
        copy: &RepositoryName,
        reference: &Reference,
        login: Option<&str>,
    ) -> Vec<Publicity> {
        // Guests tell each other no names.
        if self.is_guest() { Vec::new() } else { self.swarm.ask_publicity(copy, reference, login).await }
    }

    async fn announce_refusal(&self, copy: &RepositoryName, login: &str) {
        if !self.is_guest() {
            self.swarm.announce_refusal(copy, login).await;
        }
    }

    fn is_isolated(&self) -> bool {
        matches!(self.swarm.isolation(), Some(Isolation::Unanswered(_) | Isolation::OtherToken(_)))
    }

    async fn in_engine(&self, copy: &RepositoryName, tag: &Tag) -> Option<Digest> {
        if !self.offered.iter().any(|pattern| pattern.matches(copy.as_str())) {
            return None;
        }
        let context = RequestContext::by_owner(copy);
        let name = Reference::Tag(tag.clone());
        for engine in self.engines.get()? {
            if let Ok(Ok(Some(manifest))) =
                timeout(&*self.clock, ENGINE_ANSWER_MAX, engine.manifest(&context, &name)).await
            {
                return Some(manifest.digest);
            }
        }
        None
    }

    fn caches_tags(&self, copy: &RepositoryName) -> bool {
        self.upstreams.owner(copy).is_some_and(|upstream| !upstream.settings.fresh_for.is_zero())
    }

    fn failed_ago(&self, copy: &RepositoryName) -> Option<Duration> {
        self.upstreams.owner(copy)?.check.failed_ago()
    }

    fn received(&self) -> ReceivedBytes {
        ReceivedBytes {
            from_peers: self.swarm.received_bytes(),
            from_upstream: self.upstreams.metrics.received_bytes(),
        }
    }
}
