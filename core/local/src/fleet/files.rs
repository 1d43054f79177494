//! The reports on the disk: one file for each machine, so that a change writes little.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use dockless_runtime::{Disk, Runtime, StateFile};

use super::report::{MachineId, REPORT_BYTES_MAX};
use super::table::{Record, Table, Unsaved};
use crate::error::Error;

const DIRECTORY: &str = "machines";

/// The file of a guest also lists its repositories.
const FILE_BYTES_MAX: usize = 4 * REPORT_BYTES_MAX;

pub(super) struct ReportFiles {
    runtime: Runtime,
    /// `None` for a registry in memory.
    directory: Option<PathBuf>,
}

impl ReportFiles {
    pub(super) fn new(runtime: Runtime, data: Option<&Path>) -> Self {
        Self { runtime, directory: data.map(|data| data.join(DIRECTORY)) }
    }

    /// Fails if any file cannot be read, because its images may run.
    pub(super) async fn read(&self) -> Result<Table, Error> {
        let Some(directory) = self.directory.clone() else { return Ok(Table::default()) };
        let disk = self.runtime.disk.clone();
        let read = self.runtime.blocking("read the reports of containers", move || read(&*disk, &directory));
        read.await?.map_err(|error| {
            Error::Unavailable(format!(
                "it is unknown which images run, so none is deleted ({error}): remove that file; its machine and the \
                 other members send the report again"
            ))
        })
    }

    pub(super) async fn write(&self, unsaved: Vec<Unsaved>) -> Result<(), Error> {
        let Some(directory) = self.directory.clone() else { return Ok(()) };
        let disk = self.runtime.disk.clone();
        let write = move || {
            unsaved.iter().try_for_each(|(MachineId(id), reported)| {
                let file = file(directory.join(format!("{id:016x}.json")));
                match reported {
                    Some(reported) => file.save(&*disk, &Record::from(reported)),
                    None => file.remove(&*disk),
                }
            })
        };
        let written = self.runtime.blocking("write the reports of containers", write).await?;
        written.map_err(|error| Error::Unavailable(format!("cannot store a report of containers: {error}")))
    }
}

fn file(path: PathBuf) -> StateFile<Record> {
    StateFile::json(path, FILE_BYTES_MAX).creating_directory()
}

fn read(disk: &dyn Disk, directory: &Path) -> io::Result<Table> {
    let mut table = Table::default();
    let entries = match disk.list(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(table),
        entries => entries?,
    };
    for path in entries.into_iter().map(|entry| directory.join(entry.name)) {
        // An interrupted write leaves a file with another ending.
        if path.extension().is_some_and(|ending| ending == "json")
            && let Some(record) = file(path).load(disk)?
        {
            table.load(record);
        }
    }
    Ok(table)
}
