//! Writes images into a directory, which may already contain some, or into a new archive.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dockless_oci::Digest;
use dockless_oci::layout::{INDEX_FILE, Layout};
use dockless_runtime::Disk;
use dockless_runtime::disk::{
    BulkWriter, DirectIo, DiskFile, OpenMode, read_file, write_all_at, write_file_durable,
};
use dockless_tar::{END_BYTES, file_header};

use super::layout::{INDEX_BYTES_MAX, NamedImage};
use super::slice::{FileSlice, digest_of};
use crate::DIRECT_RATE_MIN;
use crate::error::Error;

/// The suffix of unfinished files.
const UNFINISHED: &str = ".part";

const BLOCK_BYTES: u64 = dockless_tar::BLOCK_BYTES as u64;

/// An image layout that is being written.
pub struct Output {
    disk: Arc<dyn Disk>,
    direct_io: Arc<DirectIo>,
    path: PathBuf,
    /// The archive and its current length; `None` for a directory.
    archive: Option<(Arc<dyn DiskFile>, u64)>,
    /// The images in the layout, including those of earlier exports.
    layout: Layout,
}

/// A file that is being written.
pub struct NewFile {
    file: Arc<dyn DiskFile>,
    writer: BulkWriter,
    /// The temporary and the final path, if it is written into a directory.
    names: Option<(PathBuf, PathBuf)>,
}

fn with_suffix(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(UNFINISHED);
    name.into()
}

impl Output {
    /// Creates an archive if the name ends with `.tar`, otherwise a directory.
    pub fn open(disk: Arc<dyn Disk>, path: &Path) -> Result<Self, Error> {
        let failed = |error: io::Error| Error::failed(format!("cannot write `{}`: {error}", path.display()));
        let direct_io = DirectIo::new(DIRECT_RATE_MIN);
        let mut output =
            Self { path: path.to_owned(), archive: None, layout: Layout::default(), disk, direct_io };
        if path.extension().is_some_and(|extension| extension == "tar") {
            let unfinished = with_suffix(path);
            remove(&*output.disk, &unfinished).map_err(failed)?;
            let file = output.disk.open(&unfinished, OpenMode::CreateNew).map_err(failed)?;
            output.archive = Some((file, 0));
            return Ok(output);
        }
        let is_packed =
            ["gz", "tgz", "zst", "xz", "bz2"].iter().any(|one| path.extension() == Some(one.as_ref()));
        match output.disk.stat(path) {
            Err(_) if is_packed => {
                return Err(Error::usage(format!("`{}` would not be compressed", path.display()))
                    .hint("name a directory, or an archive whose name ends in .tar; most layers are compressed already"));
            }
            Ok(stat) if !stat.is_dir => {
                return Err(Error::usage(format!("`{}` is a file", path.display()))
                    .hint("name a directory, or an archive whose name ends in .tar"));
            }
            Ok(_) => output.read_layout().map_err(failed)?,
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(failed(error)),
        }
        Ok(output)
    }

    fn read_layout(&mut self) -> io::Result<()> {
        match read_file(&*self.disk, &self.path.join(INDEX_FILE), INDEX_BYTES_MAX) {
            Ok(bytes) => self.layout = serde_json::from_slice(&bytes)?,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                if !self.disk.list(&self.path)?.is_empty() && !self.has("blobs") && !self.has_differences() {
                    // Do not mix images with other files, for instance on a USB stick.
                    return Err(io::Error::other("the directory contains other files; use a subdirectory"));
                }
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Whether the output is a single file.
    pub fn is_archive(&self) -> bool {
        self.archive.is_some()
    }

    /// The names of the images in the index, including those of earlier exports.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.layout.names()
    }

    /// Adds an image to the index. If another image has the same name, that one loses it.
    pub fn add(&mut self, image: &NamedImage) {
        self.layout.add(&image.entry(self.is_archive()));
    }

    /// Starts a file.
    fn begin(&mut self, name: &str, size: u64) -> io::Result<NewFile> {
        if let Some((file, length)) = &mut self.archive {
            let at = *length + BLOCK_BYTES;
            add_header(&**file, length, name, size)?;
            return Ok(NewFile {
                file: file.clone(),
                writer: self.direct_io.writer(file.clone(), at),
                names: None,
            });
        }
        self.begin_unsized(name)
    }

    /// Whether a directory has a file from an earlier export.
    pub fn has(&self, name: &str) -> bool {
        self.archive.is_none() && self.disk.stat(&self.path.join(name)).is_ok()
    }

    /// Whether a directory has a file with this content from an earlier export. It is read, because sticks lose bytes.
    pub fn has_intact(&self, name: &str, digest: &Digest) -> bool {
        let read =
            || digest_of(FileSlice::open(&self.disk, &self.path.join(name))?.reader(), digest.algorithm());
        self.archive.is_none() && read().is_ok_and(|found| found == *digest)
    }

    /// Whether a directory has blobs as their difference from other images.
    pub fn has_differences(&self) -> bool {
        self.has("deltas")
    }

    /// Starts a file whose size is not known yet. [`Output::end_unsized`] or [`Output::abandon`] must come next.
    pub fn begin_unsized(&mut self, name: &str) -> io::Result<NewFile> {
        if let Some((file, length)) = &self.archive {
            let writer = self.direct_io.writer(file.clone(), length + BLOCK_BYTES);
            return Ok(NewFile { file: file.clone(), writer, names: None });
        }
        let path = self.path.join(name);
        if let Some(folder) = path.parent() {
            self.disk.create_dir_all(folder)?;
        }
        let unfinished = with_suffix(&path);
        remove(&*self.disk, &unfinished)?;
        let file = self.disk.open(&unfinished, OpenMode::CreateNew)?;
        Ok(NewFile { writer: self.direct_io.writer(file.clone(), 0), file, names: Some((unfinished, path)) })
    }

    /// Finishes a file from [`Output::begin_unsized`], which replaces one of the same name.
    pub fn end_unsized(&mut self, name: &str, file: &mut NewFile) -> io::Result<()> {
        self.end(file)?;
        let Some((archive, length)) = &mut self.archive else { return Ok(()) };
        let size = file.writer.position() - *length - BLOCK_BYTES;
        add_header(&**archive, length, name, size)
    }

    /// Removes a file from [`Output::begin_unsized`].
    pub fn abandon(&self, file: &NewFile) -> io::Result<()> {
        match (&self.archive, &file.names) {
            (Some((archive, length)), _) => archive.set_len(*length),
            (None, names) => names.iter().try_for_each(|(unfinished, _)| remove(&*self.disk, unfinished)),
        }
    }

    /// Finishes a file.
    fn end(&self, file: &mut NewFile) -> io::Result<()> {
        file.writer.flush()?;
        if let Some((unfinished, path)) = &file.names {
            file.file.sync_data()?;
            self.disk.rename(unfinished, path)?;
        }
        Ok(())
    }

    /// Writes a small file.
    pub fn put(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        if self.has_intact(name, &Digest::sha256(bytes)) {
            return Ok(());
        }
        let mut file = self.begin(name, bytes.len() as u64)?;
        file.write(bytes)?;
        self.end(&mut file)
    }

    /// Writes the index and makes everything durable.
    pub fn finish(&mut self) -> io::Result<()> {
        let [(marker_name, marker), (index_name, index)] = self.layout.files();
        self.put(marker_name, marker.as_bytes())?;
        match &self.archive {
            None => write_file_durable(&*self.disk, &self.path.join(index_name), index.as_bytes(), false),
            Some(_) => {
                self.put(index_name, index.as_bytes())?;
                let Some((file, length)) = &self.archive else { return Ok(()) };
                file.set_len(length + END_BYTES as u64)?;
                file.sync_data()?;
                self.disk.rename(&with_suffix(&self.path), &self.path)
            }
        }
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        if self.archive.is_some() {
            // An archive that was finished has its own name. If an unfinished one stays, the next export removes it.
            let _ = remove(&*self.disk, &with_suffix(&self.path));
        }
    }
}

impl NewFile {
    /// Writes the next bytes.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.writer.write(bytes)
    }
}

/// Writes the header of a file at the end of an archive, and moves that end past the file.
fn add_header(archive: &dyn DiskFile, length: &mut u64, name: &str, size: u64) -> io::Result<()> {
    write_all_at(archive, &file_header(name, size)?, *length)?;
    *length += BLOCK_BYTES + size.next_multiple_of(BLOCK_BYTES);
    Ok(())
}

fn remove(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.remove(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
