//! Stores the replicas that other members offer, and answers with a receipt for the content that is durable on this
//! node.
//!
//! An *offer* lists manifests and changes of *names* (tags and digests). A background job stores it, and the sender
//! repeats its request until the job has a result. A *spread* repository has its blobs divided into *parts*, which
//! different members store.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_meta::{NodeId, is_object_tag};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_overlay::spread::Parts;
use dockless_peers::calls;
use dockless_peers::ledger::blobs_in;
use dockless_peers::wire::{Offer, OfferedManifest, Receipt};
use dockless_peers::{LocalReplicas as _, Response};
use dockless_registry::{Error, Manifest, RequestContext};
use dockless_runtime::UnixTime;
use dockless_runtime::{BoxFuture, timeout};
use futures_util::stream::{self, StreamExt as _};
use http::StatusCode;
use tokio::sync::watch;

use super::state::{Job, JobKey};
use super::{COPIED_WITHIN, Replication};
use crate::error::ReplicationError;

/// How long a request waits for its job. The result of a finished job is kept equally long for the sender's next
/// request.
const WAIT: Duration = Duration::from_secs(5);

/// The maximum number of offers in progress. Further senders are told to ask again.
const JOBS_MAX: usize = 128;

/// The number of manifests or blobs of one offer that are copied at the same time.
const AT_ONCE: usize = 4;

impl Replication {
    /// Handles [`calls::OfferReplica`].
    pub(crate) async fn on_offer(self: &Arc<Self>, sender: NodeId, body: &[u8]) -> Response {
        let Some(offer) = calls::OfferReplica::read(body) else {
            return Response::refusal(StatusCode::BAD_REQUEST, "this is not a valid offer");
        };
        let replication = self.clone();
        let repository = offer.repository.clone();
        let parts = offer.parts;
        let store = async move { Ok(calls::OfferReplica::respond(&replication.store(sender, offer).await?)) };
        self.run_job(JobKey::new(sender, body), repository, parts, Box::pin(store)).await
    }

    /// Starts a job, or waits for the one that the same request has started before.
    pub(super) async fn run_job(
        self: &Arc<Self>,
        key: JobKey,
        repository: RepositoryName,
        parts: Option<Parts>,
        copy: BoxFuture<'static, Result<Response, ReplicationError>>,
    ) -> Response {
        let refusal = || {
            Response::refusal(StatusCode::FORBIDDEN, "this node does not accept a replica of this repository")
        };
        let in_progress = || Response::Json(StatusCode::ACCEPTED, b"{}".to_vec());
        if !self.peers.sharing.is_shared(&repository)
            || !self.peers.sharing.trusts_names_of(&self.peers.member(&key.sender))
            || self.peers.sharing.excludes(&self.peers.member(&key.sender), &repository)
            || self.peers.registry.settings().storage.read_only
            || self.peers.is_cache()
            || self.state.is_giving_up(&repository, parts)
        {
            return refusal();
        }
        if let Err(error) = self.peers.runtime.disk_watch.check() {
            return Response::refusal(StatusCode::SERVICE_UNAVAILABLE, &error.to_string());
        }
        let clock = &*self.peers.runtime.clock;
        let mut response = {
            let mut jobs = self.state.jobs.lock();
            jobs.retain(|_, job| job.finished_at.is_none_or(|at| clock.monotonic() < at + WAIT));
            if jobs.len() >= JOBS_MAX && !jobs.contains_key(&key) {
                return in_progress();
            }
            let start = || {
                let (done, response) = watch::channel(None);
                let replication = self.clone();
                let key = key.clone();
                self.peers.spawn("store a replica", async move {
                    let clock = &*replication.peers.runtime.clock;
                    let response = match timeout(clock, COPIED_WITHIN, copy).await {
                        Ok(Ok(response)) => response,
                        Ok(Err(error)) => {
                            Response::refusal(StatusCode::SERVICE_UNAVAILABLE, &error.to_string())
                        }
                        Err(_) => Response::refusal(
                            StatusCode::SERVICE_UNAVAILABLE,
                            "storing the replica timed out",
                        ),
                    };
                    if let Some(job) = replication.state.jobs.lock().get_mut(&key) {
                        job.finished_at = Some(clock.monotonic());
                    }
                    done.send_replace(Some(response));
                });
                Job { repository: repository.clone(), response, finished_at: None }
            };
            jobs.entry(key.clone()).or_insert_with(start).response.clone()
        };
        // Without a result by then, the sender asks again.
        let _ = timeout(clock, WAIT, response.changed()).await;
        let Some(response) = response.borrow().clone() else { return in_progress() };
        self.state.jobs.lock().remove(&key);
        if self.state.is_giving_up(&repository, parts) { refusal() } else { response }
    }

    async fn store(&self, sender: NodeId, offer: Offer) -> Result<Receipt, ReplicationError> {
        let Offer { repository, now_ms, changes, manifests, released, parts } = offer;
        let repository = &repository;
        if parts.is_some() {
            self.note_spread(repository);
        } else if self.state.is_spread(repository) {
            return Ok(Receipt { is_spread: true, ..Receipt::default() });
        }
        let mut to_confirm: BTreeSet<Digest> =
            changes.iter().filter_map(|change| change.target.clone()).collect();
        to_confirm.extend(manifests.iter().map(|manifest| manifest.digest.clone()));
        self.peers.note_clock(sender, UnixTime::from_ms(now_ms));
        let changes = self.peers.accepted(&self.peers.member(&sender), repository, changes);
        if self.peers.registry.is_mirrored(repository) {
            // Refuse changes made by members that are not mirrors, because a mirror ignores and evicts what was pushed
            // under the names of its upstream registry.
            let mut mirrors = self.peers.mirrors_of(repository);
            mirrors.push(self.peers.discovery.id());
            if changes.iter().any(|change| !mirrors.contains(&change.stamp.node)) {
                return Err(ReplicationError::Mirrored);
            }
        }
        // A repository can be an object storage bucket, whose tags name objects. Merge such tags only after their
        // manifests are stored. A bucket cannot be listed while it has a name without its manifest, and the sender may
        // be lost at any time.
        let offered: BTreeSet<_> = manifests.iter().map(|manifest| manifest.digest.clone()).collect();
        let (object_tags, changes): (Vec<_>, Vec<_>) = changes.into_iter().partition(|change| {
            matches!(&change.name, Reference::Tag(tag) if is_object_tag(tag))
                && change.target.as_ref().is_some_and(|digest| offered.contains(digest))
        });
        // `is_merged` is false if a change has a timestamp in the future. Copy the content even then, so that it is not
        // left on a single disk.
        let is_merged = self.peers.merge(repository, changes).await?;
        for (tag, image) in &released {
            self.peers.registry.release(repository, tag, image).await?;
        }

        let mut receipt = Receipt::default();
        let mut blobs = Vec::new();
        let mut seen = BTreeSet::new();
        // Manifests go first: they have the sizes of the blobs, and keep them from garbage collection.
        let storing =
            manifests.into_iter().map(|offered| self.store_manifest(sender, repository, offered, parts));
        let mut storing = stream::iter(storing).buffer_unordered(AT_ONCE);
        while let Some(stored) = storing.next().await {
            match stored {
                Ok(needed) => blobs.extend(needed.into_iter().filter(|blob| seen.insert(blob.clone()))),
                Err(error @ ReplicationError::Peer(_)) if !object_tags.is_empty() => return Err(error),
                Err(error) => receipt.problem = Some(error.to_string()),
            }
        }
        if !object_tags.is_empty() && !self.peers.merge(repository, object_tags).await? {
            return Err(ReplicationError::FutureChange);
        }

        // Copy the blobs.
        let context = &RequestContext::by_owner(repository);
        let storing = blobs.into_iter().map(|blob| async move {
            self.peers.registry.replicate_layer(context, &blob).await.map(|()| blob)
        });
        let mut storing = stream::iter(storing).buffer_unordered(AT_ONCE);
        while let Some(stored) = storing.next().await {
            match stored {
                Ok(blob) => receipt.blobs.extend([blob]),
                Err(error) => receipt.problem = Some(error.to_string()),
            }
        }
        if !is_merged {
            return Err(ReplicationError::FutureChange);
        }

        // Confirm the manifests that are here now.
        let view = self.peers.registry.stored().view()?;
        for digest in to_confirm {
            if view.manifest_head(repository, &digest)?.is_some() {
                receipt.manifests.insert(digest);
            }
        }
        Ok(receipt)
    }

    /// The verified bytes of a manifest of the sender.
    async fn read_manifest(
        &self,
        sender: NodeId,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Bytes, ReplicationError> {
        let reply = self.peers.client.ask(&sender, calls::ReadManifest::request(repository, digest)).await?;
        Ok(reply.filter(|reply| is_intact(digest, &reply.body)).ok_or(Error::ManifestUnknown)?.body)
    }

    /// Copies a manifest from the sender unless it is intact here and its lifetime needs no renewal. Returns those of
    /// its blobs that are in `parts`.
    ///
    /// The blobs are in the order in which clients pull them. During a rollout, the data that this node copies is then
    /// also the data that other members need next.
    async fn store_manifest(
        &self,
        sender: NodeId,
        repository: &RepositoryName,
        offered: OfferedManifest,
        parts: Option<Parts>,
    ) -> Result<Vec<Digest>, ReplicationError> {
        let needs_renewal = self.needs_renewal(repository, &offered)?;
        let OfferedManifest { digest, media_type, expires_in_ms } = offered;
        let held = self.peers.registry.stored().view()?.manifest_record(repository, &digest)?;
        if needs_renewal || !held.is_some_and(|held| is_intact(&digest, &held.bytes)) {
            let bytes = self.read_manifest(sender, repository, &digest).await?;
            self.peers
                .registry
                .keep_copy(repository, &Manifest { digest: digest.clone(), media_type, bytes })
                .await?;
            self.inherit_expiry(repository, &digest, expires_in_ms);
        }
        let view = self.peers.registry.stored().view()?;
        let mut blobs = blobs_in(&view, repository, &digest, parts)?;
        let listed = view.facts(repository, &digest)?.unwrap_or_default().references;
        Ok(listed.iter().filter_map(|reference| blobs.take(&reference.digest)).collect())
    }
}

fn is_intact(digest: &Digest, bytes: &[u8]) -> bool {
    Digest::of(digest.algorithm(), bytes) == *digest
}
