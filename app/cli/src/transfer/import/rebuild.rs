//! Rebuilds the blobs that `dockless export --since` has written as differences.

use bytes::Bytes;
use dockless_backup::images::{Base, Difference};
use dockless_config::failure::Failure;
use dockless_delta::Window;
use dockless_oci::manifest::ReferenceFact;
use dockless_oci::{Digest, RepositoryName};
use tokio::sync::mpsc;

use crate::admin_client::AdminClient;
use crate::admin_client::registry::Upload;
use crate::terminal::progress::CopyBar;

/// The repository in which the node has a blob of an earlier image: the one that is imported into, or the one that the
/// image was exported from.
pub(super) async fn find(
    client: &mut AdminClient,
    repository: &RepositoryName,
    base: &Base,
    digest: &Digest,
) -> Result<Option<RepositoryName>, Failure> {
    for repository in [repository, &base.repository] {
        if client.has_blob(repository, digest).await? {
            return Ok(Some(repository.clone()));
        }
    }
    Ok(None)
}

/// The error for a base that the node does not have.
pub(super) fn lacking(Base { digest, image, .. }: &Base) -> String {
    format!(
        "it was exported with `--since {image}`, whose blob {digest} this node lacks: import that image first"
    )
}

/// Checks that the windows of a difference are intact and cover its blob.
pub(super) fn check(blob: &ReferenceFact, difference: &mut Difference) -> Result<(), Failure> {
    let mut offset = 0;
    while offset < blob.size && difference.base.digest != blob.digest {
        offset = window_at(blob, difference, offset)?.target.end;
    }
    Ok(())
}

fn window_at(blob: &ReferenceFact, difference: &mut Difference, offset: u64) -> Result<Window, Failure> {
    let window = difference.next_window(blob.size).map_err(|error| damaged(blob, error))?;
    if window.target.start == offset { Ok(window) } else { Err(damaged(blob, "the delta lacks a part")) }
}

fn damaged(blob: &ReferenceFact, why: impl std::fmt::Display) -> Failure {
    Failure::failed(format!("cannot rebuild its blob {}: {why}", blob.digest))
}

/// Rebuilds a blob of `repository` into an upload, whose digest the node checks. `reader` reads the base meanwhile.
pub(super) async fn upload(
    (client, reader): (&mut AdminClient, &mut AdminClient),
    repository: &RepositoryName,
    upload: Upload,
    blob: &ReferenceFact,
    mut difference: Difference,
    progress: &CopyBar,
) -> Result<(), Failure> {
    let base = difference.base.clone();
    let holder = find(reader, repository, &base, &base.digest)
        .await?
        .ok_or_else(|| Failure::failed(lacking(&base)))?;
    let (sender, pieces) = mpsc::channel(1);
    let rebuild = async move {
        let mut offset = 0;
        while offset < blob.size {
            let window = window_at(blob, &mut difference, offset)?;
            let excerpts = reader.blob_ranges(&holder, &base.digest, &window.base_ranges()).await?;
            let bytes = Bytes::from(window.rebuild(&excerpts).map_err(|error| damaged(blob, error))?);
            offset = window.target.end;
            progress.add(bytes.len() as u64);
            if sender.send(bytes).await.is_err() {
                // The upload has failed, and says why.
                break;
            }
        }
        Ok(())
    };
    let (rebuilt, appended) = futures_util::future::join(rebuild, client.append(&upload, pieces)).await;
    let upload = appended?;
    if rebuilt.is_err() {
        client.cancel(upload).await?;
        return rebuilt;
    }
    client.finish_upload(&upload, &blob.digest).await
}
