//! Announces deleted manifests and blobs to other members.
//!
//! A *tombstone* is the record of a deletion. The *holders* of a repository are the members that have it.

use std::sync::Arc;

use dockless_meta::{NameChange, NodeId};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_peers::{ChangesQuery, LOOKUP_ANSWER_MAX, PeerError, Response};
use dockless_peers::{calls, ledger};
use dockless_registry::Error;
use dockless_transport::Member;
use futures_util::future::join_all;
use http::StatusCode;
use tokio::sync::oneshot;

use super::NameResolver;

impl NameResolver {
    /// Announces the digests that this node has just deleted to the repository's holders and to the connected members.
    /// Returns when the responsive members have deleted the digests too.
    pub(crate) async fn announce_deletions(self: &Arc<Self>, repository: &RepositoryName) {
        let tombstones = self.take_tombstones(repository);
        if tombstones.is_empty() {
            return;
        }
        let resolver = self.clone();
        let repository = repository.clone();
        let (done, announced) = oneshot::channel();
        self.peers.spawn("announce a deletion", async move {
            // A member is silent if a request to it timed out and it has not been heard from since.
            let silent = resolver.peers.statuses.silent();
            let members = resolver.members_around(&repository).await;
            let (late, prompt): (Vec<_>, Vec<_>) =
                members.iter().partition(|member| silent.contains(&member.node));
            resolver.send_tombstones(&prompt, &repository, &tombstones).await;
            // Let the caller return now, so that it does not wait for the silent members. `done.send` fails only if the
            // caller has stopped waiting.
            let _ = done.send(());
            resolver.send_tombstones(&late, &repository, &tombstones).await;
        });
        // An error means that this node has left the swarm.
        let _ = announced.await;
    }

    /// Returns the tombstones of the digests that this node has just deleted from a repository. Also records that this
    /// node has finished changing the repository.
    fn take_tombstones(&self, repository: &RepositoryName) -> Vec<NameChange> {
        let Ok(view) = self.peers.registry.stored().view() else { return Vec::new() };
        let tombstone = |digest: &Digest| {
            let change = view.change(repository, &Reference::Digest(digest.clone())).ok()?;
            change.filter(|change| change.target.is_none())
        };
        // `asked` remembers the digests that this node said it was about to change. Take out those that now have a
        // tombstone.
        self.asked
            .ends_change(repository, |digest| tombstone(digest).is_some())
            .iter()
            .filter_map(tombstone)
            .collect()
    }

    /// Sends the tombstone of a blob to the members that have missed it, before the blob is searched for. Otherwise this
    /// node would copy a deleted blob from a member that has just returned, and the copy would outlast the deletion.
    pub(crate) async fn repeat_deletion(&self, repository: &RepositoryName, blob: &Digest) {
        let tombstone = |digest: &Digest| {
            let change =
                self.peers.registry.stored().latest_change(repository, &Reference::Digest(digest.clone()));
            change.ok()?.filter(|change| change.target.is_none())
        };
        let Some(deletion) = tombstone(blob) else { return };
        // A blob that was pushed again keeps its tombstone.
        if ledger::must_exist(&self.peers.registry, repository, blob).unwrap_or(true) {
            return;
        }
        let repeat_at = async |member| {
            let (member, links) = self.links_on(member, blob, Some(repository)).await;
            let Some(link) = links.first() else { return };
            let mut tombstones = vec![deletion.clone()];
            let is_outdated = match &link.referenced_by {
                Some(manifest) => {
                    tombstones.extend(tombstone(manifest));
                    tombstones.len() > 1
                }
                None => link.used_ms == 0,
            };
            if is_outdated {
                self.send_tombstones(&[&member], repository, &tombstones).await;
            }
        };
        join_all(self.members_around(repository).await.into_iter().map(repeat_at)).await;
    }

    async fn send_tombstones(
        &self,
        members: &[&Member],
        repository: &RepositoryName,
        tombstones: &[NameChange],
    ) {
        let signed: Vec<_> = tombstones.iter().map(|change| self.peers.signed(change.clone())).collect();
        let request = &calls::SendDeletions::request(repository, &signed);
        let names = &tombstones.iter().map(|change| change.name.clone()).collect::<Vec<_>>();
        let mut sending = Vec::new();
        for member in members {
            sending.push(async move {
                match self.peers.client.ask(&member.node, request.clone()).await {
                    Ok(None) => {
                        // The member has not stored the tombstones. Send it a `changing` notice
                        // instead, which makes it ask for the changes. If the notice fails, the member learns of the
                        // deletions later.
                        let query = ChangesQuery { names: Some(names), since: None, parameters: "&changing" };
                        let _ = self.peers.changes_of(member, repository, query, LOOKUP_ANSWER_MAX).await;
                    }
                    Err(PeerError::Timeout(_)) => self.peers.statuses.note_silence(member.node),
                    Ok(Some(_)) | Err(_) => {}
                }
            });
        }
        join_all(sending).await;
    }

    /// Handles [`calls::SendDeletions`].
    pub(crate) async fn on_deletions(
        &self,
        sender: &NodeId,
        repository: &RepositoryName,
        body: &[u8],
    ) -> Result<Response, Error> {
        let Some(changes) = calls::SendDeletions::read(body) else {
            return Ok(Response::refusal(StatusCode::BAD_REQUEST, "this is not a valid list of deletions"));
        };
        let is_here = self.peers.registry.stored().view()?.repository_exists(repository)?;
        // Keep the tombstones only if this node has the repository, or is receiving a replica of it.
        if is_here || !self.locator.replicas().senders(repository).is_empty() {
            let mut tombstones = self.peers.accepted(&self.peers.member(sender), repository, changes);
            tombstones.retain(|change| change.target.is_none());
            self.peers.merge(repository, tombstones).await?;
        }
        Ok(Response::done())
    }
}
