//! Lists the manifests or blobs that other members store in a repository, so that the whole repository can be deleted
//! or copied.

use std::collections::BTreeSet;

use dockless_meta::NodeId;
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, RepositoryName};
use dockless_peers::wire::Names;
use dockless_peers::{LOOKUP_ANSWER_MAX, PeerError};
use dockless_registry::NamesError;
use futures_util::future::join_all;

use super::NameResolver;

/// How much of a member's list is read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pages {
    First,
    All,
}

impl NameResolver {
    /// See [`dockless_registry::Names::stored_elsewhere`].
    pub(crate) async fn stored_elsewhere(
        &self,
        repository: &RepositoryName,
        kind: ReferenceKind,
    ) -> Result<Vec<Digest>, NamesError> {
        let path = match kind {
            ReferenceKind::Manifest => format!("/peer/v1/manifests?repository={repository}&all"),
            ReferenceKind::Blob => format!("/peer/v1/linked?repository={repository}"),
        };
        self.list_at_members(repository, &path, Pages::First).await
    }

    /// See [`dockless_registry::Names::manifests_elsewhere`].
    pub(crate) async fn manifests_elsewhere(
        &self,
        repository: &RepositoryName,
    ) -> Result<Vec<Digest>, NamesError> {
        self.list_at_members(repository, &format!("/peer/v1/manifests?repository={repository}"), Pages::All)
            .await
    }

    /// Reads the digests that one member lists at `path`.
    async fn list_at(&self, member: &NodeId, path: &str, pages: Pages) -> Result<Vec<Digest>, PeerError> {
        let mut found = Vec::new();
        let mut target = path.to_owned();
        while let Some(page) = self.peers.client.json::<Names>(member, &target, LOOKUP_ANSWER_MAX).await? {
            found.extend(page.names.iter().filter_map(|name| Digest::parse(name).ok()));
            match page.next.and_then(|next| Digest::parse(&next).ok()) {
                Some(next) if pages == Pages::All => target = format!("{path}&after={next}"),
                _ => break,
            }
        }
        Ok(found)
    }

    /// Combines the lists of several members. Fails if the repository has replica holders (members chosen to store it),
    /// none of them answers, and this node has no replica either.
    async fn list_at_members(
        &self,
        repository: &RepositoryName,
        path: &str,
        pages: Pages,
    ) -> Result<Vec<Digest>, NamesError> {
        let replica_holders = self.locator.replica_holders(repository).await;
        let mut members = self.members_around(repository).await;
        let silent = self.peers.statuses.silent();
        members.retain(|member| {
            !silent.contains(&member.node) && !self.peers.sharing.excludes(member, repository)
        });
        let asking: Vec<_> = members.iter().map(|member| self.list_at(&member.node, path, pages)).collect();
        let mut found = BTreeSet::new();
        let mut has_replica = self.locator.has_replica(repository);
        for (member, answer) in members.iter().zip(join_all(asking).await) {
            if let Ok(digests) = answer {
                has_replica |= replica_holders.contains(&member.node);
                found.extend(digests);
            }
        }
        // One replica is enough, because deletions reach the other replica holders like any other change.
        if has_replica || replica_holders.is_empty() {
            Ok(found.into_iter().collect())
        } else {
            Err(NamesError::ListersUnreachable)
        }
    }
}
