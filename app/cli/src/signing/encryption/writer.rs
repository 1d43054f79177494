//! Writes the new image completely or not at all. Layers wait in unfinished uploads until all are verified.

use std::time::Duration;

use bytes::Bytes;
use dockless_config::failure::{Exit, Failure};
use dockless_oci::digest::Algorithm;
use dockless_oci::{Descriptor, Digest, Reference, RepositoryName, media_type};
use dockless_runtime::Runtime;
use dockless_trust::encryption::Mac;
use http_body_util::BodyExt as _;
use tokio::sync::mpsc::{Sender, channel};

use super::convert::lost;
use super::stream::{self, Cipher, QUEUE};
use crate::NodeArgs;
use crate::admin_client::registry::Upload;
use crate::terminal::output;
use crate::terminal::progress::CopyBar;

/// How often and how long apart a roll-back is tried. The node refuses to cancel an upload until it has noticed that
/// the connection that wrote to it is gone.
const ROLL_BACK_ATTEMPTS: usize = 10;
const ROLL_BACK_PAUSE: Duration = Duration::from_millis(200);

/// The new image on its way into the target repository. Each transfer has connections of its own, because the node
/// closes idle ones.
pub(super) struct Writer<'a> {
    runtime: &'a Runtime,
    node: &'a NodeArgs,
    source: &'a RepositoryName,
    target: &'a RepositoryName,
    /// Unfinished uploads, with the digest of those that have all their bytes.
    uploads: Vec<(Upload, Option<Digest>)>,
    /// The blobs of the source that the new image has, too.
    unchanged: Vec<Descriptor>,
    /// The image or index is the last.
    manifests: Vec<(Descriptor, Bytes)>,
    /// What was added to the target, as paths below its name.
    added: Vec<String>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(
        runtime: &'a Runtime,
        node: &'a NodeArgs,
        source: &'a RepositoryName,
        target: &'a RepositoryName,
    ) -> Self {
        let (uploads, unchanged, manifests, added) = Default::default();
        Self { runtime, node, source, target, uploads, unchanged, manifests, added }
    }

    /// Uploads a layer of the source through the cipher. Returns the HMAC, and the digest of the upload.
    pub(super) async fn stage(
        &mut self,
        layer: &Descriptor,
        cipher: Cipher,
        algorithm: Algorithm,
        progress: &CopyBar,
    ) -> Result<(Mac, Digest), Failure> {
        let mut client = self.node.connect().await?;
        let upload = client.begin_upload(self.target).await?;
        let position = self.uploads.len();
        self.uploads.push((upload.clone(), None));
        let ((downloaded, to_convert), (converted, to_hash), (hashed, to_upload)) =
            (channel(QUEUE), channel(QUEUE), channel(QUEUE));
        let (read, mac, digest, written) = tokio::join!(
            self.download(layer, downloaded, |bytes| progress.add(bytes)),
            self.runtime.blocking("cipher", move || cipher.run(to_convert, &converted)),
            self.runtime.blocking("digest", move || stream::digest(algorithm, to_hash, &hashed)),
            client.append(&upload, to_upload),
        );
        let (upload, (), digest) = (written?, read?, digest.map_err(lost)?);
        self.uploads[position] = (upload, Some(digest.clone()));
        Ok((mac.map_err(lost)?, digest))
    }

    /// Reads a blob of the source. The node checks its digest, and cuts the response if that is wrong.
    async fn download(
        &self,
        blob: &Descriptor,
        pieces: Sender<Bytes>,
        count: impl Fn(u64),
    ) -> Result<(), Failure> {
        let failed = |why: String| Failure::failed(format!("cannot read the blob {}: {why}", blob.digest));
        let mut client = self.node.connect().await?;
        let found = client.blob(self.source, &blob.digest).await;
        let (mut body, mut size) =
            (found.map_err(|failure| Failure { exit: failure.exit, ..failed(failure.message) })?, 0);
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| failed(format!("{error}; the node's log has the cause")))?;
            let Ok(piece) = frame.into_data() else { continue };
            size += piece.len() as u64;
            count(piece.len() as u64);
            pieces.send(piece).await.map_err(|_| failed("its upload ended early".to_owned()))?;
        }
        if size == blob.size {
            Ok(())
        } else {
            Err(failed(format!("it has {size} bytes, not {}", blob.size)))
        }
    }

    /// Notes that the new image refers to a blob.
    pub(super) fn need(&mut self, blob: &Descriptor) {
        let staged = self.uploads.iter().filter_map(|(_, digest)| digest.as_ref());
        let is_known =
            staged.chain(self.unchanged.iter().map(|blob| &blob.digest)).any(|digest| *digest == blob.digest);
        if !is_known && !media_type::is_nondistributable(&blob.media_type) {
            self.unchanged.push(blob.clone());
        }
    }

    pub(super) fn add_manifest(&mut self, descriptor: Descriptor, bytes: Bytes) {
        self.manifests.push((descriptor, bytes));
    }

    /// Adds everything to the target, sets the tag, and returns its digest.
    pub(super) async fn commit(&mut self, tag: &Reference) -> Result<Digest, Failure> {
        for blob in std::mem::take(&mut self.unchanged) {
            let mut client = self.node.connect().await?;
            let Some(upload) = client.mount(self.target, &blob.digest).await? else {
                self.added.push(format!("blobs/{}", blob.digest));
                continue;
            };
            let (position, (downloaded, to_upload)) = (self.uploads.len(), channel(QUEUE));
            self.uploads.push((upload.clone(), None));
            let (read, written) =
                tokio::join!(self.download(&blob, downloaded, drop), client.append(&upload, to_upload));
            self.uploads[position] = (written?, Some(blob.digest));
            read?;
        }
        let mut client = self.node.connect().await?;
        while let Some((upload, Some(digest))) = self.uploads.last() {
            self.added.push(format!("blobs/{digest}"));
            client.finish_upload(upload, digest).await?;
            self.uploads.pop();
        }
        let (root, bytes) = self.manifests.pop().expect("a conversion adds the image or index");
        for (Descriptor { media_type, digest, .. }, bytes) in std::mem::take(&mut self.manifests) {
            if matches!(client.manifest(self.target, digest.as_str()).await, Ok(None)) {
                self.added.push(format!("manifests/{digest}"));
            }
            client.put_manifest(self.target, &Reference::Digest(digest), &media_type, bytes).await?;
        }
        // If the response is lost, the tag may be set, and what it needs must stay.
        let added = std::mem::take(&mut self.added);
        let put = client.put_manifest(self.target, tag, &root.media_type, bytes).await;
        if put.as_ref().is_err_and(|failure| failure.exit != Exit::Unreachable) {
            self.added = added;
        }
        put.map(|()| root.digest)
    }

    /// Cancels the uploads and deletes what was added. The node keeps blobs that other manifests refer to.
    pub(super) async fn roll_back(mut self) {
        for _ in 0..ROLL_BACK_ATTEMPTS {
            if self.uploads.is_empty() && self.added.is_empty() {
                return;
            }
            let Ok(mut client) = self.node.connect().await else { break };
            for path in std::mem::take(&mut self.added).iter().rev() {
                // What this user may not delete is left to garbage collection.
                let _ = client.delete_content(self.target, path).await;
            }
            for (upload, digest) in std::mem::take(&mut self.uploads) {
                if client.cancel(upload.clone()).await.is_err_and(|failure| failure.exit != Exit::NotFound) {
                    self.uploads.push((upload, digest));
                }
            }
            if !self.uploads.is_empty() {
                self.runtime.clock.sleep(ROLL_BACK_PAUSE).await;
            }
        }
        if !self.uploads.is_empty() {
            output::note(&format!("unfinished uploads to `{}` remain until they expire", self.target));
        }
    }
}
