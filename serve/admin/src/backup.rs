//! The node's part in a backup. The caller has access to the data directory, and copies the files.

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_registry::{BACKUP_JOB, Elsewhere, FrozenVolumes, VolumeOfMember};
use dockless_rest::operations as op;
use dockless_rest::storage::{
    BackupOfSwarm, BackupSnapshot, BackupTime, BackupVolumes, MemberVolume, MissingBlobs,
};
use http::Response;

use super::{Node, json, read};

/// The most items that a response names as left out. An absent member can make that a million.
const LEFT_OUT_MAX: usize = 2_000;

/// `POST backup?swarm=`: writes a snapshot of all names.
pub(super) async fn begin(node: &Node<'_>, call: &Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let (directory, stored) = (node.facts.data.join("backup"), node.registry.stored());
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

/// `POST backup/end`
pub(super) async fn note_end(call: &mut Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let request = read::<op::NoteBackup>(call).await?;
    let stored = call.registry.stored();
    stored.note_backup(!request.forget_schedule).await?;
    json::<op::NoteBackup>(&BackupTime { last_backup_ms: stored.backup_times()?.last_ms })
}
