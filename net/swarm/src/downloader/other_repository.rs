//! Finds a layer that another agent has from another repository of the same registry, such as a common base layer.
//!
//! An agent cannot tell from a manifest who may read a layer, because anybody can publish one that names it. So the
//! registry must confirm that the repository which the client pulls has the layer too.

use dockless_meta::NodeId;
use dockless_oci::{Digest, RepositoryName};
use dockless_peers::wire::EXCHANGED_BYTES_MIN;
use dockless_peers::{Request, Response, calls, ledger};
use dockless_registry::{Error, RequestContext};
use dockless_transport::Member;

use super::Downloader;
use super::blob::FirstSender;

/// The maximum number of agents that are asked.
const ASKED_MAX: usize = 16;

/// The maximum number of a blob's repositories that an agent examines.
const REPOSITORIES_MAX: usize = 16;

impl Downloader {
    fn is_agent(&self) -> bool {
        self.peers.sharing.settings.is_agent && self.peers.guest.is_none()
    }

    /// An agent of this zone that has the blob in another repository. Only the agent that would otherwise download the
    /// blob asks.
    pub(super) async fn find_in_other_repository(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Option<FirstSender> {
        if !self.is_agent() || self.has_suspects(digest) {
            return None;
        }
        let peers = &self.peers;
        let (_, size) = ledger::stated(&peers.registry, repository, digest)?;
        if size < EXCHANGED_BYTES_MIN {
            return None;
        }
        let mut near = peers.connected();
        near.retain(|member| peers.is_near(member) && !self.pieces.is_avoided(&member.node));
        let asked: Vec<NodeId> = near.iter().map(|member| member.node).take(ASKED_MAX).collect();
        let replies =
            peers.client.ask_all(&asked, calls::FindOtherRepository::request(repository, digest)).await;
        let (node, other) =
            replies.answered.iter().find_map(|(node, reply)| Some((node, reply.json().ok()?)))?;
        let is_shared = peers.registry.shares_upstream_blob(repository, &other, digest).await;
        is_shared.then(|| FirstSender { member: peers.member(node), size, repository: other })
    }

    /// Handles [`calls::FindOtherRepository`].
    pub(crate) async fn answer_other_repository(
        &self,
        member: Option<&Member>,
        repository: &RepositoryName,
        request: &Request,
    ) -> Result<Response, Error> {
        let digest = request.get("digest").and_then(|digest| Digest::parse(digest).ok());
        let (Some(digest), true) = (digest, self.is_agent()) else { return Err(Error::BlobUnknown) };
        let stored = self.peers.registry.stored().view()?.blob_holders(&digest, None, REPOSITORIES_MAX)?;
        let other = match stored.into_iter().find(|other| self.is_offered_for(member, repository, other)) {
            Some(other) => Some(other),
            None => self.other_repository_in_engine(member, repository, &digest).await,
        };
        Ok(calls::FindOtherRepository::respond(&other.ok_or(Error::BlobUnknown)?))
    }

    /// Another repository of the same registry in which this agent's container engine has a blob.
    pub(crate) async fn other_repository_in_engine(
        &self,
        member: Option<&Member>,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Option<RepositoryName> {
        if !self.is_agent() {
            return None;
        }
        for engine in &self.peers.engines {
            let mut others = engine.repositories_with(repository, digest).await;
            others.retain(|other| self.is_offered_for(member, repository, other));
            for other in others.into_iter().take(REPOSITORIES_MAX) {
                if let Ok(Some(_)) = engine.blob(&RequestContext::by_owner(&other), digest).await {
                    return Some(other);
                }
            }
        }
        None
    }

    /// Whether a member that pulls from `repository` may be told of `other`.
    fn is_offered_for(
        &self,
        member: Option<&Member>,
        repository: &RepositoryName,
        other: &RepositoryName,
    ) -> bool {
        other != repository
            && registry_of(other) == registry_of(repository)
            && self.peers.sharing.may_read(member, other)
    }
}

/// The name of an agent's copy begins with that of its registry.
fn registry_of(copy: &RepositoryName) -> Option<&str> {
    copy.as_str().split('/').next()
}
