//! Renames a repository: copies it to the new name, linking its layers, and then deletes the old name.
//!
//! A rename is an [operation](crate::operations) that holds both names, so nothing else changes them. At any time, one
//! of them has all images, and the recorded [`Phase`] says which. A rename that fails or is cancelled while it copies
//! deletes its copies. Once the new name is complete, it only goes forward.

use std::collections::BTreeMap;
use std::time::Duration;

use dockless_access::Action;
use dockless_fetch::RequestContext;
use dockless_local::{Actor, Error, Freshness, Manifest, Phase, scan};
use dockless_meta::{BinScope, ManifestRecord};
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_runtime::{BoxFuture, Job, entropy::hex_id};

use super::Gate;
use super::copy::Original;
use crate::dated_tags::DatedTags;
use crate::operations::Task;
use crate::operations::holds::{Holds, Record, Renamed};
use crate::registry::Registry;

/// The time limit for one step of deleting a name. Steps are repeated until the repository is empty.
const DELETED_WITHIN: Duration = Duration::from_secs(60);

/// How long a phase is retried while something is unavailable: enough for a member to restart.
const RETRIED_FOR: Duration = Duration::from_secs(60);

/// The pause between these attempts, and between two questions to the member that runs a rename.
const PAUSE: Duration = Duration::from_secs(1);

/// The image of a tag, and when it was pushed.
struct TagTarget {
    image: Digest,
    pushed_ms: Option<u64>,
}

type Tags = BTreeMap<Tag, TagTarget>;

impl<'a> Gate<'a> {
    /// Moves all images of `from` to `to`, with their signatures and push times. Joins that rename if it is running,
    /// and confirms it if it has ended. Dropping the future does not stop it.
    pub fn rename(
        self,
        from: &'a RequestContext,
        to: &'a RequestContext,
    ) -> BoxFuture<'a, Result<Renamed, Error>> {
        Box::pin(async move {
            let registry = self.registry;
            let holds = &registry.shared.holds;
            let (from, to) = (&from.repository, &to.repository);
            if let Some(record) = self.recorded_rename(from, to).await? {
                return join(registry, &record).await;
            }
            let record = Record {
                id: hex_id(&*registry.local.runtime.entropy, 16),
                from: from.clone(),
                to: to.clone(),
                runner: registry.shared.members.settled().await?.own.id,
                phase: Phase::Holding,
                is_copy: false,
                is_cancelled: false,
            };
            holds.insert(&record).await?;
            match start(registry, &record).outcome().await {
                Err(Error::NameUnknown) => Box::pin(confirm(registry, &record)).await,
                outcome => outcome,
            }
        })
    }

    /// Asks for a rename to be undone, and returns whether it is running. [`Gate::rename`] tells how it ends.
    pub fn cancel_rename(
        self,
        from: &'a RepositoryName,
        to: &'a RepositoryName,
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            let Some(record) = self.recorded_rename(from, to).await? else { return Ok(false) };
            self.registry.shared.holds.cancel(&record).await?;
            Ok(true)
        })
    }

    /// Checks that the caller may ask for this rename, and returns its record if it has begun.
    async fn recorded_rename(
        self,
        from: &RepositoryName,
        to: &RepositoryName,
    ) -> Result<Option<Record>, Error> {
        let registry = self.registry;
        registry.local.writable()?;
        self.require(from, Action::Pull)?;
        self.require(from, Action::Delete)?;
        self.require(to, Action::Push)?;
        if from == to {
            return Err(Error::Denied(format!("{from} has that name already")));
        }
        for name in [from, to] {
            registry.check_not_mirrored(name)?;
            if !registry.holds_own_images(name) {
                return Err(Error::Denied(format!("{name} is reserved for a volume or a bucket")));
            }
        }
        if let Some(cluster) = registry.local.membership() {
            cluster.catch_up().await?;
        }
        Ok(registry.shared.holds.of(from)?.filter(|record| record.from == *from && record.to == *to))
    }
}

/// Continues the renames of this node, and reviews those of other members.
pub(crate) async fn resume(registry: &Registry) -> Result<(), Error> {
    let holds = &registry.shared.holds;
    let mut result = Ok(());
    let mut tasks = Vec::new();
    for record in holds.all()? {
        let Some(workers) = registry.shared.members.known()? else { return Ok(()) };
        if record.runs_here(&workers) {
            tasks.push((start(registry, &record), record));
        } else {
            result = result.and(holds.review(&record, &workers).await);
        }
    }
    for (task, record) in tasks {
        let outcome = task.outcome().await;
        if holds.current(&record)?.is_some() {
            result = result.and(outcome.map(drop));
        }
    }
    result
}

/// Waits for a recorded rename, whichever member runs it.
async fn join(registry: &Registry, record: &Record) -> Result<Renamed, Error> {
    let holds = &registry.shared.holds;
    while let Some(record) = holds.current(record)? {
        let workers = registry.shared.members.settled().await?;
        if record.runs_here(&workers) {
            return start(registry, &record).outcome().await;
        }
        holds.review(&record, &workers).await?;
        registry.local.runtime.clock.sleep(PAUSE).await;
    }
    effect(registry, record).await
}

fn start(registry: &Registry, record: &Record) -> Task<Renamed> {
    registry.shared.renames.join_or_start(&registry.local, record.id.clone(), |job| {
        let rename = Rename { registry: registry.clone(), record: record.clone(), job };
        Box::pin(Actor::current().admitted().run(async move { rename.run().await }))
    })
}

/// The result of a rename, as the two repositories show it.
async fn effect(registry: &Registry, Record { from, to, .. }: &Record) -> Result<Renamed, Error> {
    let old = Snapshot::of(registry, from).await?;
    let new = Snapshot::of(registry, to).await?;
    if !old.is_empty() {
        return Err(Error::Unavailable(format!(
            "the rename has ended, but {from} has images: see `dockless tags`"
        )));
    }
    if new.is_empty() {
        return Err(Error::NameUnknown);
    }
    Ok(Renamed { tags: new.tags.len() as u64, in_bin: Vec::new(), was_done: false })
}

/// The result of an earlier rename between the same names, for a request that has found the old name empty. It counts
/// only while the new name has an image that it moved.
async fn confirm(registry: &Registry, record: &Record) -> Result<Renamed, Error> {
    let Record { from, to, .. } = record;
    let moved = registry.bin().moved_images(from, to)?;
    if moved.is_empty() {
        return Err(Error::NameUnknown);
    }
    let renamed = effect(registry, record).await?;
    let view = registry.local.view()?;
    for image in &moved {
        if view.manifest_head(to, image)?.is_some() {
            return Ok(Renamed { was_done: true, ..renamed });
        }
    }
    Err(Error::NameUnknown)
}

/// The steps of a rename that this node runs. They have the owner's permissions, because they outlast the request.
struct Rename {
    registry: Registry,
    record: Record,
    job: Job,
}

impl Rename {
    fn holds(&self) -> &Holds {
        &self.registry.shared.holds
    }

    async fn run(&self) -> Result<Renamed, Error> {
        let Record { from, to, .. } = &self.record;
        let mut cause = None;
        while let Some(record) = self.holds().current(&self.record)? {
            match record.phase {
                Phase::Holding => match Box::pin(self.begin(&record)).await {
                    Ok(()) => self.enter(Phase::Copying).await?,
                    Err(error) => return self.end(Err(error)).await,
                },
                Phase::Copying => match self.retrying(&record, || Box::pin(self.copy())).await {
                    Ok(()) => self.enter(Phase::Deleting).await?,
                    Err(error) => {
                        tracing::warn!(%from, %to, %error, "a rename has stopped; deleting its copies");
                        cause = Some(error);
                        self.enter(Phase::Undoing).await?;
                    }
                },
                Phase::Deleting => {
                    let result = self.retrying(&record, || Box::pin(self.delete_old_name())).await;
                    return self.end_unless_passing(result, to, from).await;
                }
                Phase::Undoing => {
                    let result = self.retrying(&record, || Box::pin(self.delete_copies())).await;
                    self.end_unless_passing(result, from, to).await?;
                    return Err(cause.unwrap_or_else(|| self.stopped()));
                }
            }
        }
        effect(&self.registry, &self.record).await
    }

    async fn enter(&self, phase: Phase) -> Result<(), Error> {
        self.holds().update(&self.record, |record| Some(Record { phase, ..record })).await?;
        Ok(self.registry.local.ledger.until_saved().await?)
    }

    async fn end<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        self.holds().release_everywhere(&self.record).await?;
        self.registry.local.ledger.until_saved().await?;
        result
    }

    /// Ends the rename after its last phase, unless that has failed for a reason that may pass.
    async fn end_unless_passing<T>(
        &self,
        result: Result<T, Error>,
        complete: &RepositoryName,
        rest: &RepositoryName,
    ) -> Result<T, Error> {
        match result {
            Ok(done) => self.end(Ok(done)).await,
            Err(error @ (Error::Denied(_) | Error::TagImmutable)) => {
                self.end(Err(Error::Denied(format!("the rename has ended without deleting {rest}: {error}"))))
                    .await
            }
            Err(error) => Err(Error::Unavailable(format!(
                "{complete} has all images, but {rest} is not deleted yet ({error}); the node keeps trying, and both \
                 take no pushes until then"
            ))),
        }
    }

    /// Runs a phase, which begins anew while something is unavailable.
    async fn retrying<'a, T>(
        &'a self,
        record: &Record,
        phase: impl Fn() -> BoxFuture<'a, Result<T, Error>>,
    ) -> Result<T, Error> {
        let clock = &self.registry.local.runtime.clock;
        let mut first_failure = None;
        loop {
            // A member may have joined or returned since the last phase.
            let result = match self.hold(record).await {
                Ok(()) => phase().await,
                Err(error) => Err(error),
            };
            let now = clock.monotonic();
            let is_passing = matches!(result, Err(Error::Unavailable(_)));
            if !is_passing || now >= *first_failure.get_or_insert(now) + RETRIED_FOR {
                return result;
            }
            clock.sleep(PAUSE).await;
        }
    }

    async fn hold(&self, record: &Record) -> Result<(), Error> {
        let workers = self.registry.shared.members.settled().await?;
        self.holds().hold_everywhere(record, &workers).await
    }

    fn stopped(&self) -> Error {
        Error::Denied(format!(
            "the rename was stopped: {} keeps its name and all its images",
            self.record.from
        ))
    }

    fn check_not_cancelled(&self) -> Result<(), Error> {
        let record = self.holds().current(&self.record)?;
        if record.is_none_or(|record| record.is_cancelled) { Err(self.stopped()) } else { Ok(()) }
    }

    /// Holds both names, and checks the preconditions.
    async fn begin(&self, record: &Record) -> Result<(), Error> {
        let registry = &self.registry;
        let Record { from, to, .. } = record;
        self.hold(record).await?;
        let old = Snapshot::of(registry, from).await?;
        if old.is_empty() {
            return Err(Error::NameUnknown);
        }
        if let Some(tag) = old.tags.keys().find(|tag| registry.local.settings().is_immutable(from, tag)) {
            return Err(Error::Denied(format!(
                "{from}:{tag} is immutable, so it cannot leave that name: change the rule, or use `dockless copy`"
            )));
        }
        if !Snapshot::of(registry, to).await?.is_empty() {
            return Err(Error::Denied(format!("{to} exists already: choose another name")));
        }
        // Check the size only if some quota applies to the new name but not to the old one.
        if registry.upkeep.quotas.differ(from, to) {
            let bytes = registry.local.view()?.usage(from)?.bytes;
            registry.check_quota(to, bytes).await?;
        }
        // A member with a wrong clock may change nothing, and would hold both names while it keeps trying.
        drop(registry.fetcher.names.before_change(to, Vec::new(), old.images.first()).await?);
        self.check_not_cancelled()
    }

    /// Copies what the new name lacks, and then checks that it has everything.
    async fn copy(&self) -> Result<(), Error> {
        let registry = &self.registry;
        let local = &registry.local;
        let Record { from, to, .. } = &self.record;
        let old = Snapshot::of(registry, from).await?;
        self.require_only_copies().await?;
        let source = RequestContext::by_owner(from);
        self.job.begin_step("images copied", Some(old.images.len() as u64));
        // Copies with immutable tags cannot be deleted, so such a rename cannot be cancelled.
        let can_be_undone = !old.tags.keys().any(|tag| local.settings().is_immutable(to, tag));
        for image in old.images.iter().chain(old.tags.values().map(|target| &target.image)) {
            if can_be_undone {
                self.check_not_cancelled()?;
            }
            if local.view()?.manifest_head(to, image)?.is_none() {
                registry.owner_gate().copy_image(&source, to, image, Original::IsDeleted).await?;
                self.job.advance(1);
            }
        }
        let mut oldest_first = Vec::from_iter(&old.tags);
        oldest_first.sort_by_key(|(_, target)| target.pushed_ms);
        self.job.begin_step("tags set", Some(old.tags.len() as u64));
        let target = RequestContext::by_owner(to);
        let mut new_tags = DatedTags::new(&registry.pusher, &target);
        for (tag, TagTarget { image, pushed_ms }) in oldest_first {
            if can_be_undone {
                self.check_not_cancelled()?;
            }
            let record = local.view()?.manifest_record(to, image)?;
            let ManifestRecord { digest, media_type, bytes, .. } = record.ok_or(Error::ManifestUnknown)?;
            new_tags.set(Manifest { digest, media_type, bytes }, tag, *pushed_ms, None).await?;
            self.job.advance(1);
        }
        registry.fetcher.names.replicated(to).await?;
        local.ledger.until_saved().await?;

        let old = Snapshot::of(registry, from).await?;
        let new = Snapshot::of(registry, to).await?;
        let mut is_complete = old.tag_missing_in(&new).is_none();
        for image in &old.images {
            is_complete &= local.view()?.manifest_head(to, image)?.is_some();
        }
        if !is_complete {
            return Err(Error::Unavailable(format!(
                "{from} keeps changing at a member that was away: try again"
            )));
        }
        if can_be_undone { self.check_not_cancelled() } else { Ok(()) }
    }

    /// Checks that the old name has each tagged image of the new one. A record from a restored backup may be outdated.
    async fn require_only_copies(&self) -> Result<(), Error> {
        let Record { from, to, .. } = &self.record;
        self.registry.contents().gather_manifests(from).await?;
        for (tag, target) in Snapshot::of(&self.registry, to).await?.tags {
            if self.registry.local.view()?.manifest_head(from, &target.image)?.is_none() {
                return Err(Error::Denied(format!("{to}:{tag} has an image that {from} lacks")));
            }
        }
        Ok(())
    }

    async fn delete_copies(&self) -> Result<(), Error> {
        self.require_only_copies().await?;
        let Record { from, to, .. } = &self.record;
        self.delete(to).await?;
        self.registry.bin().forget_moved(to, from).await
    }

    async fn delete_old_name(&self) -> Result<Renamed, Error> {
        let registry = &self.registry;
        let Record { from, to, .. } = &self.record;
        let new = Snapshot::of(registry, to).await?;
        if let Some(tag) = Snapshot::of(registry, from).await?.tag_missing_in(&new) {
            return Err(Error::Denied(format!("{from}:{tag} has an image that {to}:{tag} lacks")));
        }
        registry.bin().remember_rename(from, to, &new.images).await?;
        let began_ms = registry.local.runtime.clock.unix_ms();
        Actor::deleting_at(began_ms).run(self.delete(from)).await?;
        let mut deleted = registry.bin().list(&BinScope::Repository(from.clone()), &|_| true).await?.images;
        deleted.retain(|image| {
            let copy = image.tag.as_ref().and_then(|tag| new.tags.get(tag));
            let was_copied = copy.is_some_and(|copy| copy.image == image.digest);
            image.deleted_ms >= began_ms && !was_copied
        });
        let in_bin = deleted.into_iter().filter_map(|image| image.tag).collect();
        registry.bin().forget_moved(from, to).await?;
        Ok(Renamed { in_bin, ..effect(registry, &self.record).await? })
    }

    async fn delete(&self, repository: &RepositoryName) -> Result<(), Error> {
        self.job.begin_step("images deleted", None);
        loop {
            match self.registry.deleter().forced(true).delete_repository(repository, DELETED_WITHIN).await {
                Ok(removed) if !removed.complete => self.job.advance(removed.manifests as usize),
                Ok(_) | Err(Error::NameUnknown) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }
}

/// What a repository has, on all members together.
struct Snapshot {
    tags: Tags,
    /// The manifests that no index lists, except those that are due for garbage collection.
    images: Vec<Digest>,
    has_manifests: bool,
}

impl Snapshot {
    /// Fails if another node that may have newer tags does not answer.
    async fn of(registry: &Registry, repository: &RepositoryName) -> Result<Self, Error> {
        if let Some(names) = &registry.fetcher.names.0 {
            // The list below may reuse an answer from before the hold.
            names.refresh_completely(repository).await;
        }
        registry.contents().gather_manifests(repository).await?;
        let freshness = registry.contents().repository(repository).await?.complete()?.1;
        if freshness != Freshness::Current {
            let why = format!("a member that does not answer may have newer tags of {repository}: try again");
            return Err(Error::Unavailable(why));
        }
        let view = registry.local.view()?;
        let mut tags = Tags::new();
        let page = |after: Option<&(Tag, Digest)>, limit| {
            view.tags(repository, after.map(|(tag, _)| tag.as_str()), limit)
        };
        for row in scan(page) {
            let (tag, image) = row?;
            let pushed_ms = view.tagged_since(repository, &tag, &image)?;
            tags.insert(tag, TagTarget { image, pushed_ms });
        }
        let now_ms = registry.local.runtime.clock.unix_ms();
        let mut images = Vec::new();
        for digest in scan(|after, limit| view.manifests(repository, after, limit)) {
            let digest = digest?;
            let lifetime = registry.replicas.lifetime(&view, repository, &digest)?;
            // A deleted image is due at once, also if the clock of this node is behind its deletion.
            let is_garbage =
                lifetime.is_some_and(|lifetime| lifetime.until_ms <= now_ms.max(lifetime.used_ms));
            if !is_garbage && view.referenced_by(repository, &digest)?.is_none() {
                images.push(digest);
            }
        }
        Ok(Self { tags, images, has_manifests: view.usage(repository)?.manifests > 0 })
    }

    fn is_empty(&self) -> bool {
        self.tags.is_empty() && !self.has_manifests
    }

    /// A tag that `other` lacks, or has with another image.
    fn tag_missing_in(&self, other: &Self) -> Option<&Tag> {
        let is_missing = |tag, image| other.tags.get(tag).map(|target| &target.image) != Some(image);
        self.tags.iter().find(|(tag, target)| is_missing(*tag, &target.image)).map(|(tag, _)| tag)
    }
}
