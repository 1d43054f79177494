//! Makes containerd read its `hosts.toml` files for the images of pods.
//!
//! containerd 1 reads none without `config_path`. From 2.1 on, it pulls with its transfer service, which reads none if
//! the setting lists several directories, as its default does.

use std::path::Path;

use dockless_config::failure::Failure;
use toml_edit::{Item, Table, value};

use crate::host::client_files::edit::{EditError, Edits, table};
use crate::host::snapshotter::containerd::{CONFIG, CRI, Config, IMAGES};

/// The default of the releases that have the transfer service.
const BOTH_DIRECTORIES: &str = "/etc/containerd/certs.d:/etc/docker/certs.d";

/// Changes containerd's configuration if that is needed, and lets containerd verify the result.
pub(super) fn repair(edits: &mut Edits<'_>, before: &Config) -> Result<(), Failure> {
    if before.unchecked.is_some() || before.is_without_pods() || before.reads_hosts() {
        return Ok(());
    }
    let machine = edits.machine;
    let hosts = before.hosts_of(machine);
    let refusal = |why: &str| {
        Failure::failed(format!("containerd would not read `{}` for pods: {why}", hosts.display()))
            .hint(fix(&hosts))
    };
    // containerd would refuse to serve pods.
    if before.has_inline_mirrors() {
        return Err(refusal("it has `registry.mirrors`, which exclude a `config_path`"));
    }
    let path = machine.place(Path::new(CONFIG));
    edits.toml(&path, |root| edit(root, before, &hosts))?;
    let after = Config::of(machine, &edits.text(&path)?)?;
    match &after.unchecked {
        Some(why) => Err(refusal(why)),
        None if !after.reads_hosts() => Err(refusal("a file in `imports` replaces `config_path`")),
        None => Ok(()),
    }
}

fn edit(root: &mut Table, before: &Config, hosts: &Path) -> Result<(), EditError> {
    if root.is_empty() {
        root["version"] = value(if before.is_of_containerd_2() { 3 } else { 2 });
    }
    let version = root.get("version").and_then(Item::as_integer).unwrap_or(1);
    let plugin = match version {
        1 => "cri",
        2 => CRI,
        3 | 4 => IMAGES,
        other => return Err(EditError::Version(other)),
    };
    let plugin = table(table(root, "plugins")?, plugin)?;
    if before.hosts_directory().is_some() && version >= 3 {
        // All directories of the list stay in use.
        plugin["use_local_image_pull"] = value(true);
    } else if before.has_transfer_pulls() && before.pulls_locally() {
        table(plugin, "registry")?["config_path"] = value(BOTH_DIRECTORIES);
    } else {
        table(plugin, "registry")?["config_path"] = value(hosts.display().to_string());
    }
    Ok(())
}

/// How to make the change manually.
pub(crate) fn fix(hosts: &Path) -> String {
    format!(
        "in {CONFIG}, set `config_path = \"{}\"` below [plugins.\"{IMAGES}\".registry], or with `version = 2` below \
         [plugins.\"{CRI}\".registry], in place of any `mirrors`; then restart containerd",
        hosts.display()
    )
}
