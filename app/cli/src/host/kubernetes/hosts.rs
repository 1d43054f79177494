//! The `hosts.toml` files with which containerd pulls through the agent of a release.

use std::path::{Path, PathBuf};

use clap::Args;
use dockless_config::agent::HostsDirectory;
use dockless_config::failure::Failure;

use super::release::Release;
use crate::host::client_files::edit::Edits;
use crate::host::client_files::record::FileChanges;
use crate::host::client_files::{Change, Machine};
use crate::host::mirror::clients::{Node, Registry};
use crate::host::mirror::containerd;

/// Begins the first line of each file. The release follows.
const SIGNATURE: &str = "# Kept by the Dockless release ";

#[derive(Args, Clone)]
pub(super) struct Hosts {
    /// containerd's `config_path`; its files stay as they are without this
    #[arg(long, value_name = "DIR")]
    config_path: Option<PathBuf>,
    /// The agent, as containerd reaches it
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:5000")]
    node: Node,
    /// A name of the cluster in images; may be given several times
    #[arg(long = "name", value_name = "HOST")]
    names: Vec<Registry>,
    /// Where containerd pulls these while the agent is down
    #[arg(long, value_name = "URL")]
    pub(super) fallback: Option<Node>,
    /// A registry that the agent mirrors; may be given several times
    #[arg(long = "mirror", value_name = "HOST")]
    mirrors: Vec<Registry>,
}

impl Hosts {
    pub(super) fn directory(&self, root: &Path) -> Option<HostsDirectory> {
        Some(HostsDirectory {
            root: root.to_owned(),
            path: self.config_path.clone()?,
            own_url: self.node.url(),
        })
    }

    /// Takes over the record that earlier charts kept beside the agent's data directory.
    pub(super) fn adopt_record(
        &self,
        machine: &Machine<'_>,
        release: &Release,
        data: &Path,
    ) -> Result<(), Failure> {
        let (earlier, own) = (data.with_file_name("mirror").join("containerd.json"), release.record(machine));
        let (Some(config_path), Some(record)) = (&self.config_path, FileChanges::read(machine, &earlier)?)
        else {
            return Ok(());
        };
        if !machine.exists(&own) {
            record
                .moved(&machine.configuration(containerd::CERTIFICATES), &machine.place(config_path))
                .save(machine, &own)?;
        }
        // An error leaves a file that nothing reads.
        let _ =
            machine.disk.remove(&earlier).and_then(|()| machine.disk.remove(&data.with_file_name("mirror")));
        Ok(())
    }

    /// Writes the files that are missing or wrong, and restores those of other registries. `fallback` has an IP address.
    /// One file that cannot be written does not keep the others from being.
    pub(super) fn repair(
        &self,
        machine: &Machine<'_>,
        release: &Release,
        fallback: Option<&Node>,
    ) -> Result<(), Failure> {
        let Some(all) = self.config_path.as_ref().map(|path| machine.place(path)) else { return Ok(()) };
        let names = self.names.iter().map(|name| (name, fallback));
        let registries: Vec<_> = names.chain(self.mirrors.iter().map(|name| (name, None))).collect();
        let wanted: Vec<_> =
            registries.iter().map(|(name, _)| containerd::file(machine, &all, name)).collect();
        let own = release.record(machine);
        // Files in an earlier `config_path` are not mounted here. They wait for the uninstall.
        let is_outdated = |path: &Path| path.starts_with(&all) && !wanted.iter().any(|one| one == path);
        let mut repaired =
            FileChanges::read(machine, &own)?.unwrap_or_default().undo_some(machine, &own, is_outdated);
        for (registry, fallback) in registries {
            repaired = repaired.and(self.repair_file(machine, release, &all, registry, fallback));
        }
        repaired
    }

    fn repair_file(
        &self,
        machine: &Machine<'_>,
        release: &Release,
        all: &Path,
        registry: &Registry,
        fallback: Option<&Node>,
    ) -> Result<(), Failure> {
        let (path, own) = (containerd::file(machine, all, registry), release.record(machine));
        let (text, signature) = (machine.text(&path)?.unwrap_or_default(), format!("{SIGNATURE}{release}\n"));
        if let Some(other) = text
            .lines()
            .find_map(|line| line.strip_prefix(SIGNATURE))
            .filter(|other| *other != release.to_string())
        {
            return Err(Failure::failed(format!(
                "`{}` belongs to the release {other}",
                machine.as_seen(&path)
            )));
        }
        let (record, mut edits) =
            (FileChanges::read(machine, &own)?.unwrap_or_default(), Edits::new(machine));
        containerd::add(&mut edits, all, (&self.node, fallback), registry, &record)?;
        let edited = edits.text(&path)?;
        // A file that leads to the agent already stays that of its author.
        if edited == text && record.original(&path, &text).is_none() {
            return Ok(());
        }
        edits.set(&path, format!("{signature}{}", edited.replace(&signature, "")));
        match edits.finish()?.pop().filter(|file| file.change != Change::Keep) {
            Some(file) => {
                tracing::info!(
                    path = machine.as_seen(&path),
                    "configuring containerd to pull through this agent"
                );
                record.write(machine, &own, &[(&file.path, &file.content)])
            }
            None => Ok(()),
        }
    }
}
