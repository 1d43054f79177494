//! Runs programs over images, and stores what they say as referrers of the images.
//!
//! The ledger's events tell what was pushed or requested. Between them, a sweep visits all manifests, for images that
//! lack a result or whose result is old. One member runs each scan for all; in a swarm, the members that have the image
//! ask it to.

mod layout;
mod plan;
mod program;
mod queue;
mod report;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::EventFollower;
use dockless_meta::event::Event;
use dockless_oci::{Descriptor, Digest, Reference, RepositoryName};
use dockless_registry::access::Pattern;
use dockless_registry::jobs::{Offer, Topology};
use dockless_registry::scans::{
    ImageScans, NewResult, OfferedScan, REQUEST_TYPE, RESULT_TYPE, ScanState, replacement_key_id,
};
use dockless_registry::{Error, InternalRegistry, Manifest, RequestContext};
use dockless_runtime::{BoxFuture, Lru, ProblemKind, Reporter, Runtime, Worker};

use crate::plan::{Duty, Plan};
use crate::queue::{Asked, Queue, SCAN};

/// How often new pushes are looked for. It costs microseconds.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Manifests that a sweep visits, or repositories that it skips, before it looks for pushes again.
const SWEPT_AT_ONCE: usize = 100;

/// The longest pause between two sweeps.
const SWEEP_EVERY_MAX: Duration = Duration::from_secs(15 * 60);

/// When a scan that ended with an error runs again.
const RETRY_AFTER: Duration = Duration::from_secs(3600);

/// The images that are looked at when one of their blobs arrives late.
const USERS_MAX: usize = 100;

/// How the problem of an incomplete image begins.
const UNREADABLE: &str = "the image cannot be read";

const FAILED: ProblemKind = ProblemKind::warning(
    "scanner",
    "a scanner failed",
    "images lack results, so a policy that needs them refuses their pulls",
    "repair the program of that `scan`, and run `dockless scan` for an image",
);

/// A program that examines images.
#[derive(Clone, Debug)]
pub struct Scan {
    /// By which its results are known.
    pub name: String,
    /// The repositories whose images are scanned.
    pub repositories: Pattern,
    /// The program with its arguments, in which `{directory}` stands for the OCI layout of the image.
    pub command: Vec<String>,
    /// The exit code that rejects an image. Without one, the output tells a rejection from an error.
    pub failure_code: Option<u8>,
    /// How long the program may take.
    pub time_max: Duration,
    /// The age at which a result is replaced.
    pub every: Option<Duration>,
}

/// Runs scans one after another.
pub struct Scanner {
    runtime: Runtime,
    registry: InternalRegistry,
    scans: Vec<Scan>,
    directory: PathBuf,
    /// The results that this scanner stored, until their events arrive. Another one with its seal is an old one that somebody pushed again.
    stored: Lru<Digest, ()>,
    queue: Arc<Queue>,
    /// Lists the failure of the latest run of each program, by the name of its scan.
    reporters: HashMap<String, Reporter>,
    _offers: Vec<Offer>,
}

/// Why an image is looked at.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause<'a> {
    /// It may lack a result, or have an old one.
    Routine,
    /// One of its blobs arrived, whose absence may have caused an error.
    Completed,
    /// Its results are in doubt.
    Replayed,
    /// Another member has it, and chose this one for the scan of this name.
    Asked(&'a str),
}

/// How far a sweep has come.
#[derive(Default)]
struct Sweep {
    /// The last repository that is done.
    done: Option<RepositoryName>,
    /// The last visited manifest, and its repository.
    at: Option<(RepositoryName, Digest)>,
}

impl Scanner {
    /// `directory` is for the files of the image that is being scanned.
    #[must_use]
    pub fn new(runtime: Runtime, registry: InternalRegistry, scans: Vec<Scan>, directory: PathBuf) -> Self {
        let offer = |scan: &Scan| {
            let Scan { name, repositories, every, .. } = scan.clone();
            OfferedScan { name, repositories, every }.offer(registry.jobs())
        };
        let (_offers, queue) = (scans.iter().map(offer).collect(), Arc::new(Queue::default()));
        SCAN.answer(registry.jobs(), &queue, |queue, asker, request| async move {
            queue.add_asked(asker.repository, request)
        });
        let reporters = scans.iter().map(|scan| (scan.name.clone(), runtime.reporter())).collect();
        Self { runtime, registry, scans, directory, stored: Lru::default(), queue, reporters, _offers }
    }

    fn plan(&self) -> Plan {
        Plan::new(self.registry.jobs())
    }

    /// Runs the scans that fall to this node, and asks other members for the rest. Ends with the registry.
    pub fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let clock = &self.runtime.clock;
            let (mut seen, mut sweep, mut sweep_at) = (None, Sweep::default(), Duration::ZERO);
            let (mut scanners, mut has_shared_key, mut key_id) = (Vec::new(), false, None);
            let mut worker = Worker::every(&self.runtime, "scanning images", LOOK_EVERY);
            while worker.next_round().await {
                let plan = self.plan();
                has_shared_key = has_shared_key || self.registry.scans().share_scan_key().await.is_ok();
                let pause = plan
                    .shortest_interval()
                    .map_or(SWEEP_EVERY_MAX, |every| (every / 10).min(SWEEP_EVERY_MAX));
                let round = async {
                    if !plan.is_active() {
                        // The first sweep finds what happened meanwhile.
                        seen = None;
                        return Ok(false);
                    }
                    let is_complete = self.follow(&plan, &mut seen).await?;
                    // The work of a lost member is found by a sweep.
                    let before = std::mem::replace(&mut scanners, plan.scanners());
                    let current = replacement_key_id(&self.registry.stored().view()?)?;
                    let key_id_before = std::mem::replace(&mut key_id, current);
                    if !is_complete || before != scanners || key_id_before != key_id {
                        (sweep, sweep_at) = (Sweep::default(), Duration::ZERO);
                    }
                    let mut is_busy = self.work_off_queue().await;
                    if sweep_at <= clock.monotonic() && self.queue.has_room() {
                        if self.sweep(&plan, &mut sweep).await? {
                            is_busy = true;
                        } else {
                            (sweep, sweep_at) = (Sweep::default(), clock.monotonic() + pause);
                        }
                    }
                    Ok(is_busy)
                };
                let is_busy: Result<bool, Error> = match Box::pin(round).await {
                    // A cluster may find a majority again.
                    Err(Error::Unavailable(_)) if self.plan().topology() == Topology::Cluster => Ok(false),
                    Err(Error::Unavailable(_)) => return,
                    result => result,
                };
                worker.record(&is_busy);
                if is_busy == Ok(true) {
                    worker = worker.first_after(Duration::from_millis(1));
                }
            }
        })
    }

    /// Looks again at the images that wait for another member, and at one that a member asked for; returns whether
    /// there was such a one.
    async fn work_off_queue(&self) -> bool {
        for (repository, digest) in self.queue.take_due(self.runtime.clock.monotonic()) {
            self.visit(&repository, &digest, Cause::Routine).await;
        }
        let Some((repository, Asked { digest, scan })) = self.queue.take_asked() else { return false };
        self.visit(&repository, &digest, Cause::Asked(&scan)).await;
        true
    }

    /// Handles the next events; returns false if some were missed.
    async fn follow(&self, plan: &Plan, follower: &mut Option<EventFollower>) -> Result<bool, Error> {
        let view = self.registry.stored().view()?;
        let Some(Ok(events)) = follower.as_mut().map(|follower| follower.next_events(&view)).transpose()?
        else {
            *follower = Some(EventFollower::after(view.index()));
            return Ok(false);
        };
        drop(view);
        for (_, event) in events {
            match event {
                Event::ManifestPut { repository, digest, subject, created, .. }
                    if plan.covers(&repository) =>
                {
                    self.visit(&repository, &digest, Cause::Routine).await;
                    let is_own = self.stored.get(&digest).is_some();
                    self.stored.remove(&digest);
                    if let Some(subject) = subject.filter(|_| created && !is_own) {
                        self.on_referrer(plan, &repository, &subject, &digest).await?;
                    }
                }
                Event::ManifestDeleted { repository, subject: Some(subject), .. }
                    if plan.covers(&repository) && self.holds(&repository, &subject)? =>
                {
                    self.visit(&repository, &subject, Cause::Routine).await;
                }
                Event::BlobLinked { repository, digest, .. } if plan.covers(&repository) => {
                    let users =
                        self.registry.stored().view()?.referencing(&repository, &digest, USERS_MAX)?;
                    for user in users {
                        self.visit(&repository, &user, Cause::Completed).await;
                    }
                }
                _ => {}
            }
        }
        Ok(true)
    }

    /// Handles a new referrer that may be a request or a result.
    async fn on_referrer(
        &self,
        plan: &Plan,
        repository: &RepositoryName,
        image: &Digest,
        referrer: &Digest,
    ) -> Result<(), Error> {
        let facts = self.registry.stored().view()?.facts(repository, referrer)?.unwrap_or_default();
        match facts.artifact_type.as_deref() {
            Some(REQUEST_TYPE) => drop(self.visit(repository, image, Cause::Routine).await),
            Some(RESULT_TYPE) if !self.is_replayed(plan, repository, image, referrer)? => {}
            // The scan may fall to a member that has not seen the push.
            Some(RESULT_TYPE) if self.registry.scans().shares_scans() => {
                if let Err(error) =
                    self.registry.scan_writer().rescan(&RequestContext::by_owner(repository), image).await
                {
                    tracing::warn!(%repository, %image, %error, "cannot request a scan after an old result was pushed");
                }
            }
            Some(RESULT_TYPE) => drop(self.visit(repository, image, Cause::Replayed).await),
            _ => {}
        }
        Ok(())
    }

    /// Whether a new referrer, which this scanner did not store, is a sealed result that a client pushed again.
    fn is_replayed(
        &self,
        plan: &Plan,
        repository: &RepositoryName,
        image: &Digest,
        referrer: &Digest,
    ) -> Result<bool, Error> {
        let Ok(scans) = self.registry.scans().image_scans(repository, image) else { return Ok(false) };
        let result = scans.results.iter().find(|(digest, _)| digest == referrer);
        if result.is_none() && !scans.tagged.contains(referrer) {
            return Ok(false);
        }
        if self.registry.scans().shares_scans() {
            // A copy from another member has no change of this node, which is the only kind without a signature.
            let change =
                self.registry.stored().view()?.change(repository, &Reference::Digest(referrer.clone()))?;
            return Ok(change.is_some_and(|change| change.signature.is_none()));
        }
        let is_own =
            |name: &str| plan.duties(repository).iter().any(|duty| duty.scan.name == name && duty.is_own);
        Ok(result.is_none_or(|(_, result)| is_own(&result.name)))
    }

    /// Continues a sweep until a program has run; returns whether manifests are left.
    async fn sweep(&self, plan: &Plan, sweep: &mut Sweep) -> Result<bool, Error> {
        for _ in 0..SWEPT_AT_ONCE {
            let view = self.registry.stored().view()?;
            let (repository, after) = match sweep.at.take() {
                Some((repository, digest)) => (repository, Some(digest)),
                None => match view.repositories(sweep.done.as_ref().map(RepositoryName::as_str), 1)?.pop() {
                    Some(repository) => (repository, None),
                    None => return Ok(false),
                },
            };
            let next =
                view.manifests(&repository, after.as_ref(), 1)?.pop().filter(|_| plan.covers(&repository));
            let Some(digest) = next else {
                sweep.done = Some(repository);
                continue;
            };
            let facts = view.facts(&repository, &digest)?.unwrap_or_default();
            drop(view);
            // A request may be for an image that only a source has.
            let requested = facts.subject.filter(|_| facts.artifact_type.as_deref() == Some(REQUEST_TYPE));
            let mut has_run = false;
            for image in requested.iter().chain([&digest]) {
                has_run |= self.visit(&repository, image, Cause::Routine).await;
            }
            sweep.at = Some((repository, digest));
            if has_run || !self.queue.has_room() {
                break;
            }
        }
        Ok(true)
    }

    fn holds(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        Ok(self.registry.stored().view()?.manifest_head(repository, digest)?.is_some())
    }

    /// Runs the scans of a manifest that are due; returns whether it tried one. The next sweep repeats what fails.
    async fn visit(&self, repository: &RepositoryName, digest: &Digest, cause: Cause<'_>) -> bool {
        match Box::pin(self.update(repository, digest, cause)).await {
            Ok(has_run) => has_run,
            // It was deleted meanwhile.
            Err(Error::ManifestUnknown) => false,
            Err(error) => {
                tracing::warn!(%repository, %digest, %error, "cannot scan an image");
                true
            }
        }
    }

    async fn update(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        cause: Cause<'_>,
    ) -> Result<bool, Error> {
        let plan = self.plan();
        let duties = plan.duties(repository);
        let due = |known: &ImageScans| -> Vec<&Duty> {
            let concerns = |duty: &&Duty| match cause {
                Cause::Asked(name) => duty.scan.name == name,
                _ => duty.is_own || duty.member.is_some(),
            };
            duties.iter().filter(concerns).filter(|duty| self.is_due(&duty.scan, known, cause)).collect()
        };
        let (mut before, is_asked) =
            (self.registry.scans().image_scans(repository, digest)?, matches!(cause, Cause::Asked(_)));
        // Looking up a manifest that was evicted would fetch it again.
        let is_wanted = is_asked || !before.requests.is_empty() || self.holds(repository, digest)?;
        if !is_wanted || (!is_asked && due(&before).is_empty()) {
            return Ok(false);
        }
        let context = RequestContext::by_owner(repository);
        let manifest = self.registry.read_manifest(&context, &Reference::Digest(digest.clone())).await?;
        let is_runnable = self.registry.classifier().is_runnable(&context, &manifest).await;
        if is_runnable {
            self.registry.scans().gather_scans(repository, digest).await;
            before = self.registry.scans().image_scans(repository, digest)?;
            let mut own = Vec::new();
            for duty in due(&before) {
                match duty.member.as_ref().filter(|_| !is_asked) {
                    Some(member) => self.ask(member, repository, digest, &duty.scan.name).await,
                    // Of several with the same name, the first applies.
                    None => own.extend(self.scans.iter().find(|scan| {
                        scan.name == duty.scan.name && scan.repositories.matches(repository.as_str())
                    })),
                }
            }
            if own.is_empty() {
                return Ok(false);
            }
            let scanned = self.scan(&context, manifest, &own, &before.requests).await;
            layout::clear(&self.runtime, &self.directory).await?;
            scanned?;
        }
        let after = self.registry.scans().image_scans(repository, digest)?;
        let is_done = |request: &&Digest| {
            !is_runnable || duties.iter().all(|duty| after.has_answered(&duty.scan.name, request))
        };
        let done: Vec<&Digest> = superseded(&after).chain(before.requests.iter().filter(is_done)).collect();
        for old in done {
            match self.registry.deleter().delete_manifest(repository, old).await {
                Ok(()) | Err(Error::ManifestUnknown | Error::TagImmutable) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(is_runnable)
    }

    /// Asks another member of the swarm for a scan, and again later until there is a result.
    async fn ask(&self, member: &str, repository: &RepositoryName, digest: &Digest, scan: &str) {
        let request = Asked { digest: digest.clone(), scan: scan.to_owned() };
        if let Err(error) = SCAN.ask(self.registry.jobs(), member, repository, &request).await {
            tracing::debug!(%repository, %digest, member, %error, "cannot ask a member for a scan; retrying");
        }
        self.queue.wait_for(repository, digest, self.runtime.clock.monotonic());
    }

    fn is_due(&self, scan: &OfferedScan, known: &ImageScans, cause: Cause<'_>) -> bool {
        let Some(latest) = known.latest(&scan.name) else { return true };
        let age = Duration::from_millis(self.runtime.clock.unix_ms().saturating_sub(latest.at_ms));
        cause == Cause::Replayed
            || known.is_requested(&scan.name)
            || scan.every.is_some_and(|every| age >= every)
            || (latest.outcome == ScanState::Error && age >= RETRY_AFTER)
            || (cause == Cause::Completed
                && latest.problem.as_ref().is_some_and(|why| why.starts_with(UNREADABLE)))
    }

    /// Runs programs over an image, and stores their results.
    async fn scan(
        &self,
        context: &RequestContext,
        manifest: Manifest,
        scans: &[&Scan],
        requests: &[Digest],
    ) -> Result<(), Error> {
        let (repository, size) = (&context.repository, manifest.bytes.len() as u64);
        let image = Descriptor::new(manifest.media_type.clone(), manifest.digest.clone(), size);
        for scan in scans {
            // Each program gets its own copy, which it may change.
            let written =
                layout::write(&self.runtime, &self.registry, context, manifest.clone(), &self.directory);
            let result = match written.await {
                Ok(()) => {
                    let before = self.registry.scans().image_scans(repository, &image.digest)?;
                    let had_report =
                        before.completed(&scan.name).is_some_and(|result| result.table.is_some());
                    let result = program::run(
                        &self.runtime,
                        scan,
                        &self.directory,
                        repository,
                        &image.digest,
                        had_report,
                    )
                    .await;
                    let failed = |why| {
                        FAILED.with(format_args!("{} on {repository}@{}: {why}", scan.name, image.digest))
                    };
                    self.reporters[&scan.name].replace(result.problem.as_ref().map(failed));
                    result
                }
                Err(error) => unexamined(format!("{UNREADABLE}: {error}")),
            };
            let (digest, outcome) = (&image.digest, result.outcome.as_str());
            match &result.problem {
                Some(problem) => {
                    tracing::warn!(%repository, %digest, scan = scan.name, problem, "a scanner failed")
                }
                None => tracing::info!(%repository, %digest, scan = scan.name, outcome, "scanned an image"),
            }
            // A result would bring back a repository that was deleted meanwhile.
            if !self.registry.stored().view()?.repository_exists(repository)? {
                return Err(Error::ManifestUnknown);
            }
            let stored = self
                .registry
                .scan_writer()
                .store_scan(repository, &image, &scan.name, result, requests)
                .await;
            // Also after an error: a swarm keeps a result of which too few members have confirmed a copy.
            let results = self.registry.scans().image_scans(repository, digest)?.results;
            if let Some((newest, _)) = results.into_iter().find(|(_, result)| result.name == scan.name) {
                self.stored.insert(newest, ());
            }
            stored?;
        }
        Ok(())
    }
}

/// The results that no longer count.
fn superseded(scans: &ImageScans) -> impl Iterator<Item = &Digest> {
    let old = scans.results.iter().filter(|(_, result)| {
        let counting = [scans.latest(&result.name), scans.completed(&result.name)];
        !counting.into_iter().flatten().any(|one| std::ptr::eq(one, result))
    });
    old.map(|(digest, _)| digest).chain(&scans.tagged)
}

/// The result for an image that no program examined.
fn unexamined(problem: String) -> NewResult {
    let (output, log) = Default::default();
    NewResult { outcome: ScanState::Error, problem: Some(problem), output, log, vulnerabilities: None }
}
