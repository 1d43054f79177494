//! Offers the content of a repository to a member, and compares its receipts with what this node has.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dockless_meta::{Keeper, LedgerError, NameChange, View};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_overlay::spread::Parts;
use dockless_registry::Error;
use dockless_transport::{Member, PARTS};
use http::{Request, StatusCode};
use http_body_util::Full;

use super::summary::Differences;
use super::{CONFIRMED_EVERY, COPIED_WITHIN, RETRY_MAX};
use crate::client::{PeerError, post};
use crate::lock;
use crate::names::Question;
use crate::requests::{CHANGED_MAX, changes_of};
use crate::swarm::Running;
use crate::wire::{OFFERS_AND_HEARTBEATS, Offer, OfferedManifest, Receipt};

/// The time limit for a response. A member that is still copying says so after five seconds.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(15);

/// The number of manifests or names in one offer: at most some 300 KiB.
pub(super) const BATCH: usize = 200;

/// The number of blobs from which an offer takes no further manifest, which limits the size of its receipt.
const BLOBS_MAX: usize = 10_000;

/// The maximum length of a problem that a member reports.
const PROBLEM_CHARS_MAX: usize = 300;

/// A member has confirmed that it durably holds the names, manifests and blobs that this node had of a repository.
#[derive(Clone)]
pub(super) struct Proof {
    /// The session of the member.
    session_ms: u64,
    /// The ledger index of this node.
    index: u64,
    /// When the member last confirmed everything, and when the latest changes.
    full_at: Duration,
    renewed_at: Duration,
    /// Of a spread repository, the only blobs that it has confirmed.
    parts: Option<Parts>,
    /// Manifests with blobs that neither node has.
    pub(super) incomplete: BTreeSet<Digest>,
}

impl Proof {
    /// Whether it is valid for everything up to a ledger index.
    pub(super) fn covers(&self, member: &Member, index: u64) -> bool {
        self.session_ms == member.session_ms && self.index >= index
    }

    /// The blobs that it is about.
    pub(super) fn parts(&self) -> Parts {
        self.parts.unwrap_or(Parts::ALL)
    }

    /// When it must be renewed although nothing has changed.
    pub(super) fn due(&self) -> Duration {
        if self.incomplete.is_empty() {
            self.full_at + CONFIRMED_EVERY
        } else {
            self.renewed_at + RETRY_MAX / 4
        }
    }
}

/// Why a copy is not proven.
#[derive(Debug, thiserror::Error)]
pub(super) enum CopyError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error(transparent)]
    Registry(#[from] Error),
    #[error(transparent)]
    Ledger(#[from] LedgerError),
    #[error("{0}")]
    Unconfirmed(String),
}

impl Running {
    /// Makes a member copy what this node has of a repository, of a spread one only the blobs of `parts`. With an
    /// `earlier` proof, only the changes are offered, else the differences.
    pub(super) async fn prove(
        &self,
        member: &Member,
        repository: &RepositoryName,
        parts: Option<Parts>,
        earlier: Option<Proof>,
    ) -> Result<Proof, CopyError> {
        // An idle member may have restarted, or have other rules by now.
        let reached = self.discovery.reach(&member.node).await;
        let member = &reached.ok_or_else(|| PeerError::Unreachable("no connection".to_owned()))?;
        if member.is_cache || !self.sharing.may_read(Some(member), repository) {
            return Err(CopyError::Unconfirmed("it keeps no copy of that repository".to_owned()));
        }
        if parts.is_some() && member.protocol < PARTS {
            return Err(CopyError::Unconfirmed(
                "its release keeps no parts of a repository: upgrade it".to_owned(),
            ));
        }
        let now = self.runtime.clock.monotonic();
        let earlier = earlier.filter(|proof| {
            proof.covers(member, 0)
                && proof.parts().contains(parts.unwrap_or(Parts::ALL))
                && now < proof.full_at + CONFIRMED_EVERY
        });
        // What changes here during the comparison is in no bucket, and is offered afterwards.
        let (compared_at, mut differences) = (self.registry.snapshot()?.index(), Differences::all());
        if earlier.is_none() {
            differences = self.differences(member, repository, parts).await?;
            self.catch_up(member, repository, &differences).await?;
        }
        let view = self.registry.snapshot()?;
        let mut proof = Proof {
            session_ms: member.session_ms,
            index: view.index(),
            full_at: now,
            renewed_at: now,
            parts,
            incomplete: BTreeSet::new(),
        };
        let mut changed = None;
        if let Some(earlier) = earlier
            && earlier.incomplete.len() < BATCH
            && let Some(names) = view.names_since(repository, earlier.index, CHANGED_MAX)?
        {
            proof.full_at = earlier.full_at;
            let manifests = images_of(&view, repository, &names, earlier.incomplete)?;
            changed = Some((manifests, changes_of(&view, repository, names)?));
        }
        let mut late = BTreeSet::new();
        if !differences.is_all() {
            match view.names_since(repository, compared_at, CHANGED_MAX)? {
                Some(names) => {
                    let images = images_of(&view, repository, &names, BTreeSet::new())?;
                    late.extend(images.into_iter().map(Reference::Digest));
                    late.extend(changes_of(&view, repository, names)?.into_iter().map(|change| change.name));
                }
                None => differences = Differences::all(),
            }
        }
        let is_due = |name: &Reference| differences.contains(name) || late.contains(name);
        drop(view);
        if member.protocol < OFFERS_AND_HEARTBEATS {
            self.request_copy(member, repository).await?;
        }
        // Content goes first, so that a tag does not move to an image that is lost if this node fails now.
        if let Some((manifests, changes)) = changed {
            self.offer_manifests(member, repository, &manifests, &mut proof).await?;
            self.offer_names(member, repository, &changes, parts).await?;
            return Ok(proof);
        }
        let (mut after, mut due) = (None, Vec::new());
        loop {
            let page = self.registry.snapshot()?.manifests(repository, after.as_ref(), BATCH)?;
            after = page.last().cloned();
            due.extend(page.into_iter().filter(|digest| is_due(&Reference::Digest(digest.clone()))));
            if due.len() >= BATCH || after.is_none() {
                self.offer_manifests(member, repository, &std::mem::take(&mut due), &mut proof).await?;
            }
            if after.is_none() {
                break;
            }
        }
        if member.protocol < OFFERS_AND_HEARTBEATS {
            return Ok(proof);
        }
        let (mut after, mut offered) = (None, proof.index);
        loop {
            let view = self.registry.snapshot()?;
            let (mut page, next) = view.changes(repository, after.as_ref(), BATCH)?;
            page.retain(|change| is_due(&change.name));
            // The page may have tags that were pushed during this offer.
            let later = view.names_since(repository, offered, CHANGED_MAX)?.unwrap_or_default();
            let manifests = images_of(&view, repository, &later, BTreeSet::new())?;
            offered = view.index();
            drop(view);
            self.offer_manifests(member, repository, &manifests, &mut proof).await?;
            self.offer_names(member, repository, &page, parts).await?;
            after = next;
            if after.is_none() {
                return Ok(proof);
            }
        }
    }

    /// Merges a member's changes of the names that this node has, so that it does not offer what was deleted.
    async fn catch_up(
        &self,
        member: &Member,
        repository: &RepositoryName,
        differences: &Differences,
    ) -> Result<(), CopyError> {
        if differences.is_empty() {
            return Ok(());
        }
        let question = Question { parameters: &differences.parameter(), ..Question::default() };
        let mut changes = self.changes_of(member, repository, question, ANSWER_MAX).await?.changes;
        let view = self.registry.snapshot()?;
        changes.retain(|change| {
            change.target.is_none()
                || view.change(repository, &change.name).is_ok_and(|known| known.is_some())
        });
        self.merge(changes).await?;
        Ok(())
    }

    async fn offer_manifests(
        &self,
        member: &Member,
        repository: &RepositoryName,
        digests: &[Digest],
        proof: &mut Proof,
    ) -> Result<(), CopyError> {
        let mut digests = digests.iter();
        loop {
            let view = self.registry.snapshot()?;
            let (mut manifests, mut changes, mut blobs) = (Vec::new(), Vec::new(), 0);
            while manifests.len() < BATCH
                && blobs < BLOBS_MAX
                && let Some(digest) = digests.next()
            {
                let Some(offered) = self.offer_of(&view, repository, digest)? else { continue };
                manifests.push(offered);
                blobs += blobs_of(&view, repository, digest)?.len();
                // The time of its push overrides an earlier deletion.
                changes.extend(view.change(repository, &Reference::Digest(digest.clone()))?);
            }
            drop(view);
            if manifests.is_empty() {
                return Ok(());
            }
            let receipt = self.send_offer(member, repository, &changes, &manifests, proof.parts).await?;
            for OfferedManifest { digest, .. } in manifests {
                self.require_manifest(repository, &digest, &receipt)?;
                let blobs = blobs_in(&self.registry.snapshot()?, repository, &digest, proof.parts)?;
                for blob in blobs.difference(&receipt.blobs) {
                    if self.registry.stores_blob(repository, blob).await? {
                        return Err(unconfirmed(blob, &receipt));
                    }
                    if proof.incomplete.len() < BATCH
                        && !proof.incomplete.contains(&digest)
                        && !self.was_collected(repository, &digest, blob).await?
                    {
                        proof.incomplete.insert(digest.clone());
                    }
                }
            }
        }
    }

    /// Whether a blob that a manifest lacks went with a deleted image. A node can receive a manifest, by a pull or an
    /// offer, without ever learning of the tag or index whose deletion released it. No replica can be made of that.
    async fn was_collected(
        &self,
        repository: &RepositoryName,
        manifest: &Digest,
        blob: &Digest,
    ) -> Result<bool, CopyError> {
        let view = self.registry.snapshot()?;
        let is_tagged = matches!(view.keeper(repository, manifest)?, Some(Keeper::Tag { .. }));
        // A link without a file means that this node had the blob and lost it.
        if is_tagged || view.blob(repository, blob)?.is_some() {
            return Ok(false);
        }
        drop(view);
        Ok(self.confirm_absent(repository, Some(&Reference::Digest(blob.clone()))).await.is_ok())
    }

    async fn offer_names(
        &self,
        member: &Member,
        repository: &RepositoryName,
        changes: &[NameChange],
        parts: Option<Parts>,
    ) -> Result<(), CopyError> {
        // Older members fetch the names themselves.
        if member.protocol < OFFERS_AND_HEARTBEATS {
            return Ok(());
        }
        for changes in changes.chunks(BATCH) {
            let receipt = self.send_offer(member, repository, changes, &[], parts).await?;
            // Its garbage collection may have removed a manifest before the tag arrived.
            for target in changes.iter().filter_map(|change| change.target.as_ref()) {
                self.require_manifest(repository, target, &receipt)?;
            }
        }
        Ok(())
    }

    /// Fails if a receipt lacks a manifest that still needs replicas.
    fn require_manifest(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        receipt: &Receipt,
    ) -> Result<(), CopyError> {
        if receipt.manifests.contains(digest)
            || self.offer_of(&self.registry.snapshot()?, repository, digest)?.is_none()
        {
            return Ok(());
        }
        Err(unconfirmed(digest, receipt))
    }

    async fn send_offer(
        &self,
        member: &Member,
        repository: &RepositoryName,
        changes: &[NameChange],
        manifests: &[OfferedManifest],
        parts: Option<Parts>,
    ) -> Result<Receipt, CopyError> {
        if member.protocol < OFFERS_AND_HEARTBEATS {
            return self.inspect(member, repository, manifests).await;
        }
        self.offered.inc_by((changes.len() + manifests.len()) as u64);
        let offer = Offer {
            repository: repository.clone(),
            now_ms: self.runtime.clock.unix_ms(),
            changes: changes.iter().map(|change| self.signed(change.clone())).collect(),
            manifests: manifests.to_vec(),
            parts,
        };
        let body = self.poll(member, repository, post("/peer/v1/replicas", &offer), ANSWER_MAX).await?;
        let receipt: Receipt = serde_json::from_slice(&body)
            .map_err(|error| CopyError::Unconfirmed(format!("invalid receipt: {error}")))?;
        if receipt.is_spread {
            self.note_spread(repository);
            return Err(CopyError::Unconfirmed("it keeps only a part of that repository".to_owned()));
        }
        Ok(receipt)
    }

    /// Repeats a request while the member responds that it is still copying.
    pub(super) async fn poll(
        &self,
        member: &Member,
        repository: &RepositoryName,
        request: Request<Full<Bytes>>,
        limit: Duration,
    ) -> Result<Bytes, PeerError> {
        let clock = &self.runtime.clock;
        let until = clock.monotonic() + COPIED_WITHIN;
        while clock.monotonic() < until {
            let response = self.client.ask(&member.node, request.clone(), limit).await?;
            let (head, body) = response.ok_or(PeerError::Refused(StatusCode::NOT_FOUND))?;
            if head.status() == StatusCode::OK {
                return Ok(body);
            }
            if let Some(tracked) = lock(&self.copies.tracker).repositories.get_mut(repository) {
                tracked.copying_at = Some(clock.monotonic());
            }
            clock.sleep(super::RETRY_MIN).await;
        }
        Err(PeerError::TooLate(COPIED_WITHIN))
    }
}

fn unconfirmed(digest: &Digest, receipt: &Receipt) -> CopyError {
    CopyError::Unconfirmed(match &receipt.problem {
        // The text is shown in terminals.
        Some(problem) => {
            problem.chars().filter(|letter| !letter.is_control()).take(PROBLEM_CHARS_MAX).collect()
        }
        None => format!("it has not confirmed {digest}"),
    })
}

/// The blobs that a replica of a manifest needs.
pub(super) fn blobs_of(
    view: &View,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<BTreeSet<Digest>, LedgerError> {
    let references = view.facts(repository, digest)?.unwrap_or_default().references;
    let blobs = references.into_iter().filter(|one| one.kind == ReferenceKind::Blob && !one.foreign);
    Ok(blobs.map(|one| one.digest).collect())
}

/// Those of [`blobs_of`] that are in `parts`, or all.
pub(super) fn blobs_in(
    view: &View,
    repository: &RepositoryName,
    digest: &Digest,
    parts: Option<Parts>,
) -> Result<BTreeSet<Digest>, LedgerError> {
    let mut blobs = blobs_of(view, repository, digest)?;
    blobs.retain(|blob| parts.is_none_or(|parts| parts.contains(Parts::of(blob.hex()))));
    Ok(blobs)
}

/// `manifests` and those of `names`, with their platforms and referrers, which a new tag may have saved from expiry.
fn images_of(
    view: &View,
    repository: &RepositoryName,
    names: &BTreeSet<Reference>,
    mut manifests: BTreeSet<Digest>,
) -> Result<Vec<Digest>, LedgerError> {
    let mut open = Vec::new();
    for name in names {
        match name {
            Reference::Tag(tag) => open.extend(view.tag(repository, tag)?),
            Reference::Digest(digest) => open.push(digest.clone()),
        }
    }
    while let Some(digest) = open.pop() {
        if manifests.insert(digest.clone()) {
            let references = view.facts(repository, &digest)?.unwrap_or_default().references;
            open.extend(
                references
                    .into_iter()
                    .filter(|one| one.kind == ReferenceKind::Manifest)
                    .map(|one| one.digest),
            );
            open.extend(view.referrers(repository, &digest, None, BATCH)?.into_iter().map(|one| one.digest));
        }
    }
    Ok(manifests.into_iter().collect())
}
