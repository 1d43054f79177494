//! Changes configuration files of other programs on this machine: plans the changes, shows them, records them, and can
//! undo them.

pub(super) mod edit;
pub(super) mod record;
pub(super) mod setup;

use std::io;
use std::path::{Path, PathBuf};

use dockless_config as config;
use dockless_config::failure::Failure;
use dockless_runtime::disk::{self, Disk};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::Serialize;

/// The maximum size of a compared file. A certificate or a hosts.toml has some thousand bytes; a larger file was not
/// written by Dockless.
const FILE_BYTES_MAX: usize = 1 << 20;

/// The machine whose clients are configured.
pub(crate) struct Machine<'a> {
    pub(crate) disk: &'a dyn Disk,
    /// `/`, or another directory in tests and images.
    pub(crate) root: &'a Path,
    /// Whether to write to `/etc`, which all clients read except a rootless docker.
    pub(crate) shared: bool,
    /// The directories for clients that run without root.
    pub(crate) user: Option<UserDirectories>,
}

/// The configuration directories of a user, for clients that run without root.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct UserDirectories {
    /// `$XDG_CONFIG_HOME`, which docker and containerd use.
    pub(crate) config: PathBuf,
    /// `~/.config`, which podman uses regardless of the environment.
    pub(crate) dot_config: PathBuf,
}

impl Machine<'_> {
    /// The location of an absolute path below `root`.
    pub(crate) fn place(&self, absolute: &Path) -> PathBuf {
        self.root.join(absolute.strip_prefix("/").unwrap_or(absolute))
    }

    /// Whether it is the machine on which this process runs, with all its users.
    pub(crate) fn is_whole_and_real(&self) -> bool {
        self.shared && self.root == Path::new("/")
    }

    /// A path below `root` as the clients of the machine see it.
    pub(crate) fn as_seen(&self, path: &Path) -> String {
        Path::new("/").join(path.strip_prefix(self.root).unwrap_or(path)).display().to_string()
    }

    /// Whether a file or directory exists.
    pub(crate) fn exists(&self, path: &Path) -> bool {
        self.disk.stat(path).is_ok()
    }

    /// The files of a directory with this extension, sorted; none if the directory does not exist.
    pub(crate) fn files(&self, directory: &Path, extension: &str) -> Result<Vec<PathBuf>, Failure> {
        let entries = match self.disk.list(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            entries => entries.map_err(|error| refused("read", directory, &error))?,
        };
        let files = entries.iter().filter(|entry| !entry.is_dir).map(|entry| directory.join(&entry.name));
        let mut files: Vec<_> = files.filter(|path| path.extension() == Some(extension.as_ref())).collect();
        files.sort();
        Ok(files)
    }

    /// The location of a configuration file, in `/etc` or in the directory of the user.
    pub(crate) fn configuration(&self, file: &str) -> PathBuf {
        let own = self.user.as_ref().filter(|_| !self.shared);
        self.place(&own.map_or(Path::new("/etc"), |user| &user.config).join(file))
    }

    /// The file that records the changes that a command made for `name`.
    pub(crate) fn record(&self, command: &str, name: &str) -> PathBuf {
        self.configuration(&format!("dockless/{command}/{name}.json"))
    }

    /// The text of a file; `None` if it does not exist.
    pub(crate) fn text(&self, path: &Path) -> Result<Option<String>, Failure> {
        match disk::read_file(self.disk, path, FILE_BYTES_MAX) {
            Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(refused("read", path, &error)),
        }
    }
}

/// The error for a failed access to `path`.
pub(crate) fn refused(verb: &str, path: &Path, error: &io::Error) -> Failure {
    let failure = Failure::failed(format!("cannot {verb} `{}`: {error}", path.display()));
    match error.kind() {
        io::ErrorKind::PermissionDenied => failure.hint("run it as root, for example with `sudo`"),
        _ => failure,
    }
}

/// The change of a file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Change {
    /// The file does not exist yet.
    Create,
    /// The file exists. Contains its current text.
    #[serde(serialize_with = "without_content")]
    Replace(String),
    /// The file already has the right content.
    Keep,
}

/// One file of the plan.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct PlannedFile {
    pub(crate) path: PathBuf,
    pub(crate) change: Change,
    /// The new content.
    #[serde(skip)]
    pub(crate) content: String,
}

/// The plan as a diff: `+` for new lines, `-` for removed ones. A content that several files have is shown once.
pub(crate) fn diff(files: &[PlannedFile]) -> String {
    let mut text = String::new();
    let mut shown: Vec<(&PlannedFile, &str)> = Vec::new();
    for file in files {
        let (word, old) = match &file.change {
            Change::Keep => {
                text.push_str(&format!("  {} (already there)\n", file.path.display()));
                continue;
            }
            Change::Create => ("new", ""),
            Change::Replace(old) => ("changed", old.as_str()),
        };
        text.push_str(&format!("{} ({word})\n", file.path.display()));
        if let Some((same, _)) =
            shown.iter().find(|(same, before)| same.content == file.content && *before == old)
        {
            text.push_str(&format!("  as {}\n", same.path.display()));
            continue;
        }
        let old_lines = readable_lines(old);
        let new_lines = readable_lines(&file.content);
        let (gone, come) = differing(&old_lines, &new_lines);
        gone.iter().for_each(|line| text.push_str(&format!("- {line}\n")));
        come.iter().for_each(|line| text.push_str(&format!("+ {line}\n")));
        shown.push((file, old));
    }
    text
}

/// The lines of a file, with the fingerprint of each certificate in its place.
fn readable_lines(text: &str) -> Vec<String> {
    let (mut lines, mut block_start) = (Vec::<String>::new(), None);
    for line in text.lines() {
        if line == "-----BEGIN CERTIFICATE-----" {
            block_start = Some(lines.len());
        }
        lines.push(line.to_owned());
        if line == "-----END CERTIFICATE-----"
            && let Some(start) = block_start.take()
            && let Ok(certificate) = CertificateDer::from_pem_slice(lines[start..].join("\n").as_bytes())
        {
            lines.truncate(start);
            lines.push(format!("the certificate {:.23}…", dockless_tls::fingerprint(&certificate)));
        }
    }
    lines
}

/// Two texts without the lines that are equal at their beginnings and ends.
fn differing<'a>(old: &'a [String], new: &'a [String]) -> (&'a [String], &'a [String]) {
    let first = old.iter().zip(new).take_while(|(old, new)| old == new).count();
    let (old, new) = (&old[first..], &new[first..]);
    let last = old.iter().rev().zip(new.iter().rev()).take_while(|(old, new)| old == new).count();
    (&old[..old.len() - last], &new[..new.len() - last])
}

/// Serializes `Replace` as its name without the content.
fn without_content<S: serde::Serializer>(_: &str, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_unit()
}

/// Whether the clients of the whole machine are configured, and the directories of this user. Root configures the
/// whole machine; other users only their own clients. If the environment names a directory, it belongs to a rootless
/// engine, whose user is root only within its namespace.
pub(crate) fn whose_clients(root: &Path) -> Result<(bool, Option<UserDirectories>), Failure> {
    let is_root = rustix::process::geteuid().is_root();
    let environment = config::environment()?;
    let named = config::directory(&environment, "XDG_CONFIG_HOME");
    if root != Path::new("/") || (is_root && named.is_none()) {
        return Ok((true, None));
    }
    let home = config::directory(&environment, "HOME").map(|home| home.join(".config"));
    let missing =
        || Failure::usage("HOME is not set, so the configuration of this user's clients cannot be found");
    let config = named.map(Path::to_owned).or_else(|| home.clone()).ok_or_else(missing)?;
    Ok((is_root, Some(UserDirectories { dot_config: home.unwrap_or_else(|| config.clone()), config })))
}
