//! The registry API of a node, on the connection of an [`AdminClient`].
//!
//! Copies use [`RemoteRegistry`](dockless_upstream::RemoteRegistry) instead. That client needs the digest and size of a
//! blob before its upload, and its errors keep neither the node's message nor the status that decides the exit code.

use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use dockless_config::failure::{Exit, Failure};
use dockless_oci::descriptor::Descriptor;
use dockless_oci::manifest::MANIFEST_BYTES_MAX;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_registry::Manifest;
use dockless_rest::operations as op;
use dockless_runtime::Disk as _;
use dockless_runtime::disk::{RealDisk, link_file};
use dockless_store::incoming_path;
use dockless_upstream::ACCEPTED_MANIFESTS;
use http::request::Builder;
use http::{Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use serde::Deserialize;
use tokio::sync::mpsc::Receiver;

use super::{AdminClient, full};

/// The maximum size of a response without content.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// The URL of an open upload.
#[derive(Clone)]
pub(crate) struct Upload(String);

#[derive(Deserialize)]
struct Referrers {
    manifests: Vec<Descriptor>,
}

impl AdminClient {
    /// Sends a request without a body.
    async fn call(&mut self, request: Builder) -> Result<Response<Incoming>, Failure> {
        self.exchange(request.body(full(Bytes::new()))).await
    }

    /// Sends a `POST` or `PUT`, which states its length even if that is 0.
    async fn write(&mut self, request: Builder, bytes: Bytes) -> Result<Response<Incoming>, Failure> {
        self.exchange(request.header(header::CONTENT_LENGTH, bytes.len()).body(full(bytes))).await
    }

    /// Reads a response without content to its end, so that the next request can follow.
    async fn drain(&self, answer: Response<Incoming>) -> Result<(), Failure> {
        self.whole(answer.into_body(), 0).await.map(drop)
    }

    /// A manifest; `None` if the node does not have it.
    pub(crate) async fn manifest(
        &mut self,
        repository: &RepositoryName,
        reference: &str,
    ) -> Result<Option<Manifest>, Failure> {
        let accepted = ACCEPTED_MANIFESTS.join(", ") + ", */*";
        let get = Request::get(format!("/v2/{repository}/manifests/{reference}"));
        let (head, body) = match self.call(get.header(header::ACCEPT, accepted)).await {
            Err(failure) if failure.exit == Exit::NotFound => return Ok(None),
            answer => answer?.into_parts(),
        };
        let bytes = self.whole(body, MANIFEST_BYTES_MAX).await?;
        let media_type = head.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let digest =
            head.headers.get("docker-content-digest").and_then(|value| value.to_str().ok()?.parse().ok());
        Ok(Some(Manifest {
            media_type: media_type.unwrap_or_default().to_owned(),
            digest: digest.unwrap_or_else(|| Digest::sha256(&bytes)),
            bytes,
        }))
    }

    /// The referrers of a manifest, such as signatures and SBOMs.
    pub(crate) async fn referrers(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Vec<Descriptor>, Failure> {
        let answer = self.call(Request::get(format!("/v2/{repository}/referrers/{digest}"))).await?;
        let bytes = self.whole(answer.into_body(), 2 * MANIFEST_BYTES_MAX).await?;
        let read: Referrers =
            serde_json::from_slice(&bytes).map_err(|error| Failure::failed(error.to_string()))?;
        Ok(read.manifests)
    }

    /// The content of a blob. Must be read completely before the next request.
    pub(crate) async fn blob(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Incoming, Failure> {
        Ok(self.call(Request::get(format!("/v2/{repository}/blobs/{digest}"))).await?.into_body())
    }

    /// Whether a repository has a blob.
    pub(crate) async fn has_blob(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<bool, Failure> {
        match self.call(Request::head(format!("/v2/{repository}/blobs/{digest}"))).await {
            Err(failure) if failure.exit == Exit::NotFound => Ok(false),
            answer => answer.map(|_| true),
        }
    }

    /// Ranges of a blob in a row.
    pub(crate) async fn blob_ranges(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
        ranges: &[Range<u64>],
    ) -> Result<Vec<u8>, Failure> {
        let mut bytes = Vec::new();
        for range in ranges.iter().filter(|range| !range.is_empty()) {
            let get = Request::get(format!("/v2/{repository}/blobs/{digest}"))
                .header(header::RANGE, format!("bytes={}-{}", range.start, range.end - 1));
            let body = self.call(get).await?.into_body();
            bytes.extend_from_slice(&self.whole(body, (range.end - range.start) as usize).await?);
        }
        Ok(bytes)
    }

    /// Mounts a blob from another repository, or starts an upload if no repository has it.
    pub(crate) async fn mount(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<Upload>, Failure> {
        let path = format!("/v2/{repository}/blobs/uploads/?mount={digest}");
        let answer = self.write(Request::post(path), Bytes::new()).await?;
        if answer.status() == StatusCode::CREATED {
            self.drain(answer).await?;
            return Ok(None);
        }
        self.next_location(answer).await.map(Some)
    }

    /// Starts an upload.
    pub(crate) async fn begin_upload(&mut self, repository: &RepositoryName) -> Result<Upload, Failure> {
        let post = Request::post(format!("/v2/{repository}/blobs/uploads/"));
        let answer = self.write(post, Bytes::new()).await?;
        self.next_location(answer).await
    }

    /// Appends pieces to an upload until their sender is gone.
    pub(crate) async fn append(
        &mut self,
        upload: &Upload,
        mut pieces: Receiver<Bytes>,
    ) -> Result<Upload, Failure> {
        let frames = futures_util::stream::poll_fn(move |context| {
            pieces.poll_recv(context).map(|piece| piece.map(|piece| Ok(Frame::data(piece))))
        });
        let patch = Request::patch(&upload.0).header(header::CONTENT_TYPE, "application/octet-stream");
        let answer = self.exchange(patch.body(StreamBody::new(frames).boxed_unsync())).await?;
        self.next_location(answer).await
    }

    /// Finishes an upload that has all its bytes.
    pub(crate) async fn finish_upload(&mut self, upload: &Upload, digest: &Digest) -> Result<(), Failure> {
        let separator = if upload.0.contains('?') { '&' } else { '?' };
        let put = Request::put(format!("{}{separator}digest={digest}", upload.0));
        let answer = self.write(put, Bytes::new()).await?;
        self.drain(answer).await
    }

    /// Deletes `blobs/DIGEST` or `manifests/DIGEST`.
    pub(crate) async fn delete_content(
        &mut self,
        repository: &RepositoryName,
        path: &str,
    ) -> Result<(), Failure> {
        let answer = self.call(Request::delete(format!("/v2/{repository}/{path}"))).await?;
        self.drain(answer).await
    }

    /// The URL at which an upload continues.
    async fn next_location(&self, answer: Response<Incoming>) -> Result<Upload, Failure> {
        let location = answer.headers().get(header::LOCATION).and_then(|value| value.to_str().ok());
        let location = location
            .ok_or_else(|| Failure::failed("the node did not return a URL for the upload"))?
            .to_owned();
        self.drain(answer).await?;
        Ok(Upload(location))
    }

    /// Stores a blob in one request.
    pub(crate) async fn put_small_blob(
        &mut self,
        repository: &RepositoryName,
        bytes: Bytes,
    ) -> Result<(), Failure> {
        let path = format!("/v2/{repository}/blobs/uploads/?digest={}", Digest::sha256(&bytes));
        let answer = self.write(Request::post(path), bytes).await?;
        self.drain(answer).await
    }

    /// Cancels an upload.
    pub(crate) async fn cancel(&mut self, Upload(location): Upload) -> Result<(), Failure> {
        let answer = self.call(Request::delete(location)).await?;
        self.drain(answer).await
    }

    /// Adds a file as a blob without copying it, by a hard link from the data directory `data`. Returns whether that
    /// was possible: both must be on the same file system, and the user must have permission to link the file.
    pub(crate) async fn share(
        &mut self,
        data: &Path,
        repository: &RepositoryName,
        digest: &Digest,
        file: &Path,
    ) -> bool {
        let link = incoming_path(&data.join("store"), digest);
        if link_file(file, &link).is_err() {
            return false;
        }
        let path = format!("/admin/v1{}", op::AdoptBlob::at(repository, digest));
        let taken = match self.call(Request::post(path)).await {
            Ok(answer) => self.whole(answer.into_body(), ANSWER_BYTES_MAX).await.is_ok(),
            Err(_) => false,
        };
        if !taken {
            // If the link cannot be removed now, the node removes it at the next start.
            let _ = RealDisk.remove(&link);
        }
        taken
    }

    /// Stores a manifest under a tag or its digest.
    pub(crate) async fn put_manifest(
        &mut self,
        repository: &RepositoryName,
        reference: &Reference,
        media_type: &str,
        bytes: Bytes,
    ) -> Result<(), Failure> {
        let put = Request::put(format!("/v2/{repository}/manifests/{reference}"));
        let answer = self.write(put.header(header::CONTENT_TYPE, media_type), bytes).await?;
        self.drain(answer).await
    }
}
