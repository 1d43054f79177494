//! Where the blobs of the node are: on its disk, or in a bucket.

use std::io::{self, ErrorKind};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dockless_runtime::entropy::hex_id;
use dockless_runtime::{Runtime, disk};
use dockless_store::{BlobStore, BucketStore, DataDirectory, FilesystemStore, Service};

use super::failed;
use crate::config::Settings;
use crate::failure::Failure;

/// How often the files with the keys of buckets are read again.
const RENEW_EVERY: Duration = Duration::from_secs(5);

/// Random bytes in the id of the node.
const ID_BYTES: usize = 16;

/// Opens the store.
///
/// # Errors
/// The disk or the bucket cannot be read.
pub(super) async fn open(
    runtime: &Runtime,
    settings: &Settings,
    directory: &DataDirectory,
) -> Result<Arc<dyn BlobStore>, Failure> {
    let disk = FilesystemStore::open(runtime.clone(), directory.store(), settings.store()).await;
    let mut store: Arc<dyn BlobStore> = disk.map_err(failed("cannot open the store"))?;
    let mut opened = Vec::new();
    for bucket in settings.buckets(&*runtime.disk)? {
        let section = match &bucket.service {
            Service::S3 { .. } => "storage.s3",
            Service::Azure { .. } => "storage.azure",
            Service::Google { .. } => "storage.google",
        };
        let hint = format!(
            "`{section}` must name an existing bucket and a key that may read, write, delete and list it"
        );
        let id = node_id(runtime, directory).map_err(failed("cannot use the file bucket.id"))?;
        let bucket = BucketStore::open(runtime.clone(), store, &bucket, &id)
            .await
            .map_err(|error| failed("cannot open the bucket for blobs")(error).hint(hint))?;
        opened.push(Arc::downgrade(&bucket));
        store = bucket;
    }
    if !opened.is_empty() {
        runtime
            .spawn("renew the keys of buckets", renew(runtime.clone(), Arc::new(settings.clone()), opened));
    }
    Ok(store)
}

/// The id by which this data directory owns a prefix. It is created on first use.
fn node_id(runtime: &Runtime, directory: &DataDirectory) -> io::Result<String> {
    let path = directory.path().join("bucket.id");
    match disk::read_file(&*runtime.disk, &path, 4 * ID_BYTES) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let id = hex_id(&*runtime.entropy, ID_BYTES);
            disk::write_file_durable(&*runtime.disk, &path, id.as_bytes(), false).map(|()| id)
        }
        read => Ok(String::from_utf8_lossy(&read?).trim().to_owned()),
    }
}

/// Passes keys that changed on disk to the stores, which are in the order of [`Settings::buckets`].
async fn renew(runtime: Runtime, settings: Arc<Settings>, stores: Vec<Weak<BucketStore>>) {
    let mut has_warned = false;
    loop {
        runtime.clock.sleep(RENEW_EVERY).await;
        let Some(stores) = stores.iter().map(Weak::upgrade).collect::<Option<Vec<_>>>() else { return };
        let (settings, disk) = (settings.clone(), runtime.disk.clone());
        let work = move || {
            let buckets = settings.buckets(&*disk).map_err(|error| error.to_string())?;
            let renewed =
                stores.iter().zip(buckets).try_for_each(|(store, bucket)| store.renew(&bucket.service));
            renewed.map_err(|error| error.to_string())
        };
        let Ok(renewed) = runtime.blocking("read the keys of buckets", work).await else { return };
        if let (Err(error), false) = (&renewed, has_warned) {
            tracing::warn!(error, "cannot reload the key of a bucket; the previous one stays in use");
        }
        has_warned = renewed.is_err();
    }
}
