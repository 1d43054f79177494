//! Mounts and uploads of blobs in another registry.

use std::ops::Range;

use bytes::Bytes;
use dockless_oci::{Digest, RepositoryName};
use dockless_registry::{BlobStream, BlobUpload, DELTA_MEDIA_TYPE, SourceError};
use futures_util::{StreamExt as _, stream};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use reqwest::{Response, Url};

use super::RemoteRegistry;
use crate::client::Write;
use crate::error::RequestError;

/// Blobs up to this size are sent with the request that finishes their upload. Larger ones are sent before it, because
/// registries keep the bytes only of such a request when it breaks off.
const AT_ONCE_BYTES_MAX: u64 = 8 << 20;

impl RemoteRegistry {
    pub(super) async fn begin_upload(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        from: Option<&RepositoryName>,
    ) -> Result<Option<BlobUpload>, SourceError> {
        let plain = self.url(repository, "blobs/uploads/");
        let mut upload = BlobUpload {
            repository: repository.clone(),
            digest: digest.clone(),
            location: String::new(),
            from: from.cloned(),
        };
        let mut mount = plain.clone();
        mount.query_pairs_mut().append_pair("mount", digest.as_str());
        mount.query_pairs_mut().extend_pairs(from.map(|from| ("from", from.as_str())));
        let mut answer = self.write(&request(Method::POST, mount, &upload), Bytes::new()).await?;
        if answer.status() == StatusCode::CREATED {
            return Ok(None);
        }
        // Some registries refuse a mount that they cannot do.
        if answer.status().is_client_error() && answer.status() != StatusCode::TOO_MANY_REQUESTS {
            upload.from = None;
            answer = self.write(&request(Method::POST, plain, &upload), Bytes::new()).await?;
        }
        self.continue_at(&mut upload, answer).await?;
        Ok(Some(upload))
    }

    pub(super) async fn finish_upload(
        &self,
        upload: &mut BlobUpload,
        rest: Range<u64>,
        bytes: BlobStream,
    ) -> Result<(), SourceError> {
        let is_at_once = rest.start == 0 && rest.end <= AT_ONCE_BYTES_MAX;
        let mut bytes = Some(bytes).filter(|_| !rest.is_empty());
        if let Some(bytes) = bytes.take_if(|_| !is_at_once) {
            let mut patch = request(Method::PATCH, self.location(upload)?, upload);
            let range = HeaderValue::try_from(format!("{}-{}", rest.start, rest.end - 1));
            patch.headers.extend(range.map(|range| (header::CONTENT_RANGE, range)));
            let answer = self.stream(&patch, rest.end - rest.start, bytes).await?;
            self.continue_at(upload, answer).await?;
        }
        let mut url = self.location(upload)?;
        url.query_pairs_mut().append_pair("digest", upload.digest.as_str());
        let put = request(Method::PUT, url, upload);
        let answer = match bytes {
            Some(bytes) => self.stream(&put, rest.end, bytes).await?,
            None => self.write(&put, Bytes::new()).await?,
        };
        if answer.status().is_success() {
            return Ok(());
        }
        Err(self.refusal(answer, &format!("push to {}", upload.repository)).await)
    }

    pub(super) async fn send_windows(
        &self,
        upload: &mut BlobUpload,
        windows: Bytes,
    ) -> Result<(), SourceError> {
        let mut patch = request(Method::PATCH, self.location(upload)?, upload);
        patch.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(DELTA_MEDIA_TYPE));
        // In small pieces, because a stream is only given up if it stands still.
        let pieces = Vec::from_iter(windows.chunks(16 << 10).map(|piece| Ok(windows.slice_ref(piece))));
        let answer = self.stream(&patch, windows.len() as u64, stream::iter(pieces).boxed()).await?;
        self.continue_at(upload, answer).await
    }

    /// The bytes that an upload has, by its `Range`. `0-0` may mean none or one.
    pub(super) async fn read_offset(&self, upload: &mut BlobUpload) -> Option<u64> {
        let answer = self.on_upload(Method::GET, upload).await.ok()?;
        let range = answer.headers().get(header::RANGE)?.to_str().ok()?;
        let last = range.rsplit_once('-')?.1.parse::<u64>().ok().filter(|last| *last > 0)?;
        self.continue_at(upload, answer).await.ok()?;
        last.checked_add(1)
    }

    /// Sends a request without a body to an upload.
    pub(super) async fn on_upload(
        &self,
        method: Method,
        upload: &BlobUpload,
    ) -> Result<Response, SourceError> {
        self.write(&request(method, self.location(upload)?, upload), Bytes::new()).await
    }

    async fn stream(
        &self,
        write: &Write<'_>,
        length: u64,
        bytes: BlobStream,
    ) -> Result<Response, SourceError> {
        let answer = self.client.write_stream(write, length, bytes).await.map_err(|why| self.failed(&why))?;
        match answer.status() {
            // The next attempt logs in again, or waits.
            status @ (StatusCode::UNAUTHORIZED | StatusCode::TOO_MANY_REQUESTS) => {
                Err(self.failed(&RequestError::Status(status)))
            }
            _ => Ok(answer),
        }
    }

    fn location(&self, upload: &BlobUpload) -> Result<Url, SourceError> {
        Url::parse(&upload.location).map_err(|_| self.failed(&RequestError::InvalidRedirect))
    }

    /// Takes the `Location` of a successful response.
    async fn continue_at(&self, upload: &mut BlobUpload, answer: Response) -> Result<(), SourceError> {
        if !answer.status().is_success() {
            return Err(self.refusal(answer, &format!("push to {}", upload.repository)).await);
        }
        let location = answer.headers().get(header::LOCATION).and_then(|value| value.to_str().ok());
        let url = location.and_then(|location| answer.url().join(location).ok());
        let url = url.ok_or_else(|| self.failed(&RequestError::InvalidRedirect))?;
        if answer.url().scheme() == "https" && url.scheme() != "https" {
            return Err(SourceError::Refused(format!("{} {}", self.name, RequestError::InsecureRedirect)));
        }
        upload.location = url.into();
        Ok(())
    }
}

/// A request with the token that began the upload.
fn request(method: Method, url: Url, upload: &BlobUpload) -> Write<'_> {
    let headers = [(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"))];
    let purpose = upload.from.as_ref().map_or("push", RepositoryName::as_str);
    Write {
        method,
        url,
        repository: upload.repository.as_str(),
        purpose,
        headers: HeaderMap::from_iter(headers),
    }
}
