//! Replication with members of protocol 1. They copy whole repositories and send no receipts.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_meta::NodeId;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_registry::{Error, RequestContext};
use dockless_transport::Member;
use http::{Method, StatusCode};

use super::offer::{ANSWER_MAX, CopyError, blobs_of};
use crate::client::{PeerError, post, request};
use crate::names::Question;
use crate::requests::Response;
use crate::swarm::Running;
use crate::wire::{CopyRequest, Names, OfferedManifest, Receipt};

/// How long the response to a copy request waits for the copy, and the time limit of its sender.
const COPY_WAIT: Duration = Duration::from_secs(20);
const COPY_ANSWER_MAX: Duration = Duration::from_secs(30);

impl Running {
    /// Asks a member to copy a repository. Success does not prove that it has everything.
    pub(super) async fn request_copy(
        &self,
        member: &Member,
        repository: &RepositoryName,
    ) -> Result<(), PeerError> {
        let request = post("/peer/v1/copies", &CopyRequest { repository: repository.clone() });
        self.poll(member, repository, request, COPY_ANSWER_MAX).await.map(drop)
    }

    /// Builds a receipt by asking a member for each digest.
    pub(super) async fn inspect(
        &self,
        member: &Member,
        repository: &RepositoryName,
        manifests: &[OfferedManifest],
    ) -> Result<Receipt, CopyError> {
        let mut receipt = Receipt::default();
        for OfferedManifest { digest, .. } in manifests {
            if self.serves(member, &format!("/v2/{repository}/manifests/{digest}")).await? {
                receipt.manifests.insert(digest.clone());
            }
            let blobs = blobs_of(&self.registry.snapshot()?, repository, digest)?;
            for blob in &blobs - &receipt.blobs {
                if self.serves(member, &format!("/v2/{repository}/blobs/{blob}")).await? {
                    receipt.blobs.insert(blob);
                }
            }
        }
        Ok(receipt)
    }

    async fn serves(&self, member: &Member, path: &str) -> Result<bool, PeerError> {
        Ok(self
            .client
            .ask(&member.node, request(Method::HEAD, path, Bytes::new()), ANSWER_MAX)
            .await?
            .is_some())
    }

    /// Handles `POST /peer/v1/copies`.
    pub(crate) async fn on_copy_request(self: &Arc<Self>, sender: NodeId, body: &[u8]) -> Response {
        let Ok(CopyRequest { repository }) = serde_json::from_slice(body) else {
            return Response::refusal(StatusCode::BAD_REQUEST, "this is not a valid copy request");
        };
        // A copy that began earlier may lack the change that this request is about.
        if self.copies.senders(&repository).contains(&sender) {
            return Response::Json(StatusCode::ACCEPTED, b"{}".to_vec());
        }
        let key = (sender, Digest::sha256(body));
        self.copies.jobs.discard(&key);
        let (running, name) = (self.clone(), repository.clone());
        let copy = async move {
            running.copy_from(&running.member(&sender), &name).await?;
            Ok(Response::json(&serde_json::json!({ "copied": true })))
        };
        self.run_job(key, (repository, None), COPY_WAIT, Box::pin(copy)).await
    }

    /// Copies a repository. Fails unless this node then has everything that the sender lists and serves.
    async fn copy_from(&self, sender: &Member, repository: &RepositoryName) -> Result<(), CopyError> {
        let question = Question::default();
        self.merge(self.changes_of(sender, repository, question, ANSWER_MAX).await?.changes).await?;
        let (mut outcome, mut after) = (Ok(()), String::new());
        loop {
            let path = format!("/peer/v1/manifests?repository={repository}{after}");
            let page = self.client.json(&sender.node, &path, ANSWER_MAX).await?;
            let Names { names, next } = page.ok_or(Error::NameUnknown)?;
            for name in names {
                let Ok(digest) = Digest::parse(&name) else { continue };
                outcome = self.copy_whole(sender, repository, &digest).await.and(outcome);
            }
            match next {
                Some(next) => after = format!("&after={next}"),
                None => return outcome,
            }
        }
    }

    async fn copy_whole(
        &self,
        sender: &Member,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<(), CopyError> {
        if let Err(error) = self.registry.copy_image(repository, digest).await {
            let change = self.registry.snapshot()?.change(repository, &Reference::Digest(digest.clone()))?;
            return if change.is_some_and(|change| change.target.is_none()) {
                Ok(())
            } else {
                Err(error.into())
            };
        }
        let blobs = blobs_of(&self.registry.snapshot()?, repository, digest)?;
        for blob in blobs {
            if let Err(error) =
                self.registry.replicate_blob(&RequestContext::by_owner(repository), &blob).await
                && self.serves(sender, &format!("/v2/{repository}/blobs/{blob}")).await?
            {
                return Err(error.into());
            }
        }
        Ok(())
    }
}
