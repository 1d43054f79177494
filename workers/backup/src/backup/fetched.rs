//! Blobs of other members of a swarm, which the caller fetches into a backup before the rest is copied.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::ops::ControlFlow;
use std::path::PathBuf;

use dockless_meta::snapshot::line::{Blob, Line};
use dockless_oci::Digest;
use dockless_oci::digest::Hasher;
use dockless_runtime::disk::{create_dir_durable, remove_durable, rename_durable, write_all_at};
use dockless_runtime::{Disk, DiskFile, OpenMode};
use dockless_store::{DataDirectory, blob_path};

use super::{Origin, read_blob, unreadable};
use crate::error::Error;

impl Origin {
    /// The blobs of the snapshot that neither the node nor the backup `to` has, each with one of its repositories.
    /// `elsewhere` are those that the node has never had. With `quick`, files of the backup are only compared by size.
    pub fn blobs_to_fetch(
        &mut self,
        disk: &dyn Disk,
        to: &DataDirectory,
        elsewhere: &HashSet<Digest>,
        quick: bool,
    ) -> Result<Vec<Blob>, Error> {
        let (store, mut lacking) = (self.data.join("store"), BTreeMap::new());
        let read = self.read_lines(&mut |line| {
            if let Line::Blob(blob) = line
                && (!self.has_bucket || elsewhere.contains(&blob.digest))
                && !self.fetched.contains(&blob.digest)
                && disk.stat(&blob_path(&store, &blob.digest)).is_err()
            {
                lacking.insert(blob.digest.clone(), blob);
            }
            Ok(ControlFlow::Continue(()))
        });
        read.map_err(unreadable)?;
        let mut missing = Vec::new();
        for (digest, blob) in lacking {
            let path = blob_path(&to.store(), &digest);
            let has_size = disk.stat(&path).is_ok_and(|stat| stat.size == blob.size);
            if has_size && (quick || read_blob(disk, &path, &digest, |_, _| Ok(())).is_ok()) {
                self.fetched.insert(digest);
            } else {
                missing.push(blob);
            }
        }
        Ok(missing)
    }
}

/// A blob that is being written into a backup. It gets its name only when it is verified.
pub struct ArrivingBlob<'a> {
    disk: &'a dyn Disk,
    digest: Digest,
    path: PathBuf,
    file: std::sync::Arc<dyn DiskFile>,
    hasher: Hasher,
    size: u64,
}

impl<'a> ArrivingBlob<'a> {
    /// Replaces what an interrupted backup has left of it.
    pub fn begin(disk: &'a dyn Disk, to: &DataDirectory, digest: &Digest) -> io::Result<Self> {
        let path = blob_path(&to.store(), digest);
        if let Some(folder) = path.parent() {
            create_dir_durable(disk, folder)?;
        }
        remove_durable(disk, &path.with_extension("new"))?;
        let file = disk.open(&path.with_extension("new"), OpenMode::CreateNew)?;
        Ok(Self {
            disk,
            digest: digest.clone(),
            path,
            file,
            hasher: Hasher::new(digest.algorithm()),
            size: 0,
        })
    }

    /// Appends bytes.
    pub fn write(&mut self, piece: &[u8]) -> io::Result<()> {
        write_all_at(&*self.file, piece, self.size)?;
        self.hasher.update(piece);
        self.size += piece.len() as u64;
        Ok(())
    }

    /// Keeps the file if it has all bytes of the blob, and returns whether it has.
    pub fn finish(self) -> io::Result<bool> {
        let unfinished = self.path.with_extension("new");
        if self.hasher.finish() != self.digest {
            self.disk.remove(&unfinished)?;
            return Ok(false);
        }
        self.file.sync_data()?;
        rename_durable(self.disk, &unfinished, &self.path)?;
        Ok(true)
    }
}
