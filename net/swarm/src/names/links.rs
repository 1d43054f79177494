//! Finds blobs that were uploaded to other members.
//!
//! A *link* records that a repository contains a blob. The usual lookup of a repository's holders (the members that
//! have it) cannot find a blob until a manifest references the blob. The members behind one load balancer are near each
//! other, so the nearest members are asked.

use dockless_oci::{Digest, RepositoryName};
use dockless_overlay::ASKED_MAX;
use dockless_peers::calls;
use dockless_peers::{PeerError, Request, Response};
use dockless_registry::{BlobLink, Error};
use dockless_transport::Member;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;

use super::NameResolver;

impl NameResolver {
    /// The nearest connected members that may read a repository.
    fn near_members(&self, repository: Option<&RepositoryName>) -> Vec<Member> {
        let may_read =
            |member: &Member| repository.is_none_or(|name| self.peers.sharing.may_read(Some(member), name));
        self.peers
            .connected()
            .into_iter()
            .filter(|member| member.connected && may_read(member))
            .take(ASKED_MAX)
            .collect()
    }

    /// The holders of a repository, and the nearest members.
    pub(super) async fn members_around(&self, repository: &RepositoryName) -> Vec<Member> {
        let mut members = self.locator.holders(repository).await;
        members.extend(self.near_members(Some(repository)));
        members.sort_by_key(|member| member.node);
        members.dedup_by_key(|member| member.node);
        members
    }

    /// See [`dockless_registry::Names::links`].
    pub(crate) async fn links(&self, digest: &Digest, repository: Option<&RepositoryName>) -> Vec<BlobLink> {
        let members = match repository {
            Some(repository) => self.members_around(repository).await,
            None => self.near_members(None),
        };
        let asking: Vec<_> =
            members.into_iter().map(|member| self.links_on(member, digest, repository)).collect();
        join_all(asking).await.into_iter().flat_map(|(_, links)| links).collect()
    }

    /// Finds a near member that has a blob in a repository. Returns the member and the size of the blob.
    pub(crate) async fn find_uploader(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Option<(Member, u64)> {
        let members = self.near_members(Some(repository)).into_iter();
        let mut asking: FuturesUnordered<_> =
            members.map(|member| self.links_on(member, digest, Some(repository))).collect();
        while let Some((member, links)) = asking.next().await {
            if let Some(link) = links.first() {
                return Some((member, link.size));
            }
        }
        None
    }

    /// Asks one member for its links to a blob. A silent or failing member counts as having none.
    pub(super) async fn links_on(
        &self,
        member: Member,
        digest: &Digest,
        repository: Option<&RepositoryName>,
    ) -> (Member, Vec<BlobLink>) {
        if self.peers.statuses.silent().contains(&member.node) {
            return (member, Vec::new());
        }
        let mut request = calls::ListLinks::request(digest);
        if let Some(repository) = repository {
            request = request.with("repository", repository);
        }
        let answer = self.peers.client.json(&member.node, request).await;
        if matches!(answer, Err(PeerError::Timeout(_))) {
            self.peers.statuses.note_silence(member.node);
        }
        let mut links = answer.ok().flatten().unwrap_or_default();
        links.retain(|link| {
            repository.is_none_or(|repository| link.repository == *repository)
                && self.peers.sharing.may_read(Some(&member), &link.repository)
        });
        // Cap the time at a plausible value, because it can become the timestamp of a tombstone.
        let newest_ms = self.peers.newest_plausible().as_ms();
        for link in &mut links {
            link.used_ms = link.used_ms.min(newest_ms - 1);
        }
        (member, links)
    }

    /// Handles [`calls::ListLinks`].
    pub(crate) async fn on_links_request(
        &self,
        member: Option<&Member>,
        request: &Request,
    ) -> Result<Response, Error> {
        let digest =
            request.get("digest").and_then(|digest| Digest::parse(digest).ok()).ok_or(Error::BlobUnknown)?;
        let mut links = self.peers.registry.links(&digest, request.repository().as_ref()).await?;
        links.retain(|link| self.peers.sharing.may_read(member, &link.repository));
        if let Some(link) = links.first() {
            self.peers.check_deliverable(&link.repository, &digest).await?;
        }
        Ok(calls::ListLinks::respond(&links))
    }
}
