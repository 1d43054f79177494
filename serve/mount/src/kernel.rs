//! Creates the mounts of an image: FUSE, then EROFS, then an overlay that takes the writes.
//!
//! The lower mounts are made in a temporary directory, which is detached afterwards. They live as long as the top one, so
//! a plain `umount` releases everything.

#![expect(clippy::disallowed_methods, reason = "mount points are not data, and cannot be simulated")]

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::{fs, io};

use dockless_fuse::{MountOptions, detach};
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{BoxFuture, Runtime};

use crate::client::Client;
use crate::system::{self, mount_table};
use crate::{Error, Form};

/// What the source of an image's mount begins with; the image's name follows.
const SOURCE_PREFIX: &str = "dockless:";

/// How to mount an image.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Whether writes are refused. Otherwise they go to memory, until the image is unmounted.
    pub read_only: bool,
    /// Whether to use plain FUSE even if the kernel has EROFS.
    pub plain_fuse: bool,
}

/// Mounts the image that `node` has opened as `name`. Without root it is read-only plain FUSE.
///
/// # Errors
/// Nothing stays mounted then.
pub fn mount_image<'a>(
    runtime: &'a Runtime,
    node: &'a Client,
    name: &'a str,
    target: &'a Path,
    options: Options,
) -> BoxFuture<'a, Result<Form, Error>> {
    Box::pin(async move {
        let source = format!("{SOURCE_PREFIX}{name}");
        if !rustix::process::geteuid().is_root() {
            mount_fuse(node, Form::Fuse, target, target, &source).await?;
            return Ok(Form::Fuse);
        }
        let staging = Staging::new(runtime)?;
        let [lower, upper, work] = ["lower", "upper", "work"].map(|name| staging.0.join(name));
        [&lower, &upper, &work].into_iter().try_for_each(fs::create_dir)?;
        let device = (!options.plain_fuse).then(|| staging.0.join("device"));
        let form = mount_read_only(runtime, node, &lower, target, device.as_deref()).await?;
        let target = target.to_owned();
        let overlay = move || {
            copy_metadata(&lower, &upper)?;
            let data = format!(
                "lowerdir={},upperdir={},workdir={}",
                lower.display(),
                upper.display(),
                work.display()
            );
            system::mount_overlay(&source, &target, &data, options.read_only).map_err(|error| {
                io::Error::other(format!(
                    "cannot mount an overlay on `{}`: {error}; run `modprobe overlay`",
                    target.display()
                ))
            })
        };
        runtime.blocking("mount an overlay", overlay).await??;
        Ok(form)
    })
}

/// Mounts what `node` has opened on `target`, as EROFS if the kernel can and there is a path for its `device`. Lists of
/// mounts show `shown`.
pub(crate) async fn mount_read_only(
    runtime: &Runtime,
    node: &Client,
    target: &Path,
    shown: &Path,
    device: Option<&Path>,
) -> Result<Form, Error> {
    if let Some(device) = device {
        fs::File::create(device)?;
        mount_fuse(node, Form::Erofs, device, shown, "dockless").await?;
        let (device, target) = (device.to_owned(), target.to_owned());
        let mount = move || system::mount_erofs(&device, &target).inspect_err(|_| detach(&device));
        match runtime.blocking("mount EROFS", mount).await? {
            Ok(()) => return Ok(Form::Erofs),
            Err(error) => tracing::info!(%error, "the kernel does not mount EROFS, so plain FUSE is used"),
        }
    }
    mount_fuse(node, Form::Fuse, target, shown, "dockless").await?;
    Ok(Form::Fuse)
}

async fn mount_fuse(
    node: &Client,
    form: Form,
    target: &Path,
    shown: &Path,
    source: &str,
) -> Result<(), Error> {
    let connection = dockless_fuse::mount(target, MountOptions { source, read_only: true, trusted: true })?;
    let served = node.serve(form, shown, connection).await;
    if served.is_err() {
        // Its connection is closed, so it could only give errors.
        let _: io::Result<()> = dockless_fuse::unmount(target);
    }
    served
}

/// The root of an overlay shows the metadata of its upper directory.
fn copy_metadata(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = fs::metadata(from)?;
    chown(to, Some(metadata.uid()), Some(metadata.gid()))?;
    fs::set_permissions(to, metadata.permissions())?;
    fs::File::open(to)?.set_modified(metadata.modified()?)
}

/// A private tmpfs for mounts that only other mounts will refer to.
struct Staging(PathBuf);

impl Staging {
    fn new(runtime: &Runtime) -> Result<Self, Error> {
        let name = format!("dockless-mount-{}", hex_id(&*runtime.entropy, 8));
        let mut places = ["/run", "/tmp"].into_iter().map(|parent| Path::new(parent).join(&name));
        let path = places.find(|path| fs::create_dir(path).is_ok());
        let staging =
            Self(path.ok_or_else(|| Error::Failed("neither /run nor /tmp is writable".to_owned()))?);
        system::mount_private_tmpfs(&staging.0).map_err(|error| {
            Error::Failed(format!("cannot mount: {error}; this needs the capability CAP_SYS_ADMIN"))
        })?;
        Ok(staging)
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        detach(&self.0);
        let _: io::Result<()> = fs::remove_dir(&self.0);
    }
}

/// A second mount of a directory, without the mounts below it, so that the files that they hide can be read.
pub struct Uncovered(Staging);

impl Uncovered {
    /// `None` if nothing is mounted below `directory`, which must be canonical.
    ///
    /// # Errors
    /// This process may not mount. The message names a mount point.
    pub fn of(runtime: &Runtime, directory: &Path) -> Result<Option<Self>, Error> {
        let table = mount_table()?;
        let mut points = table.lines().filter_map(|line| line.split(' ').nth(4)).map(unescape);
        let Some(point) = points.find(|point| point != directory && point.starts_with(directory)) else {
            return Ok(None);
        };
        let bind = || -> Result<Self, Error> {
            let uncovered = Self(Staging::new(runtime)?);
            fs::create_dir(uncovered.path())?;
            system::bind_privately(directory, &uncovered.path())?;
            Ok(uncovered)
        };
        bind().map(Some).map_err(|error| {
            let point = point.display();
            Error::Failed(format!(
                "the mount on `{point}` hides files of the image: unmount it first ({error})"
            ))
        })
    }

    /// The root of the second mount.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.0.0.join("root")
    }
}

/// The image that [`mount_image`] has mounted on a directory, as `REPOSITORY@DIGEST`. `directory` must be canonical.
///
/// # Errors
/// The mount table cannot be read.
pub fn mounted_image(directory: &Path) -> io::Result<Option<String>> {
    let table = mount_table()?;
    let top = table
        .lines()
        .rev()
        .find(|line| line.split(' ').nth(4).is_some_and(|point| unescape(point) == directory));
    let source = top.and_then(|line| line.split_once(" - ")?.1.split(' ').nth(1));
    Ok(source.and_then(|source| source.strip_prefix(SOURCE_PREFIX)).map(str::to_owned))
}

/// The absolute form of a path without links. It does not enter the last directory if that gives errors.
///
/// # Errors
/// The path does not exist.
pub fn canonical(path: &Path) -> io::Result<PathBuf> {
    fs::canonicalize(path).or_else(|error| {
        let absolute = std::path::absolute(path)?;
        match (absolute.parent(), absolute.file_name()) {
            (Some(parent), Some(name)) if error.kind() != io::ErrorKind::NotFound => {
                Ok(fs::canonicalize(parent)?.join(name))
            }
            _ => Err(error),
        }
    })
}

/// The canonical path of a directory.
///
/// # Errors
/// It is no directory, or cannot be read.
pub fn directory(path: &Path) -> io::Result<PathBuf> {
    fs::read_dir(path)?;
    fs::canonicalize(path)
}

/// Creates a mount point, and returns its canonical path.
///
/// # Errors
/// It is not an empty directory.
pub fn mount_point(path: &Path) -> io::Result<PathBuf> {
    fs::create_dir_all(path)?;
    if fs::read_dir(path)?.next().is_some() {
        return Err(io::Error::new(io::ErrorKind::DirectoryNotEmpty, "it is not empty"));
    }
    fs::canonicalize(path)
}

/// The mount table writes blanks and backslashes as a backslash and three octal digits.
fn unescape(field: &str) -> PathBuf {
    let mut parts = field.split('\\');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for (digits, rest) in parts.filter_map(|part| part.split_at_checked(3)) {
        bytes.extend(u8::from_str_radix(digits, 8));
        bytes.extend(rest.bytes());
    }
    OsString::from_vec(bytes).into()
}
