//! Offers the content of a repository to a member, and compares the member's receipts (lists of what it has stored)
//! with what this node has.
//!
//! An *offer* asks the member to copy manifests with their blobs, and changes of *names* (tags and digests). The
//! *ledger* is this node's metadata store. A *spread* repository has its blobs divided into *parts*, which different
//! members store.

use std::collections::BTreeSet;

use dockless_meta::{ImageParts, Keeper, LedgerError, NameChange, UnusedCause, View};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_overlay::spread::Parts;
use dockless_peers::calls::{self, Outgoing, REPLICATION_ANSWER_MAX};
use dockless_peers::ledger::{CHANGED_MAX, blobs_in, blobs_of, latest_changes};
use dockless_peers::wire::{Offer, OfferedManifest, Receipt};
use dockless_peers::{ChangesQuery, LocalReplicas as _, PeerError};
use dockless_registry::Missing;
use dockless_transport::Member;
use http::StatusCode;
use serde::de::DeserializeOwned;

use super::summary::Differences;
use super::tracker::Confirmation;
use super::{CONFIRMED_EVERY, COPIED_WITHIN, RETRY_MIN, Replication};
use crate::error::ReplicationError;

/// The maximum number of manifests or names in one offer, which keeps the offer to about 300 KiB.
pub(super) const BATCH: usize = 200;

/// Once the manifests of an offer have this many blobs, no further manifest is added. This limits the size of the
/// receipt.
const BLOBS_MAX: usize = 10_000;

/// The maximum length of a problem that a member reports.
const PROBLEM_CHARS_MAX: usize = 300;

impl Replication {
    /// Makes a member copy what this node has of a repository.
    ///
    /// If the repository is spread, only the blobs in `parts` are copied. With an `earlier` confirmation, offers only
    /// the changes since then; otherwise offers the differences between the two replicas.
    pub(super) async fn replicate_to(
        &self,
        member: &Member,
        repository: &RepositoryName,
        parts: Option<Parts>,
        earlier: Option<Confirmation>,
    ) -> Result<Confirmation, ReplicationError> {
        // Connect to get the member's current description: an idle member may have restarted, or have other rules by
        // now.
        let reached = self.peers.discovery.reach(&member.node).await;
        let member = &reached.ok_or(PeerError::NotConnected)?;
        if member.is_cache || !self.peers.sharing.may_read(Some(member), repository) {
            return Err(ReplicationError::NotEligible);
        }
        let now = self.peers.runtime.clock.monotonic();
        // Use the earlier confirmation only if it is recent, covers the parts, and is from the member's current
        // session. With index 0, `covers` checks only the session.
        let earlier = earlier.filter(|confirmation| {
            confirmation.covers(member, 0)
                && !confirmation.is_doubted
                && confirmation.parts().contains(parts.unwrap_or(Parts::ALL))
                && now < confirmation.full_at + CONFIRMED_EVERY
        });
        // Note the ledger index before comparing the replicas. The comparison can miss changes made while it runs, so
        // these are offered afterwards.
        let compared_at = self.peers.registry.stored().view()?.index();
        let mut differences = Differences::all();
        if earlier.is_none() {
            differences = self.differences(member, repository, parts).await?;
            self.catch_up(member, repository, &differences).await?;
        }
        let view = self.peers.registry.stored().view()?;
        let mut confirmation = Confirmation {
            session_ms: member.session_ms,
            index: view.index(),
            full_at: now,
            renewed_at: now,
            parts,
            incomplete: BTreeSet::new(),
            lacking_here: BTreeSet::new(),
            is_doubted: false,
        };

        // With an earlier confirmation, collect only the changes since then, if the ledger can list them.
        let mut changed = None;
        if let Some(earlier) = earlier
            && earlier.incomplete.len() < BATCH
            && let Some(mut names) = view.names_since(repository, earlier.index, CHANGED_MAX)?
        {
            names.extend(self.peers.registry.replicas().restored_tags(&view, repository)?);
            confirmation.full_at = earlier.full_at;
            confirmation.lacking_here = earlier.lacking_here;
            confirmation.lacking_here.retain(|blob| self.lacks(&view, repository, blob));
            let manifests = images_of(&view, repository, &names, earlier.incomplete)?;
            changed = Some((manifests, latest_changes(&view, repository, names)?));
        }

        // Collect what has changed during the comparison.
        let mut changed_meanwhile = BTreeSet::new();
        if !differences.is_all() {
            match view.names_since(repository, compared_at, CHANGED_MAX)? {
                Some(names) => {
                    let images = images_of(&view, repository, &names, BTreeSet::new())?;
                    changed_meanwhile.extend(images.into_iter().map(Reference::Digest));
                    changed_meanwhile.extend(
                        latest_changes(&view, repository, names)?.into_iter().map(|change| change.name),
                    );
                }
                None => differences = Differences::all(),
            }
        }
        let is_due = |name: &Reference| differences.contains(name) || changed_meanwhile.contains(name);
        drop(view);
        // Offer the manifests before the names, so that a tag does not move to an image that is lost if this node fails
        // now.
        if let Some((manifests, changes)) = changed {
            self.offer_manifests(member, repository, &manifests, &mut confirmation).await?;
            self.offer_names(member, repository, &changes, parts).await?;
            return Ok(confirmation);
        }

        // Otherwise offer all manifests that are due, page by page.
        let mut after = None;
        let mut due = Vec::new();
        loop {
            let page = self.peers.registry.stored().view()?.manifests(repository, after.as_ref(), BATCH)?;
            after = page.last().cloned();
            due.extend(page.into_iter().filter(|digest| is_due(&Reference::Digest(digest.clone()))));
            if due.len() >= BATCH || after.is_none() {
                self.offer_manifests(member, repository, &std::mem::take(&mut due), &mut confirmation)
                    .await?;
            }
            if after.is_none() {
                break;
            }
        }

        // Then offer the names that are due.
        let mut after = None;
        let mut offered_index = confirmation.index;
        loop {
            let view = self.peers.registry.stored().view()?;
            let (mut page, next) = view.changes(repository, after.as_ref(), BATCH)?;
            page.retain(|change| is_due(&change.name));
            // The page may have tags that were pushed during this offer, so offer their manifests first.
            let later = view.names_since(repository, offered_index, CHANGED_MAX)?.unwrap_or_default();
            let manifests = images_of(&view, repository, &later, BTreeSet::new())?;
            offered_index = view.index();
            drop(view);
            self.offer_manifests(member, repository, &manifests, &mut confirmation).await?;
            self.offer_names(member, repository, &page, parts).await?;
            after = next;
            if after.is_none() {
                return Ok(confirmation);
            }
        }
    }

    /// Merges a member's changes of the names that this node has, so that this node does not offer what was deleted.
    async fn catch_up(
        &self,
        member: &Member,
        repository: &RepositoryName,
        differences: &Differences,
    ) -> Result<(), ReplicationError> {
        if differences.is_empty() {
            return Ok(());
        }
        let query = ChangesQuery { parameters: &differences.parameter(), ..ChangesQuery::default() };
        let mut changes =
            self.peers.changes_of(member, repository, query, REPLICATION_ANSWER_MAX).await?.changes;
        let view = self.peers.registry.stored().view()?;
        changes.retain(|change| {
            change.target.is_none()
                || view.change(repository, &change.name).is_ok_and(|known| known.is_some())
        });
        self.peers.merge(repository, changes).await?;
        Ok(())
    }

    async fn offer_manifests(
        &self,
        member: &Member,
        repository: &RepositoryName,
        digests: &[Digest],
        confirmation: &mut Confirmation,
    ) -> Result<(), ReplicationError> {
        let mut digests = digests.iter();
        loop {
            let view = self.peers.registry.stored().view()?;
            let mut manifests = Vec::new();
            let mut changes = Vec::new();
            let mut blobs = 0;
            while manifests.len() < BATCH
                && blobs < BLOBS_MAX
                && let Some(digest) = digests.next()
            {
                let Some(offered) = self.offer_of(&view, repository, digest)? else { continue };
                manifests.push(offered);
                blobs += blobs_of(&view, repository, digest)?.len();
                // Include the record of the manifest's push, whose time overrides an earlier deletion.
                changes.extend(view.change(repository, &Reference::Digest(digest.clone()))?);
            }
            drop(view);
            if manifests.is_empty() {
                return Ok(());
            }
            let receipt =
                self.send_offer(member, repository, &changes, &manifests, confirmation.parts).await?;

            // Compare the receipt with what this node has.
            for OfferedManifest { digest, .. } in manifests {
                self.require_manifest(repository, &digest, &receipt)?;
                let blobs =
                    blobs_in(&self.peers.registry.stored().view()?, repository, &digest, confirmation.parts)?;
                // Note the blobs that the member has and this node lacks.
                for blob in blobs.intersection(&receipt.blobs) {
                    if confirmation.lacking_here.len() < BATCH
                        && self.lacks(&self.peers.registry.stored().view()?, repository, blob)
                    {
                        confirmation.lacking_here.insert(blob.clone());
                    }
                }
                // A blob that the member lacks is an error if this node has it. Otherwise the image is incomplete.
                for blob in blobs.difference(&receipt.blobs) {
                    if self.peers.registry.replicas().stores_blob(repository, blob).await? {
                        return Err(unconfirmed(blob, &receipt));
                    }
                    if confirmation.incomplete.len() < BATCH
                        && !confirmation.incomplete.contains(&digest)
                        && !self.was_collected(repository, &digest, blob).await?
                    {
                        confirmation.incomplete.insert(digest.clone());
                    }
                }
            }
        }
    }

    /// Whether a blob that a manifest lacks was garbage-collected with a deleted image.
    ///
    /// A node can receive a manifest by a pull or an offer, and never learn that the tag or index which kept the
    /// manifest was deleted. No complete replica of such a manifest can be made.
    async fn was_collected(
        &self,
        repository: &RepositoryName,
        manifest: &Digest,
        blob: &Digest,
    ) -> Result<bool, ReplicationError> {
        // Only the replica holders are told when a tag is deleted.
        let keeper = self.peers.registry.stored().view()?.keeper(repository, manifest)?;
        if let Some(Keeper::Tag { tag, .. }) = keeper
            && !self.state.role_in(repository).is_holder
        {
            Box::pin(self.names.catch_up(repository, &[Reference::Tag(tag)])).await;
        }
        let view = self.peers.registry.stored().view()?;
        let is_tagged = matches!(view.keeper(repository, manifest)?, Some(Keeper::Tag { .. }));
        // If the ledger still lists the blob, the blob was not collected: this node has lost its file.
        if is_tagged || view.blob(repository, blob)?.is_some() {
            return Ok(false);
        }
        drop(view);
        Ok(self.names.confirm_absent(repository, Missing::Blob(blob)).await.is_ok())
    }

    async fn offer_names(
        &self,
        member: &Member,
        repository: &RepositoryName,
        changes: &[NameChange],
        parts: Option<Parts>,
    ) -> Result<(), ReplicationError> {
        for changes in changes.chunks(BATCH) {
            let receipt = self.send_offer(member, repository, changes, &[], parts).await?;
            // The member's garbage collection may have removed a manifest before the tag arrived.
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
    ) -> Result<(), ReplicationError> {
        if receipt.manifests.contains(digest)
            || self.offer_of(&self.peers.registry.stored().view()?, repository, digest)?.is_none()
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
    ) -> Result<Receipt, ReplicationError> {
        self.offered.inc_by((changes.len() + manifests.len()) as u64);
        let offer = Offer {
            repository: repository.clone(),
            now_ms: self.peers.runtime.clock.unix_ms(),
            changes: changes.iter().map(|change| self.peers.signed(change.clone())).collect(),
            manifests: manifests.to_vec(),
            released: released_by(&self.peers.registry.stored().view()?, changes)?,
            parts,
        };
        let receipt = self.poll(member, repository, calls::OfferReplica::request(&offer)).await?;
        if receipt.is_spread {
            self.note_spread(repository);
            return Err(ReplicationError::Spread);
        }
        Ok(receipt)
    }

    /// Repeats a request while the member responds that it is still copying.
    pub(super) async fn poll<R: DeserializeOwned>(
        &self,
        member: &Member,
        repository: &RepositoryName,
        request: Outgoing<R>,
    ) -> Result<R, PeerError> {
        let clock = &self.peers.runtime.clock;
        let until = clock.monotonic() + COPIED_WITHIN;
        while clock.monotonic() < until {
            let response = self.peers.client.ask(&member.node, request.clone()).await?;
            let reply = response.ok_or(PeerError::Status(StatusCode::NOT_FOUND))?;
            if reply.head.status() == StatusCode::OK {
                return Ok(reply.json()?);
            }
            if let Some(tracked) = self.state.tracker.lock().repositories.get_mut(repository) {
                tracked.copying_at = Some(clock.monotonic());
            }
            clock.sleep(RETRY_MIN).await;
        }
        Err(PeerError::Timeout(COPIED_WITHIN))
    }
}

fn unconfirmed(digest: &Digest, receipt: &Receipt) -> ReplicationError {
    let Some(problem) = &receipt.problem else { return ReplicationError::Unconfirmed(digest.clone()) };
    // Remove control characters and limit the length: the text is shown in terminals.
    ReplicationError::Reported(
        problem.chars().filter(|letter| !letter.is_control()).take(PROBLEM_CHARS_MAX).collect(),
    )
}

/// Returns `manifests` and the manifests that `names` point to. The latter come with their platforms and referrers,
/// which a new tag may have saved from expiry.
fn images_of(
    view: &View,
    repository: &RepositoryName,
    names: &BTreeSet<Reference>,
    mut manifests: BTreeSet<Digest>,
) -> Result<Vec<Digest>, LedgerError> {
    for name in names {
        let root = match name {
            Reference::Tag(tag) => view.tag(repository, tag)?,
            Reference::Digest(digest) => Some(digest.clone()),
        };
        if let Some(root) = root.filter(|root| !manifests.contains(root)) {
            // Manifests beyond the limit of a walk were offered when they were pushed, and are compared again later.
            let _ = view.walk_image(repository, &root, ImageParts::EntriesAndReferrers, |digest, _| {
                manifests.insert(digest);
                Ok::<_, LedgerError>(())
            })?;
        }
    }
    Ok(manifests.into_iter().collect())
}

/// See [`Offer::released`].
fn released_by(view: &View, changes: &[NameChange]) -> Result<Vec<(Tag, Digest)>, LedgerError> {
    let mut released = Vec::new();
    for NameChange { repository, name, target, .. } in changes {
        if let (Reference::Tag(tag), None) = (name, target)
            && let Some(last) = view.earlier_targets(repository, tag, 1)?.pop()
            && let Some(unused) = view.unused_since(ReferenceKind::Manifest, repository, &last.digest)?
            && unused.cause == UnusedCause::Released
        {
            released.push((tag.clone(), last.digest));
        }
    }
    Ok(released)
}
