//! Gets from the running node what its data directory lacks: blobs in a bucket or on other members, and the volumes of
//! other members.

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use dockless_backup::backup::RunningNode;
use dockless_config::failure::{Exit, Failure};
use dockless_oci::{Digest, RepositoryName};
use dockless_rest::declaration::NoBody;
use dockless_rest::operations as op;
use dockless_rest::storage::MemberVolume;
use dockless_volume::backup::Lender;
use http_body_util::BodyExt as _;
use tokio::runtime::Handle;

use crate::admin_client::AdminClient;

/// The limit of an answer between members.
const PART_BYTES_MAX: usize = 8 << 20;

/// Pulls blobs for the threads of a copy. Each request has a new connection, because the node closes idle ones.
pub(super) struct Blobs {
    pub(super) data: PathBuf,
    /// The runtime of the command, which must keep running.
    pub(super) runtime: Handle,
    /// Those that the node has found missing in its bucket.
    pub(super) not_in_bucket: HashSet<Digest>,
}

impl Blobs {
    fn explain(&self, digest: &Digest, failure: Failure) -> String {
        if self.not_in_bucket.contains(digest) {
            "it is missing in the bucket, or has another size there".to_owned()
        } else if failure.exit == Exit::NotFound {
            "it is missing, or was deleted meanwhile".to_owned()
        } else {
            failure.message
        }
    }
}

impl RunningNode for Blobs {
    fn send_blob(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        take: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<Result<(), String>> {
        let open = async {
            let mut client = AdminClient::connect(&self.data).await?;
            client.skip_trust_policy();
            Ok((client.blob(repository, digest).await?, client))
        };
        self.runtime.block_on(async {
            let (mut body, _client) = match open.await {
                Ok(opened) => opened,
                Err(failure) => return Ok(Err(self.explain(digest, failure))),
            };
            while let Some(frame) = body.frame().await {
                let Ok(frame) = frame else {
                    return Ok(Err("its transfer was interrupted, or it is damaged".to_owned()));
                };
                if let Some(piece) = frame.data_ref() {
                    take(piece)?;
                }
            }
            Ok(Ok(()))
        })
    }
}

/// A volume of another member. The node passes the requests on.
pub(super) struct Volume<'a> {
    pub(super) data: &'a Path,
    pub(super) volume: &'a MemberVolume,
}

impl Volume<'_> {
    async fn read(&self, part: &str) -> Result<Bytes, Failure> {
        let mut client = AdminClient::connect(self.data).await?;
        let request = op::ReadMemberVolume::at(&self.volume.member, &self.volume.name, part);
        let body = client.download(request, &NoBody {}).await?;
        client.whole(body, PART_BYTES_MAX).await
    }
}

impl Lender for Volume<'_> {
    async fn ask(&mut self, part: &str) -> Result<Bytes, String> {
        self.read(part).await.map_err(|failure| failure.message)
    }
}
