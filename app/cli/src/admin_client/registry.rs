//! Uses the registry API of a node through its admin socket, which permits everything.

use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use dockless_config::failure::{Exit, Failure};
use dockless_oci::descriptor::Descriptor;
use dockless_oci::manifest::MANIFEST_BYTES_MAX;
use dockless_oci::{Digest, Reference, RepositoryName, media_type};
use dockless_registry::Manifest;
use dockless_rest::operations as op;
use dockless_runtime::Disk as _;
use dockless_runtime::disk::{RealDisk, link_file};
use dockless_store::incoming_path;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Empty, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use serde::Deserialize;
use tokio::sync::mpsc::Receiver;

use super::{AdminClient, Body};

/// The maximum size of a response without content.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// The accepted media types of manifests.
const MANIFESTS: [&str; 5] = [
    media_type::OCI_MANIFEST,
    media_type::OCI_INDEX,
    media_type::DOCKER_MANIFEST,
    media_type::DOCKER_LIST,
    "*/*",
];

/// The URL of an open upload.
#[derive(Clone)]
pub(crate) struct Upload(String);

impl Upload {
    /// The URL that finishes it.
    fn with_digest(&self, digest: &Digest) -> String {
        let and = if self.0.contains('?') { '&' } else { '?' };
        format!("{}{and}digest={digest}", self.0)
    }
}

#[derive(Deserialize)]
struct Referrers {
    manifests: Vec<Descriptor>,
}

fn request(method: Method, path: &str) -> http::request::Builder {
    Request::builder().method(method).uri(path)
}

fn empty() -> Body {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

fn full(bytes: Bytes) -> Body {
    Full::new(bytes).map_err(|never| match never {}).boxed_unsync()
}

impl AdminClient {
    /// A manifest; `None` if the node does not have it.
    pub(crate) async fn manifest(
        &mut self,
        repository: &RepositoryName,
        reference: &str,
    ) -> Result<Option<Manifest>, Failure> {
        let ask = request(Method::GET, &format!("/v2/{repository}/manifests/{reference}"));
        let (head, body) =
            match self.exchange(ask.header(header::ACCEPT, MANIFESTS.join(", ")).body(empty())).await {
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
        let answer = self
            .exchange(request(Method::GET, &format!("/v2/{repository}/referrers/{digest}")).body(empty()))
            .await?;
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
        let ask = request(Method::GET, &format!("/v2/{repository}/blobs/{digest}")).body(empty());
        Ok(self.exchange(ask).await?.into_body())
    }

    /// Whether a repository has a blob.
    pub(crate) async fn has_blob(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<bool, Failure> {
        match self
            .exchange(request(Method::HEAD, &format!("/v2/{repository}/blobs/{digest}")).body(empty()))
            .await
        {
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
            let ask = request(Method::GET, &format!("/v2/{repository}/blobs/{digest}"))
                .header(header::RANGE, format!("bytes={}-{}", range.start, range.end - 1));
            let body = self.exchange(ask.body(empty())).await?.into_body();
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
        let answer = self
            .exchange(request(Method::POST, &path).header(header::CONTENT_LENGTH, 0).body(empty()))
            .await?;
        if answer.status() == StatusCode::CREATED {
            self.whole(answer.into_body(), 0).await?;
            return Ok(None);
        }
        self.next_location(answer).await.map(Some)
    }

    /// Starts an upload.
    pub(crate) async fn begin_upload(&mut self, repository: &RepositoryName) -> Result<Upload, Failure> {
        let post = request(Method::POST, &format!("/v2/{repository}/blobs/uploads/"));
        let answer = self.exchange(post.header(header::CONTENT_LENGTH, 0).body(empty())).await?;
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
        let patch =
            request(Method::PATCH, &upload.0).header(header::CONTENT_TYPE, "application/octet-stream");
        let answer = self.exchange(patch.body(StreamBody::new(frames).boxed_unsync())).await?;
        self.next_location(answer).await
    }

    /// Finishes an upload that has all its bytes.
    pub(crate) async fn finish_upload(&mut self, upload: &Upload, digest: &Digest) -> Result<(), Failure> {
        let put = request(Method::PUT, &upload.with_digest(digest)).header(header::CONTENT_LENGTH, 0);
        let answer = self.exchange(put.body(empty())).await?;
        self.whole(answer.into_body(), 0).await.map(drop)
    }

    /// Deletes `blobs/DIGEST` or `manifests/DIGEST`.
    pub(crate) async fn delete_content(
        &mut self,
        repository: &RepositoryName,
        path: &str,
    ) -> Result<(), Failure> {
        let answer =
            self.exchange(request(Method::DELETE, &format!("/v2/{repository}/{path}")).body(empty())).await?;
        self.whole(answer.into_body(), 0).await.map(drop)
    }

    /// The URL at which an upload continues.
    async fn next_location(&self, answer: Response<Incoming>) -> Result<Upload, Failure> {
        let location = answer.headers().get(header::LOCATION).and_then(|value| value.to_str().ok());
        let location = location
            .ok_or_else(|| Failure::failed("the node did not return a URL for the upload"))?
            .to_owned();
        self.whole(answer.into_body(), 0).await?;
        Ok(Upload(location))
    }

    /// Stores a blob in one request.
    pub(crate) async fn put_small_blob(
        &mut self,
        repository: &RepositoryName,
        bytes: Bytes,
    ) -> Result<(), Failure> {
        let path = format!("/v2/{repository}/blobs/uploads/?digest={}", Digest::sha256(&bytes));
        let post = request(Method::POST, &path).header(header::CONTENT_LENGTH, bytes.len());
        let answer = self.exchange(post.body(full(bytes))).await?;
        self.whole(answer.into_body(), 0).await.map(drop)
    }

    /// Cancels an upload.
    pub(crate) async fn cancel(&mut self, Upload(location): Upload) -> Result<(), Failure> {
        let answer = self.exchange(request(Method::DELETE, &location).body(empty())).await?;
        self.whole(answer.into_body(), 0).await.map(drop)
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
        let taken = match self.exchange(request(Method::POST, &path).body(empty())).await {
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
        let put = request(Method::PUT, &format!("/v2/{repository}/manifests/{reference}"))
            .header(header::CONTENT_TYPE, media_type)
            .header(header::CONTENT_LENGTH, bytes.len())
            .body(full(bytes));
        let answer = self.exchange(put).await?;
        self.whole(answer.into_body(), 0).await.map(drop)
    }
}
