//! `dockless snapshotter setup`: the configuration of containerd and docker.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use dockless_oci::Platform;
use serde_json::{Map, Value, json};
use toml_edit::{Item, Table, value};

use crate::cli::client_files::edit::{EditError, Edits, table, unsupported};
use crate::cli::client_files::setup::{SetupArgs, Subject};
use crate::cli::client_files::{Machine, PlannedFile};
use crate::failure::Failure;

/// The name of the snapshotter in containerd.
const NAME: &str = "dockless";

/// `dockless snapshotter setup`.
#[derive(Args)]
#[command(after_help = "\
The difference is shown first, and --undo puts back what was there:
  containerd  the proxy plugin in /etc/containerd/config.toml
  kubernetes  also makes it the snapshotter of the CRI plugin
  docker      also switches /etc/docker/daemon.json to the containerd image store
              (docker 24 or later); earlier images are hidden until --undo")]
pub(super) struct Setup {
    /// Who uses the snapshotter
    #[arg(long = "for", value_enum, value_name = "CLIENT", default_value = "containerd")]
    client: Client,
    /// The socket of the snapshotter
    #[arg(long, value_name = "PATH", default_value = super::SOCKET)]
    socket: PathBuf,
    #[command(flatten)]
    files: SetupArgs,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Client {
    /// Clients that choose it, such as `nerdctl --snapshotter dockless`
    Containerd,
    /// All pods of this machine
    Kubernetes,
    /// Docker Engine
    Docker,
}

impl Setup {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let next_step = match (self.files.undo, self.client) {
            (true, _) => {
                "Restart containerd, and docker if it used the snapshotter. Then stop the snapshotter."
            }
            (false, Client::Docker) => "Start `dockless snapshotter`, then restart containerd and docker.",
            (false, _) => "Start `dockless snapshotter`, then restart containerd.",
        };
        self.files.on_machine(|machine| {
            let plan = |_: &_| self.plan(machine);
            let subject = Subject { command: "snapshotter", client: "containerd", next_step };
            self.files.run(machine, subject, plan, &mut std::io::stdout())
        })
    }

    fn plan(&self, machine: &Machine<'_>) -> Result<Vec<PlannedFile>, Failure> {
        let socket = self.socket.to_str().filter(|_| self.socket.is_absolute());
        let socket = socket.ok_or_else(|| Failure::usage("`--socket` needs an absolute path"))?;
        let (mut edits, path) =
            (Edits::new(machine), machine.place(Path::new("/etc/containerd/config.toml")));
        edits.toml(&path, |config| with_snapshotter(config, socket, self.client == Client::Kubernetes))?;
        if self.client == Client::Docker {
            let path = machine.place(Path::new("/etc/docker/daemon.json"));
            let text = with_image_store(&edits.text(&path)?).map_err(|why| unsupported(&path, &why))?;
            edits.set(&path, text);
        }
        edits.finish()
    }
}

fn with_snapshotter(config: &mut Table, socket: &str, for_pods: bool) -> Result<(), EditError> {
    if config.is_empty() {
        config["version"] = value(2);
    }
    let version = config.get("version").and_then(Item::as_integer).unwrap_or(1);
    let plugin = table(table(config, "proxy_plugins")?, NAME)?;
    for (key, text) in [("type", "snapshot"), ("address", socket)] {
        plugin[key] = value(text);
    }
    // Version 1 has no transfer service.
    if version > 1 {
        allow_unpacking(table(table(config, "plugins")?, "io.containerd.transfer.v1.local")?)?;
    }
    if for_pods {
        let plugins = table(config, "plugins")?;
        let images = match version {
            1 => table(table(plugins, "cri")?, "containerd")?,
            2 => table(table(plugins, "io.containerd.grpc.v1.cri")?, "containerd")?,
            3 => table(plugins, "io.containerd.cri.v1.images")?,
            other => return Err(EditError::Version(other)),
        };
        images["snapshotter"] = value(NAME);
        // Tells the snapshotter which image a layer belongs to.
        images["disable_snapshot_annotations"] = value(false);
    }
    Ok(())
}

/// The transfer service unpacks during a pull only for the snapshotters in this list, which replaces its default.
fn allow_unpacking(transfer: &mut Table) -> Result<(), EditError> {
    let list = transfer.entry("unpack_config").or_insert(toml_edit::array());
    let list = list
        .as_array_of_tables_mut()
        .ok_or_else(|| EditError::wrong_type("unpack_config", "a list of tables with [[headers]]"))?;
    let has_ours = list.iter().any(|entry| entry.get("snapshotter").and_then(Item::as_str) == Some(NAME));
    let missing = [list.is_empty().then_some("overlayfs"), (!has_ours).then_some(NAME)];
    let platform = format!("linux/{}", Platform::own_architecture());
    list.extend(
        missing
            .into_iter()
            .flatten()
            .map(|name| Table::from_iter([("platform", &*platform), ("snapshotter", name)])),
    );
    Ok(())
}

fn with_image_store(text: &str) -> Result<String, EditError> {
    let old: Map<String, Value> = match text.trim_start_matches('\u{feff}').trim() {
        "" => Map::new(),
        json => serde_json::from_str(json)?,
    };
    let mut new = old.clone();
    new.insert("storage-driver".to_owned(), json!(NAME));
    let features = new
        .entry("features")
        .or_insert_with(|| json!({}))
        .as_object_mut()
        .ok_or_else(|| EditError::wrong_type("features", "an object"))?;
    features.insert("containerd-snapshotter".to_owned(), json!(true));
    Ok(if new == old { text.to_owned() } else { format!("{:#}\n", Value::Object(new)) })
}

#[cfg(test)]
mod tests {
    use toml_edit::DocumentMut;

    use super::*;

    #[test]
    fn each_version_of_the_configuration_gets_its_own_section() {
        for (before, section) in [
            ("", r#"[plugins."io.containerd.grpc.v1.cri".containerd]"#),
            ("# ours\r\nroot = \"/x\"\r\n", "[plugins.cri.containerd]"),
            ("version = 3\n", r#"[plugins."io.containerd.cri.v1.images"]"#),
        ] {
            let mut config: DocumentMut = before.parse().unwrap();
            with_snapshotter(&mut config, "/s", true).unwrap();
            let once = config.to_string();
            assert!(once.contains(&format!("{section}\nsnapshotter = \"dockless\"")), "{once}");
            assert!(
                once.contains("[proxy_plugins.dockless]\ntype = \"snapshot\"\naddress = \"/s\""),
                "{once}"
            );
            with_snapshotter(&mut config, "/s", true).unwrap();
            assert_eq!(config.to_string(), once);
        }
    }

    #[test]
    fn docker_keeps_its_other_settings() {
        let after = with_image_store(r#"{"debug": true, "features": {"buildkit": true}}"#).unwrap();
        let expected = json!({ "debug": true, "storage-driver": NAME, "features": { "buildkit": true, "containerd-snapshotter": true } });
        assert_eq!(serde_json::from_str::<Value>(&after).unwrap(), expected);
        assert!(with_image_store("[]").is_err() && with_image_store(r#"{"features": 1}"#).is_err());
    }
}
