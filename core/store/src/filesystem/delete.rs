//! Listing the blobs of the store and deleting them.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::Path;

use dockless_oci::digest::{Algorithm, Digest};
use dockless_runtime::Stat;

use super::FilesystemStore;
use super::context::Context;
use crate::error::StoreError;

impl FilesystemStore {
    /// All whole blobs with the metadata (`Stat`) of their files, unsorted. Reads only directories.
    pub async fn blobs(&self) -> Result<Vec<(Digest, Stat)>, StoreError> {
        let context = self.context.clone();
        Ok(self.context.runtime.blocking("list blobs", move || list(&context)).await??)
    }

    /// Deletes blobs, and syncs their directories (the shards). Implements
    /// [`BlobStore::delete`](crate::BlobStore::delete).
    pub(super) async fn delete_durably(&self, digests: &[Digest]) -> Result<u64, StoreError> {
        let mut bytes = 0;
        for digest in digests {
            bytes += self.remove(digest).await?;
        }
        let shards: BTreeSet<_> = digests.iter().map(|digest| self.context.layout.shard(digest)).collect();
        let context = self.context.clone();
        let sync = move || shards.iter().try_for_each(|shard| sync(&context, shard));
        self.context.runtime.blocking("remove blobs", sync).await??;
        Ok(bytes)
    }

    /// Deletes a blob and returns the freed bytes. Current readers can finish. The deletion is not durable: after a
    /// power failure the blob may be back, undamaged.
    pub async fn remove(&self, digest: &Digest) -> Result<u64, StoreError> {
        self.packing.remove(digest).await
    }
}

/// Syncs a directory, if it exists.
fn sync(context: &Context, directory: &Path) -> io::Result<()> {
    match context.disk().sync_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        synced => synced,
    }
}

fn list(context: &Context) -> io::Result<Vec<(Digest, Stat)>> {
    let disk = context.disk();
    let mut found = Vec::new();
    for algorithm in Algorithm::ALL {
        let shards = match disk.list(&context.layout.blobs_of(algorithm)) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            shards => shards?,
        };
        for shard in shards {
            let shard = context.layout.blobs_of(algorithm).join(shard.name);
            for entry in disk.list(&shard)? {
                let digest = entry.name.to_str().map(|hex| Digest::parse(&format!("{algorithm}:{hex}")));
                // Skip names that are not digests: only an operator can have put them here.
                let Some(Ok(digest)) = digest else { continue };
                found.push((digest, disk.stat(&shard.join(entry.name))?));
            }
        }
    }
    Ok(found)
}
