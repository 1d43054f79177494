//! Blobs of which the data directory has no sound file. The running node sends them: from its bucket, from other
//! members, or from the storage of the registry that it replaces.

use std::io;
use std::path::Path;
use std::sync::Arc;

use dockless_oci::digest::Hasher;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::disk::DirectIo;
use dockless_runtime::{Disk, OpenMode};

use super::{CopyError, ListedBlob, write_atomically};

/// The node that is backed up.
pub trait RunningNode: Send + Sync {
    /// Passes the unverified bytes of a blob to `take`, in order. The inner error says why the node did not send them
    /// all. Blocks.
    ///
    /// # Errors
    /// That of `take`.
    fn send_blob(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        take: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<Result<(), String>>;
}

/// Writes a blob to `to`, which gets its name only when it is verified.
pub(super) fn fetch(
    disk: &dyn Disk,
    direct_io: &Arc<DirectIo>,
    node: &dyn RunningNode,
    blob: &ListedBlob,
    to: &Path,
    progress: impl Fn(u64),
) -> Result<(), CopyError> {
    let mut failure = String::new();
    for repository in &blob.repositories {
        let fetched = write_atomically(disk, direct_io, to, OpenMode::CreateNew, |file| {
            let mut hasher = Hasher::new(blob.digest.algorithm());
            let sent = node.send_blob(repository, &blob.digest, &mut |piece| {
                file.write(piece)?;
                hasher.update(piece);
                progress(piece.len() as u64);
                Ok(())
            })?;
            sent.map_err(CopyError::Origin)?;
            if hasher.finish() == blob.digest {
                Ok(())
            } else {
                Err(CopyError::Origin("it is damaged".to_owned()))
            }
        });
        match fetched {
            Err(CopyError::Origin(why)) => failure = format!("{why} (a blob of {repository})"),
            done => return done,
        }
    }
    Err(CopyError::Origin(failure))
}
