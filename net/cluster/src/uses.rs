//! Tells the members of a cluster when each image was last used on other members. Retention rules need these times to
//! decide which images expire.
//!
//! Pulls are recorded in the ledger, the cluster's replicated metadata store. A member can also ask all other members
//! for their uses directly.

use std::time::Duration;

use dockless_oci::RepositoryName;
use dockless_registry::InternalRegistry;
use dockless_registry::gc::uses::{Uses, UsesUnavailable};

use crate::entry::Node;
use crate::member_error::MemberError;
use crate::message::{Answer, Request};
use crate::protection::Protection;

/// How long a member may take to list the uses in a large repository.
const ANSWER_MAX: Duration = Duration::from_secs(5);

impl Protection {
    /// Answers [`Request::Uses`].
    pub(crate) async fn uses(&self, repository: &RepositoryName) -> Result<Uses, MemberError> {
        let registry = self.attached_registry().ok_or(MemberError::STARTING)?;
        Ok(registry.retention().uses(repository).await?)
    }

    /// Asks one member for its uses in a repository, and merges them into the uses that this node knows.
    pub(crate) async fn gather_uses(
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
