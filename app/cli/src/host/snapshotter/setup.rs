//! `dockless snapshotter setup`: the configuration of containerd and docker.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use dockless_config::failure::Failure;
use dockless_oci::Platform;
use dockless_runtime::decode_text;
use serde_json::{Map, Value, json};
use toml_edit::{Item, Table, value};

use super::containerd::{CONFIG, CRI, Config, IMAGES, NAME, TRANSFER};
use super::images::PodImages;
use crate::block_on;
use crate::host::check::docker::daemon_json;
use crate::host::check::engine::{Engine, Kind};
use crate::host::check::finding::{Confirmation, Finding};
use crate::host::check::node::AskedNode;
use crate::host::check::trials::Trials;
use crate::host::client_files::edit::{EditError, Edits, prepend, table, unsupported};
use crate::host::client_files::record::FileChanges;
use crate::host::client_files::setup::{SetupArgs, Subject};
use crate::host::client_files::{Machine, PlannedFile};
use crate::host::mirror::clients::{DEFAULT_NODE, Node};
use crate::terminal::{consent, output};

/// `dockless snapshotter setup`.
#[derive(Args)]
#[command(after_help = "\
The difference is shown first, containerd checks the new file, and --undo puts back
what was there:
  containerd  the proxy plugin in /etc/containerd/config.toml
  kubernetes  also makes it the snapshotter of the CRI plugin, and removes the images
              that lack layers, so that kubelet pulls them again
  docker      also switches /etc/docker/daemon.json to the containerd image store
              (docker 24 or later); earlier images are hidden until --undo. Its pulls
              are not lazy, because `docker save` would lose their layers

The node must answer. Once the snapshotter runs and containerd has restarted,
`dockless check` pulls a tiny image through both.")]
pub(crate) struct Setup {
    /// Who uses the snapshotter
    #[arg(long = "for", value_enum, value_name = "CLIENT", default_value = "containerd")]
    client: Client,
    /// The socket of the snapshotter
    #[arg(long, value_name = "PATH", default_value = super::SOCKET)]
    socket: PathBuf,
    /// The node of this machine
    #[arg(long, value_name = "URL", default_value = DEFAULT_NODE)]
    node: Option<Node>,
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
    /// For all pods of this machine, without questions.
    pub(crate) fn for_pods(undo: bool) -> Self {
        Self {
            client: Client::Kubernetes,
            socket: super::SOCKET.into(),
            node: None,
            files: SetupArgs::unattended(undo),
        }
    }

    pub(crate) fn run(&self) -> Result<(), Failure> {
        self.files
            .on_machine(|machine| if self.files.undo { self.undo(machine) } else { self.apply(machine) })
    }

    fn apply(&self, machine: &Machine<'_>) -> Result<(), Failure> {
        let node = match &self.node {
            Some(node) if self.files.is_live() => Some(block_on(AskedNode::ask_with_either_scheme(node))?),
            _ => None,
        };
        let before = Config::current(machine)?;
        let files = self.plan(machine, Edits::new(machine), self.client, &before)?;
        let is_for_pods = self.client == Client::Kubernetes;
        let images = PodImages::of(machine, &before).filter(|_| is_for_pods);
        if let Some(images) = images.as_ref().filter(|_| !self.files.dry_run) {
            images.complete_sandbox(&before, NAME)?;
        }
        let next_step = match self.client {
            Client::Docker => "Start `dockless snapshotter`, then restart containerd and docker.",
            _ => "Start `dockless snapshotter`, then restart containerd.",
        };
        let confirm = || match &node {
            Some(node) => block_on(Box::pin(self.confirm(machine, node))),
            None => Ok(Confirmation::default()),
        };
        self.files.run(machine, subject(next_step), |_| Ok(files), confirm, &mut output::out())?;
        if is_for_pods && before.discards_layers() && before.snapshotter() != NAME {
            output::note(
                "containerd has `discard_unpacked_layers`: run this command again after its restart. Until then, pods \
                 cannot start from the images that it has pulled meanwhile, or from a sandbox image without layers.",
            );
        }
        images.map_or(Ok(()), |images| self.remove_unusable(&images, NAME))
    }

    /// Lets the engine pull a probe through the snapshotter.
    async fn confirm(&self, machine: &Machine<'_>, node: &AskedNode) -> Result<Confirmation, Failure> {
        let kind = if self.client == Client::Docker { Kind::Docker } else { Kind::Containerd };
        let finding = match Engine::find(kind, machine).await {
            Ok(engine) => Trials { machine, node, engine: &engine }.snapshotter().await,
            Err(absent) => Some(Finding {
                fix: Some(format!("start `dockless snapshotter`, then {}", kind.name())),
                ..absent
            }),
        };
        Ok(Confirmation::new(Vec::from_iter(finding), crate::host::check::command(&node.address, Some(kind))))
    }

    fn undo(&self, machine: &Machine<'_>) -> Result<(), Failure> {
        let (path, out) = (machine.place(Path::new(CONFIG)), &mut output::out());
        let done =
            subject("Restart containerd, and docker if it used the snapshotter. Then stop the snapshotter.");
        let record = FileChanges::read(machine, &machine.record(done.command, done.client))?;
        let text = machine.text(&path)?.unwrap_or_default();
        let original = record.as_ref().and_then(|record| record.original(&path, &text));
        let after = Config::of(machine, original.unwrap_or(&text))?;
        if after.snapshotter() == NAME && record.is_some() {
            return Err(Failure::failed(format!(
                "`{CONFIG}` was changed after the setup, so pods would keep the snapshotter"
            ))
            .hint(format!("remove the line `snapshotter = \"{NAME}\"` from it, and repeat this command")));
        }
        let images = PodImages::of(machine, &after);
        let was_for_pods = Config::of(machine, &text)?.snapshotter() == NAME;
        let is_in_use = match &images {
            Some(images) => images.may_have_containers()?,
            // Another root is the file system of an image.
            None => was_for_pods && machine.root == Path::new("/"),
        };
        if let Some(images) = images.as_ref().filter(|_| !self.files.dry_run) {
            images.complete_sandbox(&after, after.snapshotter())?;
        }
        let unconfirmed = || Ok(Confirmation::default());
        match (original, &images) {
            // containerd cannot remove a container whose snapshotter it does not know.
            (Some(original), _) if is_in_use => {
                let (mut edits, mut writing) = (Edits::new(machine), self.files.clone());
                edits.set(&path, original.to_owned());
                writing.undo = false;
                let plan = |_: &_| self.plan(machine, edits, Client::Containerd, &after);
                writing.run(machine, subject("Restart containerd."), plan, unconfirmed, out)?;
            }
            // Only the images are left from an earlier undo.
            (_, Some(images)) if record.is_none() && !images.unusable(after.snapshotter())?.is_empty() => {}
            _ => self.files.run(machine, done, |_| Ok(Vec::new()), unconfirmed, out)?,
        }
        if was_for_pods {
            output::note(
                "Repeat `--undo` after the restart: it removes the lazy images, from which pods cannot start any more.",
            );
        }
        if is_in_use {
            output::note(
                "Containers may still use the snapshotter, so only new ones do without it. Keep it running, and repeat \
                 `--undo` when their pods are gone.",
            );
        }
        images.map_or(Ok(()), |images| self.remove_unusable(&images, after.snapshotter()))
    }

    /// Whether pods have another snapshotter, and no container is left that containerd needs this one for.
    pub(crate) fn is_unused(&self) -> Result<bool, Failure> {
        let mut is_unused = false;
        self.files.on_machine(|machine| {
            let config = Config::current(machine)?;
            let images = PodImages::of(machine, &config).filter(|_| config.snapshotter() != NAME);
            is_unused = images.map_or(Ok(true), |images| images.may_have_containers()).map(|may| !may)?;
            Ok(())
        })?;
        Ok(is_unused)
    }

    /// Removes the images from which the configured snapshotter cannot start pods.
    pub(crate) fn remove_unusable_images(&self) -> Result<(), Failure> {
        self.files.on_machine(|machine| {
            let config = Config::current(machine)?;
            let images =
                PodImages::of(machine, &config).ok_or_else(|| Failure::failed("containerd does not run"))?;
            images.complete_sandbox(&config, config.snapshotter())?;
            self.remove_unusable(&images, config.snapshotter())
        })
    }

    fn remove_unusable(&self, images: &PodImages, snapshotter: &str) -> Result<(), Failure> {
        let unusable = images.unusable(snapshotter)?;
        if unusable.is_empty() {
            return Ok(());
        }
        output::note(&format!(
            "containerd lacks the layers of these images, so pods cannot start from them with {snapshotter} until they \
             are removed and pulled again:"
        ));
        unusable.iter().for_each(|image| output::note(&format!("- {image}")));
        if self.files.dry_run {
            return Ok(());
        }
        consent("Remove them? Running containers are not affected.", self.files.yes, "`--yes`").map_err(
            |_| Failure::failed("the images were not removed").hint("remove them with `crictl rmi`"),
        )?;
        images.remove(&unusable)
    }

    /// The files for a client. `before` is the configuration without them.
    fn plan(
        &self,
        machine: &Machine<'_>,
        mut edits: Edits<'_>,
        client: Client,
        before: &Config,
    ) -> Result<Vec<PlannedFile>, Failure> {
        let socket = self.socket.to_str().filter(|_| self.socket.is_absolute());
        let socket = socket.ok_or_else(|| Failure::usage("`--socket` needs an absolute path"))?;
        let (path, for_pods) = (machine.place(Path::new(CONFIG)), client == Client::Kubernetes);
        edits
            .toml(&path, |config| with_snapshotter(config, socket, for_pods, before.is_of_containerd_2()))?;
        self.check(&Config::of(machine, &edits.text(&path)?)?, before, for_pods)?;
        if client == Client::Docker {
            let path = if machine.shared { daemon_json(machine) } else { "/etc/docker/daemon.json".into() };
            let text = with_image_store(&edits.text(&path)?).map_err(|why| unsupported(&path, &why))?;
            edits.set(&path, text);
        }
        edits.finish()
    }

    /// Refuses a new file that containerd rejects, or that has no effect.
    fn check(&self, new: &Config, before: &Config, for_pods: bool) -> Result<(), Failure> {
        let problem = match &new.unchecked {
            Some(why) if before.unchecked.is_some() => {
                output::note(&format!("The new configuration was not checked: {why}"));
                return Ok(());
            }
            Some(why) => why.clone(),
            None if new.plugin_socket() != Some(&self.socket) => {
                format!("it has another proxy plugin {NAME}")
            }
            None if new.is_of_containerd_2() && !new.unpacks_for_snapshotter() => {
                format!("its transfer service would not unpack images for {NAME}")
            }
            None if for_pods && new.snapshotter() != NAME => {
                format!("pods would still use {}", new.snapshotter())
            }
            None if for_pods && !new.names_images() => {
                "`disable_snapshot_annotations` would stay on".to_owned()
            }
            None => return Ok(()),
        };
        Err(Failure::failed(format!("containerd does not take the changes of `{CONFIG}`: {problem}"))
            .hint("a file in `imports` may replace the section: move its settings into the main file"))
    }
}

fn subject(next_step: &'static str) -> Subject {
    Subject { command: "snapshotter", client: "containerd", next_step }
}

fn with_snapshotter(
    config: &mut Table,
    socket: &str,
    for_pods: bool,
    is_containerd_2: bool,
) -> Result<(), EditError> {
    if config.is_empty() {
        config["version"] = value(2);
    }
    let version = config.get("version").and_then(Item::as_integer).unwrap_or(1);
    let plugin = table(table(config, "proxy_plugins")?, NAME)?;
    for (key, text) in [("type", "snapshot"), ("address", socket)] {
        plugin[key] = value(text);
    }
    // Otherwise containerd copies the image for each user namespace.
    if is_containerd_2 {
        prepend(plugin, "capabilities", "remap-ids")?;
    }
    // Only containerd 2 takes the settings of the transfer service from a file of version 1.
    if version > 1 || is_containerd_2 {
        allow_unpacking(table(table(config, "plugins")?, TRANSFER)?)?;
    }
    if for_pods {
        let plugins = table(config, "plugins")?;
        let images = match version {
            1 => table(table(plugins, "cri")?, "containerd")?,
            2 => table(table(plugins, CRI)?, "containerd")?,
            3 | 4 => table(plugins, IMAGES)?,
            other => return Err(EditError::Version(other)),
        };
        images["snapshotter"] = value(NAME);
        // Tells the snapshotter which image a layer belongs to.
        images["disable_snapshot_annotations"] = value(false);
        // containerd 2 migrates these settings only if runtimes are named beside them. This one is its default.
        if version <= 2 && !images.contains_key("runtimes") {
            table(table(images, "runtimes")?, "runc")?["runtime_type"] = value("io.containerd.runc.v2");
        }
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
    // `text` is the file byte for byte, so that it can be restored.
    let old: Map<String, Value> = match decode_text(text.as_bytes()).map_err(|_| EditError::Encoding)?.trim()
    {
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
            ("version = 4\n", r#"[plugins."io.containerd.cri.v1.images"]"#),
            ("version = 3\n", r#"[plugins."io.containerd.cri.v1.images"]"#),
        ] {
            let mut config: DocumentMut = before.parse().unwrap();
            with_snapshotter(&mut config, "/s", true, true).unwrap();
            let once = config.to_string();
            assert!(once.contains(&format!("{section}\nsnapshotter = \"dockless\"")), "{once}");
            assert!(
                once.contains("[proxy_plugins.dockless]\ntype = \"snapshot\"\naddress = \"/s\""),
                "{once}"
            );
            with_snapshotter(&mut config, "/s", true, true).unwrap();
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
