//! The container image: where its data goes, and what it has been given.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use dockless_oci::distribution::ROOT;
use dockless_runtime::Disk;
use dockless_runtime::disk::{MountTable, read_kernel_file, resolve_links};

use crate::ConfigError;

/// The variable by which the image tells the program that it runs there.
pub(crate) const VARIABLE: &str = "DOCKLESS_IN_IMAGE";

/// The volume of the image's own data directory.
const OWN_DATA: &str = "/var/lib/dockless";

/// The data directory of a node that only serves a read-only mount, if its user cannot open [`OWN_DATA`].
const SCRATCH_DATA: &str = "/tmp/dockless";

/// The data directory, within one of those two, of a node that serves another one from a read-only mount.
const COPY_FOLDER: &str = "read-only-copy";

/// The data directory within distribution's root directory.
pub(crate) const DATA_FOLDER: &str = "dockless";

/// The files of distribution's versions 3 and 2.
const CONFIGURATIONS: [&str; 2] = ["/etc/distribution/config.yml", "/etc/docker/registry/config.yml"];

/// The socket that the image names as its engine.
const SOCKET: &str = "/var/run/docker.sock";

/// More than the arguments of a node take.
const ARGUMENTS_BYTES_MAX: usize = 1 << 20;

/// The container in which this program runs, if it is one of the image.
pub struct Container<'a> {
    disk: &'a dyn Disk,
    mounts: MountTable,
}

/// What is known of a directory that may get the data.
#[derive(Clone, Copy, Default)]
struct Candidate {
    has_data: bool,
    is_kept: bool,
}

impl<'a> Container<'a> {
    /// `None` outside the image.
    pub fn find(disk: &'a dyn Disk, environment: &[(String, String)]) -> Option<Self> {
        is_in_image(environment).then(|| Self { disk, mounts: MountTable::read(disk).unwrap_or_default() })
    }

    /// Whether a path lies in a volume or directory that the user has mounted, and so outlasts the container.
    pub fn keeps(&self, path: &Path) -> bool {
        let path = resolve_links(&std::path::absolute(path).unwrap_or_default());
        self.mounts
            .containing(&path)
            .is_some_and(|mount| mount.point != Path::new("/") && !is_anonymous(&mount.root))
    }

    /// Whether its network has only virtual interfaces, as the one that an engine makes for a container.
    pub fn has_private_network(&self) -> bool {
        let folder = Path::new("/sys/class/net");
        let is_of_machine =
            |name: &Path| ["device", "bridge"].iter().any(|part| self.exists(&name.join(part)));
        self.disk.list(folder).is_ok_and(|all| !all.iter().any(|one| is_of_machine(&folder.join(&one.name))))
    }

    fn exists(&self, path: &Path) -> bool {
        self.disk.stat(path).is_ok()
    }

    /// Whether the socket that the image names was not mounted, neither by itself nor with its directory.
    pub(crate) fn lacks_socket(&self, socket: &Path) -> bool {
        socket == Path::new(SOCKET)
            && !self.exists(socket)
            && !socket.parent().is_some_and(|run| self.mounts.has(run))
    }

    /// Distribution's configuration file. Commands in a running container find the `named` one in the arguments of its
    /// first process.
    pub(crate) fn configuration(
        &self,
        named: Option<&Path>,
        environment: &[(String, String)],
    ) -> Result<Option<PathBuf>, ConfigError> {
        let arguments = read_kernel_file(self.disk, Path::new("/proc/1/cmdline"), ARGUMENTS_BYTES_MAX)
            .unwrap_or_default();
        let variable = crate::directory(environment, "REGISTRY_CONFIGURATION_PATH");
        let named = named.or_else(|| file_in_arguments(&arguments)).or(variable);
        // Commands name the file of distribution's image even if they have not replaced it.
        if let Some(path) =
            named.filter(|path| self.exists(path) || !CONFIGURATIONS.map(Path::new).contains(path))
        {
            return Ok(Some(path.to_owned()));
        }
        match CONFIGURATIONS.into_iter().filter(|path| self.exists(Path::new(path))).collect::<Vec<_>>()[..] {
            [] => Ok(None),
            [only] => Ok(Some(only.into())),
            _ => Err(ConfigError::Contradiction(format!(
                "both `{}` exist: name one as the container's command, as in `serve {}`",
                CONFIGURATIONS.join("` and `"),
                CONFIGURATIONS[0]
            ))),
        }
    }

    /// Whether distribution's root directory has its images, or was mounted for them.
    pub(crate) fn is_used(&self, root: &Path) -> bool {
        self.keeps(root) || self.exists(&root.join(ROOT))
    }

    /// Where the user's volume for distribution's images is: at its root directory, or on the way to [`ROOT`].
    pub(crate) fn volume(&self, root: &Path) -> Option<PathBuf> {
        let content = root.join(ROOT);
        let folders = content.ancestors().take_while(|folder| folder.starts_with(root));
        folders.filter(|folder| self.keeps(folder)).last().map(Path::to_owned)
    }

    fn has_node(&self, data: &Path) -> bool {
        // Another user's directory cannot be looked into.
        !self.disk.stat(&data.join("format")).is_err_and(|error| error.kind() != ErrorKind::PermissionDenied)
    }

    /// Whether distribution's images are on a read-only mount.
    pub(crate) fn is_read_only(&self, root: &Path) -> bool {
        let volume = self.volume(root).unwrap_or_else(|| root.to_owned());
        self.mounts.containing(&resolve_links(&volume)).is_some_and(|mount| mount.is_read_only)
    }

    /// The data directory of a node in distribution's volume, if that is mounted read-only.
    fn read_only_data(&self, root: &Path) -> Option<PathBuf> {
        let folders = [Some(root.to_owned()), self.volume(root)].into_iter().flatten();
        let data = folders.map(|folder| folder.join(DATA_FOLDER)).find(|data| self.has_node(data))?;
        self.is_read_only(root).then_some(data)
    }

    /// The data directory on a read-only mount for which `data` only holds a copy of the tags.
    pub(crate) fn original_of(&self, root: &Path, data: &Path) -> Option<PathBuf> {
        let is_copy =
            [OWN_DATA, SCRATCH_DATA].iter().any(|folder| data == Path::new(folder).join(COPY_FOLDER));
        if is_copy { self.read_only_data(root) } else { None }
    }

    /// The data directory: the image's own, or one in the volume of distribution, where files can be shared.
    pub(crate) fn data(&self, root: &Path) -> PathBuf {
        let own = Path::new(OWN_DATA);
        if self.is_read_only(root) {
            let is_usable = self.keeps(own) || self.disk.list(own).is_ok();
            let folder = if is_usable { own } else { Path::new(SCRATCH_DATA) };
            let has_own_node = self.keeps(own) && self.exists(&own.join("format"));
            if self.read_only_data(root).is_some() && !has_own_node {
                return folder.join(COPY_FOLDER);
            }
            return folder.to_owned();
        }
        let volume = self.volume(root);
        let beside = match &volume {
            Some(volume) if !self.has_node(&root.join(DATA_FOLDER)) => volume.join(DATA_FOLDER),
            _ => root.join(DATA_FOLDER),
        };
        let of_own = Candidate { has_data: self.exists(&own.join("format")), is_kept: self.keeps(own) };
        let of_root = Candidate {
            has_data: self.has_node(&beside) || self.exists(&root.join(ROOT)),
            is_kept: volume.is_some(),
        };
        if prefers_own(of_own, of_root) { own.to_owned() } else { beside }
    }

    /// Why a node with the data directory `data`, which no volume keeps, would lose images.
    pub(crate) fn fault_of_mounts(&self, root: &Path, data: &Path) -> Option<String> {
        // A node that has run before has been warned, and must go on for its data to be saved.
        if self.volume(root).is_some() || self.has_node(data) {
            return None;
        }
        let inner = self.mounts.points().find(|point| point.starts_with(root.join(ROOT)))?;
        Some(format!(
            "`{}` is mounted, but no folder above it, so new images would be lost with the container; mount a volume at \
             `{}` too",
            inner.display(),
            root.display()
        ))
    }
}

/// Whether this program runs in a container of the image.
pub fn is_in_image(environment: &[(String, String)]) -> bool {
    environment.iter().any(|(name, value)| name == VARIABLE && value == "true")
}

/// Data stays where it is. A new node takes the volume that the user has mounted.
fn prefers_own(own: Candidate, root: Candidate) -> bool {
    own.has_data || (own.is_kept && !(root.is_kept && root.has_data))
}

/// Whether a mounted directory is a volume that the engine made for the image. Engines name those by 64 random digits.
fn is_anonymous(directory: &Path) -> bool {
    let name = directory.iter().rev().find(|name| *name != "_data").and_then(|name| name.to_str());
    name.is_some_and(|name| name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Whether an argument names a configuration file of distribution.
pub fn is_yaml(argument: &str) -> bool {
    !argument.starts_with('-') && [".yml", ".yaml"].iter().any(|end| argument.ends_with(end))
}

/// Whether an argument names the program, as in the command `bin/registry serve` that distribution's image takes.
pub fn is_program(argument: &str) -> bool {
    ["dockless", "registry", "entrypoint.sh"].iter().any(|name| Path::new(argument).ends_with(name))
}

/// The file in a command line such as `/dockless serve /config.yml`, whose words end with a zero.
fn file_in_arguments(arguments: &str) -> Option<&Path> {
    // An init process comes first, and with `--pid=host` it is another program altogether.
    let words = arguments.split_terminator('\0').skip_while(|word| !is_program(word));
    let words: Vec<&str> = words.skip_while(|word| is_program(word)).collect();
    let file = match words[..] {
        ["serve", file, ..] if !file.starts_with('-') => Some(file),
        ["serve", ..] => {
            words.windows(2).find(|pair| is_yaml(pair[1]) && pair[0] != "--config").map(|pair| pair[1])
        }
        [file, ..] if is_yaml(file) => Some(file),
        _ => None,
    };
    file.map(Path::new)
}

#[cfg(test)]
mod tests {
    use dockless_runtime::disk::RealDisk;

    use super::*;

    #[test]
    fn only_what_the_user_mounted_is_kept() {
        let id = "ab".repeat(32);
        for (root, is_kept) in [
            (format!("/var/lib/docker/volumes/{id}/_data"), false),
            (format!("/var/lib/containerd/io.containerd.grpc.v1.cri/containers/{id}/volumes/{id}"), false),
            ("/var/lib/docker/volumes/images/_data".to_owned(), true),
            (format!("/var/lib/docker/volumes/{id}/_data/storage/pvc-1"), true),
            ("/".to_owned(), true),
        ] {
            let table =
                format!("1 0 0:1 / / rw - overlay overlay rw\n2 1 8:1 {root} /no/such rw - ext4 /dev/a rw\n");
            let container = Container { disk: &RealDisk, mounts: MountTable::parse(&table) };
            assert_eq!(container.keeps(Path::new("/no/such/dockless")), is_kept, "{root}");
            assert!(!container.keeps(Path::new("/no/other")));
        }
    }

    #[test]
    fn the_data_is_in_the_volume_wherever_that_is_mounted() {
        let folder = tempfile::tempdir().unwrap();
        let root = resolve_links(folder.path());
        let with = |point: &str, options: &str| {
            let point = root.join(point);
            let table = format!(
                "1 0 0:1 / / rw - overlay overlay rw\n2 1 8:1 /images {} {options} - ext4 /dev/a rw\n",
                point.display()
            );
            Container { disk: &RealDisk, mounts: MountTable::parse(&table) }
        };
        dockless_runtime::disk::create_dir_durable(&RealDisk, &root.join(ROOT).join("blobs")).unwrap();
        for point in ["", "docker", "docker/registry", ROOT] {
            assert_eq!(with(point, "rw").volume(&root), Some(root.join(point)));
            assert!(!with(point, "rw").is_read_only(&root) && with(point, "ro").is_read_only(&root));
            assert_eq!(with(point, "ro").fault_of_mounts(&root, &root.join("new")), None);
        }
        let fault = with("docker/registry/v2/blobs", "rw").fault_of_mounts(&root, &root.join("new"));
        assert!(fault.unwrap().contains("would be lost"));

        dockless_store::DataDirectory::open(&RealDisk, &root.join(ROOT).join(DATA_FOLDER)).unwrap();
        let read_only = with(ROOT, "ro");
        let original = read_only.original_of(&root, &read_only.data(&root));
        assert_eq!(original, Some(root.join(ROOT).join(DATA_FOLDER)));
        assert_eq!(read_only.original_of(&root, Path::new("/named")), None);
    }

    #[test]
    fn data_stays_or_goes_into_the_mounted_volume() {
        let [none, mounted, anonymous, used] = [(false, false), (false, true), (true, false), (true, true)]
            .map(|(has_data, is_kept)| Candidate { has_data, is_kept });
        for (own, root) in
            [(anonymous, used), (used, used), (mounted, none), (mounted, anonymous), (mounted, mounted)]
        {
            assert!(prefers_own(own, root));
        }
        for (own, root) in [(none, none), (none, mounted), (none, anonymous), (mounted, used)] {
            assert!(!prefers_own(own, root));
        }
    }

    #[test]
    fn the_file_is_found_among_the_arguments_of_the_node() {
        for (line, file) in [
            ("/dockless serve /c/config.json", Some("/c/config.json")),
            ("/dockless bin/registry serve /c.yml", Some("/c.yml")),
            ("/sbin/docker-init -- /dockless /c/config.yml", Some("/c/config.yml")),
            ("registry serve --accounts config.yaml", Some("config.yaml")),
            ("/dockless serve --config /c/dockless.yml", None),
            ("/dockless serve", None),
            ("/dockless import images.yaml", None),
        ] {
            assert_eq!(
                file_in_arguments(&format!("{}\0", line.replace(' ', "\0"))),
                file.map(Path::new),
                "{line}"
            );
        }
    }
}
