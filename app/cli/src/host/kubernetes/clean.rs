//! `dockless kubernetes clean`: undoes what the agent of a release has written on a machine.

use std::path::{Path, PathBuf};

use clap::Args;
use dockless_config::failure::Failure;
use dockless_node::agent;
use dockless_runtime::Runtime;
use dockless_runtime::disk::{remove_tree, write_file_durable};
use dockless_store::{DataDirectory, DataDirectoryError};

use super::release::{OWNER, Owner, Release};
use super::{CHECK_EVERY, WAIT_MAX, services};
use crate::host::client_files::record::FileChanges;
use crate::host::client_files::{Machine, refused};
use crate::terminal::output;

/// The file in a data directory whose release has ended, and from which containers may still read lazy images.
const ABANDONED: &str = "abandoned";

/// Where the pods of the chart see the machine. Their records have paths below it.
const ROOT_IN_PODS: &str = "/host";

#[derive(Args)]
pub(super) struct Clean {
    /// Where the machine's root directory is mounted
    #[arg(long, value_name = "DIR")]
    root: PathBuf,
    /// The data directory of an agent without a release
    #[arg(long, value_name = "DIR", required_unless_present = "release", conflicts_with = "release")]
    data: Option<PathBuf>,
    #[command(flatten)]
    owner: Owner,
}

impl Clean {
    pub(super) async fn run(&self, runtime: &Runtime) -> Result<(), Failure> {
        let machine = Machine { disk: &*runtime.disk, root: &self.root, shared: true, user: None };
        if let Some(data) = &self.data {
            undo(&machine, &machine.record("mirror", "containerd"))?;
            let locked = lock(runtime, &machine, data).await?;
            return if locked.is_some() { delete(&machine, data) } else { Ok(()) };
        }
        let Some(release) =
            self.owner.release.as_ref().filter(|release| machine.exists(&release.directory(&machine)))
        else {
            return output::line("this release has changed nothing here");
        };
        if self.owner.is_due(runtime).await? {
            clean_up_after(runtime, &machine, release).await
        } else {
            Ok(())
        }
    }
}

async fn clean_up_after(runtime: &Runtime, machine: &Machine<'_>, release: &Release) -> Result<(), Failure> {
    // A running agent would write the files again.
    let mut locked = Vec::new();
    for path in release.data_directories(machine)? {
        locked.extend(lock(runtime, machine, &machine.place(&path)).await?.map(|lock| (path, lock)));
    }
    undo(machine, &release.record(machine))?;
    for (path, _lock) in locked {
        let data = machine.place(&path);
        if services::data_directory(machine)?.as_ref() == Some(&path) {
            let marked = write_file_durable(machine.disk, &data.join(ABANDONED), b"", false);
            marked
                .and_then(|()| machine.disk.remove(&data.join(OWNER)))
                .map_err(|error| refused("change", &data, &error))?;
            output::line(&format!("{} stays until no container uses the snapshotter", path.display()))?;
        } else {
            delete_with_parent(machine, &data)?;
        }
    }
    delete_with_parent(machine, &release.directory(machine))
}

/// Deletes a data directory that [`Clean`] has left for the snapshotter, unless an agent has used it since.
pub(super) fn delete_if_abandoned(machine: &Machine<'_>, data: &Path) -> Result<(), Failure> {
    if !machine.exists(&data.join(ABANDONED)) || machine.exists(&data.join(OWNER)) {
        return Ok(());
    }
    DataDirectory::open(machine.disk, data).map_or(Ok(()), |_locked| delete_with_parent(machine, data))
}

fn undo(machine: &Machine<'_>, place: &Path) -> Result<(), Failure> {
    let Some(mut record) = FileChanges::read(machine, place)? else { return Ok(()) };
    if record.paths().any(|path| path.starts_with(ROOT_IN_PODS)) {
        record = record.moved(Path::new(ROOT_IN_PODS), machine.root);
    }
    for (path, removal) in record.removals(machine)? {
        output::text(&removal.line(&path))?;
    }
    record.undo(machine, place)
}

/// Waits until the agent has stopped. `None` for another directory, which may have the only copy of an image.
async fn lock(
    runtime: &Runtime,
    machine: &Machine<'_>,
    data: &Path,
) -> Result<Option<DataDirectory>, Failure> {
    if ![agent::FILE, OWNER].iter().any(|file| machine.exists(&data.join(file))) {
        return output::line(&format!("{} is not the data directory of an agent", data.display()))
            .map(|()| None);
    }
    let until = runtime.clock.monotonic() + WAIT_MAX;
    loop {
        match DataDirectory::open(machine.disk, data) {
            Err(DataDirectoryError::Locked { .. }) if runtime.clock.monotonic() < until => {
                runtime.clock.sleep(CHECK_EVERY).await;
            }
            opened => return opened.map(Some).map_err(|error| Failure::failed(error.to_string())),
        }
    }
}

fn delete(machine: &Machine<'_>, directory: &Path) -> Result<(), Failure> {
    remove_tree(machine.disk, directory).map_err(|error| refused("remove", directory, &error))?;
    output::line(&format!("- {}", directory.display()))
}

/// Also removes the directory above if that is empty then. kubelet has created it.
fn delete_with_parent(machine: &Machine<'_>, directory: &Path) -> Result<(), Failure> {
    delete(machine, directory)?;
    let _not_empty = directory.parent().map(|parent| machine.disk.remove(parent));
    Ok(())
}
