//! The files of packed layers and of their bases, and the order in which they change. All methods block.
//!
//! A *marker* is an empty file in the directory of a base, named after a layer that depends on it. Two rules keep every
//! layer readable through a power cut:
//!
//! - A marker is durable before its delta has a name, and is removed only after the delta is durably gone.
//! - A layer loses its whole file or its delta only after the other one is durable.
//!
//! So a crash can only leave too much: a marker without its delta, or a delta beside the whole file, which readers
//! prefer. [`PackedFiles::tidy`] removes these.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use dockless_oci::Digest;
use dockless_runtime::disk::{remove_file_counting, remove_tree, rename_durable};
use dockless_runtime::{Disk, OpenMode};
use parking_lot::{Mutex, RwLock};

use super::format::{Head, digest_of_hex};
use super::layer::{Found, PackedLayer, Part, is_damage};
use crate::error::StoreError;
use crate::filesystem::blobs::files::BlobFiles;
use crate::filesystem::blobs::open_file::OpenFile;
use crate::filesystem::layout::Layout;
use crate::packing::{Form, PackedTotals};

/// A blob in either form.
pub(super) enum Opened {
    Whole(Arc<OpenFile>),
    Packed(Found),
}

pub(super) struct PackedFiles {
    pub(super) whole: Arc<BlobFiles>,
    /// Held for writing while a delta, a marker or a base comes or goes. Taken after the lock of a digest.
    changes: RwLock<()>,
    /// Whether the layers of damaged bases are intact, by their digests and the inodes of their deltas and bases.
    verdicts: Mutex<HashMap<(Digest, [u64; 2]), bool>>,
}

impl PackedFiles {
    pub(super) fn new(whole: Arc<BlobFiles>) -> Self {
        Self { whole, changes: RwLock::default(), verdicts: Mutex::default() }
    }

    fn disk(&self) -> &dyn Disk {
        self.whole.context().disk()
    }

    fn layout(&self) -> &Layout {
        &self.whole.context().layout
    }

    pub(super) fn open(&self, digest: &Digest) -> Result<Opened, StoreError> {
        if let Some(file) = self.whole.open(digest)? {
            return Ok(Opened::Whole(file));
        }
        // Look again, because the layer may have been unpacked just now.
        let unchanged = self.changes.read();
        if let Some(file) = self.whole.open(digest)? {
            return Ok(Opened::Whole(file));
        }
        let found = PackedLayer::find(self.disk(), self.layout(), digest)?;
        drop(unchanged);
        Ok(Opened::Packed(self.unless_lost(found)?))
    }

    /// A layer whose base is damaged exists only if it does not need the damaged bytes. It is rebuilt once to find out.
    fn unless_lost(&self, found: Found) -> io::Result<Found> {
        let Found::Layer(layer) = &found else { return Ok(found) };
        if !layer.base.is_put_aside() {
            return Ok(found);
        }
        let key = (layer.digest().clone(), [layer.delta.file.stat()?.inode, layer.base.file.stat()?.inode]);
        let known = self.verdicts.lock().get(&key).copied();
        let is_intact = match known {
            Some(is_intact) => is_intact,
            None => layer.is_intact(|_| {})?,
        };
        self.verdicts.lock().insert(key, is_intact);
        Ok(if is_intact { found } else { Found::Nothing })
    }

    pub(super) fn form(&self, digest: &Digest) -> io::Result<Form> {
        let layout = self.layout();
        let unchanged = self.changes.read();
        if let Some(size) = self.size_of(&layout.blob(digest))? {
            return Ok(Form::Whole { size, is_base: self.exists(&layout.base(digest))? });
        }
        let Some((Head { size, base, .. }, delta_bytes)) = self.head_if_sound(digest)? else {
            return Ok(Form::Absent);
        };
        let is_base_deleted = !self.exists(&layout.blob(&base))?;
        if is_base_deleted && !self.exists(&layout.deleted_base(&base))? {
            let found = PackedLayer::find(self.disk(), layout, digest)?;
            drop(unchanged);
            if !matches!(self.unless_lost(found)?, Found::Layer(_)) {
                return Ok(Form::Absent);
            }
        }
        Ok(Form::Packed { size, delta_bytes, base, is_base_deleted })
    }

    /// Whether a blob was deleted or put aside, but its bytes are kept for deltas.
    pub(super) fn is_deleted_base(&self, digest: &Digest) -> io::Result<bool> {
        let layout = self.layout();
        if self.exists(&layout.deleted_base(digest))? || self.exists(&layout.damaged_base(digest))? {
            return Ok(true);
        }
        Ok(self.exists(&layout.quarantined(digest))?
            && !self.exists(&layout.blob(digest))?
            && !self.dependants(digest)?.is_empty())
    }

    pub(super) fn dependants(&self, base: &Digest) -> io::Result<Vec<Digest>> {
        digests_in(self.disk(), &self.layout().base(base))
    }

    /// Lets a whole blob stay whole.
    pub(super) fn make_base(&self, digest: &Digest) -> io::Result<()> {
        let _alone = self.changes.write();
        if self.exists(&self.layout().blob(digest))? {
            self.disk().create_dir_all(&self.layout().base(digest))?;
        }
        Ok(())
    }

    /// Replaces the file `original` of a layer by its new and verified delta. Returns `false` if the layer or the base
    /// has changed since it was opened. The caller has the lock of the digest.
    pub(super) fn replace(&self, original: &Part, new: &PackedLayer) -> io::Result<bool> {
        let disk = self.disk();
        let layout = self.layout();
        let digest = new.digest();
        let base = &new.base.digest;
        let _alone = self.changes.write();
        let has_other_whole_file =
            original.path != layout.blob(digest) && self.exists(&layout.blob(digest))?;
        let is_base = self.exists(&layout.base(digest))?;
        if has_other_whole_file || is_base || !self.is_in_place(original)? || !self.is_in_place(&new.base)? {
            return Ok(false);
        }
        let former = self.head_if_sound(digest)?;
        // A process that was killed may have left the name of the base unsynced.
        disk.sync_dir(&layout.shard(base))?;
        self.create_dir(&layout.base(base))?;
        disk.open(&layout.base(base).join(digest.hex()), OpenMode::ReadWriteOrCreate)?;
        disk.sync_dir(&layout.base(base))?;
        self.create_dir(&layout.delta_shard(digest))?;
        rename_durable(disk, &new.delta.path, &layout.delta(digest))?;
        self.whole.remove(digest)?;
        if let Some((former, _)) = former
            && former.base != *base
        {
            self.release(&former.base, digest)?;
        }
        Ok(true)
    }

    /// Removes the delta of a layer that is whole again.
    pub(super) fn remove_delta_if_whole(&self, digest: &Digest) -> io::Result<()> {
        let _alone = self.changes.write();
        if self.exists(&self.layout().blob(digest))? {
            self.disk().sync_dir(&self.layout().shard(digest))?;
            self.remove_delta(digest)?;
        }
        Ok(())
    }

    /// Deletes a blob in either form, and returns the freed bytes. A base is only hidden. The caller has the lock of the
    /// digest.
    pub(super) fn remove(&self, digest: &Digest) -> io::Result<u64> {
        let layout = self.layout();
        {
            let _unchanged = self.changes.read();
            if !self.exists(&layout.delta(digest))? && !self.exists(&layout.base(digest))? {
                return self.whole.remove(digest);
            }
        }
        let _alone = self.changes.write();
        let mut freed = self.remove_delta(digest)?;
        if self.dependants(digest)?.is_empty() {
            freed += self.remove_base(digest)?;
        } else if self.exists(&layout.blob(digest))? {
            self.disk().rename(&layout.blob(digest), &layout.deleted_base(digest))?;
        } else if self.exists(&layout.quarantined(digest))? {
            rename_durable(self.disk(), &layout.quarantined(digest), &layout.damaged_base(digest))?;
        }
        Ok(freed + self.whole.remove(digest)?)
    }

    /// Moves a damaged delta or base out of the way, unless it was replaced meanwhile. The caller has the lock of its
    /// digest.
    pub(super) fn quarantine(&self, part: &Part) -> io::Result<()> {
        let _alone = self.changes.write();
        // The damage of a base may have spread since its layers were verified.
        self.verdicts.lock().clear();
        if part.is_put_aside() || !self.is_in_place(part)? {
            return Ok(());
        }
        if part.path == self.layout().blob(&part.digest) {
            self.whole.quarantine(&part.digest, part.file.stat()?)?;
            self.disk().sync_dir(&self.layout().quarantine())?;
            return self.disk().sync_dir(&self.layout().shard(&part.digest));
        }
        tracing::error!(path = %part.path.display(), "a file of a packed layer is damaged, and was put aside");
        rename_durable(self.disk(), &part.path, &part.quarantine)
    }

    /// Durably removes a deleted base that was put aside.
    pub(super) fn remove_damaged_base(&self, base: &Digest) -> io::Result<()> {
        let _alone = self.changes.write();
        remove_file_counting(self.disk(), &self.layout().damaged_base(base))?;
        self.sync_if_exists(&self.layout().base(base))
    }

    /// All bases, among them those without deltas.
    pub(super) fn bases(&self) -> io::Result<Vec<Digest>> {
        let root = self.layout().bases();
        let mut bases = Vec::new();
        for shard in names_in(self.disk(), &root)? {
            bases.extend(digests_in(self.disk(), &root.join(shard))?);
        }
        Ok(bases)
    }

    /// Removes what a crash, a repair or a repeated push has left of a base and its deltas.
    pub(super) fn tidy(&self, base: &Digest) -> io::Result<()> {
        let layout = self.layout();
        for digest in self.dependants(base)? {
            self.remove_delta_if_whole(&digest)?;
            let _alone = self.changes.write();
            let is_stale = match self.head(&digest) {
                Ok(head) => head.is_none_or(|(head, _)| head.base != *base),
                // The scrub decides about a delta that cannot be read.
                Err(error) if is_damage(&error) => false,
                Err(error) => return Err(error),
            };
            if is_stale {
                self.sync_if_exists(&layout.delta_shard(&digest))?;
                self.release(base, &digest)?;
            }
        }
        let _alone = self.changes.write();
        if !self.exists(&layout.blob(base))? {
            if self.dependants(base)?.is_empty() {
                self.remove_base(base)?;
            }
        } else if self.is_deleted_base(base)? {
            self.disk().sync_dir(&layout.shard(base))?;
            remove_file_counting(self.disk(), &layout.deleted_base(base))?;
            remove_file_counting(self.disk(), &layout.damaged_base(base))?;
        }
        Ok(())
    }

    /// Adds the deltas of a base to `totals`.
    pub(super) fn count(&self, base: &Digest, totals: &mut PackedTotals) -> io::Result<()> {
        totals.bytes += self.size_of(&self.layout().deleted_base(base))?.unwrap_or(0);
        for digest in self.dependants(base)? {
            if let Form::Packed { size, delta_bytes, base: its_base, .. } = self.form(&digest)?
                && its_base == *base
            {
                totals.layers += 1;
                totals.whole_bytes += size;
                totals.bytes += delta_bytes;
            }
        }
        Ok(())
    }

    /// Removes the delta of a layer if it has one, and returns the freed bytes.
    fn remove_delta(&self, digest: &Digest) -> io::Result<u64> {
        let layout = self.layout();
        if !self.exists(&layout.delta(digest))? {
            return Ok(0);
        }
        let head = self.head_if_sound(digest)?;
        let mut freed = remove_file_counting(self.disk(), &layout.delta(digest))?;
        self.disk().sync_dir(&layout.delta_shard(digest))?;
        if let Some((head, _)) = head {
            freed += self.release(&head.base, digest)?;
        }
        Ok(freed)
    }

    /// Removes the marker of a delta that is durably gone. With its last marker, a blob stops being a base.
    fn release(&self, base: &Digest, dependant: &Digest) -> io::Result<u64> {
        remove_file_counting(self.disk(), &self.layout().base(base).join(dependant.hex()))?;
        if self.dependants(base)?.is_empty() { self.remove_base(base) } else { Ok(0) }
    }

    /// Durably removes the directory of a base that has no markers, and returns the freed bytes.
    fn remove_base(&self, base: &Digest) -> io::Result<u64> {
        let layout = self.layout();
        if !self.exists(&layout.base(base))? {
            return Ok(0);
        }
        let freed = remove_file_counting(self.disk(), &layout.deleted_base(base))?;
        // Only the directory leads to that file.
        self.sync_if_exists(&layout.shard(base))?;
        remove_tree(self.disk(), &layout.base(base))?;
        self.disk().sync_dir(&layout.base_shard(base))?;
        Ok(freed)
    }

    /// The head and the size of a layer's delta, if it has one.
    fn head(&self, digest: &Digest) -> io::Result<Option<(Head, u64)>> {
        let Some(Part { file, .. }) = Part::delta(self.disk(), self.layout(), digest)? else {
            return Ok(None);
        };
        Ok(Some((Head::read(&*file, digest)?, file.stat()?.size)))
    }

    fn head_if_sound(&self, digest: &Digest) -> io::Result<Option<(Head, u64)>> {
        match self.head(digest) {
            Err(error) if is_damage(&error) => Ok(None),
            head => head,
        }
    }

    /// Whether the path of an open file still leads to it.
    pub(super) fn is_in_place(&self, part: &Part) -> io::Result<bool> {
        match self.disk().stat(&part.path) {
            Ok(stat) => Ok(stat.inode == part.file.stat()?.inode),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn size_of(&self, path: &Path) -> io::Result<Option<u64>> {
        match self.disk().stat(path) {
            Ok(stat) => Ok(Some(stat.size)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(self.size_of(path)?.is_some())
    }

    /// Creates a directory durably. Syncs each level below the store, because any may exist without being durable.
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.disk().create_dir_all(path)?;
        let mut parents =
            path.ancestors().skip(1).take_while(|parent| parent.starts_with(self.layout().root()));
        parents.try_for_each(|parent| self.disk().sync_dir(parent))
    }

    fn sync_if_exists(&self, directory: &Path) -> io::Result<()> {
        if self.exists(directory)? { self.disk().sync_dir(directory) } else { Ok(()) }
    }
}

/// Whether packed layers depend on a blob, in the directory of a store that is not open.
pub fn has_dependants(disk: &dyn Disk, store: &Path, digest: &Digest) -> io::Result<bool> {
    Ok(!digests_in(disk, &Layout::new(store.to_owned()).base(digest))?.is_empty())
}

/// The names in a directory, which may be missing.
fn names_in(disk: &dyn Disk, directory: &Path) -> io::Result<Vec<String>> {
    match disk.list(directory) {
        Ok(entries) => Ok(entries.into_iter().filter_map(|entry| entry.name.into_string().ok()).collect()),
        // File managers leave files such as `.DS_Store` anywhere.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(Vec::new())
        }
        Err(error) => Err(error),
    }
}

fn digests_in(disk: &dyn Disk, directory: &Path) -> io::Result<Vec<Digest>> {
    Ok(names_in(disk, directory)?.iter().filter_map(|name| digest_of_hex(name)).collect())
}
