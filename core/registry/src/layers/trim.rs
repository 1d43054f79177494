//! Bounds the span cache, and removes the layers of deleted images from it.

use std::path::Path;
use std::sync::Weak;
use std::sync::atomic::Ordering;

use dockless_oci::Digest;
use dockless_runtime::disk::remove_tree;

use super::cache::Record;
use super::{Layers, found, lock};
use crate::error::Error;
use crate::local::LocalStorage;

impl Layers {
    /// Removes the layers that no image uses any more, then those that were used least recently. Open ones stay, and do
    /// not count.
    pub(crate) async fn trim(&self, local: &LocalStorage) -> Result<(), Error> {
        if !self.may_trim.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.shared.written.store(0, Ordering::Relaxed);
        let open: Vec<_> = lock(&self.open).values().filter_map(Weak::upgrade).collect();
        for layer in open.into_iter().filter(|layer| !layer.is_rejected()) {
            // On a full disk the old record stays.
            let _: Result<(), Error> = layer.save().await;
            self.recent.remove(&layer.cached.directory);
        }
        let root = self.directory("spans")?;
        let list = move |disk: &dyn dockless_runtime::Disk| {
            let mut entries = Vec::new();
            for entry in found(disk.list(&root))?.unwrap_or_default() {
                let directory = root.join(entry.name);
                let used = disk.stat(&Record::path(&directory)).map_or(0, |stat| stat.changed_ns);
                entries.push((used, Record::read(disk, &directory).unwrap_or_default(), directory));
            }
            entries.sort_by_key(|(used, ..)| -used);
            Ok(entries)
        };
        let mut bytes = 0;
        for (_, record, directory) in self.on_disk(list).await? {
            let _alone = self.directories.write().await;
            if self.is_in_use(&directory) {
                continue;
            }
            if bytes + record.bytes <= self.settings.cache_bytes_max
                && is_referenced(local, &record, &directory)?
            {
                bytes += record.bytes;
            } else {
                self.on_disk(move |disk| remove_tree(disk, &directory)).await?;
            }
        }
        Ok(())
    }

    fn is_in_use(&self, directory: &Path) -> bool {
        let mut kept = lock(&self.kept);
        kept.retain(|names| names.strong_count() > 0);
        let is_kept = kept
            .iter()
            .filter_map(Weak::upgrade)
            .any(|names| names.iter().any(|name| directory.ends_with(name)));
        is_kept || self.open_now(directory).is_some()
    }
}

fn is_referenced(local: &LocalStorage, record: &Record, directory: &Path) -> Result<bool, Error> {
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    let digest =
        name.rsplit_once('-').and_then(|(digest, _)| Digest::parse(&digest.replacen('-', ":", 1)).ok());
    let (Some(digest), view) = (digest, local.view()?) else { return Ok(false) };
    for repository in &record.repositories {
        if view.referenced_by(repository, &digest)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}
