//! Connects a node to the storage of the distribution registry that it replaces.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_distribution::{Files, OldRegistry, Record, Takeover};
use dockless_meta::Ledger;
use dockless_oci::distribution::ROOT;
use dockless_registry::{Error, InternalRegistry};
use dockless_runtime::Runtime;
use dockless_runtime::disk::{create_dir_durable, remove_durable, write_file_durable};
use dockless_store::{BucketFiles, DataDirectory, StoreError};

use super::{Context, failed, restore};

/// The file of a data directory with the time, in milliseconds since 1970, at which `garbage-collect --delete-untagged`
/// found no node that could delete.
pub const PRUNE_FILE: &str = "prune-untagged";

/// Repositories that are read at once.
const PAGE: usize = 1_000;

/// The storage of the old registry, if there is one.
pub(super) struct OldStorage {
    place: String,
    files: Arc<Files>,
    pub(super) record: Arc<Record>,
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
        let record = Record::open(runtime, data)
            .map_err(failed("cannot read what was taken over from the old registry"))?;
        Ok(Some(Self { place, files: Arc::new(files), record: Arc::new(record) }))
    }

    /// The source for its images.
    pub(super) fn source(&self, settings: &Settings, ledger: Arc<dyn Ledger>) -> Arc<OldRegistry> {
        let cache_of = settings.distribution.cache_of.clone();
        OldRegistry::new(&self.place, self.files.clone(), self.record.clone(), ledger, cache_of)
    }
}

/// Distribution keeps nothing but its bucket, so its containers are replaced without a volume. A node with a new data
/// directory therefore goes on from the snapshot that the last one has saved there.
pub(super) async fn resume_from_bucket(
    runtime: &Runtime,
    settings: &Settings,
    directory: &DataDirectory,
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
        match error {
            StoreError::Unavailable(_) => failure.hint(
                "one node at a time can use a bucket in this way: stop the other one first; in Kubernetes, give the Deployment \
                 one replica and the strategy `Recreate`",
            ),
            _ => failure,
        }
    };
    if dockless_store::release_unless_saved(runtime, &bucket).await.map_err(refused)? {
        tracing::info!(
            "the data directory is new; restoring the tags from the bucket, if no other node answers there"
        );
        let key = settings.metadata_key(disk)?;
        let recovered =
            restore::from_bucket(runtime, &bucket, key.as_ref(), None, directory, &refused).await?;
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
    // A bucket would get a second copy of each blob.
    let can_link = !settings.read_only && settings.storage.driver == Default::default();
    let (store, request) = (can_link.then(|| directory.store()), data.join(PRUNE_FILE));
    let request = (!settings.read_only && runtime.disk.stat(&request).is_ok()).then_some(request);
    let takeover =
        old.map(|old| Takeover { runtime: runtime.clone(), old, registry: registry.clone(), store });
    if takeover.is_none() && request.is_none() {
        return;
    }
    let (within, registry) = (runtime.clone(), registry.clone());
    runtime.spawn("take over the old registry", async move {
        let reporter = within.reporter();
        if let Some(takeover) = &takeover {
            takeover.run(&reporter).await;
        }
        if let Some(request) = request
            && let Err(error) = prune(&within, &registry, request).await
        {
            tracing::warn!(%error, "cannot delete the untagged manifests for `garbage-collect`; the next start tries again");
        }
        drop(registry);
        if let Some(takeover) = takeover {
            takeover.follow().await;
        }
        // The problem lasts as long as its reporter.
        std::future::pending::<()>().await;
    });
}

/// Deletes the manifests without a tag. As in distribution, pulls do not count: after a kill they are unknown.
async fn prune(runtime: &Runtime, registry: &InternalRegistry, request: PathBuf) -> Result<(), Error> {
    let internal = |error: &dyn std::fmt::Display| Error::Internal(format!("`{PRUNE_FILE}`: {error}"));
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
    let disk = runtime.disk.clone();
    runtime
        .blocking("remove a request", move || remove_durable(&*disk, &request))
        .await?
        .map_err(|error| internal(&error))
}
