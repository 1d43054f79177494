//! What a server does for agents besides serving images: it knows their token, and tells them the other servers and
//! its certificates.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dockless_api::SwarmAnswer;
use dockless_cluster::Cluster;
use dockless_config::failure::Failure;
use dockless_config::join::AgentInvitation;
use dockless_config::{AgentToken, ConfigError, Settings};
use dockless_oci::Digest;
use dockless_registry::jobs::{Jobs, Question, Topology, Workers};
use dockless_rest::agents::{AgentTokens, Server, ServerList, SignedCertificates};
use dockless_runtime::{ProblemKind, Runtime, Worker};
use dockless_tls::{Certificates, machine_names};
use dockless_transport::Issuer;
use http::{StatusCode, Uri};
use parking_lot::Mutex;

use super::cluster::{json, refusal};
use super::{Context, Services};

/// Asks another server for its addresses.
const ADDRESSES: Question<(), Server> = Question::new("client-addresses", Duration::from_secs(2));

/// How long the addresses of another server count.
const ANSWER_HOLDS: Duration = Duration::from_secs(60);

/// The number of other servers in a token. With them, a stored token starts new agents after this server is gone.
const OTHERS_IN_TOKEN_MAX: usize = 2;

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
    /// Where clients reach the registry, if the operator has said so.
    public_url: Option<String>,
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
            public_url: public_url(settings),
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
            let mut servers = self.other_servers(&workers).await;
            servers.push(self.own().await);
            json(&ServerList { servers })
        };
        (workers.own.id, answer)
    }

    /// The token of agents, alone and with all that they need to reach the servers.
    pub(super) async fn tokens(&self) -> Option<AgentTokens> {
        let token = self.token()?.reveal();
        let own = self.own().await;
        let mut urls = Vec::from_iter(self.public_url.clone());
        if urls.is_empty()
            && let Some(advertised) = own.advertised
        {
            let names = self.tls.as_ref().and_then(|tls| tls.given_leaf()).map(|(_, names)| names);
            let others = self.other_servers(&self.jobs.workers()).await;
            urls = token_urls(advertised, &names.unwrap_or_default(), others);
        }
        let Some(first) = urls.first() else { return Some(AgentTokens { token, join: None }) };
        let tls = if first.starts_with("https:") { self.tls.as_ref() } else { None };
        let authority = tls.map(|tls| tls.trust().pem);
        let issuer = self.issuer().map(|issuer| issuer.id().to_string());
        let join = AgentInvitation::write(&token, &urls, authority.as_deref(), issuer.as_deref());
        Some(AgentTokens { token, join: Some(join) })
    }

    /// The certificates of this server, signed for the agent that has sent `nonce`.
    pub(super) fn certificates(&self, nonce: &str) -> Option<SignedCertificates> {
        let tls = self.tls.as_ref()?;
        // An agent accepts a given certificate itself at any address, also at one that the certificate does not name.
        let pem = tls.given_leaf().map_or_else(|| tls.trust().pem, |(pem, _)| pem);
        let signature = self.issuer()?.sign_certificates(&pem, nonce);
        Some(SignedCertificates { pem, signature })
    }

    fn issuer(&self) -> Option<Issuer> {
        if self.cluster.was_removed() {
            return None;
        }
        Some(Issuer::new(&self.cluster.token().ok()?.secret))
    }

    async fn other_servers(&self, workers: &Workers) -> Vec<Server> {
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
        let mut others = self.others.lock();
        for (_, server) in answers.answered {
            others.entry(server.id.clone()).and_modify(|(known, _)| *known = server);
        }
        others.values().map(|(server, _)| server.clone()).collect()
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
        let in_cluster = self.cluster.members_for_guests().into_iter().next();
        let in_cluster = in_cluster.and_then(|own| own.addresses.into_iter().next());
        let advertised = advertised_url(&self.listeners, &self.names, in_cluster.as_deref());
        Server { id: self.jobs.workers().own.id, urls, authority, zone: self.zone.clone(), advertised }
    }
}

/// Scheme, host and port of `http.public_url`, or else the first name with a public certificate.
fn public_url(settings: &Settings) -> Option<String> {
    let Some(url) = &settings.http.public_url else {
        return settings.tls.domains.first().map(|name| format!("https://{name}"));
    };
    let url: Uri = url.parse().ok()?;
    Some(format!("{}://{}", url.scheme_str()?, url.authority()?))
}

/// Where other machines most likely reach a node: by a declared name, or else at a listener. `in_cluster` is its address
/// for the other members.
fn advertised_url(listeners: &[String], names: &[String], in_cluster: Option<&str>) -> Option<String> {
    let listeners = listeners.iter().filter_map(|url| {
        let (scheme, address) = url.split_once("://")?;
        Some((scheme, address.rsplit_once(':')?))
    });
    let (scheme, (host, port)) =
        listeners.min_by_key(|(_, (host, _))| matches!(*host, "127.0.0.1" | "[::1]"))?;
    let host = match names.iter().find(|name| !name.starts_with('*')) {
        Some(name) => in_url(name),
        None if matches!(host, "0.0.0.0" | "[::]") => in_cluster?.rsplit_once(':')?.0.to_owned(),
        None => host.to_owned(),
    };
    Some(format!("{scheme}://{host}:{port}"))
}

/// The addresses in a token: this server by the name in its given certificate and by its `own` address, and other
/// servers. None of them gives up TLS if `own` has it.
fn token_urls(own: String, certified: &[String], others: Vec<Server>) -> Vec<String> {
    let Ok(parts) = own.parse::<Uri>() else { return vec![own] };
    let scheme = format!("{}://", parts.scheme_str().unwrap_or_default());
    let mut urls = Vec::new();
    let is_host_name =
        |name: &&String| name.contains('.') && !name.starts_with('*') && name.parse::<IpAddr>().is_err();
    if scheme == "https://"
        && !matches!(parts.host(), Some("127.0.0.1" | "[::1]" | "localhost"))
        && let (Some(name), Some(port)) = (certified.iter().find(is_host_name), parts.port_u16())
    {
        urls.push(format!("https://{name}:{port}"));
    }
    let others = others.into_iter().filter_map(|server| server.advertised);
    for url in
        [own].into_iter().chain(others.filter(|url| url.starts_with(&scheme)).take(OTHERS_IN_TOKEN_MAX))
    {
        if !urls.contains(&url) {
            urls.push(url);
        }
    }
    urls
}

/// A host name or address as a URL has it.
fn in_url(name: &str) -> String {
    if name.contains(':') { format!("[{name}]") } else { name.to_owned() }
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
            let url = format!("{scheme}://{}:{}", in_url(name), address.port());
            urls.extend((!urls.contains(&url)).then_some(url));
        }
    }
    urls
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn agents_get_an_address_that_other_machines_reach() {
        let url = |listeners, names| advertised_url(&list(listeners), &list(names), Some("a.lan:5001"));
        assert_eq!(url("unix:/a http://127.0.0.1:1 https://0.0.0.0:5000", "").unwrap(), "https://a.lan:5000");
        assert_eq!(url("https://192.0.2.1:5000", "").unwrap(), "https://192.0.2.1:5000");
        assert_eq!(url("http://127.0.0.1:1 http://[::]:5000", "*.lan r.lan").unwrap(), "http://r.lan:5000");
        assert_eq!(url("unix:/a", ""), None);
    }

    #[test]
    fn a_token_names_the_certified_host_and_other_servers_with_tls() {
        let others = list("http://b.lan:5000 https://c.lan:5000 https://d.lan:5000 https://e.lan:5000");
        let others = others.into_iter().map(|url| Server { advertised: Some(url), ..Server::default() });
        let certified = list("*.lan 10.0.0.9 registry.lan");
        assert_eq!(
            token_urls("https://10.0.0.1:5443".to_owned(), &certified, others.collect()),
            list("https://registry.lan:5443 https://10.0.0.1:5443 https://c.lan:5000 https://d.lan:5000")
        );
    }

    #[test]
    fn a_listener_on_all_addresses_has_those_of_the_machine() {
        let listeners = list("https://0.0.0.0:5000 https://[::]:5000 unix:/run/a http://127.0.0.1:80");
        let found = urls(&listeners, &list("a.lan"), &list("10.0.0.1 127.0.0.1 ::1 fd00::1 localhost"));
        assert_eq!(
            found,
            list("https://a.lan:5000 https://10.0.0.1:5000 https://[fd00::1]:5000 http://127.0.0.1:80")
        );
    }
}
