//! Where the blobs of the node are: on its disk, or in a bucket.

use std::io;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_meta::Ledger;
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{ProblemKind, Runtime, StateFile, Worker};
use dockless_store::{
    BlobStore, BucketSettings, BucketStore, DataDirectory, FilesystemStore, Service, StoreError,
};

use super::failed;

/// How often the files with the keys of buckets are read again.
const RENEW_EVERY: Duration = Duration::from_secs(5);

/// The file of a data directory with the id by which it owns a prefix.
pub const BUCKET_ID_FILE: &str = "bucket.id";

/// Exists while the node has no blobs below a prefix of its own, so that its key need not reach there.
const ONLY_SHARED_FILE: &str = "bucket.shared";

/// A hash of the places of the buckets at the last start. An outage then cannot be a typing error, and stops no start.
const KNOWN_FILE: &str = "bucket.known";

const OLD_KEY: ProblemKind = ProblemKind::warning(
    "secret",
    "cannot reload the key of a bucket",
    "the previous one stays in use until the node restarts",
    "put the key back into its file",
);

/// Random bytes in the id of the node.
const ID_BYTES: usize = 16;

/// The blobs of a node.
pub(super) struct Blobs {
    pub(super) store: Arc<dyn BlobStore>,
    /// The stores in buckets. The last one is `store`.
    pub(super) buckets: Vec<Arc<BucketStore>>,
}

/// Opens the store on the disk.
///
/// # Errors
/// The disk cannot be read.
pub(super) async fn open_disk(
    runtime: &Runtime,
    settings: &Settings,
    directory: &DataDirectory,
) -> Result<Arc<FilesystemStore>, Failure> {
    let disk = FilesystemStore::open(runtime.clone(), directory.store(), settings.store()).await;
    disk.map_err(failed("cannot open the store"))
}

/// Puts the buckets of the settings in front of the disk.
///
/// # Errors
/// A bucket cannot be used.
pub(super) async fn open(
    runtime: &Runtime,
    settings: &Settings,
    directory: &DataDirectory,
    disk: Arc<FilesystemStore>,
    ledger: Arc<dyn Ledger>,
) -> Result<Blobs, Failure> {
    let mut blobs = Blobs { store: disk, buckets: Vec::new() };
    let mut opened = Vec::new();
    let sections = settings.buckets(&*runtime.disk)?;
    let marker = StateFile::marker(directory.path().join(ONLY_SHARED_FILE)).public();
    let exists = |path: &Path| runtime.disk.stat(path).is_ok();
    let note_only_shared = |is_so: bool| match is_so {
        true => marker.save(&*runtime.disk, &()),
        false => marker.remove(&*runtime.disk),
    };
    let are_all_shared = sections.iter().all(|section| section.shared_prefix.is_some());
    let has_none =
        are_all_shared && (exists(marker.path()) || !exists(&directory.path().join(BUCKET_ID_FILE)));
    if !sections.is_empty() && has_none != exists(marker.path()) {
        note_only_shared(has_none).map_err(failed("cannot open the bucket for blobs"))?;
    }
    let places = Vec::from_iter(
        sections.iter().map(|one| (&one.endpoint, &one.bucket, &one.prefix, &one.shared_prefix)),
    );
    let places = dockless_oci::Digest::sha256(serde_json::json!(places).to_string().as_bytes()).to_string();
    let known = StateFile::<String>::text(directory.path().join(KNOWN_FILE), places.len()).public();
    let is_known = known.load(&*runtime.disk).is_ok_and(|known| known.as_ref() == Some(&places));
    for (position, bucket) in sections.into_iter().enumerate() {
        let section = match &bucket.service {
            Service::S3 { .. } => "storage.s3",
            Service::Azure { .. } => "storage.azure",
            Service::Google { .. } => "storage.google",
        };
        let hint = format!(
            "`{section}` must name an existing bucket and a key that may read, write, delete and list it"
        );
        let id = node_id(runtime, directory).map_err(failed("cannot open the bucket for blobs"))?;
        let stores = Box::pin(open_section(
            runtime,
            blobs.store.clone(),
            &bucket,
            &id,
            (has_none, is_known),
            ledger.clone(),
        ))
        .await;
        for store in stores.map_err(|error| failed("cannot open the bucket for blobs")(error).hint(hint))? {
            opened.push((position, Arc::downgrade(&store)));
            blobs.buckets.push(store.clone());
            blobs.store = store;
        }
    }
    if !opened.is_empty() {
        if !is_known {
            // The next start tries again.
            let _full_disk = known.save(&*runtime.disk, &places);
        }
        let has_none = blobs.buckets.iter().all(|store| store.is_shared());
        if has_none != exists(marker.path()) {
            // The next start finds it out again.
            let _full_disk = note_only_shared(has_none);
        }
        runtime
            .spawn("renew the keys of buckets", renew(runtime.clone(), Arc::new(settings.clone()), opened));
    }
    Ok(blobs)
}

/// The stores of one section of `storage`. Each is in front of the one before. `has_none` and `is_known` are as in
/// [`BucketStore::has_blobs`].
async fn open_section(
    runtime: &Runtime,
    mut behind: Arc<dyn BlobStore>,
    bucket: &BucketSettings,
    id: &str,
    (has_none, is_known): (bool, bool),
    ledger: Arc<dyn Ledger>,
) -> Result<Vec<Arc<BucketStore>>, StoreError> {
    let Some(prefix) = bucket.shared_prefix.clone() else {
        return Ok(vec![BucketStore::open(runtime.clone(), behind, bucket, id, is_known).await?]);
    };
    let mut stores = Vec::new();
    if BucketStore::has_blobs(runtime.clone(), behind.clone(), bucket, id, (has_none, is_known)).await? {
        let own = BucketSettings { leaving: true, ..bucket.clone() };
        let own = BucketStore::open(runtime.clone(), behind, &own, id, is_known).await?;
        behind = own.clone();
        stores.push(own);
    }
    let shared = BucketSettings { prefix, ..bucket.clone() };
    stores.push(BucketStore::open_shared(runtime.clone(), behind, &shared, id, ledger, is_known).await?);
    Ok(stores)
}

/// The id by which this data directory owns a prefix. It is created on first use.
fn node_id(runtime: &Runtime, directory: &DataDirectory) -> io::Result<String> {
    let file = StateFile::bytes(directory.path().join(BUCKET_ID_FILE), 4 * ID_BYTES).public();
    if let Some(id) = file.load(&*runtime.disk)? {
        return Ok(String::from_utf8_lossy(&id).trim().to_owned());
    }
    let id = hex_id(&*runtime.entropy, ID_BYTES);
    file.save(&*runtime.disk, &id.clone().into_bytes()).map(|()| id)
}

/// Passes keys that changed on disk to the stores, each with its position in [`Settings::buckets`].
async fn renew(runtime: Runtime, settings: Arc<Settings>, stores: Vec<(usize, Weak<BucketStore>)>) {
    let mut worker = Worker::every(&runtime, "reloading the keys of buckets", RENEW_EVERY)
        .first_after(RENEW_EVERY)
        .reporting(&OLD_KEY);
    while worker.next_round().await {
        let stores = stores.iter().map(|(position, store)| Some((*position, store.upgrade()?)));
        let Some(stores) = stores.collect::<Option<Vec<_>>>() else { return };
        let (settings, disk) = (settings.clone(), runtime.disk.clone());
        let work = move || {
            let buckets = settings.buckets(&*disk).map_err(|error| error.to_string())?;
            let renewed =
                stores.iter().try_for_each(|(position, store)| store.renew(&buckets[*position].service));
            renewed.map_err(|error| error.to_string())
        };
        let Ok(renewed) = runtime.blocking("read the keys of buckets", work).await else { return };
        worker.record(&renewed);
    }
}
