//! Tests of sending, with a file whose behaviour is scripted.

use std::io::{self, ErrorKind, IoSlice};
use std::ops::Range;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use dockless_oci::digest::Digest;
use dockless_runtime::{DiskFile, Stat};

use super::super::open_file::{OpenFile, ReadResult, Verification};
use crate::blob::Sent;
use crate::chain::{ChainList, PIECE_BYTES_MIN};

/// The size of the file: three pieces of the chain list.
const SIZE: u64 = 3 * PIECE_BYTES_MIN;

#[derive(Default)]
struct Scripted {
    bytes: Bytes,
    changed: AtomicI64,
    /// The range that is not in memory.
    cold: Range<u64>,
    /// The number of bytes that the next send accepts; `None` if sending is not supported.
    takes: Mutex<Option<usize>>,
    /// Whether each send changes the file.
    restless: bool,
    sends: AtomicUsize,
}

impl DiskFile for Scripted {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let rest = &self.bytes[usize::try_from(offset).unwrap()..];
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>> {
        if self.cold.contains(&offset) { Ok(None) } else { self.read_at(buffer, offset).map(Some) }
    }

    fn send_to(&self, _: BorrowedFd<'_>, offset: u64, length: usize) -> io::Result<Option<usize>> {
        assert!(offset + length as u64 <= SIZE);
        self.sends.fetch_add(1, Ordering::Relaxed);
        self.changed.fetch_add(i64::from(self.restless), Ordering::Relaxed);
        Ok(*self.takes.lock().unwrap())
    }

    fn write_at(&self, _: &[IoSlice<'_>], _: u64) -> io::Result<usize> {
        Err(ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn stat(&self) -> io::Result<Stat> {
        let changed_ns = i128::from(self.changed.load(Ordering::Relaxed));
        Ok(Stat { is_dir: false, size: SIZE, inode: 7, changed_ns })
    }

    fn try_lock(&self) -> io::Result<bool> {
        Ok(true)
    }
}

fn scripted(takes: Option<usize>) -> Scripted {
    let bytes = Bytes::from(vec![b'x'; usize::try_from(SIZE).unwrap()]);
    Scripted { bytes, takes: Mutex::new(takes), ..Scripted::default() }
}

fn opened(file: Scripted, list: Option<ChainList>, verified: bool) -> (Arc<Scripted>, OpenFile) {
    let file = Arc::new(file);
    let digest = Digest::sha256(&vec![b'x'; usize::try_from(SIZE).unwrap()]);
    let identity = file.stat().unwrap();
    let open = OpenFile::new(digest, file.clone(), identity, verified, list, Arc::default(), Arc::default());
    (file, open)
}

fn send(file: &OpenFile, offset: u64, max: usize) -> io::Result<Option<Sent>> {
    file.try_send(UnixStream::pair().unwrap().0.as_fd(), offset, max)
}

#[test]
fn a_verified_file_is_sent_as_far_as_the_socket_accepts() {
    let (_, open) = opened(scripted(Some(1234)), None, true);
    assert_eq!(open.sendable(5, 400_000), 400_000);
    assert_eq!(send(&open, 5, 400_000).unwrap(), Some(Sent { bytes: 1234, verified: true }));
}

#[test]
fn nothing_is_sent_before_it_is_verified() {
    let (file, open) = opened(scripted(Some(1)), None, false);
    assert_eq!(open.sendable(0, 1000), 0);
    assert_eq!(send(&open, 0, 1000).unwrap(), None);
    assert_eq!(file.sends.load(Ordering::Relaxed), 0);
    open.verify().unwrap();
    assert_eq!(open.sendable(0, 1000), 1000);
    assert!(send(&open, 0, 1000).unwrap().is_some());
}

#[test]
fn only_verified_pieces_of_a_file_are_sent() {
    let (_, open) = opened(scripted(Some(1)), None, false);
    let Verification::Verified(_, list) = open.verify().unwrap() else { panic!("the digest matches") };
    let (_, open) = opened(scripted(Some(1)), list, false);
    open.read(PIECE_BYTES_MIN, 10).unwrap();
    assert_eq!(open.sendable(0, 1000), 0);
    assert_eq!(open.sendable(PIECE_BYTES_MIN + 1, 400_000) as u64, PIECE_BYTES_MIN - 1);
    assert_eq!(send(&open, 2 * PIECE_BYTES_MIN, 1000).unwrap(), None);
}

#[test]
fn uncached_bytes_are_read_instead_of_sent() {
    for cold in [0..1, 262_144..262_145, 399_999..400_000, 0..SIZE] {
        let (_, open) = opened(Scripted { cold: cold.clone(), ..scripted(Some(1)) }, None, true);
        assert_eq!(open.sendable(0, 400_000), 0, "{cold:?}");
    }
}

#[test]
fn a_changed_file_is_not_sent() {
    let (file, open) = opened(scripted(Some(1)), None, true);
    file.changed.store(1, Ordering::Relaxed);
    assert_eq!(send(&open, 0, 1000).unwrap(), None);
    assert_eq!(file.sends.load(Ordering::Relaxed), 0);
    assert!(matches!(open.read(0, 1000).unwrap(), ReadResult::Changed), "and reading returns the reason");
}

#[test]
fn a_file_that_changes_while_it_is_sent_is_reported() {
    let (_, open) = opened(Scripted { restless: true, ..scripted(Some(9)) }, None, true);
    assert_eq!(send(&open, 0, 1000).unwrap(), Some(Sent { bytes: 9, verified: false }));
    assert_eq!(send(&open, 9, 1000).unwrap(), None);
}

#[test]
fn truncated_files_fail_and_disks_without_sendfile_are_read() {
    let (_, open) = opened(scripted(Some(0)), None, true);
    assert_eq!(send(&open, 0, 1000).unwrap_err().kind(), ErrorKind::UnexpectedEof);
    let (_, open) = opened(scripted(None), None, true);
    assert_eq!(send(&open, 0, 1000).unwrap(), None);
}
