//! The operator's requests about the swarm and the cluster.

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_common::swarm::SwarmAnswer;
use dockless_common::telemetry::audit::Preview;
use dockless_rest::nodes::Merge;
use dockless_rest::operations::{Operation, Request, Typed};
use dockless_rest::route::Route;
use http::{Response, StatusCode, header};

use super::{BODY_BYTES_MAX, Node, page_or_all};

/// Passes a request to the swarm or the cluster.
pub(super) async fn administer(
    node: &Node<'_>,
    call: &mut Call<'_>,
    route: &Route,
) -> Result<Response<ResponseBody>, ApiError> {
    let swarm = node.swarm.ok_or_else(ApiError::no_such_endpoint)?;
    let body = call.body.collect(BODY_BYTES_MAX).await?;
    let is_preview = route.operation == Operation::MergeSwarm
        && super::parse_body::<Merge>(&body).is_ok_and(|merge| merge.plan.is_none());
    if let Some(audit) = node.audit.filter(|_| route.operation == Operation::LeaveSwarm) {
        audit.hand_over().await;
    }
    let mut route = route.clone();
    if route.operation == Operation::ListSwarmRepositories {
        let (n, after) = page_or_all(&call.query)?;
        route = route.with("n", n.to_string()).with("after", after.unwrap_or_default().to_owned());
    }
    match swarm.api.administer(&route, &body).await {
        SwarmAnswer::Json(status, body) => {
            let mut response = reply::json(status, body);
            reply::set(response.headers_mut(), header::CACHE_CONTROL, "no-store");
            Ok(Preview::mark(response, is_preview))
        }
        SwarmAnswer::Blob(..) => Err(ApiError::no_such_endpoint()),
    }
}

/// The response of the swarm or the cluster; `None` if the request is refused.
pub async fn get<O: Typed>(node: &Node<'_>, request: Request<O>) -> Option<O::Answer> {
    match node.swarm?.api.administer(&request.route(), &[]).await {
        SwarmAnswer::Json(StatusCode::OK, body) => serde_json::from_slice(&body).ok(),
        _ => None,
    }
}
