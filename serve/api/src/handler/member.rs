//! Requests of other members, on connections that the swarm or cluster has authenticated.
//!
//! Members read the repositories that are shared with them below `/v2/`, as clients do. Everything below `/peer/v1/` is
//! answered by the [`SwarmApi`](dockless_common::swarm::SwarmApi).

use dockless_common::call::{Call, Entrance};
use dockless_common::connection::{Connection, Peer};
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_common::reply;
use dockless_common::swarm::{SwarmAnswer, SwarmRequest};
use dockless_meta::NodeId;
use dockless_oci::ErrorCode;
use dockless_oci::endpoint::Endpoint;
use dockless_registry::access::{Access, Caller};
use dockless_runtime::Impact;
use dockless_v2 as v2;
use http::request::Parts;
use http::{Method, StatusCode};

use super::{Answer, Handler, Incoming};

impl Handler {
    /// Makes a client wait while the node may lack changes of its swarm's accounts, such as a revocation.
    pub(super) async fn await_accounts(
        &self,
        parts: &Parts,
        connection: &Connection,
    ) -> Result<(), ApiError> {
        let Some(swarm) = self.swarm.as_ref().filter(|swarm| !swarm.api.is_caught_up()) else {
            return Ok(());
        };
        let path = parts.uri.path();
        let is_of_node = connection.objects.is_none()
            && (["/healthz", "/metrics"].contains(&path)
                || (connection.admin && path.starts_with("/admin/v1/swarm")));
        if is_of_node || matches!(connection.peer, Peer::Member(_)) {
            return Ok(());
        }
        let is_listed = || swarm.api.problems().iter().any(|problem| problem.kind.impact >= Impact::Pulls);
        match swarm.api.catch_up().await {
            Err(_) if connection.objects.is_none() && path == "/readyz" && is_listed() => Ok(()),
            // The operator must be able to repair the node.
            Err(error) if !connection.admin => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Answers a request of another member.
    pub(super) async fn answer_member(
        &self,
        member: &NodeId,
        path: &str,
        query: Query,
        request: Incoming<'_>,
    ) -> Answer {
        let Incoming { parts, body, record, .. } = request;
        record.route = "member";
        record.subject = format!("member {member:?}");
        let swarm = self.swarm.as_ref().ok_or_else(ApiError::no_such_endpoint)?;
        let endpoint = if let Some(path) = path.strip_prefix("/peer/v1/") {
            let asked = SwarmRequest::read(&parts.method, path, &query, body).await?;
            match swarm.api.answer(member, asked).await {
                SwarmAnswer::Json(status, body) => return Ok(reply::json(status, body)),
                SwarmAnswer::Blob(repository, digest) => {
                    Endpoint::Blob { repository, digest: digest.as_str().to_owned() }
                }
            }
        } else {
            let endpoint = v2::endpoint(path)?;
            let readable = endpoint.repository().is_some_and(|name| swarm.api.may_read(member, name));
            if parts.method != Method::GET && parts.method != Method::HEAD || !readable {
                let message = "this node does not share such a repository";
                return Err(ApiError::new(StatusCode::NOT_FOUND, ErrorCode::NameUnknown, message));
            }
            endpoint
        };
        let shared = endpoint.repository().ok_or_else(ApiError::no_such_endpoint)?.clone();
        let access = Access::anonymous();
        let mut call = Call {
            registry: swarm.registry.registry(),
            entrance: Entrance::Member { registry: &swarm.registry, shared },
            access: &access,
            runtime: &self.runtime,
            method: &parts.method,
            headers: &parts.headers,
            query,
            // Its permission for `shared` was checked above.
            caller: Caller::member(),
            address: None,
            wanted: Vec::new(),
            realm: String::new(),
            host: None,
            body,
        };
        v2::answer(&mut call, &endpoint).await
    }
}
