//! The node's part in a backup. The caller has access to the data directory, and copies the files.

use std::path::Path;

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_registry::{BACKUP_JOB, Elsewhere, Error, FrozenVolumes};
use dockless_rest::operations as op;
use dockless_rest::storage::{BackupOfSwarm, BackupSnapshot, BackupTime, BackupVolumes, MissingBlobs};
use dockless_runtime::disk::{create_dir_durable, write_file_durable};
use http::Response;

use super::{Node, json, read};

/// The file beside the snapshot that lists the blobs of other members.
const ELSEWHERE_FILE: &str = "elsewhere.json";

/// `POST backup?swarm=`: writes a snapshot of all names.
pub(super) async fn begin(node: &Node<'_>, call: &Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let (directory, stored) = (node.facts.data.join("backup"), node.registry.stored());
    let job = node.runtime.job(BACKUP_JOB);
    let is_for_swarm = call.query.get("swarm") == Some("true");
    let is_member = stored.view()?.member().map_err(Error::from)?.is_some() && !node.facts.is_agent;
    let mut gathered = None;
    if is_for_swarm && is_member {
        gathered = Some(node.registry.contents().gather_swarm(&job).await?);
    }
    let FrozenVolumes { directory: frozen, left_out, lock: _lock } = match node.registry.volumes() {
        Some(volumes) => volumes.freeze_all().await?,
        None => FrozenVolumes::default(),
    };
    let (view, elsewhere) = match gathered {
        Some(gathered) => gathered,
        None => (stored.view()?, Elsewhere::default()),
    };
    let swarm = if is_for_swarm { Some(write_list(node, &directory, &elsewhere).await?) } else { None };
    let (snapshot, missing) = stored.write_snapshot(directory.clone(), (view, elsewhere.blobs), &job).await?;
    let missing = missing.map(|missing| MissingBlobs { count: missing.count, digests: missing.digests });
    let volumes = frozen.map(|directory| BackupVolumes { directory, left_out });
    json::<op::BeginBackup>(&BackupSnapshot {
        directory,
        snapshot,
        has_bucket: stored.has_bucket(),
        missing,
        volumes,
        swarm,
    })
}

/// The list may be too long for a response.
async fn write_list(
    node: &Node<'_>,
    directory: &Path,
    elsewhere: &Elsewhere,
) -> Result<BackupOfSwarm, ApiError> {
    let digests = Vec::from_iter(elsewhere.blobs.iter().map(|blob| &blob.digest));
    let (text, blobs) = (serde_json::json!(digests).to_string(), directory.join(ELSEWHERE_FILE));
    let (disk, directory, file) = (node.runtime.disk.clone(), directory.to_owned(), blobs.clone());
    let write = move || {
        create_dir_durable(&*disk, &directory)?;
        write_file_durable(&*disk, &file, text.as_bytes(), true)
    };
    let written = node.runtime.blocking("list the blobs of a backup", write).await.map_err(Error::from)?;
    written.map_err(|error| ApiError::internal(&format!("cannot write {}: {error}", blobs.display())))?;
    Ok(BackupOfSwarm { blobs, left_out: elsewhere.left_out.clone() })
}

/// `POST backup/end`
pub(super) async fn note_end(call: &mut Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let request = read::<op::NoteBackup>(call).await?;
    let stored = call.registry.stored();
    stored.note_backup(!request.forget_schedule).await?;
    json::<op::NoteBackup>(&BackupTime { last_backup_ms: stored.backup_times()?.last_ms })
}
