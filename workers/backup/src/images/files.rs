//! A directory or a tar archive as a set of named files.

use std::collections::HashMap;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use dockless_runtime::Disk;
use dockless_runtime::disk::{DiskFile, OpenMode};

use crate::error::Error;

/// The number of bytes that are read and sent at once.
const PIECE_BYTES: u64 = 1 << 20;

/// The maximum number of files in an archive, whose names are kept in memory. Each blob is one file.
const ENTRIES_MAX: usize = 1_000_000;

/// The maximum length of a chain of links in an archive. `docker save` writes only direct links to layers.
const LINKS_MAX: usize = 8;

/// The first bytes of compressed files, and the tools that unpack them.
const COMPRESSED: [(&[u8], &str); 4] = [
    (&[0x1f, 0x8b], "gunzip"),
    (&[0x28, 0xb5, 0x2f, 0xfd], "unzstd"),
    (&[0xfd, b'7', b'z', b'X', b'Z'], "unxz"),
    (b"BZh", "bunzip2"),
];

/// A set of named files.
pub(crate) enum Files {
    /// The files below a directory.
    Directory { disk: Arc<dyn Disk>, root: PathBuf },
    /// The files in an archive.
    Archive { file: Arc<dyn DiskFile>, entries: HashMap<String, Entry> },
}

/// An entry of an archive.
pub(crate) enum Entry {
    File {
        offset: u64,
        size: u64,
    },
    /// A link to another entry.
    Link(String),
}

/// A range of bytes in a file: all of it, or one file in an archive.
#[derive(Clone)]
pub struct FileSlice {
    file: Arc<dyn DiskFile>,
    offset: u64,
    /// Its size in bytes.
    pub size: u64,
}

impl Files {
    /// Opens a directory or an archive.
    pub(crate) fn open(disk: &Arc<dyn Disk>, path: &Path) -> Result<Self, Error> {
        let failed = |error: io::Error| Error::failed(format!("cannot read `{}`: {error}", path.display()));
        if disk.stat(path).map_err(failed)?.is_dir {
            return Ok(Self::Directory { disk: disk.clone(), root: path.to_owned() });
        }
        let whole = FileSlice::open(disk, path).map_err(failed)?;
        let file = whole.file.clone();
        let begin = whole.read(0, 8).map_err(failed)?;
        if let Some((_, tool)) = COMPRESSED.iter().find(|(magic, _)| begin.starts_with(magic)) {
            return Err(Error::failed(format!("`{}` is compressed", path.display()))
                .hint(format!("unpack it first: {tool} {}", path.display())));
        }
        let entries = index(whole).map_err(|error| {
            let why = match error.kind() {
                ErrorKind::UnexpectedEof => "is truncated",
                // The message of the library is not used, because it may quote arbitrary content.
                _ => "is not a tar archive",
            };
            Error::failed(format!("`{}` {why}", path.display())).hint(
                "images are read from OCI layouts, `docker save` and the storage directory of a registry",
            )
        })?;
        Ok(Self::Archive { file, entries })
    }

    /// The file with this name, if it exists.
    pub(crate) fn find(&self, name: &str) -> io::Result<Option<FileSlice>> {
        match self {
            Self::Directory { disk, root } => match disk.open(&root.join(name), OpenMode::Read) {
                Ok(file) => {
                    let stat = file.stat()?;
                    Ok((!stat.is_dir).then_some(FileSlice { file, offset: 0, size: stat.size }))
                }
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                    Ok(None)
                }
                Err(error) => Err(error),
            },
            Self::Archive { file, entries } => {
                let mut name = name;
                for _ in 0..LINKS_MAX {
                    match entries.get(name) {
                        Some(Entry::File { offset, size }) => {
                            return Ok(Some(FileSlice { file: file.clone(), offset: *offset, size: *size }));
                        }
                        Some(Entry::Link(target)) => name = target,
                        None => return Ok(None),
                    }
                }
                Ok(None)
            }
        }
    }

    /// The sorted names in a directory; empty if it does not exist. Only works for directories, not for archives.
    pub(crate) fn list(&self, name: &str) -> io::Result<Vec<String>> {
        let Self::Directory { disk, root } = self else { return Ok(Vec::new()) };
        match disk.list(&root.join(name)) {
            Ok(entries) => {
                let mut names: Vec<_> =
                    entries.into_iter().filter_map(|entry| entry.name.into_string().ok()).collect();
                names.sort_unstable();
                Ok(names)
            }
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                Ok(Vec::new())
            }
            Err(error) => Err(error),
        }
    }
}

impl FileSlice {
    /// A whole file.
    pub(super) fn open(disk: &Arc<dyn Disk>, path: &Path) -> io::Result<Self> {
        let file = disk.open(path, OpenMode::Read)?;
        let size = file.stat()?.size;
        Ok(Self { file, offset: 0, size })
    }

    pub(super) fn read(&self, from: u64, length: u64) -> io::Result<Bytes> {
        let length = length.min(self.size.saturating_sub(from));
        let mut buffer = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        dockless_runtime::disk::read_exact_at(&*self.file, &mut buffer, self.offset + from)?;
        Ok(buffer.into())
    }

    /// The complete content, if it has at most `bytes_max` bytes.
    pub(crate) fn whole(&self, bytes_max: usize) -> io::Result<Bytes> {
        if self.size > bytes_max as u64 {
            return Err(io::Error::new(
                ErrorKind::FileTooLarge,
                format!("{} bytes, more than {bytes_max}", self.size),
            ));
        }
        self.read(0, self.size)
    }

    /// The content from `at` on, in pieces.
    pub fn pieces(&self, mut at: u64) -> impl Iterator<Item = io::Result<Bytes>> + Send + use<> {
        let slice = self.clone();
        std::iter::from_fn(move || {
            (at < slice.size).then(|| {
                let piece = slice.read(at, PIECE_BYTES)?;
                at += piece.len() as u64;
                Ok(piece)
            })
        })
    }
}

/// Implements `Read` and `Seek` for a part of a file.
struct Cursor {
    slice: FileSlice,
    position: u64,
}

impl Read for Cursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.slice.file.read_at(buffer, self.position)?;
        self.position += read as u64;
        Ok(read)
    }
}

impl Seek for Cursor {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::Current(by) => self.position.checked_add_signed(by),
            SeekFrom::End(by) => self.slice.size.checked_add_signed(by),
        };
        self.position = position.ok_or(ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}

/// Reads the positions of all files in an archive.
fn index(whole: FileSlice) -> io::Result<HashMap<String, Entry>> {
    let size = whole.size;
    let mut archive = tar::Archive::new(Cursor { slice: whole, position: 0 });
    let mut entries = HashMap::new();
    for entry in archive.entries_with_seek()? {
        let entry = entry?;
        let Some(name) = entry.path()?.to_str().and_then(|name| resolve("", name)) else { continue };
        let found = match entry.header().entry_type() {
            kind if kind.is_file() => {
                let found = Entry::File { offset: entry.raw_file_position(), size: entry.size() };
                if entry.raw_file_position() + entry.size() > size {
                    return Err(ErrorKind::UnexpectedEof.into());
                }
                found
            }
            kind if kind.is_symlink() || kind.is_hard_link() => {
                let folder = if kind.is_symlink() {
                    name.rsplit_once('/').map_or("", |(folder, _)| folder)
                } else {
                    ""
                };
                let target = entry.link_name()?;
                match target.as_deref().and_then(Path::to_str).and_then(|target| resolve(folder, target)) {
                    Some(target) => Entry::Link(target),
                    None => continue,
                }
            }
            _ => continue,
        };
        if entries.len() >= ENTRIES_MAX {
            return Err(io::Error::other(format!("more than {ENTRIES_MAX} files")));
        }
        entries.insert(name, found);
    }
    if entries.is_empty() {
        return Err(ErrorKind::InvalidData.into());
    }
    Ok(entries)
}

/// The normalized path within the archive, without `.` and `..`; `None` if it leads outside.
fn resolve(folder: &str, path: &str) -> Option<String> {
    let mut parts: Vec<&str> = folder.split('/').filter(|part| !part.is_empty()).collect();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()?),
            part => parts.push(part),
        }
    }
    Some(parts.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_resolved_within_the_archive() {
        assert_eq!(resolve("", "./a//b").as_deref(), Some("a/b"));
        assert_eq!(resolve("a", "../b/layer.tar").as_deref(), Some("b/layer.tar"));
        assert_eq!(resolve("a", "../../etc/passwd"), None);
    }
}
