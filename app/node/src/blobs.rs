//! Where the blobs of the node are: on its disk, or in a bucket.

use std::io::{self, ErrorKind};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_meta::Ledger;
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{Runtime, disk};
use dockless_store::{
    BlobStore, BucketSettings, BucketStore, DataDirectory, FilesystemStore, Service, StoreError,
};

use super::failed;

/// How often the files with the keys of buckets are read again.
const RENEW_EVERY: Duration = Duration::from_secs(5);

/// The file of a data directory with the id by which it owns a prefix.
pub const BUCKET_ID_FILE: &str = "bucket.id";

/// Random bytes in the id of the node.
const ID_BYTES: usize = 16;

/// The blobs of a node.
pub(super) struct Blobs {
    pub(super) store: Arc<dyn BlobStore>,
    /// The bucket of `storage.driver`, which is then `store`, too.
    pub(super) bucket: Option<Arc<BucketStore>>,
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
    let mut blobs = Blobs { store: disk, bucket: None };
    let mut opened = Vec::new();
    for (position, bucket) in settings.buckets(&*runtime.disk)?.into_iter().enumerate() {
        let section = match &bucket.service {
            Service::S3 { .. } => "storage.s3",
            Service::Azure { .. } => "storage.azure",
            Service::Google { .. } => "storage.google",
        };
        let hint = format!(
            "`{section}` must name an existing bucket and a key that may read, write, delete and list it"
        );
        let id = node_id(runtime, directory).map_err(failed("cannot use the file bucket.id"))?;
        let stores = Box::pin(open_section(runtime, blobs.store.clone(), &bucket, &id, ledger.clone())).await;
        for store in stores.map_err(|error| failed("cannot open the bucket for blobs")(error).hint(hint))? {
            opened.push((position, Arc::downgrade(&store)));
            blobs = Blobs { bucket: (!bucket.leaving).then(|| store.clone()), store };
        }
    }
    if !opened.is_empty() {
        runtime
            .spawn("renew the keys of buckets", renew(runtime.clone(), Arc::new(settings.clone()), opened));
    }
    Ok(blobs)
}

/// The stores of one section of `storage`. Each is in front of the one before.
async fn open_section(
    runtime: &Runtime,
    mut behind: Arc<dyn BlobStore>,
    bucket: &BucketSettings,
    id: &str,
    ledger: Arc<dyn Ledger>,
) -> Result<Vec<Arc<BucketStore>>, StoreError> {
    let Some(prefix) = bucket.shared_prefix.clone() else {
        return Ok(vec![BucketStore::open(runtime.clone(), behind, bucket, id).await?]);
    };
    let mut stores = Vec::new();
    if BucketStore::has_blobs(runtime.clone(), behind.clone(), bucket, id).await? {
        let own = BucketSettings { leaving: true, ..bucket.clone() };
        let own = BucketStore::open(runtime.clone(), behind, &own, id).await?;
        behind = own.clone();
        stores.push(own);
    }
    let shared = BucketSettings { prefix, ..bucket.clone() };
    stores.push(BucketStore::open_shared(runtime.clone(), behind, &shared, id, ledger).await?);
    Ok(stores)
}

/// The id by which this data directory owns a prefix. It is created on first use.
fn node_id(runtime: &Runtime, directory: &DataDirectory) -> io::Result<String> {
    let path = directory.path().join(BUCKET_ID_FILE);
    match disk::read_file(&*runtime.disk, &path, 4 * ID_BYTES) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let id = hex_id(&*runtime.entropy, ID_BYTES);
            disk::write_file_durable(&*runtime.disk, &path, id.as_bytes(), false).map(|()| id)
        }
        read => Ok(String::from_utf8_lossy(&read?).trim().to_owned()),
    }
}

/// Passes keys that changed on disk to the stores, each with its position in [`Settings::buckets`].
async fn renew(runtime: Runtime, settings: Arc<Settings>, stores: Vec<(usize, Weak<BucketStore>)>) {
    let mut has_warned = false;
    loop {
        runtime.clock.sleep(RENEW_EVERY).await;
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
        if let (Err(error), false) = (&renewed, has_warned) {
            tracing::warn!(error, "cannot reload the key of a bucket; the previous one stays in use");
        }
        has_warned = renewed.is_err();
    }
}
