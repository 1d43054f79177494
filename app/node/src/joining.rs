//! Makes a running node a guest or an agent: it keeps the token, and starts again with it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_cluster::Cluster;
use dockless_config::failure::Failure;
use dockless_config::join::{AgentInvitation, Role};
use dockless_config::{AgentToken, Settings};
use dockless_meta::Ledger as _;
use dockless_registry::access::Access;
use dockless_rest::nodes::Join;
use dockless_runtime::{Disk, Runtime, StateFile, timeout};
use dockless_upstream::Servers;
use futures_util::future::Either;
use http::header::AUTHORIZATION;
use http::{Request, StatusCode};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::renewed_certificates::RenewedCertificates;
use super::{Context, Services, failed};

/// The file with the token, within the data directory.
const FILE: &str = "swarm/cache-token";

/// The file with the [`Subscribed`] tags.
const SUBSCRIPTION_FILE: &str = "swarm/cache-subscription";

/// The token of an agent contains a certificate.
const FILE_BYTES_MAX: usize = 64 << 10;

/// How long the servers of an agent may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(15);

fn token_file(data: &Path) -> StateFile<Vec<u8>> {
    StateFile::bytes(data.join(FILE), FILE_BYTES_MAX).creating_directory()
}

/// What `dockless join` has set of `agent.keep` and `agent.pull_token`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Subscribed {
    keep: Vec<String>,
    pull_token: Option<String>,
}

impl Subscribed {
    fn file(data: &Path) -> StateFile<Self> {
        StateFile::json(data.join(SUBSCRIPTION_FILE), FILE_BYTES_MAX).creating_directory()
    }

    fn apply(self, settings: &mut Settings) {
        settings.agent.keep = self.keep;
        settings.agent.pull_token = self.pull_token.map(Into::into);
    }
}

/// The configuration with the token that `dockless join` has given the node, unless it has one of its own. Blocks.
///
/// # Errors
/// The token cannot be read, or contradicts the configuration.
pub fn with_joined_token(mut settings: Settings, disk: &dyn Disk, data: &Path) -> Result<Settings, Failure> {
    let token = match token_file(data).load(disk) {
        Ok(Some(token)) if !settings.agent.is_on() => token,
        Ok(_) => return Ok(settings),
        // Opening the data directory says what is wrong with it.
        Err(_) if disk.list(data).is_err() => return Ok(settings),
        Err(error) => return Err(Failure::failed(error.to_string())),
    };
    let subscribed = Subscribed::file(data).load(disk).map_err(|error| Failure::failed(error.to_string()))?;
    subscribed.unwrap_or_default().apply(&mut settings);
    settings.as_cache(disk, &String::from_utf8_lossy(&token)).map_err(|error| {
        Failure::usage(format!("`dockless join` has made this node a cache: {error}"))
            .hint("for a node of another kind, use an empty data directory")
    })
}

/// How a node would reach its servers as an agent.
struct NewAgent {
    servers: Vec<String>,
    token: AgentToken,
    ca: Option<Vec<u8>>,
    renewed: Option<RenewedCertificates>,
}

/// Takes the tokens of guests and agents.
pub(super) struct Joining {
    runtime: Runtime,
    settings: Settings,
    file: StateFile<Vec<u8>>,
    subscription_file: StateFile<Subscribed>,
    cluster: Arc<Cluster>,
    access: Arc<Access>,
    restart: Arc<Notify>,
}

impl Joining {
    pub(super) fn new(context: &Context<'_>, services: &Services) -> Self {
        Self {
            runtime: context.runtime.clone(),
            settings: context.settings.clone(),
            file: token_file(&context.data),
            subscription_file: Subscribed::file(&context.data),
            cluster: services.cluster.clone(),
            access: services.access.clone(),
            restart: context.restart.clone(),
        }
    }

    /// Keeps the token, and lets the node start again. A refusal changes nothing. What the request does not say of the
    /// subscription stays as it is.
    pub(super) async fn become_cache(self: &Arc<Self>, role: Role, request: Join) -> Result<(), Failure> {
        let Join { token, keep, pull_token } = request;
        let stored = self.subscription_file.load_async(&self.runtime).await;
        let stored = stored.map_err(failed("cannot read the subscription"))?.unwrap_or_default();
        let keep = keep.unwrap_or(stored.keep);
        let pull_token = if keep.is_empty() { None } else { pull_token.or(stored.pull_token) };
        let subscribed = Subscribed { keep, pull_token };
        let (this, given, wanted) = (self.clone(), token.clone(), subscribed.clone());
        let check = self.runtime.blocking("check a token", move || this.check(role, &given, wanted));
        if let Some(agent) = check.await.map_err(failed("cannot check the token"))?? {
            self.try_login(agent).await?;
        }
        let saving = self.subscription_file.save_async(&self.runtime, &subscribed);
        saving.await.map_err(failed("cannot keep the subscription"))?;
        self.file
            .save_async(&self.runtime, &token.into_bytes())
            .await
            .map_err(failed("cannot keep the token"))?;
        self.restart.notify_one();
        Ok(())
    }

    /// Checks that the node could start with the token. Blocks.
    fn check(&self, role: Role, token: &str, subscribed: Subscribed) -> Result<Option<NewAgent>, Failure> {
        let (disk, mut settings) = (&*self.runtime.disk, self.settings.clone());
        let previous = self.check_present_role(role)?;
        if previous.is_some_and(|token| AgentInvitation::parse(&token).servers == settings.agent.servers) {
            settings.agent.servers.clear();
        }
        subscribed.apply(&mut settings);
        let cache = settings.as_cache(disk, token)?;
        if cache.agent.servers.is_empty() {
            return Ok(None);
        }
        let Some(token) = cache.own_agent_token(disk)? else { return Ok(None) };
        let ca = cache.agent_ca(disk)?;
        let renewed = RenewedCertificates::open(&self.runtime, &cache);
        Ok(Some(NewAgent { servers: cache.agent.servers, token, ca, renewed }))
    }

    /// Asks a server whether it accepts the token. It checks agents only on the routes of a repository, which need not exist.
    async fn try_login(&self, agent: NewAgent) -> Result<(), Failure> {
        let NewAgent { servers, token, mut ca, renewed } = agent;
        if let Some(mut renewed) = renewed {
            Box::pin(renewed.refresh()).await;
            ca = renewed.added_to(ca);
        }
        let runtime = self.runtime.clone();
        let open = move || Servers::new(runtime, &servers, ca.as_deref());
        let servers = self.runtime.blocking("load the certificates", open).await;
        let servers = servers
            .map_err(failed("cannot check the token"))?
            .map_err(failed("the token was cut off or mistyped"))?;
        let request = Request::get("/v2/dockless/join/tags/list?n=1")
            .header(AUTHORIZATION, format!("Bearer {}", token.login()))
            .body(Either::Left(Bytes::new()));
        let asking = servers.forward(request.map_err(failed("cannot ask the cluster"))?);
        let answer = timeout(&*self.runtime.clock, ANSWER_MAX, asking).await;
        match answer.map_err(failed("no server answers"))?.map_err(failed("no server answers"))?.status() {
            StatusCode::UNAUTHORIZED => Err(Failure::failed(
                "the cluster does not accept this token: get the present one with `dockless cluster token --agent`",
            )),
            _ => Ok(()),
        }
    }

    /// Refuses a node that would lose images, logins or its membership. Returns the token that it has joined with.
    fn check_present_role(&self, role: Role) -> Result<Option<String>, Failure> {
        let refuse = |why: &str| Err(Failure::failed(why.to_owned()));
        if self.settings.agent.is_on() {
            let kept = self.file.load(&*self.runtime.disk).ok().flatten();
            let kept = kept.and_then(|token| String::from_utf8(token).ok());
            return match kept.filter(|token| self.settings.agent.has_token(token)) {
                Some(token) if Role::of(&token)? == role => Ok(Some(token)),
                Some(_) => refuse(
                    "a guest cannot become an agent, nor an agent a guest: start with an empty data directory",
                ),
                None => refuse("this node was started with a token: start it again with `--join TOKEN`"),
            };
        }
        let view = self.cluster.ledger().view().map_err(failed("cannot read the ledger"))?;
        if self.cluster.is_joined() {
            return refuse("this node is a member of a cluster, so it cannot become a guest or an agent");
        }
        if view.member().map_err(failed("cannot read the ledger"))?.is_some() {
            return refuse("this node is a member of a swarm, so it cannot become a guest or an agent");
        }
        if self.access.required() || view.totals().map_err(failed("cannot read the ledger"))?.repositories > 0
        {
            return refuse(
                "a guest or an agent is only a cache, and this node has images or logins of its own: start one with an \
                 empty data directory",
            );
        }
        Ok(None)
    }
}
