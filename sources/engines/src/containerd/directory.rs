//! containerd's content directory, in which each blob is a file named after its digest. The files are not trusted:
//! everything read is verified, here or by the node that receives it.

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dockless_fetch::SourceError;
use dockless_layers::blocking::{BlockingError, BlockingLimits, BlockingPool, LOOK_TIME_MAX};
use dockless_layers::file::EngineFile;
use dockless_oci::Digest;
use dockless_runtime::disk::{ForeignFile, ForeignRoot};
use dockless_runtime::{Disk, Runtime, Stat, async_trait};
use dockless_store::Blob;
use parking_lot::Mutex;

use super::super::blobs::EngineBlobs;
use super::grpc::CallError;
use super::open_blob::{BlobReader, OpenBlob, VerifiedFiles};
use super::unverified::UnverifiedReader;

/// Time limit for opening the directories. Short, because the engine is not usable before that.
const OPEN_TIME_MAX: Duration = Duration::from_secs(3);

/// What is known of the files. Survives restarts of the engine.
#[derive(Default)]
pub(crate) struct Files {
    /// The files that are being read, so that their readers share one hash.
    open: Mutex<HashMap<Digest, Weak<OpenBlob>>>,
    verified: Arc<VerifiedFiles>,
    calls: BlockingLimits,
}

/// Why blobs cannot be read from a content directory.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DirectoryError {
    /// containerd did not say where it is.
    #[error(transparent)]
    Unknown(#[from] UnknownDirectory),
    /// The error of each candidate.
    #[error("{}", .0.iter().map(|(root, error)| format!("{}: {error}", root.display())).collect::<Vec<_>>().join("; "))]
    Unreadable(Vec<(PathBuf, io::Error)>),
    /// The disk hangs.
    #[error(transparent)]
    TimedOut(#[from] BlockingError),
}

/// Why the path of the content directory is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UnknownDirectory {
    #[error("it does not report its content directory")]
    NotReported,
    #[error(transparent)]
    Call(CallError),
}

/// One or more content directories.
pub(crate) struct Directory {
    blocking: BlockingPool,
    files: Arc<Files>,
    roots: Vec<EngineFile>,
}

impl Files {
    /// The shared state of an open file.
    fn opened(&self, digest: &Digest, file: ForeignFile, stat: Stat) -> Arc<OpenBlob> {
        let mut open = self.open.lock();
        open.retain(|_, opened| opened.strong_count() > 0);
        let held = open.get(digest).and_then(Weak::upgrade);
        held.filter(|held| held.identity() == stat).unwrap_or_else(|| {
            let verified = self.verified.get(digest) == Some(stat);
            let opened = Arc::new(OpenBlob::new(digest.clone(), file, stat, verified));
            open.insert(digest.clone(), Arc::downgrade(&opened));
            opened
        })
    }
}

impl Directory {
    /// Opens those of `candidates` that are readable.
    ///
    /// # Errors
    /// Why none of them is readable.
    pub(crate) async fn open(
        runtime: Runtime,
        files: Arc<Files>,
        candidates: Vec<PathBuf>,
    ) -> Result<Self, DirectoryError> {
        let disk = runtime.disk.clone();
        let look = move || {
            let (mut roots, mut reasons) = (Vec::new(), Vec::new());
            for root in candidates {
                match disk.list(&root).and_then(|_| ForeignRoot::open(&root)) {
                    Ok(_) => roots.push(EngineFile::root(&root)),
                    // containerd 2 makes the directory only for its first blob.
                    Err(error)
                        if error.kind() == ErrorKind::NotFound && is_of_new_containerd(&*disk, &root) =>
                    {
                        roots.push(EngineFile::root(&root));
                    }
                    Err(error) => reasons.push((root, error)),
                }
            }
            if roots.is_empty() { Err(DirectoryError::Unreadable(reasons)) } else { Ok(roots) }
        };
        let blocking = BlockingPool::new(runtime, files.calls.clone());
        let roots = blocking.open("look at blobs of an engine", OPEN_TIME_MAX, look).await;
        let roots = roots??;
        Ok(Self { blocking, files, roots })
    }

    /// Opens a blob for a receiver that verifies it.
    pub(crate) async fn open_unverified(&self, digest: &Digest) -> Result<Option<Blob>, SourceError> {
        let Some(file) = self.first(digest, EngineFile::open).await? else { return Ok(None) };
        let size = file.size();
        let reader = UnverifiedReader { blocking: self.blocking.clone(), file: Arc::new(file) };
        Ok(Some(Blob::new(size, Arc::new(reader))))
    }

    /// The result of `look` for the first directory that has the blob.
    async fn first<T: Send + 'static>(
        &self,
        digest: &Digest,
        look: impl Fn(&EngineFile) -> io::Result<T> + Send + 'static,
    ) -> Result<Option<T>, SourceError> {
        let name = Path::new("blobs").join(digest.algorithm().as_str()).join(digest.hex());
        let places: Vec<_> = self.roots.iter().map(|root| root.join(&name)).collect();
        let found = move || {
            for place in places {
                match look(&place) {
                    Ok(found) => return Ok(Some(found)),
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    Err(error) => return Err(of_look(&place, &error)),
                }
            }
            Ok(None)
        };
        let found = self.blocking.look("look for a blob of an engine", LOOK_TIME_MAX, found).await;
        found.map_err(|BlockingError(why)| SourceError::Refused(why))?
    }
}

/// Whether a content directory would lie beside the database of a containerd.
fn is_of_new_containerd(disk: &dyn Disk, root: &Path) -> bool {
    disk.list(&root.with_file_name("io.containerd.metadata.v1.bolt")).is_ok()
}

/// The error for a failure to read the file of a blob.
fn of_look(place: &EngineFile, error: &io::Error) -> SourceError {
    let said = format!("{place}: {error}");
    match error.kind() {
        // Includes endless symbolic links.
        ErrorKind::InvalidData | ErrorKind::NotADirectory => SourceError::Damaged(said),
        // An unreadable file says nothing about others. A hanging disk is detected by the time limits.
        _ => SourceError::Refused(said),
    }
}

#[async_trait]
impl EngineBlobs for Directory {
    async fn size(&self, digest: &Digest) -> Result<Option<u64>, SourceError> {
        self.first(digest, |place| place.stat().map(|stat| stat.size)).await
    }

    async fn open(&self, digest: &Digest) -> Result<Option<Blob>, SourceError> {
        let open = |place: &EngineFile| {
            let file = place.open()?;
            let stat = file.stat()?;
            Ok((file, stat))
        };
        let Some((file, stat)) = self.first(digest, open).await? else { return Ok(None) };
        let opened = self.files.opened(digest, file, stat);
        // Each caller gets a separate reader: sequential readers get bytes before the whole is verified.
        let reader = BlobReader::new(self.blocking.clone(), self.files.verified.clone(), opened);
        Ok(Some(Blob::new(stat.size, Arc::new(reader))))
    }
}
