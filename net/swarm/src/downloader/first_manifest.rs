//! Lets one member fetch a manifest from an upstream registry for the whole swarm, because that registry counts each
//! download against the rate limit of the members' common address.

use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_peers::calls;
use dockless_peers::{Request, Response};
use dockless_registry::{Error, RequestContext};
use dockless_transport::Member;

use super::Downloader;

impl Downloader {
    /// Asks another member to fetch a manifest, and returns that member once it has the manifest. Returns `None` if
    /// this node should fetch the manifest itself.
    pub(super) async fn fetcher_of_manifest(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Option<Member> {
        let peers = &self.peers;
        // Only members take part, not guests, and only if the repository has a working upstream registry.
        if peers.guest.is_some() || !self.is_hurried(repository) {
            return None;
        }
        let request = &calls::FetchManifest::request(repository, digest);
        let fetches = |node| async move {
            let asking = peers.client.ask(&node, request.clone());
            matches!(self.ask(&peers.member(&node), repository, asking).await, Ok(Some(_)))
        };
        // Where the nodes elect a fetcher for each digest, ask the elected node.
        if self.pieces.election.applies() {
            return self.pieces.election.fetcher(digest, fetches).await;
        }
        // Otherwise choose the mirror whose id is closest to the hash of the repository's name.
        let is_usable = |member: &Member| {
            peers.may_resolve(member, repository)
                && !self.pieces.is_avoided(&member.node)
                && !peers.is_unresponsive(&member.node)
        };
        let own = peers.discovery.id();
        let mirrors = peers.connected().into_iter().filter(is_usable).map(|member| member.node).chain([own]);
        let closest = peers.discovery.closest_of(repository.as_str().as_bytes(), mirrors, 1).pop();
        let node = closest.filter(|node| *node != own)?;
        fetches(node).await.then(|| peers.member(&node))
    }

    /// Fetches a manifest of a mirrored repository for a member that may read it.
    pub(crate) async fn answer_upstream_manifest(
        &self,
        repository: &RepositoryName,
        request: &Request,
    ) -> Result<Response, Error> {
        let registry = &self.peers.registry;
        let digest = request.get("digest").and_then(|digest| Digest::parse(digest).ok());
        if !registry.is_mirrored(repository) {
            return Err(Error::ManifestUnknown);
        }
        let digest = digest.ok_or(Error::ManifestUnknown)?;
        // Answer "unknown" after an error, because an error of the upstream registry must not count as a failure of
        // this member.
        let fetched =
            registry.read_manifest(&RequestContext::by_owner(repository), &Reference::Digest(digest)).await;
        Ok(if fetched.is_ok() { Response::done() } else { Response::unknown() })
    }
}
