//! The files in archives of images, which have only a name and content. Each is its [`file_header`], its bytes and its
//! [`file_padding`], and [`END`] follows the last.

use std::io;

use crate::{BLOCK_BYTES, END_BYTES, padding};

/// The end of an archive.
pub const END: &[u8] = &[0; END_BYTES];

/// The ustar header of a regular file. Sizes over 8 GiB are in base 256, as in GNU tar.
///
/// # Errors
/// If the name has more than 100 bytes.
pub fn file_header(name: &str, size: u64) -> io::Result<[u8; BLOCK_BYTES]> {
    let mut header = tar::Header::new_ustar();
    let Some(field) = header.as_old_mut().name.get_mut(..name.len()) else {
        return Err(io::Error::other(format!("the name `{name}` is too long for an archive")));
    };
    field.copy_from_slice(name.as_bytes());
    header.set_entry_type(tar::EntryType::Regular);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(size);
    header.set_cksum();
    // Six digits, a NUL and a space, as Go writes the checksum.
    let checksum = &mut header.as_old_mut().cksum;
    checksum[0] = b' ';
    checksum.rotate_left(1);
    Ok(*header.as_bytes())
}

/// The zeros after the content of a file.
#[must_use]
pub fn file_padding(size: u64) -> &'static [u8] {
    &END[..padding(size) as usize]
}
