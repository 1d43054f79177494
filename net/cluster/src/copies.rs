//! Replicates blobs: every member holds every blob, and by default a push is acknowledged when a majority holds its
//! blobs.
//!
//! A blob is *linked* when the registry's metadata lists it in a repository. The metadata changes through the numbered
//! entries of the raft log. A blob counts as damaged if its file is corrupt, or if no member can send it.

mod confirmation;
mod file_check;

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dockless_meta::{Event, EventFollower, LedgerError, PutManifest, View};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, RepositoryName};
use dockless_registry::Error;
use dockless_runtime::{Job, StateFile};
use dockless_store::Sharing;
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{FutureExt as _, StreamExt as _};

pub(crate) use self::confirmation::{Confirmations, lacking};
use self::file_check::FileCheck;
use crate::backlog::has_no_blobs;
use crate::entry::{Members, Node};
use crate::member_error::MemberError;
use crate::message::{APPLIED_WITHIN, Request};
use crate::raft_member::RaftMember;
use crate::settings::Acknowledge;
use crate::volumes::VolumeRaft;

/// The number of blobs that are copied at the same time.
const AT_ONCE: usize = 4;

/// The maximum number of digests in one request that makes another node copy blobs.
const HELD_AT_ONCE: usize = 1_000;

/// How long a push waits for other nodes to copy its blobs.
const SPREAD_MAX: Duration = Duration::from_secs(60);

/// The pause before a member that could not copy a blob is asked again.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The retry interval for blobs that no node could send, or that were found damaged.
const MISSING_RETRY: Duration = Duration::from_secs(5);

/// A blob that is linked in at least this many repositories is assumed to be needed.
const HOLDERS_CHECKED_MAX: usize = 100;

/// Whether a member has the blobs of a push.
enum Held {
    Yes,
    No,
    DiskFull,
}

/// Copies the blobs of each push to this node, and retries the blobs that a [`file_check`] could not copy.
pub(crate) async fn run(copies: Arc<BlobCopies>) {
    let member = &copies.member;
    // Wait until the registry has started.
    while member.content.get().is_none() {
        member.pause(Duration::from_millis(50)).await;
        if member.stopping.is_requested() {
            return;
        }
    }
    let mut applied = member.replica.applied();
    let mut missing = BTreeSet::new();
    // The last entry whose blobs are known; `None` starts a check of all files.
    let mut after = None;
    let mut check = None;
    while !member.stopping.is_requested() {
        // Find the blobs that were linked since the last round.
        let view = member.replica.view();
        let until = view.index();
        match after.and_then(|after| linked_since(&view, after)) {
            Some(linked) => missing.extend(linked.into_iter().filter(|digest| !copies.shares(digest))),
            // The events do not list all newly linked blobs, so check the files of all blobs.
            None => {
                member.backlog.compared.store(0, Ordering::Relaxed);
                check = if has_no_blobs(&view) { None } else { Some(file_check::begin(&copies)) };
            }
        }
        drop(view);
        after = Some(until);

        // Copy the missing and the damaged blobs, and publish the progress.
        missing.extend(copies.damaged().into_iter().filter(|digest| copies.is_needed(digest)));
        member.backlog.missing.store(missing.len() as u64, Ordering::Relaxed);
        missing = copies.copy_all(missing, None).await;
        member.filling.lacks_only_lost_blobs.store(missing.is_subset(&copies.damaged()), Ordering::Relaxed);
        member.backlog.missing.store(missing.len() as u64, Ordering::Relaxed);
        copies.note_uncopied(&missing);
        // `compared` is the last entry whose blobs are counted in `missing`. It stays 0 while a file check runs.
        if check.is_none() {
            member.backlog.compared.store(until, Ordering::Relaxed);
        }

        // Wait for more work.
        tokio::select! {
            () = member.stopping.requested() => {}
            result = end_of(&mut check) => match result {
                Some(uncopied) => missing.extend(uncopied),
                None => after = None,
            },
            _ = applied.changed() => {}
            () = member.runtime.clock.sleep(MISSING_RETRY) => {}
        }
    }
}

/// Waits for the file check to end, and clears `check`. Returns the blobs that it could not copy, or `None` if it ended
/// without a result. Never returns if no check is running.
async fn end_of(check: &mut Option<FileCheck>) -> Option<BTreeSet<Digest>> {
    let Some(running) = check.as_mut() else { return std::future::pending().await };
    let uncopied = running.await.ok();
    *check = None;
    uncopied
}

/// The blobs that were linked into a repository after the entry `after`; `None` if that is no longer known.
pub(crate) fn linked_since(view: &View, after: u64) -> Option<Vec<Digest>> {
    let mut wanted = Vec::new();
    let is_complete = EventFollower::after(after).visit_rest(view, usize::MAX, |event| {
        if let Event::BlobLinked { digest, .. } = event {
            wanted.push(digest);
        }
        Ok::<_, LedgerError>(())
    });
    (is_complete == Ok(true)).then_some(wanted)
}

/// Copies blobs between the members, and checks that each has all of them.
pub(crate) struct BlobCopies {
    pub(crate) member: Arc<RaftMember>,
    pub(crate) volume_raft: Arc<VolumeRaft>,
    /// When a slow check of all files ended, and the last entry that it covered.
    pub(crate) slow_check: tokio::sync::Mutex<Option<(Duration, u64)>>,
    /// The file that records the last blob that an unfinished file check has reached.
    pub(crate) check_cursor: StateFile<Digest>,
    pub(crate) confirmations: Confirmations,
    pub(crate) acknowledge: Acknowledge,
}

impl BlobCopies {
    /// Whether the blob is in object storage that all members share. In that case no member needs its own copy.
    pub(crate) fn shares(&self, digest: &Digest) -> bool {
        self.member.content.get().is_some_and(|content| content.blobs.sharing(digest) == Sharing::Stored)
    }

    /// The blobs whose files are damaged here, and those that no member could send.
    pub(crate) fn damaged(&self) -> BTreeSet<Digest> {
        let Some(content) = self.member.content.get() else { return BTreeSet::new() };
        content.registry.stored().damaged_blobs().into_iter().collect()
    }

    /// Whether a manifest references the blob. In doubt, the answer is `true`.
    pub(crate) fn is_needed(&self, digest: &Digest) -> bool {
        let view = self.member.replica.view();
        let Ok(linked_in) = view.blob_holders(digest, None, HOLDERS_CHECKED_MAX) else { return true };
        linked_in.len() == HOLDERS_CHECKED_MAX
            || linked_in.iter().any(|repository| view.referenced_by(repository, digest) != Ok(None))
    }

    /// Records whether a round of copying has left a needed blob uncopied. Damaged blobs are reported separately.
    fn note_uncopied(&self, uncopied: &BTreeSet<Digest>) {
        let damaged = self.damaged();
        let lacks_layers = uncopied.difference(&damaged).any(|digest| self.is_needed(digest));
        let mut since = self.member.backlog.lacks_layers_since.lock();
        if lacks_layers {
            since.get_or_insert(self.member.runtime.clock.monotonic());
        } else {
            *since = None;
        }
    }

    /// Copies blobs that this node lacks, and returns those that no node could send. Each attempt counts as activity of
    /// `job`.
    pub(crate) async fn copy_all(&self, wanted: BTreeSet<Digest>, job: Option<&Job>) -> BTreeSet<Digest> {
        let copying: Vec<_> = wanted.into_iter().map(|digest| self.try_copy(digest).boxed()).collect();
        let mut copying = stream::iter(copying).buffer_unordered(AT_ONCE);
        let mut uncopied = BTreeSet::new();
        while let Some(failed) = copying.next().await {
            uncopied.extend(failed);
            if let Some(job) = job {
                job.advance(0);
            }
        }
        uncopied
    }

    /// Copies a blob; returns its digest if the copy must be retried later.
    async fn try_copy(&self, digest: Digest) -> Option<Digest> {
        let copied = tokio::select! {
            () = self.member.stopping.requested() => return Some(digest),
            copied = self.copy(&digest) => copied,
        };
        match copied {
            Ok(()) => None,
            // Do not retry: the blob belongs to an unfinished push, and was lost with the node that received it. A
            // client that needs the blob pushes it again.
            Err(_) if !self.is_needed(&digest) && self.damaged().contains(&digest) => None,
            Err(why) => {
                tracing::debug!(%digest, %why, "cannot replicate a blob to this node; retrying later");
                Some(digest)
            }
        }
    }

    async fn copy(&self, digest: &Digest) -> Result<(), MemberError> {
        let repositories = self.member.replica.view().blob_holders(digest, None, 1)?;
        match repositories.into_iter().next() {
            Some(repository) => self.hold(&repository, std::slice::from_ref(digest)).await,
            None => Ok(()),
        }
    }

    /// Makes sure that the files of some blobs of a repository are here.
    pub(crate) async fn hold(
        &self,
        repository: &RepositoryName,
        digests: &[Digest],
    ) -> Result<(), MemberError> {
        let registry = &self.member.content.get().ok_or(MemberError::STARTING)?.registry;
        let hold = async |digest: &Digest| {
            let held = registry.replicas().hold_blob(repository, digest).await;
            // If no member has a linked blob, report it as damaged, so that clients push it again.
            if held == Err(Error::BlobUnknown)
                && matches!(self.member.replica.view().blob(repository, digest), Ok(Some(_)))
            {
                registry.report_damaged(digest);
            }
            held
        };
        let holding: Vec<_> = digests.iter().map(|digest| hold(digest).boxed()).collect();
        let mut holding = stream::iter(holding).buffer_unordered(AT_ONCE);
        while let Some(held) = holding.next().await {
            held?;
        }
        Ok(())
    }

    /// Returns those blobs of a manifest that are linked in the manifest's repository.
    async fn linked_blobs(&self, put: &PutManifest) -> Result<Vec<Digest>, LedgerError> {
        let references = put.facts.references.iter();
        let blobs =
            references.filter(|reference| reference.kind == ReferenceKind::Blob && !reference.foreign);
        let blobs: HashSet<&Digest> = blobs.map(|reference| &reference.digest).collect();
        let linked = || -> Result<Vec<Digest>, LedgerError> {
            let view = self.member.replica.view();
            let mut linked = Vec::new();
            for digest in &blobs {
                if view.blob(&put.repository, digest)?.is_some() {
                    linked.push((*digest).clone());
                }
            }
            Ok(linked)
        };
        let found = linked()?;
        if found.len() == blobs.len() {
            return Ok(found);
        }
        // Catch up and look again: the remaining blobs may have been pushed through another member a moment ago.
        let statuses = self.member.statuses_of(&self.member.members()).await;
        let latest = statuses.into_values().map(|seen| seen.applied).max();
        self.member
            .wait_applied(latest.unwrap_or(0), APPLIED_WITHIN)
            .await
            .map_err(|error| LedgerError::Unavailable(error.to_string()))?;
        linked()
    }

    /// Waits until the blobs of a manifest are on a majority of the nodes. This includes the blobs that the client did
    /// not upload.
    pub(crate) async fn spread(&self, put: &PutManifest) -> Result<(), LedgerError> {
        let digests = self.linked_blobs(put).await?;
        if digests.is_empty() {
            return Ok(());
        }
        let members = self.member.members();
        let is_own_copy_enough = self.acknowledge == Acknowledge::Local
            || digests.iter().all(|digest| self.shares(digest))
            || members.is_quorum(&BTreeSet::from([self.member.id]));
        let is_held = if is_own_copy_enough {
            match self.hold(&put.repository, &digests).await {
                Err(error) if error.is_disk_full() => return Err(LedgerError::Full),
                held => held.is_ok(),
            }
        } else {
            self.quorum_holds(&members, &put.repository, &digests).await?
        };
        if is_held {
            return Ok(());
        }
        self.member.check()?;
        // The members that have the blobs are unreachable. Report the blobs that are not here as damaged, so that the
        // client uploads them in its next attempt instead of skipping them.
        if let Some(content) = self.member.content.get() {
            for digest in &digests {
                if matches!(content.blobs.open(digest).await, Ok(None)) {
                    content.registry.report_damaged(digest);
                }
            }
        }
        Err(LedgerError::Unavailable(
            "the layers are on too few nodes of the cluster: push again in a moment".to_owned(),
        ))
    }

    /// Whether a quorum of the members holds the blobs in time. Fails if full disks prevent that.
    async fn quorum_holds(
        &self,
        members: &Members,
        repository: &RepositoryName,
        digests: &[Digest],
    ) -> Result<bool, LedgerError> {
        let applied = self.member.applied();
        let until = self.member.runtime.clock.monotonic() + SPREAD_MAX;
        let mut holding = FuturesUnordered::new();
        for (id, node) in &members.nodes {
            if members.voters.iter().any(|voters| voters.contains(id)) {
                let holds = async move {
                    if self.confirms(*id, node, digests, applied).await {
                        return Held::Yes;
                    }
                    let remote = if *id == self.member.id { None } else { Some(node) };
                    self.copy_to(remote, repository, digests, applied, until).await
                };
                holding.push(holds.map(move |held| (*id, node, held)).boxed());
            }
        }
        let mut holders = BTreeSet::new();
        let mut full_members = Vec::new();
        while let Some((id, node, held)) = holding.next().await {
            match held {
                Held::Yes => drop(holders.insert(id)),
                Held::DiskFull => full_members.push(node.name.clone()),
                Held::No => {}
            }
            if members.is_quorum(&holders) {
                return Ok(true);
            }
        }
        full_members.sort();
        if full_members.is_empty() { Ok(false) } else { Err(LedgerError::MembersFull(full_members)) }
    }

    /// Makes `node` copy the blobs, and retries up to the time `until`. `None` stands for this node.
    async fn copy_to(
        &self,
        node: Option<&Node>,
        repository: &RepositoryName,
        digests: &[Digest],
        applied: u64,
        until: Duration,
    ) -> Held {
        let clock = &*self.member.runtime.clock;
        for digests in digests.chunks(HELD_AT_ONCE) {
            loop {
                let time_left = until.saturating_sub(clock.monotonic());
                if time_left.is_zero() || self.member.check().is_err() {
                    return Held::No;
                }
                let held = match node {
                    None => self.hold(repository, digests).await,
                    Some(node) => {
                        let repository = repository.to_string();
                        let request = Request::Hold { repository, digests: digests.to_vec(), applied };
                        self.member.peers.execute_on(node, &request, time_left).await
                    }
                };
                match held {
                    Ok(()) => break,
                    Err(why) if why.is_disk_full() => return Held::DiskFull,
                    Err(why) => {
                        let node = node.map_or("this node", |node| &node.name);
                        tracing::debug!(node, %why, "a member has not replicated the layers of a push yet; retrying");
                        clock.sleep(RETRY_AFTER).await;
                    }
                }
            }
        }
        Held::Yes
    }
}
