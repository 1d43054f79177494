//! Writes a directory as a layer. The same files always give the same bytes.

#![expect(
    clippy::disallowed_methods,
    reason = "reads a user's directory, with its links, devices and attributes"
)]

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::io::{self, Read as _, Write};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use dockless_oci::digest::Hasher;
use dockless_oci::{Algorithm, Digest};
use dockless_tar::{END_BYTES, Entry, Kind, Whiteout, padding, write_head};
use flate2::write::GzEncoder;
use rustix::io::Errno;

/// The longest list of extended attributes, and the longest value, on Linux.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

/// A layer that was written.
#[derive(Debug)]
pub struct Packed {
    /// The digest of its tar archive.
    pub diff_id: Digest,
    pub entries: u64,
    /// The directories on which other file systems are mounted. Their content is left out.
    pub mount_points: Vec<PathBuf>,
}

/// Writes `directory` to `output` as a tar archive in gzip. With `base`, an unchanged mount of the image that
/// `directory` is a mount of, only the differences are written, and unchanged files are not read. Sockets and the content
/// of other file systems below `directory` are left out. Blocks.
///
/// # Errors
/// A file cannot be read or changes its size, or its name would mean a deletion. The message names it.
pub fn pack(directory: &Path, base: Option<&Path>, output: impl Write) -> io::Result<Packed> {
    let gzip = GzEncoder::new(output, flate2::Compression::default());
    let archive = Archive { gzip, diff_id: Hasher::new(Algorithm::Sha256) };
    let device = fs::metadata(directory)?.dev();
    let mut packer = Packer {
        archive,
        directory,
        device,
        is_overlay: base.is_some(),
        links: HashMap::new(),
        pending: Vec::new(),
        entries: 0,
        mount_points: Vec::new(),
    };
    packer.add(Path::new(""), base)?;
    packer.archive.write_all(&[0; END_BYTES])?;
    packer.archive.gzip.finish()?.flush()?;
    Ok(Packed {
        diff_id: packer.archive.diff_id.finish(),
        entries: packer.entries,
        mount_points: packer.mount_points,
    })
}

struct Archive<W: Write> {
    gzip: GzEncoder<W>,
    diff_id: Hasher,
}

impl<W: Write> Write for Archive<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.diff_id.update(bytes);
        self.gzip.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct Packer<'a, W: Write> {
    archive: Archive<W>,
    directory: &'a Path,
    device: u64,
    is_overlay: bool,
    /// The first path of each file with several.
    links: HashMap<String, Vec<u8>>,
    /// Unchanged directories above the current file, which are written if something in them is.
    pending: Vec<Entry>,
    entries: u64,
    mount_points: Vec<PathBuf>,
}

impl<W: Write> Packer<'_, W> {
    /// `base` is `None` below a directory that the image does not have.
    fn add(&mut self, relative: &Path, base: Option<&Path>) -> io::Result<()> {
        let path = self.directory.join(relative);
        let named = |error: io::Error| io::Error::new(error.kind(), format!("`{}`: {error}", path.display()));
        let metadata = fs::symlink_metadata(&path).map_err(named)?;
        let Some(mut entry) = describe(&path, relative, &metadata).map_err(named)? else { return Ok(()) };
        let before =
            match base.map(|base| base.join(relative)).map(|path| (fs::symlink_metadata(&path), path)) {
                None => None,
                Some((Err(error), _)) if error.kind() == io::ErrorKind::NotFound => None,
                // Without the earlier state of a directory, deletions in it would be lost.
                Some((before, path)) => Some((before.map_err(named)?, path)),
            };
        if metadata.is_dir() && metadata.dev() != self.device {
            self.mount_points.push(path);
            // What the image has there is hidden, not deleted.
            return if before.is_some() { Ok(()) } else { self.write(&entry) };
        }
        // An overlay copies a file up before any change, which gives it a new change time.
        let is_unchanged = before.as_ref().is_some_and(|(before, path)| {
            (metadata.is_dir()
                || (before.ctime(), before.ctime_nsec()) == (metadata.ctime(), metadata.ctime_nsec()))
                && describe(path, relative, before).is_ok_and(|before| before.as_ref() == Some(&entry))
        });
        if !metadata.is_dir() {
            if is_unchanged {
                return Ok(());
            }
            if metadata.nlink() > 1 {
                let identity = if self.is_overlay && entry.kind == Kind::File {
                    copied_identity(&path, &metadata).map_err(named)?
                } else {
                    format!("{} {}", metadata.dev(), metadata.ino())
                };
                let first = self.links.entry(identity).or_insert_with(|| entry.path.clone());
                if *first != entry.path {
                    entry = Entry {
                        kind: Kind::HardLink,
                        link: first.clone(),
                        size: 0,
                        attributes: Vec::new(),
                        ..entry
                    };
                }
            }
            self.write(&entry)?;
            return if entry.kind == Kind::File {
                self.copy(&path, entry.size).map_err(named)
            } else {
                Ok(())
            };
        }
        let depth = self.pending.len();
        if is_unchanged {
            self.pending.push(entry)
        } else {
            self.write(&entry)?
        }
        let before = before.filter(|(before, _)| before.is_dir()).map(|(_, path)| path);
        let own = names(&path).map_err(named)?;
        for gone in before.as_deref().map(names).transpose()?.unwrap_or_default().difference(&own) {
            let whiteout = relative.join(std::ffi::OsString::from_vec(Whiteout::Of(gone).name()));
            self.write(&Entry::new(whiteout.as_os_str().as_bytes(), Kind::File, 0, 0))?;
        }
        for name in own {
            let child = relative.join(std::ffi::OsStr::from_bytes(&name));
            if Whiteout::parse(&name).is_some() {
                return Err(io::Error::other(format!(
                    "`{}`: in a layer this name means a deletion",
                    child.display()
                )));
            }
            self.add(&child, base.filter(|_| before.is_some()))?;
        }
        self.pending.truncate(depth);
        Ok(())
    }

    fn write(&mut self, entry: &Entry) -> io::Result<()> {
        let mut head = Vec::new();
        for entry in std::mem::take(&mut self.pending).iter().chain([entry]) {
            write_head(entry, if entry.path.is_empty() { "." } else { "" }, &mut head);
            self.entries += 1;
        }
        self.archive.write_all(&head)
    }

    fn copy(&mut self, path: &Path, size: u64) -> io::Result<()> {
        let flags = rustix::fs::OFlags::NOFOLLOW | rustix::fs::OFlags::NONBLOCK;
        let file = fs::File::options().read(true).custom_flags(flags.bits().cast_signed()).open(path)?;
        let mut content = io::BufReader::with_capacity(1 << 18, (&file).take(size));
        if io::copy(&mut content, &mut self.archive)? != size || file.metadata()?.len() != size {
            return Err(io::Error::other("it changed while it was read"));
        }
        self.archive.write_all(&vec![0; padding(size) as usize])
    }
}

/// What all names of a file in an overlay have in common. Their inode numbers differ if the file was copied up.
fn copied_identity(path: &Path, metadata: &fs::Metadata) -> io::Result<String> {
    let (mut file, mut hasher, mut buffer) =
        (fs::File::open(path)?, Hasher::new(Algorithm::Sha256), vec![0; 1 << 16]);
    while let length @ 1.. = file.read(&mut buffer)? {
        hasher.update(&buffer[..length]);
    }
    let changed = (metadata.ctime(), metadata.ctime_nsec());
    Ok(format!("{} {changed:?} {:?}", hasher.finish(), describe(path, Path::new(""), metadata)?))
}

fn names(directory: &Path) -> io::Result<BTreeSet<Vec<u8>>> {
    fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name().into_vec())).collect()
}

/// `None` for a socket.
fn describe(path: &Path, relative: &Path, metadata: &fs::Metadata) -> io::Result<Option<Entry>> {
    let kind = match metadata.file_type() {
        kind if kind.is_file() => Kind::File,
        kind if kind.is_dir() => Kind::Directory,
        kind if kind.is_symlink() => Kind::Symlink,
        kind if kind.is_char_device() => Kind::Character,
        kind if kind.is_block_device() => Kind::Block,
        kind if kind.is_fifo() => Kind::Fifo,
        _ => return Ok(None),
    };
    let size = if kind == Kind::File { metadata.len() } else { 0 };
    let device = metadata.rdev() as rustix::fs::Dev;
    Ok(Some(Entry {
        link: if kind == Kind::Symlink {
            fs::read_link(path)?.into_os_string().into_vec()
        } else {
            Vec::new()
        },
        uid: metadata.uid().into(),
        gid: metadata.gid().into(),
        mtime: metadata.mtime().max(0).cast_unsigned(),
        mtime_nanos: metadata.mtime_nsec() as u32,
        device: (rustix::fs::major(device), rustix::fs::minor(device)),
        attributes: attributes(path)?,
        ..Entry::new(relative.as_os_str().as_bytes(), kind, metadata.mode() & 0o7777, size)
    }))
}

/// The extended attributes as pax records, without the labels of this machine.
fn attributes(path: &Path) -> io::Result<Vec<(String, Vec<u8>)>> {
    let mut list = match rustix::fs::llistxattr_query(path) {
        Ok(0) | Err(Errno::OPNOTSUPP) => return Ok(Vec::new()),
        listed => listed.map(|_| vec![0; ATTRIBUTE_BYTES_MAX])?,
    };
    let length = rustix::fs::llistxattr(path, &mut list[..])?;
    let (list, mut found) = (String::from_utf8_lossy(&list[..length]), Vec::new());
    for name in list
        .split_terminator('\0')
        .filter(|name| *name != "security.selinux" && !name.starts_with("trusted.overlay."))
        // Linux refuses to unpack the attributes of macOS.
        .filter(|name| !name.starts_with("com.apple."))
    {
        let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
        let length = rustix::fs::lgetxattr(path, name, &mut value[..])?;
        found.push((format!("SCHILY.xattr.{name}"), value[..length].to_vec()));
    }
    found.sort();
    Ok(found)
}
