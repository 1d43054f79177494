//! Writes the headers of tar entries. The same entry always gives the same bytes.

use tar::{EntryType, Header};

use crate::{BLOCK_BYTES, Entry, Kind};

/// The longest path and link target that a header holds. Longer ones need an extended header.
const NAME_BYTES_MAX: usize = 100;

/// Appends the header of an entry below `prefix`, with an extended one if needed.
pub fn write_head(entry: &Entry, prefix: &str, to: &mut Vec<u8>) {
    let mut path = Vec::from(prefix);
    if !entry.path.is_empty() {
        if !prefix.is_empty() {
            path.push(b'/');
        }
        path.extend_from_slice(&entry.path);
    }
    if entry.kind == Kind::Directory {
        path.push(b'/');
    }
    let mut link = entry.link.clone();
    if entry.kind == Kind::HardLink && !prefix.is_empty() {
        link = [prefix.as_bytes(), b"/", &link].concat();
    }
    let mut records = Vec::new();
    if path.len() > NAME_BYTES_MAX {
        write_record("path", &path, &mut records);
    }
    if link.len() > NAME_BYTES_MAX {
        write_record("linkpath", &link, &mut records);
    }
    if entry.mtime_nanos != 0 {
        write_record("mtime", format!("{}.{:09}", entry.mtime, entry.mtime_nanos).as_bytes(), &mut records);
    }
    for (name, value) in &entry.attributes {
        write_record(name, value, &mut records);
    }
    if !records.is_empty() {
        let mut header = header(EntryType::XHeader, b"extended", b"", records.len() as u64);
        header.set_mode(0o644);
        header.set_cksum();
        to.extend_from_slice(header.as_bytes());
        to.extend_from_slice(&records);
        to.resize(to.len().next_multiple_of(BLOCK_BYTES), 0);
    }
    let kind = match entry.kind {
        Kind::File => EntryType::Regular,
        Kind::Directory => EntryType::Directory,
        Kind::Symlink => EntryType::Symlink,
        Kind::HardLink => EntryType::Link,
        Kind::Character => EntryType::Char,
        Kind::Block => EntryType::Block,
        Kind::Fifo => EntryType::Fifo,
    };
    let mut header = header(kind, &path, &link, entry.size);
    header.set_mode(entry.mode);
    header.set_uid(entry.uid);
    header.set_gid(entry.gid);
    header.set_mtime(entry.mtime);
    if let Some(ustar) = header.as_ustar_mut() {
        ustar.set_device_major(entry.device.0);
        ustar.set_device_minor(entry.device.1);
    }
    header.set_cksum();
    to.extend_from_slice(header.as_bytes());
}

fn header(kind: EntryType, path: &[u8], link: &[u8], size: u64) -> Header {
    let mut header = Header::new_ustar();
    header.set_entry_type(kind);
    header.set_size(size);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    // A name that does not fit is in the extended header; readers ignore this part of it.
    let cut = |name: &[u8]| name[..name.len().min(NAME_BYTES_MAX)].to_vec();
    let fields = header.as_old_mut();
    fields.name[..path.len().min(NAME_BYTES_MAX)].copy_from_slice(&cut(path));
    fields.linkname[..link.len().min(NAME_BYTES_MAX)].copy_from_slice(&cut(link));
    header
}

/// Appends a PAX record, whose length counts itself.
fn write_record(name: &str, value: &[u8], to: &mut Vec<u8>) {
    let rest = name.len() + value.len() + 3;
    let mut length = rest + 1;
    while length != rest + length.to_string().len() {
        length = rest + length.to_string().len();
    }
    to.extend_from_slice(format!("{length} {name}=").as_bytes());
    to.extend_from_slice(value);
    to.push(b'\n');
}
