//! Finds out which nodes of the cluster have a blob or manifest.

use dockless_oci::Digest;
use dockless_rest::nodes::Provider;
use dockless_runtime::BoxFuture;
use futures_util::future::join_all;

use crate::cluster::{Cluster, ClusterError};
use crate::copies::BlobCopies;
use crate::entry::Node;
use crate::message::{Answer, Request};

/// How long a node may take to answer.
const ANSWER_MAX: std::time::Duration = std::time::Duration::from_secs(2);

impl Cluster {
    /// The nodes that have a blob or manifest now. A node that does not answer is left out.
    ///
    /// # Errors
    /// [`ClusterError::Alone`], or the registry's metadata cannot be read.
    pub fn providers<'a>(&'a self, digest: &'a Digest) -> BoxFuture<'a, Result<Vec<Provider>, ClusterError>> {
        Box::pin(async move {
            let member = self.member().ok_or(ClusterError::Alone)?;
            let manifest_repositories = member.replica.view().manifest_holders(digest, 1)?;
            let nodes = member.members().nodes;
            let asking = nodes.iter().map(async |(id, node)| {
                let is_blob = manifest_repositories.is_empty();
                let has_content = if is_blob {
                    member.copies.has_blob(node, digest).await
                } else {
                    // All nodes have the same manifests, so it is enough that the node answers.
                    member.status_of(node).await.is_some()
                };
                has_content.then(|| Provider::Node {
                    id: id.to_string(),
                    name: node.name.clone(),
                    own: *id == member.id,
                })
            });
            Ok(join_all(asking).await.into_iter().flatten().collect())
        })
    }
}

impl BlobCopies {
    async fn has_blob(&self, node: &Node, digest: &Digest) -> bool {
        if node.key == self.member.node.key {
            let Some(content) = self.member.content.get() else { return false };
            return matches!(content.blobs.open(digest).await, Ok(Some(_)));
        }
        // Read from beyond the end of any blob, so that the node sends only the size.
        let request = Request::Read { digest: digest.clone(), offset: u64::MAX };
        let answer = self.member.peers.ask(node, &request, &[], ANSWER_MAX).await;
        matches!(answer, Ok(Answer::Blob { size: Some(_) }))
    }
}
