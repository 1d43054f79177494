//! Requests to an agent, and those of agents to their cluster.

use std::sync::Arc;
use std::time::Duration;

use dockless_agent::Agent;
use dockless_common::auth::challenge::{self, TOKEN_PATH};
use dockless_common::auth::credentials::credentials;
use dockless_common::connection::proxy::RequestOrigin;
use dockless_common::connection::{Connection, Peer};
use dockless_common::error::ApiError;
use dockless_common::probe::{Audience, Probe};
use dockless_common::query::Query;
use dockless_common::reply;
use dockless_common::swarm::SwarmAnswer;
use dockless_oci::endpoint::Endpoint;
use dockless_registry::Error;
use dockless_registry::access::{Caller, Credentials, Namespace};
use dockless_rest::agents::SERVER_HEADER;
use dockless_runtime::Clock;
use dockless_v2 as v2;
use http::request::Parts;
use http::{HeaderName, HeaderValue, StatusCode, Version, header};
use parking_lot::Mutex;

use super::{Answer, Handler, Incoming, head, loopback};

/// For how long the registry's answer holds as to whether it needs logins.
const LOGINS_CHECKED_EVERY: Duration = Duration::from_secs(5);

/// The role of a node that is an agent.
pub(super) struct AgentRole {
    pub(super) agent: Arc<Agent>,
    is_local_only: bool,
    /// Whether the registry had no logins at its last answer, and when it was last asked.
    openness: Mutex<(bool, Option<Duration>)>,
}

impl AgentRole {
    /// Whether its swarm or cluster has no logins. In an outage, the last answer holds.
    pub(super) async fn is_in_front_of_open_registry(&self, clock: &dyn Clock) -> bool {
        // Such an agent refuses other machines itself.
        if self.is_local_only {
            return false;
        }
        let (was_open, asked_at) = *self.openness.lock();
        if asked_at.is_some_and(|at| clock.monotonic() < at + LOGINS_CHECKED_EVERY) {
            return was_open;
        }
        let answer = self.agent.has_open_cluster().await;
        let mut openness = self.openness.lock();
        if let Some(is_open) = answer {
            *openness = (is_open, Some(clock.monotonic()));
        }
        openness.0
    }
}

impl dockless_admin::AgentState for AgentRole {
    fn needs_login(&self) -> dockless_runtime::BoxFuture<'_, bool> {
        self.agent.needs_login()
    }

    fn received(&self) -> dockless_rest::node::ReceivedBytes {
        self.agent.registries().received()
    }
}

impl Handler {
    /// Lets `agent` answer all clients, once. With `is_local_only`, other machines get only health and metrics.
    pub fn set_agent(&self, agent: Arc<Agent>, is_local_only: bool) {
        self.agent.get_or_init(|| AgentRole { agent, is_local_only, openness: Mutex::default() });
    }

    /// The role, if a request is one for the agent.
    pub(super) fn agent_for(&self, path: &str, connection: &Connection) -> Option<&AgentRole> {
        self.agent.get().filter(|_| !connection.admin && !["/healthz", "/readyz", "/metrics"].contains(&path))
    }

    pub(super) async fn pass_to_agent(
        &self,
        role: &AgentRole,
        path: &str,
        query: Query,
        request: Incoming<'_>,
    ) -> Answer {
        let Incoming { parts, body, connection, origin, record } = request;
        let is_remote = matches!(connection.peer, Peer::Tcp(peer) if !peer.ip().to_canonical().is_loopback());
        if role.is_local_only && is_remote {
            return Err(
                Error::Denied("this agent serves only its own machine, at 127.0.0.1".to_owned()).into()
            );
        }
        if let Ok(endpoint) = v2::endpoint(path) {
            record.route = v2::route(&endpoint);
            if let Some(probe) = endpoint.repository().and_then(Probe::named)
                && probe.audience == Audience::Everybody
            {
                return Box::pin(self.answer_probe(probe, &endpoint, parts, origin)).await;
            }
        }
        let namespace = query.get("ns").and_then(head::namespace);
        let mut call = self.call(query, parts, Caller::reader(), origin, body);
        let public_url = if connection.admin { None } else { self.settings.public_url.as_deref() };
        call.realm =
            challenge::realm(public_url, loopback::token_origin(parts, origin).as_ref().unwrap_or(origin));
        let is_for_member = self.facts.is_guest && !is_registry_api(path);
        let answered = if is_for_member {
            // Commands use another prefix for the same operations.
            let target = parts.uri.path_and_query().map_or("/", |target| target.as_str());
            let target = match target.strip_prefix("/admin/v1/") {
                Some(rest) if connection.admin => format!("/api/v1/{rest}").parse().unwrap_or_default(),
                _ => parts.uri.clone(),
            };
            Box::pin(role.agent.pass_to_member(&mut call, &target, origin)).await
        } else {
            role.agent.answer(&mut call, &parts.uri, path).await
        };
        let mut response = answered.unwrap_or_else(ApiError::into_response);
        // The client may still be sending a body that the cluster has refused.
        let has_large_body = !(is_for_member && connection.admin) && call.body.received() > 0;
        if !response.status().is_success() && has_large_body && parts.version < Version::HTTP_2 {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            if let Some(activity) = &connection.activity {
                activity.ask_linger();
            }
        }
        if let Some(namespace) = namespace {
            response.headers_mut().insert(reply::OCI_NAMESPACE, namespace);
        }
        Ok(response)
    }

    /// Refuses the requests of agents on a node that was removed from their cluster, so that they ask another server.
    pub(super) fn check_not_removed(&self, parts: &Parts, query: &Query) -> Result<(), ApiError> {
        let is_of_agent = parts.headers.contains_key(reply::AGENT) || query.get("ns") == Some("cluster");
        if is_of_agent && self.swarm.as_ref().is_some_and(|swarm| swarm.api.was_removed()) {
            let why = "this server was removed from its cluster: name the others in `agent.servers`, or let the agent \
                       join again";
            return Err(Error::Unavailable(why.to_owned()).into());
        }
        Ok(())
    }

    /// Tells an agent the servers of its cluster, and everybody the id of this one.
    pub(super) async fn list_servers(&self, request: Incoming<'_>) -> Answer {
        request.record.route = "health";
        let swarm = self.swarm.as_ref().ok_or_else(ApiError::no_such_endpoint)?;
        let token = match credentials(&request.parts.headers) {
            Ok(Credentials::Bearer(token)) => Some(token),
            _ => None,
        };
        let (id, SwarmAnswer::Json(status, body)) = swarm.api.list_servers(token.as_deref()).await else {
            return Err(ApiError::no_such_endpoint());
        };
        let mut response = reply::json(status, body);
        reply::set(response.headers_mut(), HeaderName::from_static(SERVER_HEADER), &id);
        Ok(response)
    }

    /// Tells everybody the certificates of this server, with the signature of its cluster.
    pub(super) fn sign_certificates(&self, query: &Query, request: Incoming<'_>) -> Answer {
        request.record.route = "health";
        let nonce = query.get("nonce").unwrap_or_default();
        let signed = self.swarm.as_ref().and_then(|swarm| swarm.api.sign_certificates(nonce));
        let body = serde_json::to_vec(&signed.ok_or_else(ApiError::no_such_endpoint)?);
        Ok(reply::json(StatusCode::OK, body.map_err(|error| ApiError::internal(&error.to_string()))?))
    }

    /// Whether an agent of this node asks for images on its own behalf. It may only pull them, and no bucket or volume.
    pub(super) fn is_from_agent(&self, parts: &Parts, endpoint: &Endpoint) -> bool {
        if !self.access.required() {
            return false;
        }
        let Some(swarm) = &self.swarm else { return false };
        matches!(credentials(&parts.headers), Ok(Credentials::Bearer(token)) if swarm.api.is_agent(&token))
            && endpoint.repository().is_some_and(|name| !Namespace::holds_data(name.as_str()))
    }

    /// As [`Handler::realm`]. An agent puts its own address in front of the path.
    pub(super) fn realm_for(&self, parts: &Parts, origin: &RequestOrigin) -> String {
        if parts.headers.contains_key(reply::AGENT) && self.access.token_realm().is_none() {
            return TOKEN_PATH.to_owned();
        }
        self.realm(loopback::token_origin(parts, origin).as_ref().unwrap_or(origin))
    }
}

/// Whether a path is one of the API for images, with its tokens and signatures.
pub(super) fn is_registry_api(path: &str) -> bool {
    ["/v2", "/token"].contains(&path) || ["/v2/", "/extensions/"].iter().any(|start| path.starts_with(start))
}
