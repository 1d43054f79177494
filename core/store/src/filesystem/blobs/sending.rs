//! Sending parts of a file to a socket with `sendfile`.

use std::io;
use std::os::fd::BorrowedFd;

use super::open_file::OpenFile;
use crate::blob::Sent;

/// The distance between the one-byte reads (samples) that test whether a range is in the page cache.
///
/// It is twice what Linux reads ahead by default (`read_ahead_kb`). One sample costs about 1% of the time that sending
/// this many bytes takes.
const SAMPLE_EVERY_BYTES: usize = 256 * 1024;

impl OpenFile {
    /// How many of the `max` bytes from `offset` are verified and seem to be in memory. See
    /// [`Blob::sendable`](crate::Blob::sendable).
    pub(crate) fn sendable(&self, offset: u64, max: usize) -> usize {
        match self.verified_prefix(offset, max) {
            Some((_, max)) if self.is_in_memory(offset, max) => max,
            _ => 0,
        }
    }

    /// Sends up to `max` verified bytes from `offset`. See [`Blob::try_send`](crate::Blob::try_send).
    pub(crate) fn try_send(
        &self,
        socket: BorrowedFd<'_>,
        offset: u64,
        max: usize,
    ) -> io::Result<Option<Sent>> {
        let Some((identity, max)) = self.verified_prefix(offset, max) else { return Ok(None) };
        let is_same = || self.file.stat().is_ok_and(|now| now == identity);
        // Check before and after sending that the file has not changed since its verification, because sent bytes
        // cannot be taken back.
        if !is_same() {
            return Ok(None);
        }
        match self.file.send_to(socket, offset, max)? {
            Some(0) => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the file of a blob was truncated")),
            Some(bytes) => Ok(Some(Sent { bytes, verified: is_same() })),
            None => Ok(None),
        }
    }

    /// Whether the bytes seem to be in memory. A gap between two samples is not noticed: sending then waits for the
    /// disk.
    fn is_in_memory(&self, offset: u64, length: usize) -> bool {
        let is_cached = |at: usize| {
            let read = self.file.read_cached_at(&mut [0], offset + at as u64);
            matches!(read, Ok(Some(1)))
        };
        (0..length).step_by(SAMPLE_EVERY_BYTES).all(is_cached) && is_cached(length.saturating_sub(1))
    }
}

#[cfg(test)]
mod tests;
