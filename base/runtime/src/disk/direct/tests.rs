//! Direct I/O writes the same bytes as the page cache, on the disks that are fast enough for it.

use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::disk::{Disk, OpenMode, RealDisk, Stat, read_file};
use crate::simulation::Simulation;

const MIB: usize = 1 << 20;

/// A file whose direct handle checks the alignment, and counts the bytes. It takes at most `write_max` bytes at once.
struct Checked {
    file: Arc<dyn DiskFile>,
    direct: Option<Box<Checked>>,
    written: AtomicUsize,
    write_max: usize,
}

impl Checked {
    fn new(file: Arc<dyn DiskFile>, write_max: usize) -> Arc<Self> {
        let direct = Self { file: file.clone(), direct: None, written: AtomicUsize::new(0), write_max };
        let direct = Some(Box::new(direct));
        Arc::new(Self { file, direct, written: AtomicUsize::new(0), write_max: usize::MAX })
    }

    fn written_directly(&self) -> usize {
        self.direct.as_ref().unwrap().written.load(Ordering::Relaxed)
    }
}

impl DiskFile for Checked {
    fn direct(&self) -> Option<&dyn DiskFile> {
        Some(self.direct.as_deref()?)
    }

    fn write_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        let bytes = &buffers[0][..buffers[0].len().min(self.write_max)];
        if self.direct.is_none() {
            assert_eq!((buffers[0].as_ptr().addr() | buffers[0].len() | offset as usize) % ALIGNMENT, 0);
        }
        self.written.fetch_add(bytes.len(), Ordering::Relaxed);
        self.file.write_at(&[IoSlice::new(bytes)], offset)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buffer, offset)
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>> {
        self.file.read_cached_at(buffer, offset)
    }

    fn send_to(&self, socket: BorrowedFd<'_>, offset: u64, length: usize) -> io::Result<Option<usize>> {
        self.file.send_to(socket, offset, length)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }

    fn stat(&self) -> io::Result<Stat> {
        self.file.stat()
    }

    fn try_lock(&self) -> io::Result<bool> {
        self.file.try_lock()
    }
}

fn content(length: usize) -> Vec<u8> {
    let mut bytes = Vec::from_iter(0..251).repeat(length / 251 + 1);
    bytes.truncate(length);
    bytes
}

fn simulated_file(write_max: usize) -> (Arc<dyn Disk>, Arc<Checked>) {
    let disk: Arc<dyn Disk> = Simulation::new(1).disk();
    let file = Checked::new(disk.open(Path::new("/file"), OpenMode::CreateNew).unwrap(), write_max);
    (disk, file)
}

#[test]
fn parts_of_any_size_and_short_writes_give_the_same_file() {
    let bytes = content(7 * MIB + 77);
    for (part, flushes, write_max) in
        [(MIB, false, MIB), (70_001, false, MIB), (MIB + 3, true, MIB), (300_000, false, 5_000)]
    {
        let (disk, file) = simulated_file(write_max);
        let mut writer = DirectIo::new(0).writer(file.clone(), 0);
        for part in bytes.chunks(part) {
            let (first, second) = part.split_at(part.len() / 3);
            writer.write_vectored(&mut [first, &[], second].map(IoSlice::new)).unwrap();
            if flushes {
                writer.flush().unwrap();
            }
        }
        assert_eq!(writer.position(), bytes.len() as u64);
        writer.flush().unwrap();
        assert!(read_file(&*disk, Path::new("/file"), 8 * MIB).unwrap() == bytes, "parts of {part}");
        assert!(file.written_directly() > 2 * write_max, "parts of {part}");
    }
}

#[test]
fn a_slow_disk_gets_its_bytes_through_the_page_cache() {
    let (_disk, file) = simulated_file(MIB);
    let io = DirectIo::new(u64::MAX);
    let mut writer = io.writer(file.clone(), DIRECT_FROM);
    writer.write(&vec![1; 35 * MIB]).unwrap();
    assert_eq!((file.written_directly(), file.stat().unwrap().size), (32 << 20, 39 << 20));
    assert!(!io.is_fast());
}

#[test]
fn without_a_free_buffer_the_page_cache_is_used() {
    let (_disk, file) = simulated_file(MIB);
    let io = DirectIo::new(0);
    let held = Vec::from_iter(std::iter::from_fn(|| io.read(&*file, 0).unwrap()));
    assert_eq!(held.len(), BUFFERS_MAX);
    io.writer(file.clone(), DIRECT_FROM).write(&vec![1; MIB]).unwrap();
    assert_eq!((file.written_directly(), file.stat().unwrap().size), (0, 5 << 20));
    drop(held);
    assert_eq!(io.pool.lock().kept.len(), KEPT_MAX);
}

/// `/dev/shm` has no direct I/O, and the temporary directory usually has.
#[test]
fn real_files_have_the_bytes_with_and_without_direct_io() {
    let bytes = content(6 * MIB + 5);
    for parent in [std::env::temp_dir(), "/dev/shm".into()] {
        let directory = tempfile::tempdir_in(&parent).unwrap();
        let path = directory.path().join("file");
        let file = RealDisk.open(&path, OpenMode::CreateNew).unwrap();
        let io = DirectIo::new(0);
        let mut writer = io.writer(file.clone(), 0);
        bytes.chunks(333_333).for_each(|part| writer.write(part).unwrap());
        writer.flush().unwrap();
        let end = io.read(&*file, 6 << 20).unwrap();
        assert_eq!(end.as_deref(), file.direct().map(|_| &bytes[6 * MIB..]));
        assert!(read_file(&RealDisk, &path, 8 * MIB).unwrap() == bytes, "in {}", parent.display());
    }
}
