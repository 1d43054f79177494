//! Writes the image that is being scanned into a directory, as an OCI image layout.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use dockless_oci::manifest::ParsedManifest;
use dockless_registry::{Error, InternalRegistry, LayoutFile, Manifest, RequestContext};
use dockless_runtime::disk::{OpenMode, create_dir_durable, remove_tree, write_all_at};
use dockless_runtime::{DiskFile, Runtime};

/// Removes the directory.
pub(crate) async fn clear(runtime: &Runtime, directory: &Path) -> Result<(), Error> {
    let (disk, directory) = (runtime.disk.clone(), directory.to_owned());
    let work = move || match remove_tree(&*disk, &directory) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    };
    runtime.blocking("remove a scanned image", work).await?.map_err(failed)
}

/// Replaces the content of the directory. Reading the image is no pull, so it does not extend its retention.
pub(crate) async fn write(
    runtime: &Runtime,
    registry: &InternalRegistry,
    context: &RequestContext,
    image: Manifest,
    directory: &Path,
) -> Result<(), Error> {
    clear(runtime, directory).await?;
    let parsed = ParsedManifest::parse(&image.bytes, Some(&image.media_type));
    let mut files = registry.layout(context, image).await?;
    // A layer with `urls` is served from here all the same, if it was pushed.
    for layer in parsed.into_iter().flat_map(|parsed| parsed.facts.references).filter(|layer| layer.foreign) {
        let path = format!("blobs/{}/{}", layer.digest.algorithm(), layer.digest.hex());
        files.insert(path, LayoutFile::Blob(layer.digest, layer.size));
    }
    for (path, file) in files {
        let (disk, path) = (runtime.disk.clone(), directory.join(path));
        let open = move || {
            create_dir_durable(&*disk, path.parent().unwrap_or(&path))?;
            disk.open(&path, OpenMode::CreateNewPrivate)
        };
        let open = runtime.blocking("write an image for a scan", open).await?.map_err(failed)?;
        let mut at = 0;
        let content = match file {
            LayoutFile::Memory(bytes) => {
                append(runtime, &open, bytes, &mut at).await?;
                continue;
            }
            LayoutFile::Blob(digest, _) => registry.blob(context, &digest).await?,
        };
        while at < content.size {
            let bytes = content.read(at).await?;
            append(runtime, &open, bytes, &mut at).await?;
        }
    }
    Ok(())
}

async fn append(
    runtime: &Runtime,
    file: &Arc<dyn DiskFile>,
    bytes: Bytes,
    at: &mut u64,
) -> Result<(), Error> {
    let (file, offset) = (file.clone(), *at);
    *at += bytes.len() as u64;
    let work = move || write_all_at(&*file, &bytes, offset);
    runtime.blocking("write an image for a scan", work).await?.map_err(failed)
}

fn failed(error: io::Error) -> Error {
    Error::Internal(format!("the directory for scans: {error}"))
}
