//! Reads and writes of complete buffers and files.

use std::io::{self, ErrorKind, IoSlice};
use std::path::Path;

use crate::disk::{Disk, DiskFile, OpenMode};

/// Writes the whole buffer at `offset`.
///
/// # Errors
/// `WriteZero` if the disk accepts no more bytes, or another error. A part may have been written.
pub fn write_all_at(file: &dyn DiskFile, buffer: &[u8], offset: u64) -> io::Result<()> {
    write_all_vectored_at(file, &mut [IoSlice::new(buffer)], offset)
}

/// Writes all buffers, joined, at `offset`. Changes the slices.
///
/// # Errors
/// As [`write_all_at`].
pub fn write_all_vectored_at(
    file: &dyn DiskFile,
    mut buffers: &mut [IoSlice<'_>],
    mut offset: u64,
) -> io::Result<()> {
    IoSlice::advance_slices(&mut buffers, 0);
    while !buffers.is_empty() {
        match file.write_at(buffers, offset) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(written) => {
                IoSlice::advance_slices(&mut buffers, written);
                offset += written as u64;
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Fills the whole buffer from `offset`.
///
/// # Errors
/// `UnexpectedEof` if the file is too short, or another error of the disk.
pub fn read_exact_at(file: &dyn DiskFile, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
    while !buffer.is_empty() {
        match file.read_at(buffer, offset) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(read) => {
                buffer = &mut buffer[read..];
                offset += read as u64;
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Reads a file of the kernel, such as those in `/proc`, whose size is not known before. Stops after about `bytes_max`
/// bytes. Bytes that are not UTF-8 are replaced.
pub fn read_kernel_file(disk: &dyn Disk, path: &Path, bytes_max: usize) -> io::Result<String> {
    let file = disk.open(path, OpenMode::Read)?;
    let (mut text, mut buffer) = (Vec::new(), vec![0; 16 << 10]);
    while text.len() < bytes_max {
        match file.read_at(&mut buffer, text.len() as u64)? {
            0 => break,
            count => text.extend_from_slice(&buffer[..count]),
        }
    }
    Ok(String::from_utf8_lossy(&text).into_owned())
}
