//! Tokens for docker on the node's own machine, without `dockless trust`.
//!
//! docker accepts any certificate of a registry on loopback, but BuildKit, and before 29.5 the containerd image store,
//! fetch tokens with a client that knows only the system's authorities. So they are sent to plain HTTP, as long as
//! the password stays on the machine. Other clients are not: some refuse a step from HTTPS down to HTTP.

use std::net::IpAddr;

use dockless_common::auth::challenge::TOKEN_PATH;
use dockless_common::connection::proxy::{RequestOrigin, is_forwarded};
use dockless_common::connection::{Connection, Peer, Scheme};
use dockless_common::reply;
use http::request::Parts;
use http::{Uri, header};

/// The beginnings of their `User-Agent`.
const CLIENTS: [&str; 2] = ["docker/", "buildkit/"];

/// Where the client fetches its token, if that is not where it has sent the request.
pub(super) fn token_origin(parts: &Parts, origin: &RequestOrigin) -> Option<RequestOrigin> {
    let agent = parts.headers.get(header::USER_AGENT)?.to_str().ok()?;
    let is_docker = CLIENTS.iter().any(|client| agent.starts_with(client));
    if origin.scheme == Scheme::Http || !is_docker || !stays_on_machine(parts, origin) {
        return None;
    }
    let host = origin.host.as_deref()?;
    // Both schemes share the port, also if it is the default of HTTPS.
    let has_port = host.rsplit_once(':').is_some_and(|(_, port)| !port.ends_with(']'));
    let host = if has_port { host.to_owned() } else { format!("{host}:443") };
    Some(RequestOrigin { scheme: Scheme::Http, host: Some(host), ..origin.clone() })
}

/// Whether a request follows [`token_origin`]. It is answered also by a listener that otherwise demands TLS.
pub(super) fn is_token_request(parts: &Parts, connection: &Connection, origin: &RequestOrigin) -> bool {
    parts.uri.path() == TOKEN_PATH
        && matches!(connection.peer, Peer::Tcp(_))
        && stays_on_machine(parts, origin)
}

/// Whether the client is on loopback, and has named a loopback address. A proxy may be there without its client.
fn stays_on_machine(parts: &Parts, origin: &RequestOrigin) -> bool {
    origin.client.is_some_and(|client| client.is_loopback())
        && !is_forwarded(&parts.headers)
        && !parts.headers.contains_key(reply::AGENT)
        && origin.host.as_deref().is_some_and(names_loopback)
}

fn names_loopback(host: &str) -> bool {
    let Ok(address) = host.parse::<Uri>() else { return false };
    let name = address.host().unwrap_or_default().trim_matches(['[', ']']);
    name == "localhost" || name.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}
