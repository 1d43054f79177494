//! Lists the manifests or blobs that other members store in a repository, so that the whole repository can be deleted
//! or copied.

use std::collections::BTreeSet;

use dockless_meta::NodeId;
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, RepositoryName};
use dockless_peers::PeerError;
use dockless_peers::calls::{self, Outgoing};
use dockless_peers::wire::Names;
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
        let request = match kind {
            ReferenceKind::Manifest => calls::ListManifests::request(repository).flag("all"),
            ReferenceKind::Blob => calls::ListBlobs::request(repository),
        };
        self.list_at_members(repository, &request, Pages::First).await
    }

    /// See [`dockless_registry::Names::manifests_elsewhere`].
    pub(crate) async fn manifests_elsewhere(
        &self,
        repository: &RepositoryName,
    ) -> Result<Vec<Digest>, NamesError> {
        self.list_at_members(repository, &calls::ListManifests::request(repository), Pages::All).await
    }

    /// Reads the digests that one member lists for `request`.
    async fn list_at(
        &self,
        member: &NodeId,
        request: &Outgoing<Names>,
        pages: Pages,
    ) -> Result<Vec<Digest>, PeerError> {
        let mut found = Vec::new();
        let mut asked = request.clone();
        while let Some(page) = self.peers.client.json(member, asked).await? {
            found.extend(page.names.iter().filter_map(|name| Digest::parse(name).ok()));
            match page.next.and_then(|next| Digest::parse(&next).ok()) {
                Some(next) if pages == Pages::All => asked = request.clone().with("after", next),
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
        request: &Outgoing<Names>,
        pages: Pages,
    ) -> Result<Vec<Digest>, NamesError> {
        let replica_holders = self.locator.replica_holders(repository).await;
        let mut members = self.members_around(repository).await;
        let silent = self.peers.statuses.silent();
        members.retain(|member| {
            !silent.contains(&member.node) && !self.peers.sharing.excludes(member, repository)
        });
        let asking: Vec<_> =
            members.iter().map(|member| self.list_at(&member.node, request, pages)).collect();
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
