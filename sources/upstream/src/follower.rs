//! Keeps the servers of an agent those of its cluster: it learns new ones, and leaves removed ones.
//!
//! The configured addresses come first while they answer, because they may be those of a load balancer.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dockless_oci::Digest;
use dockless_rest::agents::{SERVER_HEADER, SERVERS_PATH, Server, ServerList};
use dockless_runtime::{Runtime, StateFile, timeout};
use futures_util::future::join_all;
use http::{HeaderValue, Method, StatusCode, header};
use reqwest::Url;
use serde::{Deserialize, Serialize};

use crate::error::{RequestError, UpstreamSetupError};
use crate::login::secret;
use crate::nearness::Reached;
use crate::servers::Servers;

/// The time limit for a server, which may ask the others first.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// The servers that are learned, and the addresses that are tried for each.
const SERVERS_MAX: usize = 16;
const URLS_MAX: usize = 8;

/// More than a list with its certificates needs.
const BYTES_MAX: usize = 1 << 20;

/// What a look at the servers has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Following {
    /// A server has answered.
    Yes,
    /// None has.
    Unanswered,
    /// The cluster does not accept the agent's token.
    Refused,
}

/// What the agent knows after a restart.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Learned {
    /// A hash of the token and the configured servers. With others, the rest is about another cluster.
    setup: String,
    /// By id, the address at which a server has answered.
    origins: BTreeMap<String, String>,
    /// By id, the certificates of the servers.
    authorities: BTreeMap<String, String>,
    /// The configured addresses of removed servers.
    left: BTreeSet<String>,
}

/// The response of one address.
struct Reply {
    /// `None` if no server has answered, but for instance a proxy.
    id: Option<String>,
    status: StatusCode,
    list: Option<Vec<Server>>,
}

/// Follows the cluster of an agent.
pub struct Follower {
    runtime: Runtime,
    servers: Arc<Servers>,
    configured: Vec<String>,
    login: HeaderValue,
    file: StateFile<Learned>,
    learned: Learned,
    saved: Learned,
    /// The configured certificates.
    ca: Option<Vec<u8>>,
    /// All that `servers` trusts.
    trusted: Option<Vec<u8>>,
}

impl Follower {
    /// `servers` were made from `addresses` and `ca`, and now get what `file` has from the last run.
    ///
    /// # Errors
    /// If the token cannot be sent.
    pub async fn open(
        runtime: Runtime,
        servers: Arc<Servers>,
        (addresses, ca): (&[String], Option<Vec<u8>>),
        token: &str,
        file: PathBuf,
    ) -> Result<Self, UpstreamSetupError> {
        let configured: Vec<String> =
            addresses.iter().filter_map(|address| Servers::origin(address)).collect();
        let login = secret(&format!("Bearer {token}")).ok_or(UpstreamSetupError::Token)?;
        let setup = Digest::sha256(format!("{token} {configured:?}").as_bytes()).hex().to_owned();
        let file = StateFile::<Learned>::json(file, BYTES_MAX);
        // Without the file, the next look learns the servers again.
        let stored = file.load_async(&runtime).await.ok().flatten();
        let learned =
            stored.filter(|stored| stored.setup == setup).unwrap_or(Learned { setup, ..Learned::default() });
        let (saved, trusted) = (learned.clone(), ca.clone());
        let mut follower = Self { runtime, servers, configured, login, file, learned, saved, ca, trusted };
        follower.trust_learned();
        follower.order(|_| true);
        Ok(follower)
    }

    /// Takes the present content of the configured certificates.
    ///
    /// # Errors
    /// If they are invalid. The previous ones stay in use.
    pub fn set_ca(&mut self, ca: Option<Vec<u8>>) -> Result<(), UpstreamSetupError> {
        if ca != self.ca {
            self.servers.trust(ca.as_deref())?;
            (self.trusted, self.ca) = (ca.clone(), ca);
            self.trust_learned();
        }
        Ok(())
    }

    /// The `Authorization` of the agent.
    #[must_use]
    pub fn login(&self) -> HeaderValue {
        self.login.clone()
    }

    /// Whether the last request to the servers has failed.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        self.servers.is_failing()
    }

    /// Asks all known servers for the list of the present ones.
    pub async fn look(&mut self) -> Following {
        let known: BTreeSet<String> =
            self.configured.iter().chain(self.learned.origins.values()).cloned().collect();
        let asked = join_all(known.iter().map(|origin| self.ask(origin, Some(&self.login)))).await;
        let (mut replies, mut failure) = (BTreeMap::new(), None);
        for (origin, reply) in known.into_iter().zip(asked) {
            match reply {
                Ok(reply) => {
                    failure = failure.or(Some(RequestError::Status(reply.status)));
                    replies.insert(origin, reply);
                }
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        // A removed server may have founded a cluster of its own.
        let overlap = |list: &&Vec<Server>| {
            (list.iter().filter(|server| self.learned.origins.contains_key(&server.id)).count(), list.len())
        };
        if let Some(list) = replies.values().filter_map(|reply| reply.list.as_ref()).max_by_key(overlap) {
            self.learn(&list[..list.len().min(SERVERS_MAX)], &replies).await;
            let preferred = self.preferred(list, &replies).await;
            self.order(|origin| preferred.contains(origin));
            self.save().await;
            self.servers.contact.reached();
            return Following::Yes;
        }
        replies
            .retain(|origin, reply| !reply.status.is_server_error() && !self.learned.left.contains(origin));
        if replies.is_empty() {
            failure.inspect(|why| self.servers.note_failure(why));
            return Following::Unanswered;
        }
        self.servers.contact.reached();
        let is_refusal = |reply: &Reply| reply.id.is_some() && reply.status == StatusCode::UNAUTHORIZED;
        if replies.values().any(is_refusal) { Following::Refused } else { Following::Yes }
    }

    /// The nearest of the addresses at which a member of the cluster has answered.
    async fn preferred(&self, list: &[Server], replies: &BTreeMap<String, Reply>) -> Vec<String> {
        let mut reached = Vec::new();
        for origin in BTreeSet::from_iter(self.configured.iter().chain(self.learned.origins.values())) {
            let id = match replies.get(origin) {
                Some(reply) if reply.list.is_some() => reply.id.as_ref(),
                _ => continue,
            };
            let server = list.iter().find(|server| Some(&server.id) == id);
            if !self.learned.left.contains(origin) {
                reached.push(Reached { origin, zone: server.map_or("", |server| &server.zone) });
            }
        }
        if reached.len() > 1 {
            // The list may have waited for other servers. A request without the token is refused at once.
            join_all(reached.iter().map(|server| self.measure(server.origin))).await;
        }
        self.servers.nearness.preferred(reached)
    }

    async fn measure(&self, origin: &str) {
        let sent_at = self.runtime.clock.monotonic();
        if self.ask(origin, None).await.is_ok() {
            self.servers
                .nearness
                .note_response(origin, self.runtime.clock.monotonic().saturating_sub(sent_at));
        }
    }

    async fn learn(&mut self, list: &[Server], replies: &BTreeMap<String, Reply>) {
        let is_listed = |id: &String| list.iter().any(|server| server.id == *id);
        let id_at = |origin: &String| replies.get(origin).and_then(|reply| reply.id.as_ref());
        for origin in &self.configured {
            let Some(id) = id_at(origin) else { continue };
            if list.is_empty() || is_listed(id) {
                self.learned.left.remove(origin);
            } else if self.learned.left.insert(origin.clone()) {
                tracing::info!(server = origin, "a server has left the cluster; this agent uses the others");
            }
        }
        self.learned
            .origins
            .retain(|id, origin| is_listed(id) && id_at(origin).is_none_or(|there| there == id));
        self.learned.authorities.retain(|id, _| is_listed(id));
        let authorities =
            list.iter().filter_map(|server| Some((server.id.clone(), server.authority.clone()?)));
        self.learned.authorities.extend(authorities);
        self.trust_learned();
        let is_reached = |server: &&Server| self.learned.origins.get(&server.id).and_then(id_at).is_some();
        let found =
            join_all(list.iter().filter(|server| !is_reached(server)).map(|server| self.find(server))).await;
        self.learned.origins.extend(found.into_iter().flatten());
    }

    /// The id of a server with the first address at which it answers. No token goes there before that is known.
    async fn find(&self, server: &Server) -> Option<(String, String)> {
        let origins = server.urls.iter().filter_map(|url| Servers::origin(url));
        let origins: Vec<_> =
            origins.filter(|origin| is_as_safe(origin, &self.configured)).take(URLS_MAX).collect();
        let replies = join_all(origins.iter().map(|origin| self.ask(origin, None))).await;
        let is_it = |reply: &Result<Reply, _>| {
            reply.as_ref().is_ok_and(|reply| reply.id.as_ref() == Some(&server.id))
        };
        Some((server.id.clone(), origins.into_iter().nth(replies.iter().position(is_it)?)?))
    }

    async fn ask(&self, origin: &str, login: Option<&HeaderValue>) -> Result<Reply, RequestError> {
        let client = self.servers.clients().pooled;
        let headers = login.map(|login| (header::AUTHORIZATION, login.clone())).into_iter().collect();
        let asking = async {
            let request = client.request(Method::GET, format!("{origin}{SERVERS_PATH}")).headers(headers);
            let mut answer = client.send(request).await?;
            let id = answer.headers().get(SERVER_HEADER).and_then(|id| id.to_str().ok()).map(str::to_owned);
            let (status, mut body) = (answer.status(), Vec::new());
            while body.len() < BYTES_MAX
                && let Some(bytes) = answer.chunk().await?
            {
                body.extend_from_slice(&bytes);
            }
            let list = serde_json::from_slice::<ServerList>(&body).ok().filter(|_| status == StatusCode::OK);
            Ok(Reply { id, status, list: list.map(|list| list.servers) })
        };
        timeout(&*self.runtime.clock, ANSWER_MAX, asking)
            .await
            .unwrap_or(Err(RequestError::Timeout(ANSWER_MAX)))
    }

    /// Gives `servers` the addresses in the order in which they are tried.
    fn order(&self, works: impl Fn(&String) -> bool) {
        let configured = self.configured.iter().filter(|origin| !self.learned.left.contains(*origin));
        let learned = self.learned.origins.values().filter(|origin| !self.configured.contains(origin));
        let (mut first, mut others): (Vec<_>, Vec<_>) = configured.cloned().partition(&works);
        if first.is_empty() {
            let (near, far): (Vec<_>, Vec<_>) = learned.cloned().partition(&works);
            if near.is_empty() {
                first = far;
            } else {
                first = near;
                others.splice(..0, far);
            }
        } else {
            others.splice(..0, learned.cloned());
        }
        self.servers.replace(first, others);
    }

    fn trust_learned(&mut self) {
        let learned: BTreeSet<&[u8]> = self.learned.authorities.values().map(String::as_bytes).collect();
        let all: Vec<&[u8]> = self.ca.as_deref().into_iter().chain(learned).collect();
        let all = Some(all.join(&b'\n')).filter(|all| !all.is_empty());
        if all != self.trusted {
            match self.servers.trust(all.as_deref()) {
                Ok(()) => self.trusted = all,
                Err(error) => tracing::warn!(%error, "cannot use the certificate that a server has sent"),
            }
        }
    }

    async fn save(&mut self) {
        if self.learned == self.saved {
            return;
        }
        match self.file.save_async(&self.runtime, &self.learned).await {
            Ok(()) => self.saved = self.learned.clone(),
            Err(error) => tracing::warn!(%error, "cannot remember the servers; retrying"),
        }
    }
}

/// Whether an address gives up neither TLS nor the other machine, unless a configured one does.
fn is_as_safe(origin: &str, configured: &[String]) -> bool {
    let is_plain = |origin: &str| origin.starts_with("http:");
    let is_local = |origin: &str| {
        let host =
            Url::parse(origin).ok().and_then(|url| Some(url.host_str()?.trim_matches(['[', ']']).to_owned()));
        host.is_some_and(|host| {
            host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
        })
    };
    configured
        .iter()
        .any(|known| (is_plain(known) || !is_plain(origin)) && is_local(known) == is_local(origin))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learned_address_is_as_safe_as_a_configured_one() {
        for (configured, learned, is_used) in [
            ("https://lb.lan", "https://10.0.0.2:5000", true),
            ("https://lb.lan", "http://10.0.0.2:5000", false),
            ("http://a.lan:5000", "https://b.lan:5000", true),
            ("http://a.lan:5000", "http://127.0.0.1:5000", false),
            ("http://127.0.0.1:5001", "http://[::1]:5002", true),
            ("http://localhost:5001", "http://10.0.0.2:5000", false),
        ] {
            assert_eq!(is_as_safe(learned, &[configured.to_owned()]), is_used, "{configured} {learned}");
        }
    }
}
