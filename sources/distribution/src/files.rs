//! The files of the old registry, in a directory or a bucket.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};
use dockless_fetch::{BlobStream, SourceError};
use dockless_runtime::disk::{remove_file_counting, remove_tree};
use dockless_runtime::{Disk, OpenMode, Runtime};
use dockless_store::{BucketFiles, READ_BYTES_MAX, StoreError};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

/// The folder `docker/registry/v2`. Names are relative to it.
pub enum Files {
    /// On a disk, at this path.
    Directory(Runtime, PathBuf),
    /// In a bucket.
    Bucket(BucketFiles),
}

impl Files {
    /// The path of a file, if it is on a disk.
    pub(crate) fn path(&self, name: &str) -> Option<PathBuf> {
        match self {
            Self::Directory(_, root) => Some(root.join(name)),
            Self::Bucket(_) => None,
        }
    }

    /// The names of the folders in a folder; none if it does not exist.
    pub(crate) async fn folders(&self, folder: &str) -> Result<Vec<String>, SourceError> {
        match self {
            Self::Bucket(bucket) => bucket.folders(folder).await.map_err(of_bucket),
            Self::Directory(runtime, root) => {
                let entries = on_disk(runtime, root.join(folder), |disk, path| disk.list(path)).await?;
                let folders = entries.into_iter().flatten().filter(|entry| entry.is_dir);
                Ok(folders.filter_map(|entry| entry.name.into_string().ok()).collect())
            }
        }
    }

    pub(crate) async fn size(&self, name: &str) -> Result<Option<u64>, SourceError> {
        match self {
            Self::Bucket(bucket) => bucket.size(name).await.map_err(of_bucket),
            Self::Directory(runtime, root) => {
                on_disk(runtime, root.join(name), |disk, path| Ok(disk.stat(path)?.size)).await
            }
        }
    }

    /// Removes a folder with all that it has.
    pub(crate) async fn remove_folder(&self, folder: &str) -> Result<(), SourceError> {
        match self {
            Self::Bucket(bucket) => bucket.remove_folder(folder).await.map(drop).map_err(of_bucket),
            Self::Directory(runtime, root) => {
                on_disk(runtime, root.join(folder), remove_tree).await.map(drop)
            }
        }
    }

    /// Removes a file with its folder. Returns the freed bytes: none if the node's store has the same file.
    pub(crate) async fn remove_with_folder(&self, name: &str) -> Result<u64, SourceError> {
        let folder = name.rsplit_once('/').map_or(name, |(folder, _)| folder);
        match self {
            Self::Bucket(bucket) => bucket.remove_folder(folder).await.map_err(of_bucket),
            Self::Directory(runtime, root) => {
                let freed = on_disk(runtime, root.join(name), remove_file_counting).await?;
                self.remove_folder(folder).await?;
                Ok(freed.unwrap_or(0))
            }
        }
    }

    /// When a file was last written, in milliseconds since 1970.
    pub(crate) async fn modified_ms(&self, name: &str) -> Option<u64> {
        let (runtime, root) = match self {
            Self::Bucket(bucket) => return bucket.modified_ms(name).await.ok(),
            Self::Directory(runtime, root) => (runtime, root),
        };
        // `Disk` reports only the change time, which a copy of the directory does not preserve.
        let stat = on_disk(runtime, root.join(name), |_, path| Ok(rustix::fs::stat(path)?)).await.ok()??;
        u64::try_from(i128::from(stat.st_mtime) * 1_000 + i128::from(stat.st_mtime_nsec) / 1_000_000).ok()
    }

    /// The bytes of a file from `offset` on.
    pub(crate) async fn stream(&self, name: &str, offset: u64) -> Result<Option<BlobStream>, SourceError> {
        let (runtime, path) = match self {
            Self::Bucket(bucket) => {
                let bytes = bucket.read(name, offset).await.map_err(of_bucket)?;
                return Ok(bytes.map(|bytes| bytes.map_err(of_bucket).boxed()));
            }
            Self::Directory(runtime, root) => (runtime.clone(), root.join(name)),
        };
        let file = on_disk(&runtime, path.clone(), |disk, path| disk.open(path, OpenMode::Read)).await?;
        let Some(file) = file else { return Ok(None) };
        let next = move |offset: u64| {
            let (runtime, path, file) = (runtime.clone(), path.clone(), file.clone());
            async move {
                let read = move |_: &dyn Disk, _: &Path| {
                    let left =
                        usize::try_from(file.stat()?.size.saturating_sub(offset)).unwrap_or(usize::MAX);
                    let mut buffer = vec![0; left.min(READ_BYTES_MAX)];
                    let length = file.read_at(&mut buffer, offset)?;
                    Ok(Bytes::from(buffer).slice(..length))
                };
                let bytes = on_disk(&runtime, path, read).await?.filter(|bytes| !bytes.is_empty());
                Ok(bytes.map(|bytes| (bytes.clone(), offset + bytes.len() as u64)))
            }
        };
        Ok(Some(stream::try_unfold(offset, next).boxed()))
    }

    /// The content of a file of at most `bytes_max` bytes.
    pub(crate) async fn read(&self, name: &str, bytes_max: usize) -> Result<Option<Bytes>, SourceError> {
        let Some(mut parts) = self.stream(name, 0).await? else { return Ok(None) };
        let mut content = BytesMut::new();
        while let Some(part) = parts.try_next().await? {
            if content.len() + part.len() > bytes_max {
                return Err(SourceError::Refused(format!("`{name}` has more than {bytes_max} bytes")));
            }
            content.extend_from_slice(&part);
        }
        Ok(Some(content.freeze()))
    }
}

/// The result of work on a path; `None` if the path does not exist.
async fn on_disk<T: Send + 'static>(
    runtime: &Runtime,
    path: PathBuf,
    work: impl FnOnce(&dyn Disk, &Path) -> io::Result<T> + Send + 'static,
) -> Result<Option<T>, SourceError> {
    let disk = runtime.disk.clone();
    let work = move || match work(&*disk, &path) {
        Ok(result) => Ok(Some(result)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(SourceError::Refused(format!("cannot use `{}`: {error}", path.display()))),
    };
    let done = runtime.blocking("read the old registry", work).await;
    done.map_err(|lost| SourceError::Unavailable(lost.to_string()))?
}

fn of_bucket(error: StoreError) -> SourceError {
    SourceError::Unavailable(error.to_string())
}
