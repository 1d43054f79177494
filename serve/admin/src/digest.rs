//! Where a blob or manifest is: repositories and nodes.

use dockless_common::error::ApiError;
use dockless_common::swarm::{Group, SwarmAnswer, SwarmParts, SwarmRequest};
use dockless_meta::View;
use dockless_oci::{Digest, ErrorCode, RepositoryName};
use dockless_registry::Error;
use http::{Method, StatusCode};
use serde::Serialize;
use serde_json::Value;

use super::Node;

/// The most repositories in the answer.
const REPOSITORIES_MAX: usize = 200;

/// What is known of a digest.
#[derive(Serialize)]
pub(super) struct Details {
    digest: Digest,
    kind: &'static str,
    size: u64,
    /// Those on this node, 200 at most.
    repositories: Vec<RepositoryName>,
    /// The nodes of the cluster or swarm that have it. Absent if the node is in neither.
    #[serde(skip_serializing_if = "Option::is_none")]
    nodes: Option<Value>,
}

/// `GET digests/<digest>`
pub(super) async fn details(node: &Node<'_>, digest: &Digest) -> Result<Details, ApiError> {
    let found = find(&node.registry.snapshot()?, digest).map_err(Error::from)?;
    let Some((kind, size, repositories)) = found else {
        let message =
            "no repository on this node has it; `dockless swarm lookup` asks the other nodes of a swarm";
        let code = ErrorCode::BlobUnknown;
        return Err(ApiError::about(StatusCode::NOT_FOUND, code, message, digest.as_str()));
    };
    let nodes = match node.swarm {
        Some(swarm) => providers(swarm, digest).await,
        None => None,
    };
    Ok(Details { digest: digest.clone(), kind, size, repositories, nodes })
}

type Found = (&'static str, u64, Vec<RepositoryName>);

fn find(view: &View, digest: &Digest) -> Result<Option<Found>, dockless_meta::LedgerError> {
    let holders = view.manifest_holders(digest, REPOSITORIES_MAX)?;
    if let Some(first) = holders.first()
        && let Some(manifest) = view.manifest_head(first, digest)?
    {
        return Ok(Some(("manifest", manifest.size, holders)));
    }
    let holders = view.blob_holders(digest, None, REPOSITORIES_MAX)?;
    let size = match holders.first() {
        Some(first) => view.blob(first, digest)?,
        None => None,
    };
    Ok(size.map(|size| ("blob", size, holders)))
}

/// The nodes of the cluster or swarm that have the content; `None` if this node is in neither.
async fn providers(swarm: &SwarmParts, digest: &Digest) -> Option<Value> {
    for group in [Group::Cluster, Group::Swarm] {
        let request = SwarmRequest {
            method: Method::GET,
            path: format!("providers/{digest}"),
            query: Vec::new(),
            body: bytes::Bytes::new(),
        };
        if let SwarmAnswer::Json(StatusCode::OK, body) = swarm.administer(group, request).await
            && let Ok(mut answer) = serde_json::from_slice::<Value>(&body)
        {
            return Some(answer["providers"].take());
        }
    }
    None
}
