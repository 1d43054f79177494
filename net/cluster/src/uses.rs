//! Tells the members of a cluster when each image was last used on other members. Retention rules need these times to
//! decide which images expire.
//!
//! Pulls are recorded in the ledger, the cluster's replicated metadata store. A member can also ask all other members
//! for their uses directly.

use std::collections::HashSet;
use std::time::Duration;

use dockless_meta::{Command, Ledger as _};
use dockless_oci::RepositoryName;
use dockless_registry::InternalRegistry;
use dockless_registry::gc::uses::{UsePeers, Uses, UsesUnavailable};
use dockless_runtime::async_trait;
use futures_util::future::try_join_all;

use crate::cluster::Cluster;
use crate::entry::Node;
use crate::member_error::MemberError;
use crate::message::{Answer, Request};
use crate::protection::Protection;

/// How long a member may take to list the uses in a large repository.
const ANSWER_MAX: Duration = Duration::from_secs(5);

#[async_trait]
impl UsePeers for Cluster {
    async fn announce(&self, repository: &RepositoryName, uses: &Uses) {
        if !self.is_joined() {
            return;
        }
        let manifests =
            uses.manifests.iter().map(|(digest, _)| (repository.clone(), digest.clone())).collect();
        if let Err(error) = self.ledger().submit(Command::NotePulls { manifests }).await {
            tracing::debug!(%repository, %error, "cannot record a pull in the cluster; only this member knows of it");
        }
    }

    async fn gather(
        &self,
        repository: &RepositoryName,
        failed: &mut HashSet<String>,
    ) -> Result<(), UsesUnavailable> {
        let Some(member) = self.member() else { return Ok(()) };
        // `failed` names the members that did not answer an earlier call. Fail at once instead of waiting for them
        // again.
        if let Some(label) = failed.iter().next() {
            return Err(UsesUnavailable::never_reported(label.clone()));
        }
        let mut nodes = member.members().nodes;
        nodes.remove(&member.id);
        let asking: Vec<_> =
            nodes.iter().map(|(id, node)| member.protection.gather_uses(*id, node, repository)).collect();
        if let Err(error) = try_join_all(asking).await {
            failed.insert(error.member.clone());
            return Err(error);
        }
        Ok(())
    }
}

impl Protection {
    /// Answers [`Request::Uses`].
    pub(crate) async fn uses(&self, repository: &RepositoryName) -> Result<Uses, MemberError> {
        let registry = self.attached_registry().ok_or(MemberError::STARTING)?;
        Ok(registry.retention().uses(repository).await?)
    }

    /// Asks one member for its uses in a repository, and merges them into the uses that this node knows.
    async fn gather_uses(
        &self,
        id: u64,
        node: &Node,
        repository: &RepositoryName,
    ) -> Result<(), UsesUnavailable> {
        let request = Request::Uses { repository: repository.clone() };
        if let Ok(Answer::Uses(uses)) = self.member.peers.ask(node, &request, &[], ANSWER_MAX).await
            && let Some(registry) = self.attached_registry()
            && registry.retention().merge_uses(repository, uses).await.is_ok()
        {
            return Ok(());
        }
        Err(UsesUnavailable::never_reported(node.label(id)))
    }

    /// This node's registry; `None` while the node is starting.
    fn attached_registry(&self) -> Option<&InternalRegistry> {
        self.member.content.get().map(|content| &content.registry)
    }
}
