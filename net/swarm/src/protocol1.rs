//! Replication with older members, which speak version 1 of the peer protocol. They copy whole repositories, and send
//! no receipts (lists of the manifests and blobs that they have stored).

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dockless_meta::{NameChange, View};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_peers::ledger::blobs_of;
use dockless_peers::wire::{CopyRequest, Names, OfferedManifest, PAGE_MAX, Receipt};
use dockless_peers::{ChangesQuery, PeerError, Peers, Request, Response, post, request};
use dockless_registry::{Error, RequestContext};
use dockless_transport::Member;
use http::Method;
use http_body_util::Full;

use crate::error::ReplicationError;

/// The time limit for the response to any request except a copy request.
const ANSWER_MAX: Duration = Duration::from_secs(15);

/// How long the response to a copy request waits for the copy.
pub(crate) const COPY_WAIT: Duration = Duration::from_secs(20);
/// How long the sender of a copy request waits for the response.
pub(crate) const COPY_ANSWER_MAX: Duration = Duration::from_secs(30);

/// Builds the request that asks a member to copy a repository. Success does not prove that the member has everything.
pub(crate) fn copy_request(repository: &RepositoryName) -> http::Request<Full<Bytes>> {
    post("/peer/v1/copies", &CopyRequest { repository: repository.clone() })
}

/// Builds a receipt by asking a member for each digest.
pub(crate) async fn inspect(
    peers: &Peers,
    member: &Member,
    repository: &RepositoryName,
    manifests: &[OfferedManifest],
) -> Result<Receipt, ReplicationError> {
    let mut receipt = Receipt::default();
    for OfferedManifest { digest, .. } in manifests {
        if serves(peers, member, &format!("/v2/{repository}/manifests/{digest}")).await? {
            receipt.manifests.insert(digest.clone());
        }
        let blobs = blobs_of(&peers.registry.stored().view()?, repository, digest)?;
        for blob in &blobs - &receipt.blobs {
            if serves(peers, member, &format!("/v2/{repository}/blobs/{blob}")).await? {
                receipt.blobs.insert(blob);
            }
        }
    }
    Ok(receipt)
}

async fn serves(peers: &Peers, member: &Member, path: &str) -> Result<bool, PeerError> {
    Ok(peers.client.ask(&member.node, request(Method::HEAD, path, Bytes::new()), ANSWER_MAX).await?.is_some())
}

/// Copies a repository. Fails unless this node then has everything that the sender lists and serves.
pub(crate) async fn copy_from(
    peers: &Peers,
    sender: &Member,
    repository: &RepositoryName,
) -> Result<(), ReplicationError> {
    let query = ChangesQuery::default();
    peers.merge(repository, peers.changes_of(sender, repository, query, ANSWER_MAX).await?.changes).await?;
    let mut outcome = Ok(());
    let mut after = String::new();
    loop {
        let path = format!("/peer/v1/manifests?repository={repository}{after}");
        let page = peers.client.json(&sender.node, &path, ANSWER_MAX).await?;
        let Names { names, next, .. } = page.ok_or(Error::NameUnknown)?;
        for name in names {
            let Ok(digest) = Digest::parse(&name) else { continue };
            outcome = copy_whole(peers, sender, repository, &digest).await.and(outcome);
        }
        match next {
            Some(next) => after = format!("&after={next}"),
            None => return outcome,
        }
    }
}

/// Copies a manifest and its blobs. It is no error if the manifest was deleted, or if the sender lacks a blob too.
async fn copy_whole(
    peers: &Peers,
    sender: &Member,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<(), ReplicationError> {
    if let Err(error) = peers.registry.copy_image(repository, digest).await {
        let change =
            peers.registry.stored().view()?.change(repository, &Reference::Digest(digest.clone()))?;
        return if change.is_some_and(|change| change.target.is_none()) { Ok(()) } else { Err(error.into()) };
    }
    let blobs = blobs_of(&peers.registry.stored().view()?, repository, digest)?;
    for blob in blobs {
        if let Err(error) =
            peers.registry.replicas().replicate_blob(&RequestContext::by_owner(repository), &blob).await
            && serves(peers, sender, &format!("/v2/{repository}/blobs/{blob}")).await?
        {
            return Err(error.into());
        }
    }
    Ok(())
}

/// Handles `GET /peer/v1/manifests`: a page of the manifests that need replicas.
pub(crate) fn list_manifests(
    view: &View,
    repository: &RepositoryName,
    request: &Request,
    is_offered: impl Fn(&Digest) -> Result<bool, Error>,
) -> Result<Response, Error> {
    let after = request.get("after").and_then(|after| Digest::parse(after).ok());
    let digests = view.manifests(repository, after.as_ref(), PAGE_MAX)?;
    let next = if digests.len() == PAGE_MAX { digests.last().map(ToString::to_string) } else { None };
    let mut names = Vec::with_capacity(digests.len());
    for digest in digests {
        if is_offered(&digest)? {
            names.push(digest.to_string());
        }
    }
    Ok(Response::json(&Names { names, next, surroundings: None }))
}

/// Adds the changes of the manifests that `changes` point to. This is needed because members of protocol 1 do not ask
/// whether a deleted manifest was pushed again.
pub(crate) fn add_targets(
    view: &View,
    repository: &RepositoryName,
    changes: &mut Vec<NameChange>,
) -> Result<(), Error> {
    let targets: BTreeSet<_> = changes.iter().filter_map(|change| change.target.clone()).collect();
    for target in targets {
        changes.extend(view.change(repository, &Reference::Digest(target))?);
    }
    Ok(())
}
