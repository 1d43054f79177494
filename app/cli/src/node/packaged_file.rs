//! The configuration file of the Debian package, for a node that is started without naming one.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use dockless_config::failure::Failure;
use dockless_config::{self as config, Settings, Sources};
use dockless_runtime::Disk as _;
use dockless_runtime::disk::{RealDisk, resolve_links};

const PATH: &str = "/etc/dockless/dockless.toml";

/// What the file means for a node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PackagedFile {
    /// There is none, or the user has named another.
    Irrelevant,
    /// It protects the node's data directory.
    Read,
    /// It is that of another node on this machine.
    Ignored,
}

impl PackagedFile {
    /// `named`, `of_distribution` and `data` are what the command line has.
    pub(super) fn find(
        named: Option<&Path>,
        of_distribution: Option<&Path>,
        data: Option<&Path>,
    ) -> Result<Self, Failure> {
        let (path, environment) = (Path::new(PATH), config::environment()?);
        let is_absent = RealDisk.stat(path).is_err_and(|error| error.kind() != ErrorKind::PermissionDenied);
        if is_absent || crate::configuration_file(named.map(Path::to_owned), &environment).is_some() {
            return Ok(Self::Irrelevant);
        }
        let variables = config::keys_in_environment(&environment)?;
        let named_data = data.map(Path::to_owned).or_else(|| Some(variables.get("data")?.as_str()?.into()));
        let data = match named_data {
            Some(data) => data,
            None if of_distribution.is_some() => return Ok(Self::Ignored),
            None => config::default_data(&environment, rustix::process::geteuid().is_root())?,
        };
        let sources =
            Sources { file: Some(path), distribution: None, environment: &[], flags: toml::Table::new() };
        let of_file = Settings::load(&RealDisk, sources).ok().and_then(|settings| settings.data);
        let resolved = |path: &Path| resolve_links(&std::path::absolute(path).unwrap_or_default());
        let mut of_package = of_file.into_iter().chain(config::default_data(&[], true));
        Ok(if of_package.any(|one| resolved(&one) == resolved(&data)) { Self::Read } else { Self::Ignored })
    }

    /// The file, if the node reads it.
    pub(super) fn path(self) -> Option<PathBuf> {
        (self == Self::Read).then(|| PATH.into())
    }

    pub(super) fn warning(self) -> Option<String> {
        (self == Self::Ignored).then(|| {
            format!("`{PATH}` is not read, because this node has another data directory; `--config {PATH}` reads it")
        })
    }
}
