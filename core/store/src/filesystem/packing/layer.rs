//! A packed layer with its open files, and how it is rebuilt. All methods block.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dockless_delta::{Window, window_buffer};
use dockless_oci::digest::{Digest, Hasher};
use dockless_runtime::disk::read_exact_at;
use dockless_runtime::{Disk, DiskFile, OpenMode};

use super::format::{Head, Table, damage};
use crate::filesystem::layout::Layout;
use crate::filesystem::reading::each_chunk;
use crate::filesystem::scrub::is_lost_data;
use crate::progress::RunningHashes;

/// An open delta or base.
#[derive(Clone)]
pub(super) struct Part {
    pub(super) digest: Digest,
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) path: PathBuf,
    /// Where the file goes if it is damaged.
    pub(super) quarantine: PathBuf,
}

impl Part {
    fn open(
        disk: &dyn Disk,
        digest: &Digest,
        path: PathBuf,
        quarantine: PathBuf,
    ) -> io::Result<Option<Self>> {
        match disk.open(&path, OpenMode::Read) {
            Ok(file) => Ok(Some(Self { digest: digest.clone(), file, path, quarantine })),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(super) fn delta(disk: &dyn Disk, layout: &Layout, digest: &Digest) -> io::Result<Option<Self>> {
        Self::open(disk, digest, layout.delta(digest), layout.quarantined(digest))
    }

    pub(super) fn whole(disk: &dyn Disk, layout: &Layout, digest: &Digest) -> io::Result<Option<Self>> {
        Self::open(disk, digest, layout.blob(digest), layout.quarantined(digest))
    }

    pub(super) fn deleted_base(
        disk: &dyn Disk,
        layout: &Layout,
        digest: &Digest,
    ) -> io::Result<Option<Self>> {
        Self::open(disk, digest, layout.deleted_base(digest), layout.damaged_base(digest))
    }

    /// A base that was put aside. Most of its bytes are usually intact.
    fn damaged_base(disk: &dyn Disk, layout: &Layout, digest: &Digest) -> io::Result<Option<Self>> {
        for path in [layout.quarantined(digest), layout.damaged_base(digest)] {
            if let Some(part) = Self::open(disk, digest, path.clone(), path)? {
                return Ok(Some(part));
            }
        }
        Ok(None)
    }

    pub(super) fn is_put_aside(&self) -> bool {
        self.path == self.quarantine
    }

    /// The bytes of some ranges, in a row.
    pub(super) fn read(&self, ranges: &[Range<u64>]) -> io::Result<Vec<u8>> {
        let mut bytes = window_buffer();
        for range in ranges {
            let start = bytes.len();
            bytes.resize(start + (range.end - range.start) as usize, 0);
            read_exact_at(&*self.file, &mut bytes[start..], range.start)?;
        }
        Ok(bytes)
    }

    fn has_its_digest(&self) -> io::Result<bool> {
        let mut hasher = Hasher::new(self.digest.algorithm());
        let hashed = each_chunk(&*self.file, 0, self.file.stat()?.size, |bytes| {
            hasher.update(bytes);
            Ok(())
        });
        match hashed {
            Ok(()) => Ok(hasher.finish() == self.digest),
            Err(error) if is_damage(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// The result of looking for a packed layer.
pub(super) enum Found {
    /// Its delta or its base does not exist, or it needs the damaged part of its base.
    Nothing,
    Damaged(Part),
    Layer(Arc<PackedLayer>),
}

/// A delta and its base. It stays readable if either is deleted or replaced.
pub(super) struct PackedLayer {
    pub(super) delta: Part,
    pub(super) base: Part,
    pub(super) table: Table,
}

impl PackedLayer {
    /// The layer may have a base that was put aside, and then need not be intact.
    pub(super) fn find(disk: &dyn Disk, layout: &Layout, digest: &Digest) -> io::Result<Found> {
        let Some(delta) = Part::delta(disk, layout, digest)? else { return Ok(Found::Nothing) };
        let (head, table) = match read_head_and_table(&delta) {
            Err(error) if is_damage(&error) => return Ok(Found::Damaged(delta)),
            read => read?,
        };
        for open in [Part::whole, Part::deleted_base, Part::damaged_base] {
            if let Some(base) = open(disk, layout, &head.base)? {
                return Ok(Found::Layer(Arc::new(Self { delta, base, table })));
            }
        }
        Ok(Found::Nothing)
    }

    /// Whether all of it rebuilds to its digest. `progress` gets the bytes that are done.
    pub(super) fn is_intact(self: &Arc<Self>, progress: impl Fn(u64)) -> io::Result<bool> {
        let mut rebuild = Rebuild::new(self.clone());
        loop {
            match rebuild.advance() {
                Ok(Some(bytes)) => progress(bytes.len() as u64),
                Ok(None) => return Ok(true),
                Err(error) if is_damage(&error) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
    }

    pub(super) fn digest(&self) -> &Digest {
        &self.delta.digest
    }

    pub(super) fn size(&self) -> u64 {
        self.table.list.size()
    }

    /// The numbers of the windows that rebuild a range of the layer.
    pub(super) fn windows_of(&self, range: &Range<u64>) -> Range<usize> {
        let windows = &self.table.windows;
        windows.partition_point(|place| place.in_layer.end <= range.start)
            ..windows.partition_point(|place| place.in_layer.start < range.end)
    }

    /// The bytes that a window rebuilds. Only their checksum is verified.
    pub(super) fn rebuild(&self, number: usize) -> io::Result<Vec<u8>> {
        let place = &self.table.windows[number];
        let bytes = self.delta.read(std::slice::from_ref(&place.in_file))?;
        let window = Window::take(&mut &bytes[..], self.size()).map_err(damage)?;
        if window.target != place.in_layer {
            return Err(damage("a window of its delta is out of place"));
        }
        window.rebuild(&self.base.read(&window.base_ranges())?).map_err(damage)
    }

    /// The file to blame after a rebuild has failed. Reads the whole base.
    pub(super) fn damaged_part(&self) -> io::Result<Part> {
        Ok(if self.base.has_its_digest()? { self.delta.clone() } else { self.base.clone() })
    }
}

pub(super) fn read_head_and_table(delta: &Part) -> io::Result<(Head, Table)> {
    let head = Head::read(&*delta.file, &delta.digest)?;
    let table = Table::read(&*delta.file, &head)?;
    Ok((head, table))
}

/// Whether an error means that a file no longer has the bytes that were written.
pub(super) fn is_damage(error: &io::Error) -> bool {
    error.kind() == ErrorKind::InvalidData || is_lost_data(error)
}

/// Rebuilds a whole layer from its files, and verifies it.
pub(super) struct Rebuild {
    layer: Arc<PackedLayer>,
    next: usize,
    hashes: RunningHashes,
}

impl Rebuild {
    pub(super) fn new(layer: Arc<PackedLayer>) -> Self {
        Self { layer, next: 0, hashes: RunningHashes::new(None) }
    }

    pub(super) fn digest(&self) -> &Digest {
        self.layer.digest()
    }

    /// The bytes of the next window. `None` after the last one, if the digest and the chain list are right.
    pub(super) fn advance(&mut self) -> io::Result<Option<Vec<u8>>> {
        let table = &self.layer.table;
        if self.next == table.windows.len() {
            let has_digest = self.hashes.sha256().finish() == *self.layer.digest();
            let has_list = self.hashes.chain().is_none_or(|list| list == table.list);
            return if has_digest && has_list {
                Ok(None)
            } else {
                Err(damage("it does not match its digest"))
            };
        }
        let bytes = self.layer.rebuild(self.next)?;
        self.hashes.update(&bytes, |_| {});
        self.next += 1;
        Ok(Some(bytes))
    }
}

/// The result of [`check_packed`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PackedCheck {
    /// The layer is not packed, or the bytes that it needs of its base are missing.
    Absent,
    Sound,
    /// The delta or the base is damaged.
    Damaged {
        /// The damaged file.
        path: PathBuf,
        /// Where a repair moves it.
        quarantine: PathBuf,
    },
}

/// Rebuilds a packed layer in the directory of a store that is not open, and changes nothing. `progress` gets the bytes
/// that are done.
pub fn check_packed(
    disk: &dyn Disk,
    store: &Path,
    digest: &Digest,
    progress: impl Fn(u64),
) -> io::Result<PackedCheck> {
    let damaged = |part: Part| PackedCheck::Damaged { path: part.path, quarantine: part.quarantine };
    let layer = match PackedLayer::find(disk, &Layout::new(store.to_owned()), digest)? {
        Found::Nothing => return Ok(PackedCheck::Absent),
        Found::Damaged(delta) => return Ok(damaged(delta)),
        Found::Layer(layer) => layer,
    };
    if layer.is_intact(progress)? {
        return Ok(PackedCheck::Sound);
    }
    Ok(if layer.base.is_put_aside() { PackedCheck::Absent } else { damaged(layer.damaged_part()?) })
}
