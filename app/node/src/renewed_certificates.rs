//! How an agent learns certificates that are younger than its token, or that lack the address which it uses.
//!
//! It asks each server without trusting the connection, and sends no secret. An answer counts only with the signature
//! of the key in the token, which no agent has the private half of.

use std::time::Duration;

use dockless_http::{Client, ClientOptions};
use dockless_meta::NodeId;
use dockless_oci::hex;
use dockless_rest::agents::{CERTIFICATES_PATH, SignedCertificates};
use dockless_runtime::{Runtime, timeout};
use dockless_transport::has_signed_certificates;
use dockless_upstream::Servers;
use futures_util::future::join_all;
use http::{HeaderMap, Method};

/// The time limit for a server.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// More than a certificate with its signature needs.
const BYTES_MAX: usize = 64 << 10;

/// Asks the servers of an agent for their certificates.
pub(super) struct RenewedCertificates {
    runtime: Runtime,
    issuer: NodeId,
    client: Client,
    /// The servers with TLS, each with the last certificate that it has proved.
    servers: Vec<(String, Option<String>)>,
}

impl RenewedCertificates {
    /// `None` if the token has no key of its cluster, or the proxy variables are invalid, which other clients report.
    /// Blocks.
    pub(super) fn open(runtime: &Runtime, settings: &dockless_config::Settings) -> Option<Self> {
        let issuer = settings.agent_issuer(&*runtime.disk)?.parse().ok()?;
        let builder = dockless_http::client(ClientOptions::default()).ok()?;
        let builder = builder.tls_backend_preconfigured(dockless_http::trusting_any().ok()?);
        let client = Client::new(builder.pool_max_idle_per_host(0), ANSWER_MAX, HeaderMap::new()).ok()?;
        let origins = settings.agent.servers.iter().filter_map(|server| Servers::origin(server));
        let servers = origins.filter(|origin| origin.starts_with("https:")).map(|origin| (origin, None));
        Some(Self { runtime: runtime.clone(), issuer, client, servers: servers.collect() })
    }

    /// Asks all servers. One that does not answer keeps its certificate.
    pub(super) async fn refresh(&mut self) {
        let this = &*self;
        let asking = this
            .servers
            .iter()
            .map(|(origin, _)| timeout(&*this.runtime.clock, ANSWER_MAX, this.ask(origin)));
        let answers = join_all(asking).await;
        for ((_, known), answer) in self.servers.iter_mut().zip(answers) {
            if let Ok(Some(pem)) = answer {
                *known = Some(pem);
            }
        }
    }

    /// The certificates that the agent trusts: the `configured` ones, and those that the servers have proved.
    pub(super) fn added_to(&self, configured: Option<Vec<u8>>) -> Option<Vec<u8>> {
        let proved = self.servers.iter().filter_map(|(_, pem)| Some(pem.clone()?.into_bytes()));
        configured.into_iter().chain(proved).reduce(|all, more| [all, more].join(&b'\n'))
    }

    async fn ask(&self, origin: &str) -> Option<String> {
        let mut nonce = [0; 16];
        self.runtime.entropy.fill(&mut nonce);
        let nonce = hex::encode(&nonce);
        let request = self.client.request(Method::GET, format!("{origin}{CERTIFICATES_PATH}?nonce={nonce}"));
        let mut answer = self.client.send(request).await.ok()?;
        let mut body = Vec::new();
        while body.len() < BYTES_MAX
            && let Some(bytes) = answer.chunk().await.ok()?
        {
            body.extend_from_slice(&bytes);
        }
        let SignedCertificates { pem, signature } = serde_json::from_slice(&body).ok()?;
        has_signed_certificates(&self.issuer, &pem, &nonce, &signature).then_some(pem)
    }
}
