//! The operator's requests about the swarm and the cluster.

use dockless_common::body::request::RequestBody;
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_common::reply;
use dockless_common::swarm::{Group, SwarmAnswer, SwarmParts, SwarmRequest};
use http::{Method, Response, StatusCode, header};
use serde::de::DeserializeOwned;

use super::Node;

/// Answers the operator's request about the swarm or the cluster.
pub(super) async fn administer(
    swarm: Option<&SwarmParts>,
    group: Group,
    method: &Method,
    path: &str,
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

/// The response to `GET path` below `swarm/` or `cluster/`; `None` if the request is refused.
pub async fn get<T: DeserializeOwned>(node: &Node<'_>, group: Group, path: &str) -> Option<T> {
    let request = SwarmRequest {
        method: Method::GET,
        path: path.to_owned(),
        query: Vec::new(),
        body: bytes::Bytes::new(),
    };
    match node.swarm?.administer(group, request).await {
        SwarmAnswer::Json(StatusCode::OK, body) => serde_json::from_slice(&body).ok(),
        _ => None,
    }
}
