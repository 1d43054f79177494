//! Purges deleted images at all members, and then asks each of them what it still has.
//!
//! A purge is an [operation](crate::operations). Its first step forgets the entries of the bin, after which nothing
//! leads to the layers. So it records all digests beforehand. The record stays until every member has done its part.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use dockless_contents::jobs::{Rank, Topology, Workers};
use dockless_local::gc::bin::PurgedHere;
use dockless_local::gc::remains::Holder;
use dockless_local::{Error, hold_key};
use dockless_meta::{BinScope, Command};
use dockless_oci::manifest::{ParsedManifest, ReferenceKind};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::BoxFuture;
use parking_lot::Mutex;

use super::purge_notices::Notices;
use super::purge_record::{Header, Item, PurgeRecord, State, Target};
use super::purge_reports::{KnownCaches, UnconfirmedCaches};
use super::{Bin, DeletedImage, unknown};
use crate::delete::tombstone;
use crate::operations::{Task, Tasks};

/// The longest pause between two attempts to reach the members that have not confirmed a purge.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(600);

/// The number of tombstones that are announced and recorded together.
const TOMBSTONES_AT_ONCE: usize = 64;

/// The number of manifests of a named image whose layers are recorded.
const PLATFORMS_MAX: usize = 64;

const UNPLANNED: &str = "the bin was emptied while this purge was interrupted, so nothing confirms that the layers are \
                         gone: `dockless gc --now` at each member removes them, but agents and guests keep their copies";

const NO_ROOM: &str =
    "the disk is too full to record this purge: free space and run it again, or purge single images";

/// The result of a purge.
#[derive(Clone, Debug)]
pub struct Purged {
    /// The purged images, as the bin had listed them.
    pub images: Vec<DeletedImage>,
    /// The size of the deleted files, on all members together.
    pub bytes: u64,
    /// The manifests and blobs of these images that some member still has, with what keeps each.
    pub kept: BTreeMap<Digest, BTreeSet<Holder>>,
    /// Whether a named image, or one of its platforms, has lost none of its layers. That is more than a shared base.
    pub keeps_all_layers: bool,
    /// Those of `kept` that no tag and no other repository needs, each with the untagged image that has it, if any.
    pub exposed: BTreeMap<Digest, Option<Digest>>,
    /// The members that have not confirmed the purge, each with the reason.
    pub missing: Vec<String>,
    /// The agents and guests that have not confirmed it. They are asked once the members have nothing left to do.
    pub caches: UnconfirmedCaches,
    /// The names of the machines that still have containers of the images.
    pub machines: Vec<String>,
}

impl Purged {
    fn state(&self, now_ms: u64) -> State {
        let is_in_use = self.images.iter().any(|image| self.kept.contains_key(&image.digest));
        if !self.missing.is_empty() {
            State::Unconfirmed
        } else if self.exposed.is_empty() && !is_in_use && !self.keeps_all_layers {
            State::Done { since_ms: now_ms }
        } else {
            State::Exposed { since_ms: now_ms }
        }
    }
}

/// Who has started a run of a purge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Starter {
    /// The run removes the content even if a push is about to use it. That push fails, and can be repeated.
    Request,
    /// The run may come days later, so it spares what was pushed since the request.
    Worker,
}

/// The attempts of the worker to finish one purge. Times are those of the monotonic clock.
struct Attempts {
    reachable: BTreeSet<String>,
    first: Duration,
    last: Duration,
}

/// The purges that this node runs.
pub(crate) struct Purges {
    tasks: Tasks<Purged>,
    /// One runs at a time, so that none reports what another one is just removing.
    turn: tokio::sync::Mutex<()>,
    attempts: Mutex<HashMap<Target, Attempts>>,
    pub(super) notices: Notices,
    pub(super) caches: KnownCaches,
    /// The version of the list of purges and the revision of the bin at the last look for missed purges.
    pub(super) checked_for_missed: Mutex<(String, u64)>,
}

impl Purges {
    pub(crate) fn new(now: Duration) -> Self {
        Self {
            tasks: Tasks::new("purge"),
            turn: tokio::sync::Mutex::default(),
            attempts: Mutex::default(),
            notices: Notices::new(),
            caches: KnownCaches::new(now),
            checked_for_missed: Mutex::default(),
        }
    }

    /// Whether the worker tries again. The pauses double, and begin anew when a member returns.
    fn is_due(&self, target: &Target, workers: &Workers, now: Duration) -> bool {
        let reachable = workers.all().filter(|member| member.is_reachable).map(|member| member.id.clone());
        let reachable = BTreeSet::from_iter(reachable);
        let mut attempts = self.attempts.lock();
        match attempts.get_mut(target) {
            Some(known) if reachable.is_subset(&known.reachable) => {
                known.reachable = reachable;
                if now < known.last + (known.last - known.first).min(RETRY_PAUSE_MAX) {
                    return false;
                }
                known.last = now;
            }
            _ => drop(attempts.insert(target.clone(), Attempts { reachable, first: now, last: now })),
        }
        true
    }
}

impl Bin {
    /// Removes a deleted image from all members for good. Without a `reference`, removes all deleted images of the
    /// repository. Includes what an unfinished purge of the same name has left. Dropping the future does not stop it.
    ///
    /// Fails with [`Error::ManifestUnknown`] if the bin has no such image.
    pub fn purge<'a>(
        &'a self,
        repository: &'a RepositoryName,
        reference: Option<&'a Reference>,
    ) -> BoxFuture<'a, Result<Purged, Error>> {
        Box::pin(async move {
            self.local.writable()?;
            let target = Target { repository: repository.clone(), image: reference.map(ToString::to_string) };
            self.local.fleet.refresh_own().await?;
            let mut purged = self.start_purge(&target, Starter::Request).outcome().await?;
            if purged.missing.is_empty() && purged.exposed.is_empty() {
                purged.caches = Box::pin(self.wait_for_caches(repository)).await?;
            }
            // If nobody waits for the result, the record stays, so that a repeated request confirms it.
            if matches!(purged.state(0), State::Done { .. }) && purged.caches.is_empty() {
                self.forget_purge(&target, |state| matches!(state, State::Done { .. })).await?;
            }
            Ok(purged)
        })
    }

    /// Takes the images that `twin` has too out of the bin of `repository`, at the members that answer. Otherwise that
    /// bin would keep the layers of a renamed image through a purge under its present name.
    pub(crate) async fn forget_moved(
        &self,
        repository: &RepositoryName,
        twin: &RepositoryName,
    ) -> Result<(), Error> {
        let (entries, _) = self.members.entries(&BinScope::Repository(repository.clone()), &|_| true).await?;
        let mut images = BTreeSet::new();
        for entry in entries {
            if self.local.view()?.manifest_head(twin, &entry.digest)?.is_some() {
                images.insert(entry.digest);
            }
        }
        if images.is_empty() {
            return Ok(());
        }
        let (plans, _) = self.members.plan_purge(repository, Some(&images), &BTreeSet::new()).await?;
        let parts = plans.into_iter().flat_map(|plan| plan.parts).collect();
        self.members.purge(repository, Some(&images), &parts, u64::MAX).await.map(drop)
    }

    /// Continues the purges that some member has not confirmed, and forgets those that ended a grace period ago.
    pub(crate) async fn resume_purges(&self, workers: &Workers) -> Result<(), Error> {
        let clock = &self.local.runtime.clock;
        let headers = PurgeRecord::headers(&self.local)?;
        self.purges.attempts.lock().retain(|target, _| headers.iter().any(|header| header.target == *target));
        let mut result = Ok(());
        for header in headers {
            // Two runs at once do no harm, so the leader of a cluster stands in for a member that is away.
            let runner = workers.all().find(|member| member.id == header.runner && member.is_reachable);
            let runs_here = workers.topology != Topology::Cluster
                || runner.map_or(workers.own.rank == Rank::Leader, |runner| workers.is_own(runner));
            let target = &header.target;
            if !runs_here || self.local.view()?.row(&hold_key(&target.repository))?.is_some() {
                continue;
            }
            let is_old = |state| match state {
                State::Unconfirmed => false,
                State::Exposed { since_ms } | State::Done { since_ms } => {
                    since_ms.saturating_add(self.grace_ms()) <= clock.unix_ms()
                }
            };
            if is_old(header.state) {
                result = result.and(self.forget_purge(target, is_old).await);
            } else if header.state == State::Unconfirmed
                && self.purges.is_due(target, workers, clock.monotonic())
            {
                match self.start_purge(target, Starter::Worker).outcome().await {
                    Ok(_) | Err(Error::ManifestUnknown) => {}
                    Err(error) => result = Err(error),
                }
            }
        }
        result
    }

    async fn forget_purge(&self, target: &Target, is_over: impl Fn(State) -> bool) -> Result<(), Error> {
        let _turn = self.purges.turn.lock().await;
        let mut record = PurgeRecord::load(&self.local, target)?;
        if record.header().is_some_and(|header| is_over(header.state)) {
            record.remove().await?;
        }
        Ok(())
    }

    fn start_purge(&self, target: &Target, starter: Starter) -> Task<Purged> {
        self.purges.tasks.join_or_start(&self.local, format!("{starter:?} {target}"), |_job| {
            let bin = self.clone();
            let target = target.clone();
            Box::pin(async move {
                let _admission = bin.local.admit(&target.repository).await?;
                let _turn = bin.purges.turn.lock().await;
                bin.run_purge(&target, starter).await
            })
        })
    }

    async fn run_purge(&self, target: &Target, starter: Starter) -> Result<Purged, Error> {
        if let Some(cluster) = self.local.membership() {
            cluster.catch_up().await?;
        }
        let mut record = PurgeRecord::load(&self.local, target)?;
        match Box::pin(self.run_steps(target, starter, &mut record)).await {
            Err(Error::DiskFull) => Err(Error::Unavailable(NO_ROOM.to_owned())),
            result => result,
        }
    }

    /// Whether images have left the bin before an earlier run had recorded their parts.
    async fn has_lost_parts(&self, target: &Target, record: &mut PurgeRecord<'_>) -> Result<bool, Error> {
        let listed = if record.is_planned() { Vec::new() } else { record.listed() };
        if listed.is_empty() {
            return Ok(false);
        }
        let (entries, missing) = self.entries_of(&target.repository).await?;
        if listed.iter().all(|image| entries.has(&image.repository, &image.digest)) {
            return Ok(false);
        }
        if !missing.is_empty() {
            return Err(unknown(&missing));
        }
        // Another member of the cluster may be running the same purge.
        record.reload()?;
        Ok(record.header().is_some() && !record.is_planned())
    }

    async fn run_steps(
        &self,
        target: &Target,
        starter: Starter,
        record: &mut PurgeRecord<'_>,
    ) -> Result<Purged, Error> {
        let repository = &target.repository;
        if Box::pin(self.has_lost_parts(target, record)).await? {
            // The record stays until a request has been told.
            if starter == Starter::Worker {
                return Err(Error::ManifestUnknown);
            }
            record.remove().await?;
            return Err(Error::Unavailable(UNPLANNED.to_owned()));
        }
        if starter == Starter::Request {
            Box::pin(self.select(target, record)).await?;
        }
        let Some(&Header { requested_ms, state: State::Unconfirmed, .. }) = record.header() else {
            return Err(Error::ManifestUnknown);
        };
        // A request for a whole bin also takes what only other members have in theirs.
        let is_whole_bin = starter == Starter::Request && target.image.is_none();
        let images = if is_whole_bin { None } else { Some(record.images()) };

        let (plans, missing) = self.members.plan_purge(repository, images.as_ref(), &record.parts()).await?;
        let pushed_ms = plans.iter().map(|plan| plan.pushed_ms).max().unwrap_or_default();
        let mut items = Vec::new();
        for plan in plans {
            items.extend(plan.images.into_iter().map(Item::Image));
            items.extend(plan.parts.into_iter().map(Item::Part));
            items.extend(plan.shared.into_iter().map(Item::Shared));
        }
        items.push(Item::Planned);
        record.add(items).await?;
        if record.digests().is_empty() {
            record.remove().await?;
            return Err(unknown(&missing));
        }

        // A pull may have copied the content from a member that has just returned. Such a copy looks like an upload, so
        // nothing is spared once all members say that no image was pushed again.
        let is_swarm = self.members.jobs.workers().topology == Topology::Swarm;
        // The clock of this node may be behind the deletions, which came before the request.
        let deletions =
            record.listed().into_iter().map(|image| image.deleted_ms.max(image.pushed_ms.unwrap_or(0)));
        let is_pushed_again = pushed_ms > deletions.fold(requested_ms, u64::max);
        let is_unwanted = is_swarm && missing.is_empty() && !is_pushed_again;
        let spared_after_ms =
            if starter == Starter::Request || is_unwanted { u64::MAX } else { requested_ms };

        // A member that has pulled only some of an image cannot tell what belongs to it, so each gets the whole list.
        // The second round removes what a member has fetched from another one during the first.
        let mut bytes = 0;
        let mut missing = Vec::new();
        for _ in 0..2 {
            let (answers, silent) =
                self.members.purge(repository, images.as_ref(), &record.parts(), spared_after_ms).await?;
            let mut items = Vec::new();
            for PurgedHere { content, bytes: freed, .. } in answers {
                items.extend(content.into_iter().map(Item::Part));
                bytes += freed;
            }
            record.add(items).await?;
            missing = silent;
        }

        let (remains, silent) = self.members.remains(repository, &record.digests()).await?;
        missing.extend(silent);
        missing.sort();
        missing.dedup();
        let mut kept = BTreeMap::<_, BTreeSet<_>>::new();
        let mut removed = record.parts();
        for (digest, holder) in &remains {
            kept.entry(digest.clone()).or_default().insert(holder.clone());
            // A manifest belongs to its repository, but a layer may be the base of other images in a backup.
            if !matches!(holder, Holder::Copy(_)) {
                removed.remove(digest);
            }
        }
        let keeps_all_layers =
            record.layers().any(|layers| layers.iter().all(|layer| kept.contains_key(layer)));
        self.local.fleet.load().await?;
        let machines = self.local.fleet.machines_with(repository, &record.digests())?;
        let purged = Purged {
            machines: machines.iter().map(|reported| reported.machine.name.to_string()).collect(),
            images: record.listed(),
            bytes,
            kept,
            keeps_all_layers,
            exposed: exposed(&remains),
            missing,
            caches: UnconfirmedCaches::default(),
        };
        let now_ms = self.local.runtime.clock.unix_ms();
        // Earlier than now, so that a push beside this run wins.
        let time_ms = requested_ms.min(now_ms).max(pushed_ms + 1);
        let mut unwanted = removed.clone();
        unwanted.extend(purged.exposed.keys().cloned());
        self.remember_purged(repository, unwanted, if is_swarm { time_ms } else { 0 }).await?;
        if purged.missing.is_empty() {
            self.write_tombstones(repository, &removed, time_ms).await.map_err(|error| {
                Error::Unavailable(format!(
                    "the images are removed, but a member that is restored from a backup would serve them again \
                     ({error}); the node keeps trying, and the same command confirms it"
                ))
            })?;
        }
        record.set_state(purged.state(now_ms)).await?;
        self.local.ledger.until_saved().await?;
        Ok(purged)
    }

    /// In a swarm, records the deletion of content that no member has, so that a member that is restored from an earlier
    /// backup does not serve it. The deletion of a tag leaves no such record for its image.
    async fn write_tombstones(
        &self,
        repository: &RepositoryName,
        digests: &BTreeSet<Digest>,
        time_ms: u64,
    ) -> Result<(), Error> {
        let Some(member) = self.local.view()?.member()? else { return Ok(()) };
        if self.fetcher.sources.is_mirrored(repository) {
            return Ok(());
        }
        let names = Vec::from_iter(digests.iter().cloned().map(Reference::Digest));
        for names in names.chunks(TOMBSTONES_AT_ONCE) {
            let _announced = self.fetcher.names.before_change(repository, names.to_vec(), None).await?;
            let changes =
                names.iter().map(|name| tombstone(&member, repository, name.clone(), time_ms)).collect();
            self.local.submit(Command::MergeChanges { changes }).await??;
            self.fetcher.names.deleted(repository).await;
        }
        Ok(())
    }

    /// Adds the images that a request names to its record.
    async fn select(&self, target: &Target, record: &mut PurgeRecord<'_>) -> Result<(), Error> {
        let (entries, missing) = self.entries_of(&target.repository).await?;
        let mut listed = entries.images(self.grace_ms());
        let mut images = BTreeSet::new();
        if let Some(text) = &target.image {
            images = entries.digests_of(&Reference::parse(text).map_err(|_| Error::ManifestUnknown)?);
            if images.is_empty() && record.header().is_none() {
                return Err(unknown(&missing));
            }
            listed.retain(|image| images.contains(&image.digest));
        }
        let is_done = record.header().is_some_and(|header| matches!(header.state, State::Done { .. }));
        if is_done && !listed.is_empty() {
            record.remove().await?;
        }
        record.begin(self.members.jobs.workers().own.id).await?;
        let layers = self.layers_of(&target.repository, &images).await?;
        let mut items = Vec::from_iter(listed.into_iter().map(Item::Listed));
        items.extend(images.into_iter().map(Item::Image));
        items.extend(layers.into_iter().map(Item::Layers));
        record.add(items).await
    }

    /// The layers of each of the images, or of each of their platforms.
    async fn layers_of(
        &self,
        repository: &RepositoryName,
        images: &BTreeSet<Digest>,
    ) -> Result<Vec<BTreeSet<Digest>>, Error> {
        let mut found = Vec::new();
        let mut waiting = Vec::from_iter(images.iter().cloned());
        for _ in 0..PLATFORMS_MAX {
            let Some(digest) = waiting.pop() else { break };
            let (Some(manifest), _) = self.members.manifest(repository, &digest).await? else { continue };
            let Ok(parsed) = ParsedManifest::parse(&manifest.bytes, Some(&manifest.media_type)) else {
                continue;
            };
            let (blobs, platforms): (Vec<_>, Vec<_>) =
                parsed.facts.references.into_iter().partition(|part| part.kind == ReferenceKind::Blob);
            waiting.extend(platforms.into_iter().map(|platform| platform.digest));
            // The first blob is the configuration.
            let layers = blobs.into_iter().skip(1).filter(|blob| !blob.foreign).map(|blob| blob.digest);
            found.push(BTreeSet::from_iter(layers));
        }
        found.retain(|layers| !layers.is_empty());
        Ok(found)
    }
}

/// The remains that neither a tag nor another repository accounts for.
fn exposed(remains: &[(Digest, Holder)]) -> BTreeMap<Digest, Option<Digest>> {
    let mut exposed = BTreeMap::<Digest, Option<Digest>>::new();
    for (digest, holder) in remains {
        match holder {
            Holder::Image(image) => drop(exposed.insert(digest.clone(), Some(image.clone()))),
            Holder::Unknown => {
                exposed.entry(digest.clone()).or_default();
            }
            Holder::Tag(_) | Holder::Copy(_) | Holder::OtherRepository(_) => {}
        }
    }
    // A member may have a layer without the tagged manifest that another member has.
    for (digest, holder) in remains {
        if matches!(holder, Holder::Tag(_)) {
            exposed.remove(digest);
        }
    }
    exposed
}
