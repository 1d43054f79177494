//! Backs up the whole registry and restores it as a single node, with the steps of the commands. Each is interrupted
//! once, and repeated.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_backup::backup::{Copied, Origin, RunningNode, destination};
use dockless_backup::restored::Unfinished;
use dockless_node::restore::{RestoreOptions, copy_backup};
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::disk::remove_tree;
use dockless_runtime::simulation::SimDisk;
use dockless_runtime::{Disk, Runtime};
use dockless_store::DataDirectory;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::Checked;
use crate::host::{BACKUP, Caller, DATA, Host};
use crate::network::Wires;

/// As many snapshots as the command takes while blobs disappear.
const ROUNDS_MAX: usize = 4;

/// The time between a snapshot and the copy of its blobs, in which these can be deleted.
const COPIED_AFTER: Duration = Duration::from_millis(100);

/// The seed with which a power cut loses nothing.
const KEEP_ALL_WRITES: u64 = 1;

/// The blobs that a backup asks the node for. A copy cannot wait in simulated time, so they are fetched between two.
#[derive(Clone, Default)]
struct AskedBlobs(Arc<Mutex<BTreeMap<BlobName, Option<Bytes>>>>);

type BlobName = (RepositoryName, Digest);

impl RunningNode for AskedBlobs {
    fn send_blob(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        take: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<Result<(), String>> {
        let bytes = self.0.lock().entry((repository.clone(), digest.clone())).or_default().clone();
        match bytes {
            Some(bytes) => take(&bytes).map(Ok),
            None => Ok(Err("the node has not sent it".to_owned())),
        }
    }
}

impl AskedBlobs {
    async fn fetch_from(&self, host: &Host) {
        let asked = Vec::from_iter(self.0.lock().keys().cloned());
        for (repository, digest) in asked {
            let target = format!("/v2/{repository}/blobs/{digest}");
            let response = host
                .send(&Caller::Owner, "GET", &target, &[("dockless-unverified", "true")], Bytes::new())
                .await;
            if response.status == 200 {
                self.0.lock().insert((repository, digest), Some(response.body));
            }
        }
    }
}

/// A copy of a member's disk with a complete backup.
pub(crate) struct Backup(Arc<SimDisk>);

impl Backup {
    /// Fails where the command would. `cut_after` is the number of disk operations after which it is killed once.
    pub(crate) async fn take(world: &Runtime, host: &Host, cut_after: u64) -> Checked<Self> {
        let mut failure = String::new();
        for _ in 0..ROUNDS_MAX {
            let begun = host.must("POST", "backup?swarm=true", json!({})).await?;
            if begun["swarm"]["left_out"] != json!([]) {
                return Err(format!("a backup is incomplete: {}", begun["swarm"]));
            }
            world.clock.sleep(COPIED_AFTER).await;
            if !host.is_up() {
                return Err("a backup has lost its node".to_owned());
            }
            let disk = host.disk.borrow().fork();
            let asked = AskedBlobs::default();
            copy_state(&disk, &begun, &asked)?;
            asked.fetch_from(host).await;
            disk.fail_from(disk.operations() + cut_after);
            let _interrupted = copy_state(&disk, &begun, &asked);
            disk.kill();
            match copy_state(&disk, &begun, &asked)?.left_out.first() {
                None => return Ok(Self(disk)),
                Some(first) => failure = format!("a backup leaves out {}: {}", first.item, first.error),
            }
        }
        Err(failure)
    }

    /// Restores it on a new machine, which loses its power after `cut_after` disk operations, and starts the node.
    pub(crate) async fn restore(self, world: &Runtime, cut_after: u64) -> Checked<Host> {
        let (disk, data) = (self.0, Path::new(DATA));
        // What the command has confirmed must outlast a power cut.
        disk.crash(cut_after);
        remove_tree(&*disk, data).unwrap();
        disk.crash(KEEP_ALL_WRITES);

        disk.fail_from(disk.operations() + cut_after);
        let _interrupted = restore_state(&disk);
        disk.crash(cut_after);
        // A directory in which a node would start with a ledger must be complete, so it is not restored again.
        if Unfinished::refuse(&*disk, data).is_err() || disk.stat(&data.join("ledger")).is_err() {
            restore_state(&disk).map_err(|error| format!("a restore cannot be finished: {error}"))?;
        }
        let host = Host::new(world, &Wires::new(world.clock.clone(), cut_after, 1), 101, cut_after);
        host.replace_disk(disk);
        host.start().await?;
        Ok(host)
    }
}

fn copy_state(disk: &Arc<SimDisk>, begun: &Value, asked: &AskedBlobs) -> Checked<Copied> {
    let failed = |error: &dyn std::fmt::Display| format!("a backup fails: {error}");
    let disk: Arc<dyn Disk> = disk.clone();
    let (directory, backup) = (Path::new(begun["directory"].as_str().unwrap()), Path::new(BACKUP));
    let mut origin = Origin::new(&*disk, Path::new(DATA), directory, begun["snapshot"].as_u64().unwrap())
        .map_err(|error| failed(&error))?;
    origin.node = Some(Box::new(asked.clone()));
    let to = destination::open(&*disk, backup, &origin).map_err(|error| failed(&error))?;
    let blobs = origin.blobs(&*disk, backup).map_err(|error| failed(&error))?;
    origin.back_up(&disk, &blobs, &to, false, drop).map_err(|error| failed(&error))
}

fn restore_state(disk: &Arc<SimDisk>) -> Checked {
    let disk: Arc<dyn Disk> = disk.clone();
    let origin = Origin::of_backup(&*disk, Path::new(BACKUP), false).map_err(|error| error.to_string())?;
    let to = DataDirectory::open(&*disk, Path::new(DATA)).map_err(|error| error.to_string())?;
    let options = RestoreOptions { outside_swarm: true, live: false };
    let copied = copy_backup(&disk, &origin, &to, options, |_| drop).map_err(|failure| failure.message)?;
    if let Some(first) = copied.left_out.first() {
        return Err(format!("it leaves out {}: {}", first.item, first.error));
    }
    Unfinished::finish(&*disk, &to).map_err(|error| error.to_string())
}
