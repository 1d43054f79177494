//! Keeps the files of `mirror setup` in step with `dockless trust`.
//!
//! docker, containerd and BuildKit need the path of a mirror's authority in these files, and fail every pull if it is missing
//! on the disk.

use std::path::{Path, PathBuf};

use dockless_config::failure::Failure;
use toml_edit::{Item, Table};

use super::clients::Client;
use super::{buildkit, containerd, docker};
use crate::host::client_files::edit::{Edits, strings};
use crate::host::client_files::record::FileChanges;
use crate::host::client_files::{Change, Machine, PlannedFile};

/// The files of `mirror setup` that name authorities.
pub(crate) struct MirrorFiles(Vec<(Client, PathBuf, FileChanges)>);

impl MirrorFiles {
    pub(crate) fn read(machine: &Machine<'_>) -> Result<Self, Failure> {
        let mut records = Vec::new();
        for client in [Client::Docker, Client::Containerd, Client::Buildkit] {
            let place = machine.record("mirror", client.name());
            records.extend(FileChanges::read(machine, &place)?.map(|record| (client, place, record)));
        }
        Ok(Self(records))
    }

    /// Whether `mirror setup` wrote a file.
    pub(crate) fn contains(&self, path: &Path) -> bool {
        self.0.iter().any(|(.., record)| record.paths().any(|written| written == path))
    }

    /// The changes that are needed when the files `added` are written and the files `removed` are deleted.
    pub(crate) fn plan(
        &self,
        machine: &Machine<'_>,
        added: &[&Path],
        removed: &[&Path],
    ) -> Result<Vec<PlannedFile>, Failure> {
        let mut edits = Edits::new(machine);
        for (client, _, record) in &self.0 {
            let is_buildkit = *client == Client::Buildkit;
            let directory = match client {
                Client::Containerd => containerd::hosts_in_use(machine),
                _ => machine.configuration(docker::CERTIFICATES),
            };
            let authorities = added.iter().filter_map(|path| {
                let host = path.strip_prefix(&directory).ok()?.to_str()?.strip_suffix("/ca.crt")?;
                Some((host, machine.as_seen(path)))
            });
            let names_hosts = |path: &&Path| is_buildkit || path.ends_with("hosts.toml");
            for path in record.paths().filter(names_hosts).filter(|path| machine.exists(path)) {
                edits.toml(path, |root| {
                    removed.iter().for_each(|authority| forget(root, &machine.as_seen(authority)));
                    authorities.clone().try_for_each(|(host, authority)| match is_buildkit {
                        true => buildkit::trust(root, host, &authority),
                        false => containerd::trust(root, path, host, &authority),
                    })
                })?;
            }
        }
        Ok(edits.finish()?.into_iter().filter(|file| file.change != Change::Keep).collect())
    }

    /// Writes those of `files` that belong to `mirror setup`, so that its `--undo` still works.
    pub(crate) fn write(self, machine: &Machine<'_>, files: &[PlannedFile]) -> Result<(), Failure> {
        for (_, place, record) in self.0 {
            let own = files.iter().filter(|file| record.paths().any(|path| path == file.path));
            let own: Vec<_> = own.map(|file| (&*file.path, &*file.content)).collect();
            if !own.is_empty() {
                record.write(machine, &place, &own)?;
            }
        }
        Ok(())
    }
}

/// Removes an authority from every `ca` of a file.
fn forget(table: &mut Table, authority: &str) {
    if strings(table.get("ca")) == [authority] {
        table.remove("ca");
    } else if let Some(list) = table.get_mut("ca").and_then(Item::as_array_mut) {
        list.retain(|path| path.as_str() != Some(authority));
    }
    table.iter_mut().filter_map(|(_, item)| item.as_table_mut()).for_each(|inner| forget(inner, authority));
}
