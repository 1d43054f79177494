//! Reads and writes images in files: OCI layouts, archives of docker, and the storage of other registries.

mod bundle;
mod compression;
mod difference;
mod distribd;
mod distribution;
mod docker;
mod files;
mod layout;
mod of_backup;
mod output;
mod slice;

use std::io;
use std::path::Path;
use std::sync::Arc;

use dockless_runtime::Disk;

use self::files::Files;
use crate::error::Error;

pub use bundle::{Bundle, Image};
pub use difference::{Base, Difference, difference_path};
pub use distribution::find as find_distribution;
pub use layout::NamedImage;
pub use output::{NewFile, Output};
pub use slice::FileSlice;

impl Bundle {
    /// Opens a directory or an archive, and detects its format. `names` is a file with the names of the images, which
    /// the storage of distribd needs. What is compressed is unpacked in the directory `scratch`.
    pub fn open(
        disk: &Arc<dyn Disk>,
        path: &Path,
        names: Option<&Path>,
        scratch: &Path,
    ) -> Result<Self, Error> {
        if names.is_some() && !distribd::is_storage(disk, path) {
            let message =
                format!("`{}` is not the storage of distribd, to which `--names` belongs", path.display());
            return Err(Error::usage(message).hint("it is the directory with `blobs` and `manifests`"));
        }
        let files = Files::open(disk, path, scratch)?;
        let failed = |error: io::Error| Error::failed(format!("cannot read `{}`: {error}", path.display()));
        let has = |name: &str| files.find(name).map(|found| found.is_some()).map_err(failed);
        if has("index.json")? {
            return layout::read(files, path);
        }
        if has("manifest.json")? {
            return docker::read((&**disk, scratch), files, path);
        }
        if let Some(root) = distribution::find(disk, path).map_err(failed)? {
            return Ok(distribution::read(Files::Directory { disk: disk.clone(), root }));
        }
        if distribd::is_storage(disk, path) {
            return distribd::read(disk, path, names);
        }
        Err(Error::failed(format!("`{}` contains no images", path.display())).hint(
            "images are read from OCI layouts, `docker save` and the storage directory of a registry, which contains `docker/registry/v2`",
        ))
    }
}
