//! Asks the other members which blobs and manifests their unfinished pushes rely on, so that an immediate garbage
//! collection (`gc --now`) does not remove them.

use std::collections::HashSet;
use std::time::Duration;

use dockless_oci::{Digest, RepositoryName};
use futures_util::FutureExt as _;
use futures_util::future::join_all;

use crate::member_error::MemberError;
use crate::message::{Answer, Request};
use crate::protection::Protection;

/// How long a member may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(5);

type Content = (RepositoryName, Digest);

impl Protection {
    /// Returns the items of `content` that pushes on other members rely on. See
    /// [`Membership::wanted_elsewhere`](dockless_registry::Membership::wanted_elsewhere).
    ///
    /// Skips the members in `absent`, because otherwise nobody could free a full disk. A member that does not answer is
    /// added to `absent`.
    pub(crate) async fn wanted_elsewhere(
        &self,
        content: Vec<Content>,
        absent: &mut HashSet<u64>,
    ) -> HashSet<Content> {
        let request = Request::Wanted { content };
        let mut others = self.member.others();
        others.retain(|id, _| !absent.contains(id));
        let asking: Vec<_> = others
            .values()
            .map(|node| self.member.peers.ask(node, &request, &[], ANSWER_MAX).boxed())
            .collect();
        let answers = join_all(asking).await;
        let mut wanted = HashSet::new();
        for ((id, node), answer) in others.iter().zip(answers) {
            if let Ok(Answer::Wanted(content)) = answer {
                wanted.extend(content);
            } else {
                tracing::warn!(
                    node = node.name,
                    "a member does not say what its pushes rely on; collecting without it"
                );
                absent.insert(*id);
            }
        }
        wanted
    }

    /// Answers [`Request::Wanted`].
    pub(crate) async fn wanted_here(&self, content: Vec<Content>) -> Result<Vec<Content>, MemberError> {
        let registry = &self.member.content.get().ok_or(MemberError::STARTING)?.registry;
        Ok(registry.collector().wanted_here(content).await?)
    }
}
