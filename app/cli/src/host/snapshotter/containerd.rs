//! What the containerd of a machine makes of its configuration file, with its defaults, imports and migrations.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use dockless_config::failure::Failure;
use toml_edit::{Array, DocumentMut, Item, value};

use crate::host::client_files::Machine;
use crate::host::client_files::edit::{parse, strings};
use crate::host::mirror::containerd::CERTIFICATES;

pub(crate) const CONFIG: &str = "/etc/containerd/config.toml";
/// The name of the snapshotter in containerd.
pub(crate) const NAME: &str = "dockless";
/// The CRI plugin up to version 2 of the configuration, and its part for images afterwards.
pub(crate) const CRI: &str = "io.containerd.grpc.v1.cri";
pub(crate) const IMAGES: &str = "io.containerd.cri.v1.images";
/// The transfer service.
pub(super) const TRANSFER: &str = "io.containerd.transfer.v1.local";

/// A configuration of containerd.
pub(crate) struct Config {
    document: DocumentMut,
    /// Why containerd did not say what it makes of the file, which is then taken as it is.
    pub(crate) unchecked: Option<String>,
}

impl Config {
    /// The configuration in the machine's file.
    pub(crate) fn current(machine: &Machine<'_>) -> Result<Self, Failure> {
        Self::of(machine, &machine.text(&machine.place(Path::new(CONFIG)))?.unwrap_or_default())
    }

    /// The configuration if the file had this text.
    pub(crate) fn of(machine: &Machine<'_>, text: &str) -> Result<Self, Failure> {
        let path = machine.place(Path::new(CONFIG));
        let mut document = parse(&path, text)?;
        // containerd reads a copy, which is not beside the files that it imports. A dumped file imports itself.
        if document.contains_key("imports") {
            let place = |import| machine.place(&Path::new(CONFIG).with_file_name(import));
            let imports =
                strings(document.get("imports")).into_iter().map(place).filter(|import| *import != path);
            let imports: Array = imports.map(|import| import.display().to_string()).collect();
            document["imports"] = value(imports);
        }
        Ok(match dump(&document.to_string()) {
            Ok(dumped) => Self { document: parse(&path, &dumped)?, unchecked: None },
            Err(error) => Self { document, unchecked: Some(error.to_string()) },
        })
    }

    fn get(&self, keys: &[&str]) -> Option<&Item> {
        keys.iter().try_fold(self.document.as_item(), |item, key| item.get(key))
    }

    fn text(&self, keys: &[&str]) -> Option<&str> {
        self.get(keys)?.as_str().filter(|text| !text.is_empty())
    }

    /// A setting for the images of pods, wherever the version has it.
    fn of_images(&self, key: &str) -> Option<&Item> {
        let earlier = |plugin| self.get(&["plugins", plugin, "containerd", key]);
        self.get(&["plugins", IMAGES, key]).or_else(|| earlier(CRI)).or_else(|| earlier("cri"))
    }

    /// Whether containerd 2 or later reads it. Only that maps the owners of a mount.
    pub(crate) fn is_of_containerd_2(&self) -> bool {
        self.get(&["version"]).and_then(Item::as_integer).is_some_and(|version| version >= 3)
    }

    /// The directory in which containerd tells kubelet that the snapshots of this snapshotter are.
    pub(crate) fn snapshots(&self) -> PathBuf {
        let root = self.text(&["root"]).unwrap_or("/var/lib/containerd");
        Path::new(root).join(format!("io.containerd.snapshotter.v1.{NAME}"))
    }

    /// The socket of containerd.
    pub(crate) fn socket(&self) -> &Path {
        let address = self.text(&["plugins", "io.containerd.server.v1.grpc", "address"]);
        Path::new(
            address.or_else(|| self.text(&["grpc", "address"])).unwrap_or("/run/containerd/containerd.sock"),
        )
    }

    /// The socket at which containerd expects this snapshotter.
    pub(crate) fn plugin_socket(&self) -> Option<&Path> {
        self.text(&["proxy_plugins", NAME, "address"]).map(Path::new)
    }

    /// The snapshotter of pods.
    pub(crate) fn snapshotter(&self) -> &str {
        self.of_images("snapshotter")
            .and_then(Item::as_str)
            .filter(|name| !name.is_empty())
            .unwrap_or("overlayfs")
    }

    /// Whether it tells the snapshotter which image a layer belongs to.
    pub(crate) fn names_images(&self) -> bool {
        self.of_images("disable_snapshot_annotations").and_then(Item::as_bool) == Some(false)
    }

    pub(crate) fn discards_layers(&self) -> bool {
        self.of_images("discard_unpacked_layers").and_then(Item::as_bool) == Some(true)
    }

    /// The image that every pod needs.
    pub(crate) fn sandbox_image(&self) -> Option<&str> {
        self.text(&["plugins", IMAGES, "pinned_images", "sandbox"])
            .or_else(|| self.text(&["plugins", CRI, "sandbox_image"]))
    }

    /// Whether the transfer service unpacks images for this snapshotter.
    pub(super) fn unpacks_for_snapshotter(&self) -> bool {
        let is_ours = |name: Option<&Item>| name.and_then(Item::as_str) == Some(NAME);
        let list = self.get(&["plugins", TRANSFER, "unpack_config"]).and_then(Item::as_array_of_tables);
        list.is_some_and(|list| list.iter().any(|entry| is_ours(entry.get("snapshotter"))))
    }

    /// Whether the CRI plugin is disabled.
    pub(crate) fn is_without_pods(&self) -> bool {
        strings(self.get(&["disabled_plugins"])).iter().any(|plugin| ["cri", CRI, IMAGES].contains(plugin))
    }

    /// The directories with the mirrors of registries, separated by colons.
    fn config_path(&self) -> Option<&str> {
        [IMAGES, CRI]
            .into_iter()
            .find_map(|plugin| self.text(&["plugins", plugin, "registry", "config_path"]))
    }

    /// The first of them.
    pub(crate) fn hosts_directory(&self) -> Option<&str> {
        self.config_path()?.split(':').next()
    }

    /// The same, or else the usual one.
    pub(crate) fn hosts_of(&self, machine: &Machine<'_>) -> PathBuf {
        match self.hosts_directory() {
            Some(directory) if machine.shared => machine.place(Path::new(directory)),
            _ => machine.configuration(CERTIFICATES),
        }
    }

    /// Whether it has mirrors in the deprecated form.
    pub(crate) fn has_inline_mirrors(&self) -> bool {
        let mirrors = |plugin| self.get(&["plugins", plugin, "registry", "mirrors"])?.as_table_like();
        [IMAGES, CRI].into_iter().filter_map(mirrors).any(|mirrors| !mirrors.is_empty())
    }

    /// Whether this release can pull the images of pods with its transfer service.
    pub(crate) fn has_transfer_pulls(&self) -> bool {
        self.of_images("use_local_image_pull").is_some()
    }

    /// Whether it is known not to. Settings that the transfer service lacks have that effect too.
    pub(crate) fn pulls_locally(&self) -> bool {
        self.of_images("use_local_image_pull").and_then(Item::as_bool) != Some(false)
            || self.names_images()
            || self.discards_layers()
    }

    /// Whether it reads `hosts.toml` files for the images of pods.
    pub(crate) fn reads_hosts(&self) -> bool {
        self.config_path().is_some_and(|list| !list.contains(':') || self.pulls_locally())
    }
}

/// Runs `containerd config dump` for a file with this text.
#[cfg(target_os = "linux")]
fn dump(text: &str) -> io::Result<String> {
    use rustix::fs::{MemfdFlags, memfd_create};
    // containerd 2 reads the file twice, so it cannot be a pipe.
    let file = memfd_create("config.toml", MemfdFlags::CLOEXEC)?;
    if rustix::io::write(&file, text.as_bytes())? < text.len() {
        return Err(io::ErrorKind::WriteZero.into());
    }
    output(Command::new("containerd").args(["--config", "/dev/stdin", "config", "dump"]).stdin(file))
}

#[cfg(not(target_os = "linux"))]
fn dump(_: &str) -> io::Result<String> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "containerd runs only on Linux"))
}

/// The output of a program that must succeed. The error names the program, and has its last message.
pub(crate) fn output(command: &mut Command) -> io::Result<String> {
    let program = command.get_program().display().to_string();
    let output =
        command.output().map_err(|error| io::Error::other(format!("cannot run {program}: {error}")))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let messages = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("{program} failed: {}", messages.trim().lines().last().unwrap_or_default())))
}
