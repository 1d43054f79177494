//! Reusable buffers for reads. A new buffer would have to be zeroed before each read.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::blob::{READ_BYTES_FIRST, READ_BYTES_MAX};

/// A read below this size gets a buffer of its exact size, so that a few bytes do not occupy a pooled buffer of 32 KiB.
const OWN_BELOW_BYTES: usize = 16 * 1024;

/// The maximum bytes of unused buffers in each of the two pools. The total of 8 MiB is enough for 64 readers that are
/// between two reads.
const KEPT_BYTES_MAX: usize = 4 << 20;

/// Two pools of unused buffers: small buffers have `READ_BYTES_FIRST` bytes, and large buffers `READ_BYTES_MAX`.
#[derive(Default)]
pub(crate) struct Buffers {
    small: Mutex<Vec<Vec<u8>>>,
    large: Mutex<Vec<Vec<u8>>>,
}

/// The filled part of a buffer. The buffer goes back to its pool when the last user drops the bytes.
struct Filled {
    buffer: Vec<u8>,
    length: usize,
    buffers: Arc<Buffers>,
}

impl AsRef<[u8]> for Filled {
    fn as_ref(&self) -> &[u8] {
        &self.buffer[..self.length]
    }
}

impl Drop for Filled {
    fn drop(&mut self) {
        let size = self.buffer.len();
        let mut kept = self.buffers.of(size).lock();
        if (kept.len() + 1) * size <= KEPT_BYTES_MAX {
            kept.push(std::mem::take(&mut self.buffer));
        }
    }
}

impl Buffers {
    fn of(&self, size: usize) -> &Mutex<Vec<Vec<u8>>> {
        if size == READ_BYTES_FIRST { &self.small } else { &self.large }
    }

    /// Passes a buffer of `max` bytes to `fill`, and returns the bytes that `fill` wrote. `None` if `fill` returns
    /// `None`.
    ///
    /// `max` must not exceed [`READ_BYTES_MAX`]. The buffer may contain old bytes.
    pub(crate) fn fill(
        self: &Arc<Self>,
        max: usize,
        fill: impl FnOnce(&mut [u8]) -> io::Result<Option<usize>>,
    ) -> io::Result<Option<Bytes>> {
        assert!(max <= READ_BYTES_MAX, "no read is larger");
        if max < OWN_BELOW_BYTES {
            let mut buffer = vec![0; max];
            let filled = fill(&mut buffer)?;
            return Ok(filled.map(|length| {
                buffer.truncate(length);
                buffer.into()
            }));
        }
        let size = if max <= READ_BYTES_FIRST { READ_BYTES_FIRST } else { READ_BYTES_MAX };
        let kept = self.of(size).lock().pop();
        let buffer = kept.unwrap_or_else(|| vec![0; size]);
        // From here on, dropping `filled` returns the buffer to its pool.
        let mut filled = Filled { buffer, length: 0, buffers: self.clone() };
        let Some(length) = fill(&mut filled.buffer[..max])? else { return Ok(None) };
        assert!(length <= max, "no more was filled than there was room");
        filled.length = length;
        Ok(Some(Bytes::from_owner(filled)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(byte: u8, length: usize) -> impl FnOnce(&mut [u8]) -> io::Result<Option<usize>> {
        move |buffer| {
            buffer[..length].fill(byte);
            Ok(Some(length))
        }
    }

    fn kept(buffers: &Buffers) -> (usize, usize) {
        (buffers.small.lock().len(), buffers.large.lock().len())
    }

    #[test]
    fn buffers_are_truncated_to_their_content_and_reused() {
        let buffers = Arc::new(Buffers::default());
        for max in
            [1, OWN_BELOW_BYTES - 1, OWN_BELOW_BYTES, READ_BYTES_FIRST, READ_BYTES_FIRST + 1, READ_BYTES_MAX]
        {
            let first = buffers.fill(max, put(1, max)).unwrap().unwrap();
            let second = buffers.fill(max, put(2, max / 2)).unwrap().unwrap();
            assert!(first.len() == max && first.iter().all(|byte| *byte == 1));
            assert!(second.len() == max / 2 && second.iter().all(|byte| *byte == 2));
        }
        assert_eq!(kept(&buffers), (2, 2));
        let held = buffers.fill(READ_BYTES_FIRST, put(3, 10)).unwrap();
        assert_eq!(kept(&buffers), (1, 2));
        drop(held);
        assert_eq!(kept(&buffers), (2, 2));
    }

    #[test]
    fn an_unused_buffer_is_returned() {
        let buffers = Arc::new(Buffers::default());
        assert!(buffers.fill(READ_BYTES_FIRST, |_| Ok(None)).unwrap().is_none());
        assert!(buffers.fill(READ_BYTES_FIRST, |_| Err(io::Error::other("no"))).is_err());
        assert_eq!(kept(&buffers), (1, 0));
    }

    #[test]
    fn the_number_of_kept_buffers_is_limited() {
        let buffers = Arc::new(Buffers::default());
        let many: Vec<_> = (0..200).map(|_| buffers.fill(READ_BYTES_FIRST, put(1, 1)).unwrap()).collect();
        drop(many);
        assert_eq!(kept(&buffers), (KEPT_BYTES_MAX / READ_BYTES_FIRST, 0));
    }
}
