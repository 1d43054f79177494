//! A directory or a tar archive as a set of named files.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dockless_runtime::Disk;
use dockless_runtime::disk::{DiskFile, OpenMode};

use super::compression::Compression;
use super::slice::FileSlice;
use crate::error::Error;

/// The maximum number of files in an archive, whose names are kept in memory. Each blob is one file.
const ENTRIES_MAX: usize = 1_000_000;

/// The maximum length of a chain of links in an archive. `docker save` writes only direct links to layers.
const LINKS_MAX: usize = 8;

/// A set of named files.
pub(crate) enum Files {
    /// The files below a directory.
    Directory { disk: Arc<dyn Disk>, root: PathBuf },
    /// The files in an archive.
    Archive { file: Arc<dyn DiskFile>, entries: HashMap<String, ArchiveMember> },
}

/// An entry of an archive.
pub(crate) enum ArchiveMember {
    File {
        offset: u64,
        size: u64,
    },
    /// A link to another entry.
    Link(String),
}

impl Files {
    /// Opens a directory or an archive.
    pub(crate) fn open(disk: &Arc<dyn Disk>, path: &Path, scratch: &Path) -> Result<Self, Error> {
        let failed = |error: io::Error| Error::failed(format!("cannot read `{}`: {error}", path.display()));
        if disk.stat(path).map_err(failed)?.is_dir {
            return Ok(Self::Directory { disk: disk.clone(), root: path.to_owned() });
        }
        let mut whole = FileSlice::open(disk, path).map_err(failed)?;
        if let Some(compression) = Compression::of(&whole).map_err(failed)? {
            whole = compression.unpack((&**disk, scratch), &whole).map_err(failed)?;
        }
        let file = whole.file.clone();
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
                    Ok((!stat.is_dir).then_some(FileSlice::new(file, 0, stat.size)))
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
                        Some(ArchiveMember::File { offset, size }) => {
                            return Ok(Some(FileSlice::new(file.clone(), *offset, *size)));
                        }
                        Some(ArchiveMember::Link(target)) => name = target,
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

/// Reads the positions of all files in an archive.
fn index(whole: FileSlice) -> io::Result<HashMap<String, ArchiveMember>> {
    let size = whole.size;
    let mut archive = tar::Archive::new(whole.reader());
    let mut entries = HashMap::new();
    for entry in archive.entries_with_seek()? {
        let entry = entry?;
        let Some(name) = entry.path()?.to_str().and_then(|name| resolve("", name)) else { continue };
        let found = match entry.header().entry_type() {
            kind if kind.is_file() => {
                let found = ArchiveMember::File { offset: entry.raw_file_position(), size: entry.size() };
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
                    Some(target) => ArchiveMember::Link(target),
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
