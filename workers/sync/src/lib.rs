//! Copies images between registries: once with a [`Copier`], and by the rules of [`Replication`]. [`run`] regularly
//! fetches images of mirrored registries into the cache.

mod copy;
mod local;
mod replication;

use std::time::Duration;

use dockless_oci::{Digest, Reference};
use dockless_registry::jobs::{Rank, Worker, Workers};
use dockless_registry::{Error, ImagePattern, Matches, Registry, Selection};
use dockless_runtime::{Backoff, BoxFuture, ProblemKind, Runtime};

pub use self::copy::{
    Copied, Copier, CopyProgress, IMAGES_AT_ONCE, ImageSet, Listed, Listing, Options, Plan, Route, Transfers,
    UploadJournal,
};
pub use self::replication::{Direction, Replication, Rule};

/// How often a member checks whether a rule has fallen to it.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// How long it takes until a member knows which others have got a new rule too.
const ANNOUNCED_WITHIN: Duration = Duration::from_secs(3);

/// Fetches the images now, and again after each `pause`, unless another member with the same rule does. Never ends.
pub fn run(
    registry: Registry,
    runtime: Runtime,
    images: Vec<ImagePattern>,
    selection: Selection,
    pause: Duration,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let job = job_name(&images, &selection, pause);
        let _offer = registry.jobs().offer(job.clone(), ().into());
        if registry.jobs().workers().own.shares_state {
            runtime.clock.sleep(ANNOUNCED_WITHIN).await;
        }
        let mut rounds = dockless_runtime::Worker::every(&runtime, "sync", pause)
            .retrying(Backoff::new(pause, pause))
            .reporting(&INCOMPLETE);
        while rounds.next_round().await {
            let is_own = is_chosen(&registry.jobs().workers(), &job);
            let failure = if is_own { fetch(&registry, &images, &selection).await } else { None };
            rounds.record(&failure.map_or(Ok(()), Err));
            if !is_own {
                rounds = rounds.first_after(CHECK_EVERY);
            }
        }
    })
}

const INCOMPLETE: ProblemKind = ProblemKind::warning(
    "sync",
    "the last run of `sync` could not fetch all images",
    "they are missing or outdated in an outage of their registry",
    "repair that registry or the login; the next run tries again",
);

/// The same on all members that have this rule.
fn job_name(images: &[ImagePattern], selection: &Selection, pause: Duration) -> String {
    let images: Vec<_> =
        images.iter().map(|image| format!("{}:{}", image.repositories, image.tags)).collect();
    let (images, platforms) = (images.join(" "), selection.platforms.join(" "));
    let rule = format!("{images}\n{platforms}\n{}\n{}", selection.referrers, pause.as_secs());
    format!("sync/{}", Digest::sha256(rule.as_bytes()).hex())
}

/// Whether a member may run a rule for all.
fn may_run(worker: &Worker, job: &str) -> bool {
    worker.shares_state && worker.rank != Rank::Cache && !worker.details(job).is_empty()
}

fn is_chosen(workers: &Workers, job: &str) -> bool {
    let has_rule = |one: &Worker| may_run(one, job);
    // Otherwise the rule is about the cache of this node alone.
    let is_shared = workers.own.shares_state && workers.all().any(has_rule);
    let is_first = || workers.ranked(job, has_rule).first().is_some_and(|first| workers.is_own(first));
    workers.is_settled && (!is_shared || is_first())
}

/// Fetches the images once. Errors are logged, and the images are tried again next time. Describes the last one.
async fn fetch(registry: &Registry, patterns: &[ImagePattern], selection: &Selection) -> Option<String> {
    let mut problem = None;
    for pattern in patterns {
        let Matches { images, unlisted } = match registry.prefetcher().matching_images(pattern).await {
            Ok(found) => found,
            Err(error) => {
                tracing::warn!(images = pattern.repositories.as_str(), %error, "cannot list the images to fetch");
                problem = Some(format!("{}: {error}", pattern.repositories));
                continue;
            }
        };
        if images.is_empty() && unlisted.is_empty() {
            let (repositories, tags) = (pattern.repositories.as_str(), pattern.tags.as_str());
            tracing::warn!(repositories, tags, "no image matches a pattern of `sync`");
        }
        for error in unlisted {
            tracing::warn!(images = pattern.repositories.as_str(), error, "cannot list the images to fetch");
            problem = Some(error);
        }
        for (repository, tag) in images {
            match registry.prefetcher().prefetch(&repository, &Reference::Tag(tag.clone()), selection).await {
                Ok(0) => {}
                Ok(bytes) => tracing::info!(%repository, %tag, bytes, "fetched an image"),
                Err(Error::ManifestUnknown) => {
                    tracing::warn!(%repository, %tag, "the image to fetch does not exist")
                }
                Err(error) => {
                    tracing::warn!(%repository, %tag, %error, "cannot fetch an image completely; the next sync tries again");
                    problem = Some(format!("{repository}:{tag}: {error}"));
                }
            }
        }
    }
    problem
}
