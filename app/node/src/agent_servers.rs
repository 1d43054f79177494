//! What a server does for agents besides serving images: it knows their token, and tells them the other servers.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dockless_api::SwarmAnswer;
use dockless_cluster::Cluster;
use dockless_config::failure::Failure;
use dockless_config::{AgentToken, ConfigError, Settings};
use dockless_oci::Digest;
use dockless_registry::jobs::{Jobs, Question, Topology};
use dockless_rest::agents::{Server, ServerList};
use dockless_runtime::{ProblemKind, Runtime, Worker};
use dockless_tls::{Certificates, machine_names};
use http::StatusCode;
use parking_lot::Mutex;

use super::cluster::{json, refusal};
use super::{Context, Services};

/// Asks another server for its addresses.
const ADDRESSES: Question<(), Server> = Question::new("client-addresses", Duration::from_secs(2));

/// How long the addresses of another server count.
const ANSWER_HOLDS: Duration = Duration::from_secs(60);

/// How often `cluster.agent_token_file` is read.
const RELOAD_EVERY: Duration = Duration::from_secs(5);

const NOT_RELOADED: ProblemKind = ProblemKind::warning(
    "secret",
    "cannot reload `cluster.agent_token_file`",
    "the previous token stays in use",
    "correct the file",
);

/// The side of a server towards its agents.
pub(super) struct AgentServer {
    runtime: Runtime,
    cluster: Arc<Cluster>,
    jobs: Arc<Jobs>,
    tls: Option<Arc<Certificates>>,
    /// The URLs of its listeners, and the names that the operator has declared.
    listeners: Vec<String>,
    names: Vec<String>,
    zone: String,
    configured_token: Mutex<Option<AgentToken>>,
    /// By id, what each other server has said, and when it was last asked.
    others: Mutex<BTreeMap<String, (Server, Duration)>>,
}

impl AgentServer {
    pub(super) fn open(
        context: &Context<'_>,
        services: &Services,
        listeners: &[String],
    ) -> Result<Arc<Self>, Failure> {
        let Context { runtime, settings, .. } = context;
        let server = Arc::new(Self {
            runtime: runtime.clone(),
            cluster: services.cluster.clone(),
            jobs: services.registry.jobs().clone(),
            tls: services.tls.clone(),
            listeners: listeners.to_vec(),
            names: settings.tls.names.clone(),
            zone: settings.swarm.zone.clone(),
            configured_token: settings.cluster_agent_token(&*runtime.disk)?.into(),
            others: Mutex::default(),
        });
        ADDRESSES.answer(&server.jobs, &server, |server, _, ()| async move { Ok(server.own().await) });
        if settings.cluster.agent_token_file.is_some() {
            let settings = Arc::new(Settings::clone(settings));
            Worker::every(runtime, "reloading the token of agents", RELOAD_EVERY)
                .first_after(RELOAD_EVERY)
                .reporting(&NOT_RELOADED)
                .spawn(&server, move |server| server.reload_token(settings.clone()));
        }
        Ok(server)
    }

    async fn reload_token(self: Arc<Self>, settings: Arc<Settings>) -> Result<(), ConfigError> {
        let disk = self.runtime.disk.clone();
        let read = move || settings.cluster_agent_token(&*disk);
        if let Ok(token) = self.runtime.blocking("read the token of agents", read).await {
            *self.configured_token.lock() = token?;
        }
        Ok(())
    }

    /// The configured token of agents, or else that of the cluster.
    pub(super) fn token(&self) -> Option<AgentToken> {
        let configured = self.configured_token.lock().clone();
        configured.or_else(|| Some(AgentToken::of_cluster(&self.cluster.token().ok()?.secret)))
    }

    /// Whether agents log in with this bearer token.
    pub(super) fn is_agent(&self, bearer: &str) -> bool {
        // The time of a comparison of digests says nothing about the token.
        let is_equal = |login: String| Digest::sha256(login.as_bytes()) == Digest::sha256(bearer.as_bytes());
        !bearer.contains('.') && self.token().is_some_and(|agents| is_equal(agents.login()))
    }

    /// The id of this server, and the response for the holder of `bearer`.
    pub(super) async fn list(&self, bearer: Option<&str>) -> (String, SwarmAnswer) {
        let workers = self.jobs.workers();
        let unavailable = |why| refusal(StatusCode::SERVICE_UNAVAILABLE, why);
        let answer = if self.cluster.was_removed() {
            unavailable("this server was removed from its cluster")
        } else if !bearer.is_some_and(|bearer| self.is_agent(bearer)) {
            refusal(StatusCode::UNAUTHORIZED, "only agents get the list of servers")
        } else if workers.topology != Topology::Cluster {
            json(&ServerList::default())
        } else if !workers.is_settled {
            unavailable("this server has no leader")
        } else {
            let now = self.runtime.clock.monotonic();
            // Noted before the answer, so that a fleet causes one query.
            let mut due = Vec::new();
            {
                let mut others = self.others.lock();
                others.retain(|id, _| workers.others.iter().any(|other| other.id == *id));
                for other in &workers.others {
                    let unknown = || (Server { id: other.id.clone(), ..Server::default() }, Duration::ZERO);
                    let (server, asked_at) = others.entry(other.id.clone()).or_insert_with(unknown);
                    if server.urls.is_empty() || now >= *asked_at + ANSWER_HOLDS {
                        *asked_at = now;
                        due.push(other.clone());
                    }
                }
            }
            let answers = ADDRESSES.ask_all(&self.jobs, &due, &()).await;
            let own = self.own().await;
            let mut others = self.others.lock();
            for (_, server) in answers.answered {
                others.entry(server.id.clone()).and_modify(|(known, _)| *known = server);
            }
            json(&ServerList {
                servers: others.values().map(|(server, _)| server.clone()).chain([own]).collect(),
            })
        };
        (workers.own.id, answer)
    }

    async fn own(&self) -> Server {
        let (disk, names, listeners) =
            (self.runtime.disk.clone(), self.names.clone(), self.listeners.clone());
        let urls = self
            .runtime
            .blocking("list the addresses", move || urls(&listeners, &names, &machine_names(&*disk, &[])));
        let urls = urls.await.unwrap_or_default();
        let has_tls = urls.iter().any(|url| url.starts_with("https:"));
        let authority = self.tls.as_ref().filter(|_| has_tls).map(|tls| tls.trust().pem);
        Server { id: self.jobs.workers().own.id, urls, authority, zone: self.zone.clone() }
    }
}

/// The addresses of listeners for other machines: by the `declared` names first, and then by those of the machine.
fn urls(listeners: &[String], declared: &[String], of_machine: &[String]) -> Vec<String> {
    let is_local =
        |name: &&String| *name == "localhost" || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let mut urls = Vec::new();
    for (scheme, address) in listeners.iter().filter_map(|url| url.split_once("://")) {
        let Ok(address) = address.parse::<SocketAddr>() else { continue };
        let own = [address.ip().to_string()];
        let others = if address.ip().is_unspecified() { of_machine } else { &own };
        let names = declared.iter().chain(others).filter(|name| address.ip().is_loopback() == is_local(name));
        for name in names {
            let host = if name.contains(':') { format!("[{name}]") } else { name.clone() };
            let url = format!("{scheme}://{host}:{}", address.port());
            urls.extend((!urls.contains(&url)).then_some(url));
        }
    }
    urls
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_on_all_addresses_has_those_of_the_machine() {
        let list = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let listeners = list("https://0.0.0.0:5000 https://[::]:5000 unix:/run/a http://127.0.0.1:80");
        let found = urls(&listeners, &list("a.lan"), &list("10.0.0.1 127.0.0.1 ::1 fd00::1 localhost"));
        assert_eq!(
            found,
            list("https://a.lan:5000 https://10.0.0.1:5000 https://[fd00::1]:5000 http://127.0.0.1:80")
        );
    }
}
