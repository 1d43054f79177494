//! Stores what other members offer, and confirms what is durable here.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dockless_meta::{NameChange, NodeId};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_overlay::spread::Parts;
use dockless_registry::{Error, Manifest, RequestContext};
use dockless_runtime::{BoxFuture, timeout};
use dockless_transport::PARTS;
use futures_util::stream::{self, StreamExt as _};
use http::StatusCode;
use tokio::sync::watch;

use super::offer::{ANSWER_MAX, CopyError, blobs_in};
use super::{COPIED_WITHIN, Copies};
use crate::lock;
use crate::requests::Response;
use crate::swarm::Running;
use crate::wire::{Change, Offer, OfferedManifest, Receipt};

/// How long a response waits for the copy, and how long a result waits for the next request.
pub(super) const WAIT: Duration = Duration::from_secs(5);

/// The maximum number of offers in progress. Further senders are told to ask again.
const JOBS_MAX: usize = 128;

/// The number of manifests or blobs of one offer that are copied at the same time.
const AT_ONCE: usize = 4;

/// Offers in progress, by sender and digest of the request.
#[derive(Default)]
pub(super) struct Jobs(Mutex<HashMap<(NodeId, Digest), Job>>);

struct Job {
    repository: RepositoryName,
    response: watch::Receiver<Option<Response>>,
    finished_at: Option<Duration>,
}

impl Jobs {
    pub(super) fn discard(&self, key: &(NodeId, Digest)) {
        lock(&self.0).remove(key);
    }
}

impl Copies {
    /// The members from which a repository is being copied.
    pub(crate) fn senders(&self, repository: &RepositoryName) -> Vec<NodeId> {
        let jobs = lock(&self.jobs.0);
        let running =
            jobs.iter().filter(|(_, job)| job.repository == *repository && job.finished_at.is_none());
        running.map(|((sender, _), _)| *sender).collect()
    }

    /// A node confirms nothing that it is giving up: two nodes could otherwise rely on each other.
    fn is_giving_up(&self, repository: &RepositoryName, parts: Option<Parts>) -> bool {
        self.is_leaving()
            || lock(&self.releasing).as_ref().is_some_and(|(name, released)| {
                name == repository
                    && released.zip(parts).is_none_or(|(one, other)| one & other != Parts::NONE)
            })
    }
}

impl Running {
    /// Handles `POST /peer/v1/replicas`.
    pub(crate) async fn on_offer(self: &Arc<Self>, sender: NodeId, body: &[u8]) -> Response {
        let Ok(offer) = serde_json::from_slice::<Offer>(body) else {
            return Response::refusal(StatusCode::BAD_REQUEST, "this is not a valid offer");
        };
        let (running, subject) = (self.clone(), (offer.repository.clone(), offer.parts));
        let store = async move { Ok(Response::json(&running.store(sender, offer).await?)) };
        self.run_job((sender, Digest::sha256(body)), subject, WAIT, Box::pin(store)).await
    }

    /// Starts to copy, or waits for the copy that the same request has started before.
    pub(super) async fn run_job(
        self: &Arc<Self>,
        key: (NodeId, Digest),
        (repository, parts): (RepositoryName, Option<Parts>),
        wait: Duration,
        copy: BoxFuture<'static, Result<Response, CopyError>>,
    ) -> Response {
        let refusal =
            || Response::refusal(StatusCode::FORBIDDEN, "this node keeps no copy of that repository");
        let in_progress = || Response::Json(StatusCode::ACCEPTED, b"{}".to_vec());
        if !self.sharing.is_shared(&repository)
            || !self.sharing.trusts_names_of(&self.member(&key.0))
            || self.registry.settings().read_only
            || self.is_cache()
            || self.copies.is_giving_up(&repository, parts)
        {
            return refusal();
        }
        let clock = &*self.runtime.clock;
        let mut response = {
            let mut jobs = lock(&self.copies.jobs.0);
            jobs.retain(|_, job| job.finished_at.is_none_or(|at| clock.monotonic() < at + WAIT));
            if jobs.len() >= JOBS_MAX && !jobs.contains_key(&key) {
                return in_progress();
            }
            let start = || {
                let (done, response) = watch::channel(None);
                let (running, key) = (self.clone(), key.clone());
                self.spawn("copy a repository", async move {
                    let clock = &*running.runtime.clock;
                    let response = match timeout(clock, COPIED_WITHIN, copy).await {
                        Ok(Ok(response)) => response,
                        Ok(Err(error)) => {
                            Response::refusal(StatusCode::SERVICE_UNAVAILABLE, &error.to_string())
                        }
                        Err(_) => Response::refusal(StatusCode::SERVICE_UNAVAILABLE, "it took too long"),
                    };
                    if let Some(job) = lock(&running.copies.jobs.0).get_mut(&key) {
                        job.finished_at = Some(clock.monotonic());
                    }
                    done.send_replace(Some(response));
                });
                Job { repository: repository.clone(), response, finished_at: None }
            };
            jobs.entry(key.clone()).or_insert_with(start).response.clone()
        };
        // Without a result by then, the sender asks again.
        let _ = timeout(clock, wait, response.changed()).await;
        let Some(response) = response.borrow().clone() else { return in_progress() };
        self.copies.jobs.discard(&key);
        if self.copies.is_giving_up(&repository, parts) { refusal() } else { response }
    }

    async fn store(&self, sender: NodeId, offer: Offer) -> Result<Receipt, CopyError> {
        let Offer { repository, now_ms, changes, manifests, parts } = offer;
        let repository = &repository;
        if parts.is_some() {
            self.note_spread(repository);
        } else if self.is_spread(repository) && self.member(&sender).protocol >= PARTS {
            return Ok(Receipt { is_spread: true, ..Receipt::default() });
        }
        let mut digests: BTreeSet<Digest> =
            changes.iter().filter_map(|change| change.target.clone()).collect();
        digests.extend(manifests.iter().map(|manifest| manifest.digest.clone()));
        self.note_clock(sender, now_ms);
        let changes = self.accepted_in_offer(repository, changes)?;
        if self.registry.is_mirrored(repository) {
            // A mirror ignores and evicts what was pushed under the names of its upstream registry.
            let mut mirrors = self.mirrors_of(repository);
            mirrors.push(self.discovery.id());
            if changes.iter().any(|change| !mirrors.contains(&change.stamp.node)) {
                return Err(CopyError::Unconfirmed("this node mirrors the repository".to_owned()));
            }
        }
        if !self.merge(changes).await? {
            return Err(CopyError::Unconfirmed("a change is from the future: check the clocks".to_owned()));
        }
        let (mut receipt, mut blobs) = (Receipt::default(), BTreeSet::new());
        // Manifests go first: they have the sizes of the blobs, and keep them from garbage collection.
        let storing =
            manifests.into_iter().map(|offered| self.store_manifest(sender, repository, offered, parts));
        let mut storing = stream::iter(storing).buffer_unordered(AT_ONCE);
        while let Some(stored) = storing.next().await {
            match stored {
                Ok(needed) => blobs.extend(needed),
                Err(error) => receipt.problem = Some(error.to_string()),
            }
        }
        let context = &RequestContext::by_owner(repository);
        let storing = blobs
            .into_iter()
            .map(|blob| async move { self.registry.replicate_blob(context, &blob).await.map(|()| blob) });
        let mut storing = stream::iter(storing).buffer_unordered(AT_ONCE);
        while let Some(stored) = storing.next().await {
            match stored {
                Ok(blob) => receipt.blobs.extend([blob]),
                Err(error) => receipt.problem = Some(error.to_string()),
            }
        }
        let view = self.registry.snapshot()?;
        for digest in digests {
            receipt.manifests.extend(view.manifest_head(repository, &digest)?.map(|_| digest));
        }
        Ok(receipt)
    }

    /// Like [`Running::accepted`], plus the tags of open nodes that the trusted sender holds, such as those from before
    /// it had users. Without them the replica would expire. They never replace a change that this node trusts.
    fn accepted_in_offer(
        &self,
        repository: &RepositoryName,
        changes: Vec<Change>,
    ) -> Result<Vec<NameChange>, CopyError> {
        let (view, mut accepted) = (self.registry.snapshot()?, Vec::new());
        for change in changes.into_iter().filter_map(Change::verified) {
            let is_unprotected = matches!(change.name, Reference::Tag(_))
                && view.change(repository, &change.name)?.is_none_or(|known| !self.sharing.accepts(&known));
            if change.repository == *repository && (self.sharing.accepts(&change) || is_unprotected) {
                accepted.push(change);
            }
        }
        Ok(accepted)
    }

    /// Copies a manifest from the sender unless it is intact here and needs no renewal. Returns its blobs in `parts`.
    async fn store_manifest(
        &self,
        sender: NodeId,
        repository: &RepositoryName,
        offered: OfferedManifest,
        parts: Option<Parts>,
    ) -> Result<BTreeSet<Digest>, CopyError> {
        let needs_renewal = self.needs_renewal(repository, &offered)?;
        let OfferedManifest { digest, media_type, expires_in_ms } = offered;
        let is_intact = |bytes: &[u8]| Digest::of(digest.algorithm(), bytes) == digest;
        let held = self.registry.snapshot()?.manifest(repository, &digest)?;
        if needs_renewal || !held.is_some_and(|held| is_intact(&held.bytes)) {
            let path = format!("/peer/v1/manifest?repository={repository}&digest={digest}");
            let response = self.client.get(&sender, &path, ANSWER_MAX).await?;
            let (_, bytes) = response.filter(|(_, bytes)| is_intact(bytes)).ok_or(Error::ManifestUnknown)?;
            self.registry
                .keep_copy(repository, &Manifest { digest: digest.clone(), media_type, bytes })
                .await?;
            self.inherit_expiry(repository, &digest, expires_in_ms);
        }
        Ok(blobs_in(&self.registry.snapshot()?, repository, &digest, parts)?)
    }
}
