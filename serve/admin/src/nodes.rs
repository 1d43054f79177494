//! The operator's requests about the swarm and the cluster.

use dockless_common::body::request::RequestBody;
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_common::reply;
use dockless_common::swarm::{Group, SwarmAnswer, SwarmParts, SwarmRequest};
use http::{Method, Response, header};

/// Answers the operator's request about the swarm or the cluster.
pub(super) async fn administer(
    swarm: Option<&SwarmParts>,
    group: Group,
    (method, path): (&Method, &str),
    query: &Query,
    body: &mut RequestBody,
) -> Result<Response<ResponseBody>, ApiError> {
    let swarm = swarm.ok_or_else(ApiError::no_such_endpoint)?;
    let request = SwarmRequest::read(method, path, query, body).await?;
    match swarm.administer(group, request).await {
        SwarmAnswer::Json(status, body) => {
            let mut response = reply::json(status, body);
            reply::set(response.headers_mut(), header::CACHE_CONTROL, "no-store");
            Ok(response)
        }
        SwarmAnswer::Blob(..) => Err(ApiError::no_such_endpoint()),
    }
}
