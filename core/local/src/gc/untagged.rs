//! `prune --untagged`: removes the manifests of one repository that nothing keeps, without waiting for the usual delay
//! of garbage collection.
//!
//! A manifest is kept by its tag, by an index that lists it, or by its subject. A swarm is a group of nodes that
//! exchange changes, of which the latest wins.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::{CHANGES_MAX, Command, Member, NameChange, Stamp, Unused, UnusedCause};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};

use super::{COLLECTION_JOB, GarbageCollector, PAGE, Run, Wait, bin, millis, push_pause};
use crate::error::Error;
use crate::fetch::Fetch;
use crate::names::Names;
use crate::page::scan;
use crate::settings::is_bucket;

impl GarbageCollector {
    /// Removes the manifests that have had no tag and no use for `unused_for`. Returns them, and the freed bytes.
    pub async fn prune_untagged(
        &self,
        fetcher: &Arc<dyn Fetch>,
        repository: &RepositoryName,
        unused_for: Duration,
        dry_run: bool,
    ) -> Result<(Vec<Digest>, u64), Error> {
        if !dry_run {
            self.local.writable()?;
        }
        if !self.local.view()?.repository_exists(repository)? {
            return Err(Error::NameUnknown);
        }
        // This node's identity in its swarm. `None` outside a swarm and for a mirrored repository.
        let member = if fetcher.is_mirrored(repository) { None } else { self.local.view()?.member()? };
        let _running = self.running.lock().await;
        let mut run =
            Run::new(self, &**fetcher, Wait::None, None, self.local.runtime.job(COLLECTION_JOB)).await?;
        // Require an answer from every member, because an absent member may have pulled a manifest. In a swarm it may
        // also have tagged the manifest, and would erase the manifest when it returns.
        if (member.is_some() || !unused_for.is_zero())
            && let Err(error) = run.inquiry.gather(&self.uses, repository).await
        {
            return Err(Error::Unavailable(format!(
                "{error}, so it is unknown which manifests it uses: start, upgrade or remove it"
            )));
        }
        if member.is_some() && !fetcher.names().refresh_completely(repository).await {
            let why = "a member of the swarm does not answer, so it is unknown which manifests have a tag: try again";
            return Err(Error::Unavailable(why.to_owned()));
        }
        run.inquiry.learn_containers(&self.local).await?;

        // List the manifests to remove. `others` is the swarm, if other members have replicas of the repository.
        let mut others = if member.is_some() { fetcher.names().0.as_deref() } else { None };
        if let Some(names) = others
            && names.replica_holders(repository).await.is_empty()
        {
            others = None;
        }
        let mut due = run.untagged(repository, unused_for, others)?;
        if member.is_some() && !due.is_empty() {
            self.fetch_keepers(fetcher, repository, &due).await?;
            due = run.untagged(repository, unused_for, others)?;
        }
        let mut listed: Vec<Digest> = due.iter().map(|unused| unused.digest.clone()).collect();
        if dry_run {
            return Ok((listed, 0));
        }

        // Remove them.
        let view = self.local.view()?;
        // Include all unused blobs of the repository, such as those of pushes that a quota has refused.
        let abandoned = view.unused_in(ReferenceKind::Blob, repository, PAGE)?;
        let mut blobs: BTreeSet<Digest> = abandoned.into_iter().map(|unused| unused.digest).collect();
        drop(view);
        // Repeat, because the platform manifests and signatures of a removed manifest become unused in turn.
        while !due.is_empty() && run.remove_untagged(fetcher, member, repository, due, &mut blobs).await? {
            run.now_ms = self.local.runtime.clock.unix_ms();
            due = run.untagged(repository, unused_for, others)?;
        }
        let view = self.local.view()?;
        listed.retain(|digest| matches!(view.manifest_head(repository, digest), Ok(None)));

        // Remove the blobs that are unused now, and their files.
        let mut due = Vec::new();
        for blob in &blobs {
            if let Some(unused) = view.unused_since(ReferenceKind::Blob, repository, blob)?
                && run.is_due(&unused, 0)?
            {
                due.push(unused);
            }
        }
        drop(view);
        for page in due.chunks(PAGE) {
            run.remove_all(page.to_vec()).await?;
        }
        run.remove_files(&mut None).await?;
        Ok((listed, run.done.bytes))
    }

    /// Fetches from the swarm the manifests that may keep those in `due`: all manifests that are reachable from a tag,
    /// and the subjects of `due`.
    async fn fetch_keepers(
        &self,
        fetcher: &Arc<dyn Fetch>,
        repository: &RepositoryName,
        due: &[Unused],
    ) -> Result<(), Error> {
        let view = self.local.view()?;
        let tags = scan(|after: Option<&(Tag, _)>, limit| {
            view.tags(repository, after.map(|(tag, _)| tag.as_str()), limit)
        });
        let images = tags.map(|row| row.map(|(_, digest)| digest)).collect::<Result<BTreeSet<_>, _>>()?;
        let mut subjects = BTreeSet::new();
        for unused in due {
            subjects.extend(view.facts(repository, &unused.digest)?.and_then(|facts| facts.subject));
        }
        drop(view);
        for image in images.union(&subjects) {
            if !self.local.fetch_manifests_of(fetcher, repository, image).await? && images.contains(image) {
                return Err(Error::Unavailable(format!(
                    "this member cannot get {repository}@{image}, which may keep untagged manifests: try again"
                )));
            }
        }
        Ok(())
    }
}

impl Run<'_> {
    /// The manifests that no tag, index, subject, container or running push keeps, and that were not used for `unused_for`.
    /// `others` is set if other members have replicas of the repository.
    fn untagged(
        &self,
        repository: &RepositoryName,
        unused_for: Duration,
        others: Option<&dyn Names>,
    ) -> Result<Vec<Unused>, Error> {
        let view = self.local.view()?.for_job(&self.job);
        let mut due = Vec::new();
        let recent_from_ms = self.now_ms.saturating_sub(millis(push_pause(&self.local.settings)));
        let is_uploading = self.uploads.began_ms.contains_key(repository);
        for digest in scan(|after, limit| view.manifests(repository, after, limit)) {
            let digest = digest?;
            let Some(unused) = view.unused_since(ReferenceKind::Manifest, repository, &digest)? else {
                continue;
            };
            // The index of a manifest that was pushed without a tag may still follow. In a repository that holds a
            // bucket of the object storage, such a manifest is part of an unfinished object.
            let may_get_index = unused.cause == UnusedCause::Pushed
                && (unused.since_ms > recent_from_ms || is_uploading || is_bucket(repository));
            let is_being_pushed = may_get_index || self.gc.wanted.last(repository, &digest) > recent_from_ms;
            let used_ms = unused.since_ms.max(self.gc.uses.log.last_pull(&view, repository, &digest)?);
            let is_used = !unused_for.is_zero() && used_ms.saturating_add(millis(unused_for)) > self.now_ms;
            if is_being_pushed || is_used || view.keeper(repository, &digest)?.is_some() {
                continue;
            }
            if self.local.fleet.runs(&view, repository, &digest)? {
                continue;
            }
            let pusher =
                view.change(repository, &Reference::Digest(digest.clone()))?.map(|push| push.stamp.node);
            if others.is_some_and(|names| !names.may_prune(repository, pusher)) {
                continue;
            }
            // Keep a manifest whose subject is in another repository, because signatures may have a repository of their
            // own.
            let subject = view.facts(repository, &digest)?.and_then(|facts| facts.subject);
            let has_subject_elsewhere = match subject {
                Some(subject) if unused.cause == UnusedCause::Pushed => {
                    !view.manifest_holders(&subject, 1)?.is_empty()
                }
                _ => false,
            };
            if !has_subject_elsewhere {
                due.push(unused);
            }
        }
        Ok(due)
    }

    /// Removes manifests with their signature tags, and adds their references to `blobs`. Returns whether any was
    /// removed.
    async fn remove_untagged(
        &mut self,
        fetcher: &Arc<dyn Fetch>,
        member: Option<Member>,
        repository: &RepositoryName,
        due: Vec<Unused>,
        blobs: &mut BTreeSet<Digest>,
    ) -> Result<bool, Error> {
        let view = self.local.view()?;
        let mut deletions = Vec::new();
        for Unused { digest, since_ms, .. } in &due {
            let references = view.facts(repository, digest)?.unwrap_or_default().references;
            blobs.extend(references.into_iter().map(|reference| reference.digest));
            let Some(Member { node, accounts }) = member else { continue };
            // Backdate the deletion, so that a later push on another member wins.
            let name = Reference::Digest(digest.clone());
            let pushed_ms = view.change(repository, &name)?.map_or(0, |change| change.stamp.time_ms);
            let stamp = Stamp { time_ms: pushed_ms.max(*since_ms) + 1, node };
            let repository = repository.clone();
            deletions.push((
                digest.clone(),
                NameChange {
                    repository,
                    name,
                    target: None,
                    stamp,
                    accounts,
                    signature: None,
                    last_target: None,
                },
            ));
        }
        drop(view);
        let digests = due.iter().map(|unused| unused.digest.clone()).collect();
        // Remove all entries of these manifests from the recycle bin.
        bin::forget(self.local, repository, &digests, u64::MAX).await?;
        let mut removed = 0;
        for page in due.chunks(PAGE) {
            removed += self.remove_all(page.to_vec()).await?;
        }
        // Record the deletions for the swarm, or the other members would replicate the manifests back to this node.
        let view = self.local.view()?;
        deletions.retain(|(digest, _)| matches!(view.manifest_head(repository, digest), Ok(None)));
        drop(view);
        for page in deletions.chunks(CHANGES_MAX) {
            let changes = page.iter().map(|(_, change)| change.clone()).collect();
            self.local.submit(Command::MergeChanges { changes }).await??;
            fetcher.names().deleted(repository).await;
        }
        if let Some(signed) = self.signed.remove(repository) {
            let pruner = self.gc.pruner(fetcher, self.job.clone());
            self.remove_signature_tags(&pruner, repository, signed).await?;
        }
        Ok(removed > 0)
    }
}
