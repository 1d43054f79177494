//! Direct I/O: large files are written and read past the page cache, from a few reused buffers.
//!
//! Filling the page cache costs more CPU time than hashing, above all in a virtual machine, whose host must supply each
//! new page. But a file that is not cached is read only as fast as the disk allows. So [`DirectIo`] measures how fast the
//! disk takes direct writes, and uses the page cache while the disk is slower than its user demands.

mod speed;
#[cfg(test)]
mod tests;

use std::io::{self, IoSlice};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use self::speed::DiskSpeed;
use super::{DiskFile, write_all_at, write_all_vectored_at};
use crate::clock::Clock as _;
use crate::clock::real::RealClock;

/// The size of a buffer, and so of the largest direct read or write.
pub const DIRECT_BLOCK_BYTES: usize = 1 << 20;

/// Addresses, offsets and lengths are multiples of this, the largest sector size in use.
const ALIGNMENT: usize = 4096;

/// The beginning of a file goes through the page cache, because small files gain nothing.
const DIRECT_FROM: u64 = 4 << 20;

/// The maximum number of buffers in use. Further readers and writers use the page cache.
const BUFFERS_MAX: usize = 32;

/// The maximum number of unused buffers that are kept.
const KEPT_MAX: usize = 8;

/// The buffers for one disk, and what is known of its speed.
pub struct DirectIo {
    /// Only real disks have direct I/O, so their speed is measured in real time.
    clock: RealClock,
    speed: Mutex<DiskSpeed>,
    pool: Mutex<Pool>,
}

#[derive(Default)]
struct Pool {
    kept: Vec<Vec<u8>>,
    in_use: usize,
}

impl DirectIo {
    /// Uses direct I/O while the disk writes at least `rate_min` bytes per second.
    #[must_use]
    pub fn new(rate_min: u64) -> Arc<Self> {
        let speed = Mutex::new(DiskSpeed::new(rate_min));
        Arc::new(Self { clock: RealClock::new(), speed, pool: Mutex::default() })
    }

    /// Whether the latest measurement has found the disk fast enough.
    #[must_use]
    pub fn is_fast(&self) -> bool {
        self.speed.lock().is_fast()
    }

    /// A writer for the bytes of `file` from `offset` on.
    #[must_use]
    pub fn writer(self: &Arc<Self>, file: Arc<dyn DiskFile>, offset: u64) -> BulkWriter {
        BulkWriter { io: self.clone(), file, offset, buffer: None }
    }

    /// Reads up to [`DIRECT_BLOCK_BYTES`] at `offset`, a multiple of that size. `None` if the file has no direct I/O, or
    /// no buffer is free. Blocks.
    pub fn read(self: &Arc<Self>, file: &dyn DiskFile, offset: u64) -> io::Result<Option<Bytes>> {
        let Some(direct) = file.direct() else { return Ok(None) };
        let Some(mut buffer) = self.buffer() else { return Ok(None) };
        buffer.length = direct.read_at(buffer.space(), offset)?;
        Ok(Some(Bytes::from_owner(buffer)))
    }

    fn buffer(self: &Arc<Self>) -> Option<Buffer> {
        let mut pool = self.pool.lock();
        if pool.in_use == BUFFERS_MAX {
            return None;
        }
        pool.in_use += 1;
        let kept = pool.kept.pop();
        drop(pool);
        let memory = kept.unwrap_or_else(|| vec![0; DIRECT_BLOCK_BYTES + ALIGNMENT]);
        let start = memory.as_ptr().addr().next_multiple_of(ALIGNMENT) - memory.as_ptr().addr();
        Some(Buffer { io: self.clone(), memory, start, length: 0 })
    }

    fn write(&self, direct: &dyn DiskFile, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.speed.lock().began(self.clock.monotonic());
        let written = direct.write_at(&[IoSlice::new(bytes)], offset);
        self.speed.lock().ended(self.clock.monotonic(), *written.as_ref().unwrap_or(&0) as u64);
        written
    }
}

/// An aligned buffer, which returns to its pool when it is dropped.
struct Buffer {
    io: Arc<DirectIo>,
    memory: Vec<u8>,
    /// The first aligned position in `memory`.
    start: usize,
    /// The number of bytes that are filled.
    length: usize,
}

impl Buffer {
    /// The part that is not filled yet.
    fn space(&mut self) -> &mut [u8] {
        &mut self.memory[self.start + self.length..self.start + DIRECT_BLOCK_BYTES]
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.memory[self.start..self.start + self.length]
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let mut pool = self.io.pool.lock();
        pool.in_use -= 1;
        if pool.kept.len() < KEPT_MAX {
            pool.kept.push(std::mem::take(&mut self.memory));
        }
    }
}

/// Writes a large file in order, with direct I/O where that pays. All methods block.
///
/// The last bytes reach the file only with [`BulkWriter::flush`]. As with any write, they are durable after a sync.
pub struct BulkWriter {
    io: Arc<DirectIo>,
    file: Arc<dyn DiskFile>,
    /// Where the bytes of `buffer` belong, or else the next bytes.
    offset: u64,
    buffer: Option<Buffer>,
}

impl BulkWriter {
    /// The offset of the next byte.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.offset + self.buffer.as_ref().map_or(0, |buffer| buffer.length as u64)
    }

    /// Writes the next bytes.
    ///
    /// # Errors
    /// As [`write_all_at`]. The writer must not be used after an error.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_vectored(&mut [IoSlice::new(bytes)])
    }

    /// Like [`BulkWriter::write`], for several parts. Changes the slices.
    pub fn write_vectored(&mut self, mut parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        IoSlice::advance_slices(&mut parts, 0);
        while let Some(part) = parts.first() {
            if self.buffer.is_none() && self.may_write_directly() {
                self.buffer = self.io.buffer();
            }
            let Some(buffer) = &mut self.buffer else {
                let length: u64 = parts.iter().map(|part| part.len() as u64).sum();
                write_all_vectored_at(&*self.file, parts, self.offset)?;
                self.offset += length;
                return Ok(());
            };
            let until_aligned = (self.offset.next_multiple_of(ALIGNMENT as u64) - self.offset) as usize;
            let taken;
            if until_aligned > 0 {
                taken = part.len().min(until_aligned);
                write_all_at(&*self.file, &part[..taken], self.offset)?;
                self.offset += taken as u64;
            } else {
                taken = part.len().min(buffer.space().len());
                buffer.space()[..taken].copy_from_slice(&part[..taken]);
                buffer.length += taken;
                if buffer.space().is_empty() {
                    self.flush()?;
                }
            }
            IoSlice::advance_slices(&mut parts, taken);
        }
        Ok(())
    }

    /// Writes the buffered bytes.
    ///
    /// # Errors
    /// As [`BulkWriter::write`].
    pub fn flush(&mut self) -> io::Result<()> {
        let Some(buffer) = self.buffer.take() else { return Ok(()) };
        let bytes = buffer.as_ref();
        let aligned = &bytes[..bytes.len() - bytes.len() % ALIGNMENT];
        let mut written = 0;
        if let Some(direct) = self.file.direct()
            && !aligned.is_empty()
        {
            written = match self.io.write(direct, aligned, self.offset) {
                // The file system demands a larger alignment.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => 0,
                written => written?,
            };
        }
        write_all_at(&*self.file, &bytes[written..], self.offset + written as u64)?;
        self.offset += bytes.len() as u64;
        Ok(())
    }

    fn may_write_directly(&self) -> bool {
        self.offset >= DIRECT_FROM
            && self.file.direct().is_some()
            && !self.io.speed.lock().is_slow(self.io.clock.monotonic())
    }
}
