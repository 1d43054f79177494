//! Connects a node to the storage of the distribution registry that it replaces.

use std::cell::Cell;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_distribution::{Files, OldRegistry, Takeover, TakeoverLog};
use dockless_meta::Ledger;
use dockless_oci::distribution::ROOT;
use dockless_registry::gc::{Cursor, Wait};
use dockless_registry::{Error, InternalRegistry};
use dockless_runtime::disk::{create_dir_durable, write_file_durable};
use dockless_runtime::{Runtime, StateFile};
use dockless_store::{BucketFiles, DataDirectory, SavedMetadata, StoreError};

use super::bind::Bound;
use super::{Context, failed, restore, rollout};

/// The file of a data directory that says that `garbage-collect --delete-untagged` found no node that could delete.
pub const PRUNE_FILE: &str = "prune-untagged";

/// The same for `garbage-collect`.
pub const COLLECT_FILE: &str = "collect-garbage";

/// How long one step of that collection takes.
const COLLECTED_WITHIN: Duration = Duration::from_secs(10);

/// The pause between two attempts to take a bucket over.
const RESUME_AFTER: Duration = Duration::from_millis(100);

/// Repositories that are read at once.
const PAGE: usize = 1_000;

/// The storage of the old registry, if there is one.
pub(super) struct OldStorage {
    place: String,
    files: Arc<Files>,
    pub(super) record: Arc<TakeoverLog>,
}

impl OldStorage {
    /// Looks for it, and creates the password file if it is missing, as distribution does.
    pub(super) async fn find(
        runtime: &Runtime,
        settings: &Settings,
        data: &Path,
    ) -> Result<Option<Self>, Failure> {
        if settings.distribution == Default::default() {
            return Ok(None);
        }
        let (within, settings, data) = (runtime.clone(), settings.clone(), data.to_owned());
        let find = move || Self::open(&within, &settings, &data);
        runtime
            .blocking("find the old registry", find)
            .await
            .map_err(failed("cannot look for the old registry"))?
    }

    fn open(runtime: &Runtime, settings: &Settings, data: &Path) -> Result<Option<Self>, Failure> {
        let disk = &*runtime.disk;
        let is_missing =
            |path: &Path| disk.stat(path).is_err_and(|error| error.kind() == ErrorKind::NotFound);
        if let Some(file) = settings.distribution.password_file.as_deref().filter(|file| is_missing(file)) {
            // If this fails, reading the file reports it.
            let _unwritable = create_dir_durable(disk, file.parent().unwrap_or(file))
                .and_then(|()| write_file_durable(disk, file, b"", true));
        }
        let directory = settings.distribution.directory.as_ref().filter(|root| !is_missing(&root.join(ROOT)));
        let (place, files) = match (directory, settings.old_bucket(disk)?) {
            // An agent has no images of its own.
            _ if settings.agent.is_on() => return Ok(None),
            (Some(root), _) => {
                (root.display().to_string(), Files::Directory(runtime.clone(), root.join(ROOT)))
            }
            (None, Some(bucket)) => {
                let files = BucketFiles::new(&bucket).map_err(failed("cannot open the bucket"))?;
                (format!("in the bucket {}", bucket.bucket), Files::Bucket(files))
            }
            (None, None) => return Ok(None),
        };
        let record = TakeoverLog::open(runtime, data)
            .map_err(failed("cannot read what was taken over from the old registry"))?;
        Ok(Some(Self { place, files: Arc::new(files), record: Arc::new(record) }))
    }

    /// The source for its images.
    pub(super) fn source(
        &self,
        context: &Context<'_>,
        ledger: Arc<dyn Ledger>,
    ) -> Result<Arc<OldRegistry>, Failure> {
        let (clock, cache_of) =
            (context.runtime.clock.clone(), context.settings.distribution.cache_of.clone());
        OldRegistry::new(clock, &self.place, self.files.clone(), self.record.clone(), ledger, cache_of)
            .map_err(failed("cannot read what was taken over from the old registry"))
    }
}

/// Distribution keeps nothing but its bucket, so its containers are replaced without a volume. A node with a new data
/// directory therefore goes on from the snapshot that the last one has saved there.
///
/// In a rollout, that one still runs. This node then waits for it, and answers probes at the ports of its `clients`.
pub(super) async fn resume_from_bucket(context: &Context<'_>, clients: &[Bound]) -> Result<(), Failure> {
    let Context { runtime, settings, directory, .. } = context;
    let is_in_use = Cell::new(false);
    let resumed = try_to_resume(runtime, settings, directory, &is_in_use).await;
    if !is_in_use.take() || !rollout::takes_part(settings) {
        return resumed;
    }
    let waiting = async {
        loop {
            runtime.clock.sleep(RESUME_AFTER).await;
            let resumed = try_to_resume(runtime, settings, directory, &is_in_use).await;
            if !is_in_use.take() {
                return resumed;
            }
        }
    };
    rollout::wait_for_bucket(runtime, settings, clients, waiting).await
}

/// Sets `is_in_use` if it fails because another node runs on the bucket.
async fn try_to_resume(
    runtime: &Runtime,
    settings: &Settings,
    directory: &DataDirectory,
    is_in_use: &Cell<bool>,
) -> Result<(), Failure> {
    let disk = &*runtime.disk;
    if !settings.distribution.has_bucket() || disk.stat(&directory.ledger()).is_ok() {
        return Ok(());
    }
    let bucket =
        settings.buckets(disk)?.pop().filter(|bucket| !bucket.leaving && bucket.shared_prefix.is_none());
    let Some(bucket) = bucket else { return Ok(()) };
    let refused = |error: StoreError| {
        let failure = failed("cannot go on from the bucket")(&error);
        if !matches!(error, StoreError::Unavailable(_)) {
            return failure;
        }
        is_in_use.set(true);
        failure.hint("one node at a time can use a bucket in this way: use the other one, or stop it first")
    };
    let saved = dockless_store::release_unless_saved(runtime, &bucket).await.map_err(refused)?;
    if saved != SavedMetadata::None {
        tracing::debug!("restoring the tags from the bucket, if no other node answers there");
        let key = settings.metadata_key(disk)?;
        let reading = match (saved, &key) {
            (SavedMetadata::Plain, Some(_)) => restore::Reading::OnlyImages,
            _ => restore::Reading::With(key.as_ref()),
        };
        let recovered = restore::restore(runtime, &bucket, reading, None, directory, &refused).await?;
        tracing::info!("the data directory is new; restored the tags from the bucket");
        if recovered.missing_blobs > 0 {
            let first = recovered.missing.first().map(tracing::field::display);
            tracing::warn!(
                first,
                "the bucket lacks {} blobs of the restored images",
                recovered.missing_blobs
            );
        }
    }
    Ok(())
}

/// Takes the old images over in the background, then does what `garbage-collect` has left to do.
pub(super) fn start(context: &Context<'_>, old: Option<Arc<OldRegistry>>, registry: &InternalRegistry) {
    let Context { runtime, settings, directory, data, .. } = context;
    let store = (settings.storage.driver == Default::default()).then(|| directory.store());
    let is_requested = |file: &str| !settings.read_only && runtime.disk.stat(&data.join(file)).is_ok();
    let is_pruning = is_requested(PRUNE_FILE);
    let is_collecting = is_pruning || is_requested(COLLECT_FILE);
    let takeover =
        old.map(|old| Takeover { runtime: runtime.clone(), old, registry: registry.clone(), store });
    if takeover.is_none() && !is_collecting {
        return;
    }
    let (within, registry, data) = (runtime.clone(), registry.clone(), data.clone());
    runtime.spawn("take over the old registry", async move {
        let reporter = within.reporter();
        if let Some(takeover) = &takeover {
            takeover.run(&reporter).await;
        }
        if is_collecting && let Err(error) = collect(&within, &registry, &data, is_pruning).await {
            tracing::warn!(%error, "cannot do what `garbage-collect` has asked for; the next start tries again");
        }
        drop(registry);
        if let Some(takeover) = takeover {
            takeover.follow().await;
        }
        // The problem lasts as long as its reporter.
        std::future::pending::<()>().await;
    });
}

/// Does the work of `garbage-collect`, and removes its request.
async fn collect(
    runtime: &Runtime,
    registry: &InternalRegistry,
    data: &Path,
    is_pruning: bool,
) -> Result<(), Error> {
    if is_pruning {
        prune(registry).await?;
    }
    let (mut cursor, mut bytes) = (Cursor::default(), 0);
    loop {
        let (done, next) = registry.collector().collect_from(cursor, Wait::None, COLLECTED_WITHIN).await?;
        bytes += done.bytes;
        if done.complete {
            break;
        }
        cursor = next;
    }
    bytes += registry.deleter().sweep_old_registry().await?.bytes;
    tracing::info!(bytes, "freed the space of deleted images, as `garbage-collect` has asked");
    for request in [PRUNE_FILE, COLLECT_FILE] {
        let removed = StateFile::marker(data.join(request)).remove_async(runtime).await;
        removed.map_err(|error| Error::Internal(error.to_string()))?;
    }
    Ok(())
}

/// Deletes the manifests without a tag. As in distribution, pulls do not count: after a kill they are unknown.
async fn prune(registry: &InternalRegistry) -> Result<(), Error> {
    let (mut after, mut count) = (None::<String>, 0);
    loop {
        let page = registry.stored().view()?.repositories(after.as_deref(), PAGE)?;
        let Some(last) = page.last() else { break };
        after = Some(last.to_string());
        for repository in page.iter().filter(|repository| registry.holds_own_images(repository)) {
            count += registry.retention().prune_untagged(repository, Duration::ZERO, false).await?.0.len();
        }
    }
    tracing::info!(count, "deleted the untagged manifests, as `garbage-collect` has asked");
    Ok(())
}
