//! Records the written files, so that the changes can be undone exactly.

use std::path::{Path, PathBuf};

use dockless_config::failure::Failure;
use dockless_oci::Digest;
use dockless_runtime::disk;
use serde::{Deserialize, Serialize};

use super::{Machine, refused};

/// The mode of created directories. The clients of all users must be able to read them.
const DIRECTORY_MODE: rustix::fs::RawMode = 0o755;

/// The changes that a command made for one host or client. Stored in a separate file, called `own` below.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct FileChanges {
    /// The version of this format.
    version: u32,
    files: Vec<WrittenFile>,
    /// The created directories, outermost first.
    directories: Vec<PathBuf>,
}

/// One written file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct WrittenFile {
    path: PathBuf,
    digest: Digest,
    /// The content before the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    before: Option<String>,
}

/// What an undo does with a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Removal {
    /// The file is unchanged, so it is removed.
    Removed,
    /// The file is unchanged, so it gets its old content again.
    Restored,
    /// The file was changed later, so it is kept.
    Changed,
    /// The file does not exist any more.
    Missing,
}

impl WrittenFile {
    /// Whether `text` is the content that was written.
    fn is(&self, text: &str) -> bool {
        Digest::sha256(text.as_bytes()) == self.digest
    }
}

impl Removal {
    /// The line for the user.
    pub(crate) fn line(self, path: &Path) -> String {
        match self {
            Self::Removed => format!("- {}\n", path.display()),
            Self::Restored => format!("  {} (as it was before)\n", path.display()),
            Self::Changed => format!("  {} (changed since; it stays)\n", path.display()),
            Self::Missing => format!("  {} (gone already)\n", path.display()),
        }
    }
}

impl FileChanges {
    /// The record in the file `own`, if it exists.
    pub(crate) fn read(machine: &Machine<'_>, own: &Path) -> Result<Option<Self>, Failure> {
        let Some(text) = machine.text(own)? else { return Ok(None) };
        let record = serde_json::from_str(&text);
        record.map(Some).map_err(|error| {
            Failure::failed(format!("cannot read the record `{}`: {error}", own.display()))
                .hint("remove it and the written files manually")
        })
    }

    /// Whether the record contains `path` with this digest.
    pub(crate) fn wrote(&self, path: &Path, digest: &Digest) -> bool {
        self.files.iter().any(|file| file.path == path && file.digest == *digest)
    }

    /// The paths of the written files.
    pub(crate) fn paths(&self) -> impl Iterator<Item = &Path> {
        self.files.iter().map(|file| &*file.path)
    }

    /// Whether a directory was created for the files.
    pub(crate) fn created(&self, directory: &Path) -> bool {
        self.directories.iter().any(|created| created == directory)
    }

    /// What a file contained before it was first written, if its `text` has not been changed since.
    pub(crate) fn original(&self, path: &Path, text: &str) -> Option<&str> {
        let file = self.files.iter().find(|file| file.path == path && file.is(text))?;
        Some(file.before.as_deref().unwrap_or_default())
    }

    /// Writes files after recording them, so that `--undo` also works after a crash in between. `files` contains paths
    /// and contents.
    pub(crate) fn write(
        mut self,
        machine: &Machine<'_>,
        own: &Path,
        files: &[(&Path, &str)],
    ) -> Result<(), Failure> {
        if machine.root == Path::new("/") {
            files.iter().try_for_each(|(path, _)| crate::container::refuse_if_unseen(path))?;
        }
        self.version = 1;
        for path in files.iter().map(|(path, _)| *path).chain([own]) {
            for directory in missing_directories(machine, path)? {
                if !self.directories.contains(&directory) {
                    self.directories.push(directory);
                }
            }
        }
        for (path, content) in files {
            let now = machine.text(path)?;
            // If an earlier run wrote the file, the content before that run is kept.
            let before = match self.files.iter().find(|written| written.path == *path) {
                Some(written) if now.as_ref().is_some_and(|now| written.is(now)) => written.before.clone(),
                _ => now,
            };
            self.files.retain(|written| written.path != *path);
            let digest = Digest::sha256(content.as_bytes());
            self.files.push(WrittenFile { path: path.to_path_buf(), digest, before });
        }
        self.save(machine, own)?;
        files.iter().try_for_each(|(path, content)| write_file(machine, path, content, false))
    }

    /// What an undo would do with each file now.
    pub(crate) fn removals(&self, machine: &Machine<'_>) -> Result<Vec<(PathBuf, Removal)>, Failure> {
        let removal = |file: &WrittenFile| -> Result<Removal, Failure> {
            Ok(match machine.text(&file.path)? {
                None => Removal::Missing,
                Some(text) if file.is(&text) && file.before.is_some() => Removal::Restored,
                Some(text) if file.is(&text) => Removal::Removed,
                Some(_) => Removal::Changed,
            })
        };
        self.files.iter().map(|file| Ok((file.path.clone(), removal(file)?))).collect()
    }

    /// Undoes the changes of unchanged files, then removes empty directories, and finally the record.
    pub(crate) fn undo(&self, machine: &Machine<'_>, own: &Path) -> Result<(), Failure> {
        self.restore_files(machine)?;
        machine.disk.remove(own).map_err(|error| refused("remove", own, &error))?;
        self.remove_empty_directories(machine);
        Ok(())
    }

    /// Undoes the changes of some files, and takes them out of the record.
    pub(crate) fn undo_some(
        &mut self,
        machine: &Machine<'_>,
        own: &Path,
        is_meant: impl Fn(&Path) -> bool,
    ) -> Result<(), Failure> {
        let files: Vec<_> = self.files.extract_if(.., |file| is_meant(&file.path)).collect();
        if files.is_empty() {
            return Ok(());
        }
        let has_only_these = |directory: &mut PathBuf| {
            let has = |file: &WrittenFile| file.path.starts_with(&*directory);
            files.iter().any(has) && !self.files.iter().any(has)
        };
        let directories = self.directories.extract_if(.., has_only_these).collect();
        let undone = Self { version: self.version, files, directories };
        undone.restore_files(machine)?;
        undone.remove_empty_directories(machine);
        self.save(machine, own)
    }

    /// The record of what is below `from`, for a process that sees that directory at `to`.
    pub(crate) fn moved(self, from: &Path, to: &Path) -> Self {
        let moved = |path: &Path| Some(to.join(path.strip_prefix(from).ok()?));
        let files =
            self.files.into_iter().filter_map(|file| Some(WrittenFile { path: moved(&file.path)?, ..file }));
        let directories = self.directories.iter().filter_map(|path| moved(path));
        Self { version: self.version, files: files.collect(), directories: directories.collect() }
    }

    fn restore_files(&self, machine: &Machine<'_>) -> Result<(), Failure> {
        for ((path, removal), file) in self.removals(machine)?.iter().zip(&self.files) {
            match (removal, &file.before) {
                (Removal::Removed, _) => {
                    machine.disk.remove(path).map_err(|error| refused("remove", path, &error))?
                }
                (Removal::Restored, Some(before)) => write_file(machine, path, before, false)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn remove_empty_directories(&self, machine: &Machine<'_>) {
        for directory in self.directories.iter().rev() {
            // A directory that is not empty, or is missing, is ignored.
            let _ = machine.disk.remove(directory);
        }
    }

    /// Saves the record.
    pub(crate) fn save(&self, machine: &Machine<'_>, path: &Path) -> Result<(), Failure> {
        let text = serde_json::to_string_pretty(self).map_err(|error| Failure::failed(error.to_string()))?;
        // Earlier contents may include passwords.
        write_file(machine, path, &text, self.files.iter().any(|file| file.before.is_some()))
    }
}

/// The missing parent directories of `path`, outermost first.
fn missing_directories(machine: &Machine<'_>, path: &Path) -> Result<Vec<PathBuf>, Failure> {
    let mut missing = Vec::new();
    for directory in path.ancestors().skip(1) {
        match machine.disk.stat(directory) {
            Ok(_) => break,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => missing.push(directory.to_owned()),
            Err(error) => return Err(refused("look at", directory, &error)),
        }
    }
    missing.reverse();
    Ok(missing)
}

/// Writes a file and creates missing directories. Unless it is `private`, an existing file keeps its mode, and all
/// users can read a new one.
fn write_file(machine: &Machine<'_>, path: &Path, content: &str, private: bool) -> Result<(), Failure> {
    for directory in missing_directories(machine, path)? {
        machine.disk.create_dir_all(&directory).map_err(|error| refused("create", &directory, &error))?;
        // `Disk` creates private directories, as needed for the data of a node. These must be readable for the clients
        // of all users.
        rustix::fs::chmod(&directory, rustix::fs::Mode::from_raw_mode(DIRECTORY_MODE))
            .map_err(|error| refused("open up", &directory, &error.into()))?;
    }
    let mode = rustix::fs::stat(path)
        .ok()
        .filter(|_| !private)
        .map(|stat| rustix::fs::Mode::from_raw_mode(stat.st_mode));
    disk::write_file_durable(machine.disk, path, content.as_bytes(), private || mode.is_some())
        .and_then(|()| Ok(mode.map_or(Ok(()), |mode| rustix::fs::chmod(path, mode))?))
        .map_err(|error| refused("write", path, &error))
}
