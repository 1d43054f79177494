//! The bytes of one simulated file: the current ones, the durable ones, and the unsynced changes.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use crate::simulation::disk::CrashKind;
use crate::simulation::random::Random;

/// The unit in which the kernel writes back.
pub(super) const PAGE: usize = 4096;
/// The unit that a device writes atomically.
const SECTOR: usize = 512;
/// The maximum number of unsynced states of a page that a crash may restore. The oldest are dropped to save memory.
const VERSIONS_MAX: usize = 4;

type Page = [u8; PAGE];
static ZERO: LazyLock<Arc<Page>> = LazyLock::new(|| Arc::new([0; PAGE]));

#[derive(Clone, Default)]
pub(super) struct FileImage {
    /// The bytes that programs see.
    pub(super) current: Vec<u8>,
    /// The bytes that are durable.
    durable: Vec<u8>,
    /// The unsynced states of each page, oldest first.
    dirty: BTreeMap<usize, Vec<Arc<Page>>>,
    /// The unsynced sizes, oldest first.
    sizes: Vec<usize>,
    /// The number of changes of the whole disk at the last change of this file, and at its last durable change.
    pub(super) changed: u64,
    durable_changed: u64,
}

impl FileImage {
    pub(super) fn write(&mut self, buffer: &[u8], offset: usize) {
        if buffer.is_empty() {
            return;
        }
        let end = offset + buffer.len();
        if end > self.current.len() {
            self.resize(end);
        }
        self.current[offset..end].copy_from_slice(buffer);
        for page in offset / PAGE..end.div_ceil(PAGE) {
            self.keep_version(page);
        }
    }

    pub(super) fn resize(&mut self, size: usize) {
        let old = self.current.len();
        resize(&mut self.current, size);
        self.sizes.push(size);
        if size < old {
            self.dirty.retain(|page, _| page * PAGE < size);
        }
        // The page at the old or new end contains truncated bytes or added zeros. The pages of a gap hide bytes of the
        // durable version.
        for page in old.min(size) / PAGE..size.div_ceil(PAGE) {
            self.keep_version(page);
        }
    }

    fn keep_version(&mut self, page: usize) {
        let versions = self.dirty.entry(page).or_default();
        let end = self.current.len().min((page + 1) * PAGE);
        let bytes = &self.current[page * PAGE..end];
        if versions.last().is_some_and(|last| last[..bytes.len()] == *bytes) {
            return;
        }
        let version = if *bytes == ZERO[..bytes.len()] {
            ZERO.clone()
        } else {
            let mut version = [0; PAGE];
            version[..bytes.len()].copy_from_slice(bytes);
            Arc::new(version)
        };
        versions.push(version);
        if versions.len() > VERSIONS_MAX {
            versions.remove(0);
        }
    }

    pub(super) fn sync(&mut self) {
        let size = self.current.len();
        resize(&mut self.durable, size);
        for page in std::mem::take(&mut self.dirty).into_keys() {
            let range = page * PAGE..size.min((page + 1) * PAGE);
            self.durable[range.clone()].copy_from_slice(&self.current[range]);
        }
        self.sizes.clear();
        self.durable_changed = self.changed;
    }

    /// The device rejected the pages, but the kernel marks them as clean: programs still see them, and the next sync
    /// succeeds without writing them.
    pub(super) fn fail_sync(&mut self) {
        self.dirty.clear();
        self.sizes.clear();
    }

    /// Changes one byte without updating the metadata, like a failing medium.
    pub(super) fn damage(&mut self, offset: usize) {
        for image in [&mut self.current, &mut self.durable] {
            if let Some(byte) = image.get_mut(offset) {
                *byte ^= 0x55;
            }
        }
        self.dirty.remove(&(offset / PAGE));
    }

    pub(super) fn crash(&mut self, kind: CrashKind, random: &mut Random) {
        let size = match kind {
            CrashKind::LoseAll => self.durable.len(),
            CrashKind::KeepAll => self.current.len(),
            CrashKind::Mixed => match random.below(self.sizes.len() + 2) {
                0 => self.durable.len(),
                1 => self.current.len(),
                other => self.sizes[other - 2],
            },
        };
        let durable_pages = self.durable.len().div_ceil(PAGE);
        let mut image = std::mem::take(&mut self.durable);
        let whole_pages = image.len().max(size).next_multiple_of(PAGE);
        resize(&mut image, whole_pages);
        for (page, versions) in std::mem::take(&mut self.dirty) {
            let range = page * PAGE..(page + 1) * PAGE;
            if range.end <= image.len() {
                settle_page(&mut image[range], &versions, page >= durable_pages, kind, random);
            }
        }
        image.truncate(size);
        if kind == CrashKind::KeepAll || kind == CrashKind::Mixed && random.one_in(2) {
            self.durable_changed = self.changed;
        }
        self.changed = self.durable_changed;
        self.current.clone_from(&image);
        self.durable = image;
        self.sizes.clear();
    }
}

/// `Vec::resize` with zeros, which writes byte by byte in the unoptimised builds that run the simulations.
fn resize(bytes: &mut Vec<u8>, size: usize) {
    bytes.truncate(size);
    bytes.reserve(size - bytes.len());
    while bytes.len() < size {
        bytes.extend_from_slice(&ZERO[..PAGE.min(size - bytes.len())]);
    }
}

/// Decides the state of an unsynced page after a crash. `page` contains the durable state and receives the result.
/// Only a `fresh` page, which did not exist at the last sync, can become zeros: file systems allocate pages late but
/// do not erase existing ones.
fn settle_page(page: &mut [u8], versions: &[Arc<Page>], fresh: bool, kind: CrashKind, random: &mut Random) {
    let Some(last) = versions.last() else { return };
    match kind {
        CrashKind::LoseAll => {}
        CrashKind::KeepAll => page.copy_from_slice(&**last),
        CrashKind::Mixed => match random.below(5) {
            0 => {}
            1 => page.copy_from_slice(&**last),
            2 => page.copy_from_slice(&**random.pick(versions)),
            3 if fresh => page.fill(0),
            _ => {
                for start in (0..PAGE).step_by(SECTOR) {
                    let version = random.below(versions.len() + 1);
                    if let Some(version) = versions.get(version) {
                        page[start..start + SECTOR].copy_from_slice(&version[start..start + SECTOR]);
                    }
                }
            }
        },
    }
}
