//! Decides whom a node serves while it has no logins.
//!
//! The node checks its addresses when it starts. This check covers what it cannot know then: a proxy in front of it,
//! settings that switch logins off later, and the registry behind a guest or an agent.

use dockless_common::connection::proxy::is_forwarded;
use dockless_common::connection::{Connection, Peer};
use dockless_common::error::ApiError;
use dockless_common::settings::OpenTo;
use dockless_oci::ErrorCode;
use http::request::Parts;
use http::{StatusCode, Uri, Version, header};

use super::Handler;

/// They show no content, and load balancers need them.
const PROBES: [&str; 2] = ["/healthz", "/readyz"];

const NO_LOGINS: &str = "this registry has no logins, so it serves neither other machines nor proxies, which includes \
                         all requests in HTTP/1.0: start it with `--accounts`, or with `--trusted-network` \
                         (`access.trusted_network`) if all clients that reach it may pull, push and delete";

const ONLY_V2: &str = "this registry has no logins, so it answers only /v2 through a proxy: turn logins on, or set \
                       DOCKLESS_ACCESS_TRUSTED_NETWORK=true if the proxy protects all paths";

/// Unless it is told otherwise, nginx adds no header, but speaks HTTP/1.0.
fn is_from_proxy(parts: &Parts) -> bool {
    is_forwarded(&parts.headers) || parts.version == Version::HTTP_10
}

/// Whether a request has come from another machine, or through a proxy.
pub(super) fn is_from_outside(parts: &Parts, connection: &Connection) -> bool {
    match connection.peer {
        _ if connection.admin => false,
        Peer::Tcp(peer) => !peer.ip().to_canonical().is_loopback() || is_from_proxy(parts),
        Peer::Unix => is_from_proxy(parts),
        Peer::Member(_) | Peer::Guest(_) => true,
    }
}

impl Handler {
    /// Refuses a request that only a missing login would let in. `has_prefix`: whether its path had the configured prefix.
    pub(super) async fn admit(
        &self,
        parts: &mut Parts,
        connection: &Connection,
        has_prefix: bool,
    ) -> Result<(), ApiError> {
        // Members and guests have shown a token.
        let has_token = matches!(connection.peer, Peer::Member(_) | Peer::Guest(_));
        if self.settings.open_to == OpenTo::Network || has_token || connection.admin || connection.debug {
            return Ok(());
        }
        let is_registry_port = connection.objects.is_none();
        if is_registry_port && PROBES.contains(&parts.uri.path()) {
            return Ok(());
        }
        if self.settings.open_to == OpenTo::ClientsOfDistribution
            && is_registry_port
            && self.agent.get().is_none()
        {
            return if self.access.required() {
                Ok(())
            } else {
                self.admit_as_distribution(parts, has_prefix)
            };
        }
        if !is_from_outside(parts, connection) {
            return Ok(());
        }
        let is_open = match self.agent.get() {
            // Its own metrics name no repository.
            Some(_) if parts.uri.path() == "/metrics" => false,
            Some(role) => role.is_in_front_of_open_registry(&*self.runtime.clock).await,
            None => !self.access.required(),
        };
        if is_open { Err(ApiError::new(StatusCode::FORBIDDEN, ErrorCode::Denied, NO_LOGINS)) } else { Ok(()) }
    }

    fn admit_as_distribution(&self, parts: &mut Parts, has_prefix: bool) -> Result<(), ApiError> {
        if !is_from_proxy(parts) {
            return Ok(());
        }
        let path = parts.uri.path();
        let is_where_it_was = has_prefix || self.settings.prefix.is_none();
        if is_where_it_was && (path == "/v2" || path.starts_with("/v2/")) {
            return Ok(());
        }
        if path != "/" || !parts.method.is_safe() {
            return Err(ApiError::new(StatusCode::NOT_FOUND, ErrorCode::Unsupported, ONLY_V2));
        }
        // Without these, the root has the node's health instead of the console.
        parts.uri = Uri::from_static("/");
        parts.headers.remove(header::ACCEPT);
        Ok(())
    }
}
