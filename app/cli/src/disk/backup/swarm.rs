//! Adds the layers of the other members of a swarm to a backup. The node fetches them, as for a pull.

use std::collections::HashSet;
use std::path::Path;

use dockless_backup::backup::{ArrivingBlob, LeftOut, Origin};
use dockless_config::failure::{Exit, Failure};
use dockless_oci::{Digest, RepositoryName};
use dockless_rest::storage::BackupOfSwarm;
use dockless_runtime::disk::{RealDisk, read_file};
use dockless_store::DataDirectory;
use http_body_util::BodyExt as _;

use super::not_written;
use crate::admin_client::AdminClient;
use crate::terminal::output;
use crate::terminal::progress::CopyBar;

/// The size of the node's list: that of ten million blobs.
const LIST_BYTES_MAX: usize = 1 << 30;

/// Fetching can make the node evict copies that the snapshot counts on, so it is looked again.
const ROUNDS_MAX: usize = 3;

/// The blobs that only other members have.
pub(super) struct OtherMembers {
    blobs: HashSet<Digest>,
    left_out: Vec<LeftOut>,
}

impl OtherMembers {
    pub(super) fn read(swarm: Option<BackupOfSwarm>) -> Result<Self, Failure> {
        let Some(BackupOfSwarm { blobs, left_out }) = swarm else {
            return Err(Failure::failed("the node runs an earlier release, which cannot back up its swarm")
                .hint("restart it with this release, or leave out --swarm"));
        };
        let unreadable = |why: String| Failure::failed(format!("cannot read `{}`: {why}", blobs.display()));
        let text =
            read_file(&RealDisk, &blobs, LIST_BYTES_MAX).map_err(|error| unreadable(error.to_string()))?;
        Ok(Self {
            blobs: serde_json::from_slice(&text).map_err(|error| unreadable(error.to_string()))?,
            left_out: left_out.into_iter().map(|(item, error)| LeftOut { item, error }).collect(),
        })
    }

    /// Writes the blobs that the backup `to` lacks. The copy names those that no member has sent.
    pub(super) async fn fetch(
        self,
        data: &Path,
        origin: &mut Origin,
        to: &DataDirectory,
        quick: bool,
    ) -> Result<(), Failure> {
        origin.left_out.extend(self.left_out);
        for _ in 0..ROUNDS_MAX {
            let mut blobs = origin.blobs_to_fetch(&RealDisk, to, &self.blobs, quick)?;
            blobs.retain(|blob| !origin.not_in_bucket.contains(&blob.digest));
            if blobs.is_empty() {
                break;
            }
            let (progress, mut client) = (CopyBar::of(blobs.iter().map(|blob| blob.size).sum()), None);
            for blob in blobs {
                progress.begin(blob.repository.to_string());
                let mut connected = match client.take() {
                    Some(connected) => connected,
                    None => AdminClient::connect(data).await?,
                };
                connected.skip_trust_policy();
                match fetch_blob(&mut connected, &blob.repository, &blob.digest, to, &progress).await? {
                    Ok(()) => {
                        origin.fetched.insert(blob.digest);
                        origin.fetched_bytes += blob.size;
                        client = Some(connected);
                    }
                    Err(why) => {
                        progress
                            .above(|| output::note(&format!("{}@{}: {why}", blob.repository, blob.digest)));
                        origin.not_in_bucket.insert(blob.digest);
                    }
                }
            }
        }
        Ok(())
    }
}

/// The inner error concerns only this blob.
async fn fetch_blob(
    client: &mut AdminClient,
    repository: &RepositoryName,
    digest: &Digest,
    to: &DataDirectory,
    progress: &CopyBar,
) -> Result<Result<(), String>, Failure> {
    let mut body = match client.blob(repository, digest).await {
        Ok(body) => body,
        Err(failure) if failure.exit == Exit::NotFound => {
            return Ok(Err("it was deleted meanwhile".to_owned()));
        }
        Err(failure) => return Ok(Err(failure.message)),
    };
    let mut file = ArrivingBlob::begin(&RealDisk, to, digest).map_err(not_written(to.path()))?;
    while let Some(Ok(frame)) = body.frame().await {
        if let Some(piece) = frame.data_ref() {
            file.write(piece).map_err(not_written(to.path()))?;
            progress.add(piece.len() as u64);
        }
    }
    let is_whole = file.finish().map_err(not_written(to.path()))?;
    Ok(if is_whole { Ok(()) } else { Err("its transfer was interrupted".to_owned()) })
}
