//! Files below an engine's directory. They are not trusted to be what they should be, not even to be regular files.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dockless_runtime::Stat;
use dockless_runtime::disk::{ForeignFile, ForeignRoot};

/// A path below a directory of an engine. Never opens anything outside of that directory, and neither blocks on pipes
/// nor triggers devices (see [`ForeignRoot`]). All calls block.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct EngineFile {
    root: Arc<Path>,
    name: PathBuf,
}

impl EngineFile {
    /// The directory `root` itself. Its path is the operator's choice, so links in it are followed.
    pub fn root(root: &Path) -> Self {
        Self { root: root.into(), name: PathBuf::new() }
    }

    /// A path below this one.
    pub fn join(&self, name: impl AsRef<Path>) -> Self {
        Self { root: self.root.clone(), name: self.name.join(name) }
    }

    /// The full path, for messages and for use as a root of its own.
    pub fn path(&self) -> PathBuf {
        self.root.join(&self.name)
    }

    /// Opens the file. Errors as in [`ForeignRoot::open_file`].
    pub fn open(&self) -> io::Result<ForeignFile> {
        ForeignRoot::open(&self.root)?.open_file(&self.name)
    }

    /// Its metadata. Errors as in [`ForeignRoot::stat_file`].
    pub fn stat(&self) -> io::Result<Stat> {
        ForeignRoot::open(&self.root)?.stat_file(&self.name)
    }

    /// Whether it exists. Errors as in [`ForeignRoot::exists`].
    pub fn exists(&self) -> io::Result<bool> {
        ForeignRoot::open(&self.root)?.exists(&self.name)
    }

    /// Its content, if that has at most `bytes_max` bytes. Errors as in [`ForeignRoot::read_file`].
    pub fn read(&self, bytes_max: usize) -> io::Result<Vec<u8>> {
        ForeignRoot::open(&self.root)?.read_file(&self.name, bytes_max)
    }
}

impl fmt::Display for EngineFile {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", self.path().display())
    }
}
