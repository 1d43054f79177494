//! Where a blob or manifest is: repositories and nodes.

use dockless_common::error::ApiError;
use dockless_meta::View;
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, ErrorCode, RepositoryName};
use dockless_registry::Error;
use dockless_rest::images::DigestDetails;
use dockless_rest::operations as op;
use http::StatusCode;

use super::{Node, nodes};

/// The most repositories in the answer.
const REPOSITORIES_MAX: usize = 200;

/// `GET digests/<digest>`
pub(super) async fn details(node: &Node<'_>, digest: &Digest) -> Result<DigestDetails, ApiError> {
    let found = find(&node.registry.stored().view()?, digest).map_err(Error::from)?;
    let Some((kind, size, repositories)) = found else {
        let message = "no repository on this node has this digest; `dockless swarm lookup` asks the other nodes of a swarm";
        let code = ErrorCode::BlobUnknown;
        return Err(ApiError::about(StatusCode::NOT_FOUND, code, message, digest.as_str()));
    };
    let providers = match nodes::get(node, op::LocateInCluster::at(digest)).await {
        None => nodes::get(node, op::LocateInSwarm::at(digest)).await,
        found => found,
    };
    let nodes = providers.map(|found| found.providers);
    Ok(DigestDetails { digest: digest.clone(), kind, size, repositories, nodes })
}

type Found = (ReferenceKind, u64, Vec<RepositoryName>);

fn find(view: &View, digest: &Digest) -> Result<Option<Found>, dockless_meta::LedgerError> {
    let holders = view.manifest_holders(digest, REPOSITORIES_MAX)?;
    if let Some(first) = holders.first()
        && let Some(manifest) = view.manifest_head(first, digest)?
    {
        return Ok(Some((ReferenceKind::Manifest, manifest.size, holders)));
    }
    let holders = view.blob_holders(digest, None, REPOSITORIES_MAX)?;
    let size = match holders.first() {
        Some(first) => view.blob(first, digest)?,
        None => None,
    };
    Ok(size.map(|size| (ReferenceKind::Blob, size, holders)))
}
