//! The node's part in a backup. The caller has access to the data directory, and copies the files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_registry::{BACKUP_JOB, Elsewhere, FrozenVolumes, VolumeOfMember};
use dockless_rest::bin::PurgedContent;
use dockless_rest::operations as op;
use dockless_rest::storage::{
    BackupOfSwarm, BackupSnapshot, BackupTime, BackupVolumes, MemberVolume, MissingBlobs,
};
use dockless_runtime::disk::remove_tree;
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{DiskFile, Job, OpenMode, Runtime};
use http::Response;

use super::{Node, json, read, repository};

/// The most items that a response names as left out. An absent member can make that a million.
const LEFT_OUT_MAX: usize = 2_000;

/// In the folder of the snapshots. It is locked while one is written.
const LOCK_FILE: &str = "lock";

/// How often a request tries that lock.
const LOCK_EVERY: Duration = Duration::from_millis(50);

/// A caller removes its snapshot as soon as it has opened it. One that was begun this long ago has lost its caller.
const ABANDONED_AFTER_MS: u64 = 6 * 3600 * 1000;

/// `POST backup?swarm=`: writes a snapshot of all names.
pub(super) async fn begin(node: &Node<'_>, call: &Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let stored = node.registry.stored();
    let job = node.runtime.job(BACKUP_JOB);
    let is_for_registry = call.query.get("swarm") == Some("true");
    let FrozenVolumes { directory: frozen, left_out, lock: _lock } = match node.registry.volumes() {
        Some(volumes) => volumes.freeze_all().await?,
        None => FrozenVolumes::default(),
    };
    let (view, mut elsewhere) = if is_for_registry && !node.facts.is_agent {
        node.registry.contents().gather_registry(&job).await?
    } else {
        (stored.view()?, Elsewhere::default())
    };
    if node.facts.is_agent {
        let why = "this node is an agent or a guest, and has only a cache of it: run the command on a member";
        elsewhere.left_out.push(("the registry".to_owned(), why.to_owned()));
    }
    elsewhere.left_out.truncate(LEFT_OUT_MAX);
    let described =
        |VolumeOfMember { member, label, name }| MemberVolume { member: member.to_string(), label, name };
    let swarm = BackupOfSwarm {
        left_out: elsewhere.left_out,
        volumes: Some(elsewhere.volumes.into_iter().map(described).collect()),
    };
    let (directory, _turn) = own_directory(node.runtime, &node.facts.data.join("backup"), &job).await?;
    let (snapshot, missing) = stored.write_snapshot(directory.clone(), (view, elsewhere.blobs), &job).await?;
    let missing = missing.map(|missing| MissingBlobs { count: missing.count, digests: missing.digests });
    let volumes = frozen.map(|directory| BackupVolumes { directory, left_out });
    json::<op::BeginBackup>(&BackupSnapshot {
        directory,
        snapshot,
        has_bucket: stored.has_bucket(),
        missing,
        volumes,
        swarm: is_for_registry.then_some(swarm),
    })
}

/// Waits until no other snapshot is being written. Returns a directory that no other backup uses, and the lock.
async fn own_directory(
    runtime: &Runtime,
    folder: &Path,
    job: &Job,
) -> Result<(PathBuf, Arc<dyn DiskFile>), ApiError> {
    loop {
        let (disk, place, now_ms) = (runtime.disk.clone(), folder.to_owned(), runtime.clock.unix_ms());
        let lock_and_clean = move || -> io::Result<_> {
            disk.create_dir_all(&place)?;
            let lock = disk.open(&place.join(LOCK_FILE), OpenMode::ReadWriteOrCreate)?;
            if !lock.try_lock()? {
                return Ok(None);
            }
            for entry in disk.list(&place)?.into_iter().filter(|entry| entry.name != LOCK_FILE) {
                let begun_ms = entry.name.to_str().and_then(|name| name.split_once('-')?.0.parse().ok());
                if begun_ms.is_none_or(|begun_ms| now_ms.abs_diff(begun_ms) > ABANDONED_AFTER_MS) {
                    remove_tree(&*disk, &place.join(entry.name))?;
                }
            }
            Ok(Some(lock))
        };
        let locked = runtime.blocking("prepare a snapshot", lock_and_clean).await.map_err(io::Error::other);
        let unusable = |error| ApiError::internal(&format!("cannot use `{}`: {error}", folder.display()));
        if let Some(lock) = locked.and_then(|locked| locked).map_err(unusable)? {
            return Ok((folder.join(format!("{now_ms}-{}", hex_id(&*runtime.entropy, 8))), lock));
        }
        job.advance(0);
        runtime.clock.sleep(LOCK_EVERY).await;
    }
}

/// `POST backup/end`
pub(super) async fn note_end(call: &mut Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let request = read::<op::NoteBackup>(call).await?;
    let stored = call.registry.stored();
    stored.note_backup(!request.forget_schedule).await?;
    json::<op::NoteBackup>(&BackupTime { last_backup_ms: stored.backup_times()?.last_ms })
}

/// `GET bin/purged?repository=&after=`
pub(super) fn purged_content(call: &Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let name = repository(call.query.get("repository").unwrap_or_default())?;
    let (digests, next) = call.registry.bin().purged_content(&name, call.query.get("after"))?;
    json::<op::ListPurged>(&PurgedContent { digests, next })
}
