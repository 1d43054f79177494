//! Mounts and uploads of blobs in another registry.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use dockless_fetch::{BlobStream, BlobUpload, DELTA_MEDIA_TYPE, SourceError};
use dockless_oci::{Digest, RepositoryName};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use reqwest::{Response, Url};

use super::{RemoteRegistry, patience, text};
use crate::client::Write;
use crate::error::RequestError;
use crate::limits::Operation;

/// Blobs up to this size are sent with the request that finishes their upload. Larger ones are sent before it, because
/// registries keep the bytes only of such a request when it breaks off.
const AT_ONCE_BYTES_MAX: u64 = 8 << 20;

/// The sizes of chunks, for a registry that refuses a larger body: below the limits of Cloudflare, GitHub and nginx.
const CHUNK_BYTES: [u64; 3] = [32 << 20, 4 << 20, 512 << 10];

/// A stream from which consecutive chunks are taken, with the bytes that the latest chunk has left over.
type Chunked = Arc<tokio::sync::Mutex<(BlobStream, Bytes)>>;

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
        let chunk_max = self.chunk_bytes_max.load(Ordering::Relaxed);
        let silence_max = self.patience.begin(&upload.digest);
        let is_at_once = rest.start == 0 && rest.end <= AT_ONCE_BYTES_MAX.min(chunk_max);
        let mut bytes = Some(bytes).filter(|_| !rest.is_empty());
        if let Some(bytes) = bytes.take_if(|_| !is_at_once) {
            let (chunked, mut start) = (Chunked::new((bytes, Bytes::new()).into()), rest.start);
            while start < rest.end {
                let length = chunk_max.min(rest.end - start);
                let mut patch =
                    Write { silence_max, ..request(Method::PATCH, self.location(upload)?, upload) };
                // A whole blob is a stream, as docker sends it. Registries have lower limits for chunks.
                if length < rest.end {
                    let range = HeaderValue::try_from(format!("{start}-{}", start + length - 1));
                    patch.headers.extend(range.map(|range| (header::CONTENT_RANGE, range)));
                }
                let answer = self.stream(&patch, length, take(chunked.clone(), length)).await?;
                self.continue_at(upload, self.unless_too_large(answer, start..start + length)?).await?;
                start += length;
            }
        }
        let mut url = self.location(upload)?;
        url.query_pairs_mut().append_pair("digest", upload.digest.as_str());
        let silence_max = silence_max + patience::time_to_store(rest.end);
        let put = Write { silence_max, ..request(Method::PUT, url, upload) };
        let answer = match bytes {
            Some(bytes) => self.unless_too_large(self.stream(&put, rest.end, bytes).await?, rest.clone())?,
            None => self.write(&put, Bytes::new()).await?,
        };
        if answer.status().is_success() {
            self.patience.end(&upload.digest);
            return Ok(());
        }
        Err(self.refusal(answer, &format!("push to {}", upload.repository)).await)
    }

    pub(super) async fn send_windows(
        &self,
        upload: &mut BlobUpload,
        windows: Bytes,
    ) -> Result<(), SourceError> {
        let silence_max = self.patience.begin(&upload.digest);
        let mut patch = Write { silence_max, ..request(Method::PATCH, self.location(upload)?, upload) };
        patch.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(DELTA_MEDIA_TYPE));
        // In small pieces, because a stream is only given up if it stands still.
        let pieces = Vec::from_iter(windows.chunks(16 << 10).map(|piece| Ok(windows.slice_ref(piece))));
        let answer = self.stream(&patch, windows.len() as u64, stream::iter(pieces).boxed()).await?;
        self.patience.end(&upload.digest);
        self.continue_at(upload, answer).await
    }

    /// The bytes that an upload has, unless it has none.
    pub(super) async fn read_offset(&self, upload: &mut BlobUpload) -> Result<Option<u64>, SourceError> {
        let answer = self.on_upload(Method::GET, upload).await?;
        if matches!(answer.status().as_u16(), 502..=504) {
            return Err(self.failed(&RequestError::Status(answer.status())));
        }
        let Some(held) = held(&answer).filter(|held| *held > 0) else { return Ok(None) };
        Ok(self.continue_at(upload, answer).await.ok().map(|()| held))
    }

    /// If a part of a blob was refused for its size, lets the next attempt send smaller chunks.
    fn unless_too_large(&self, answer: Response, part: Range<u64>) -> Result<Response, SourceError> {
        let is_too_large = match answer.status() {
            StatusCode::RANGE_NOT_SATISFIABLE => held(&answer).is_none_or(|held| held == part.start),
            // A registry means the whole blob, or its disk. A proxy in front of it means the request.
            StatusCode::PAYLOAD_TOO_LARGE => {
                !answer.headers().contains_key("docker-distribution-api-version")
            }
            _ => false,
        };
        let Some(smaller) =
            CHUNK_BYTES.into_iter().find(|bytes| is_too_large && *bytes < part.end - part.start)
        else {
            return Ok(answer);
        };
        self.chunk_bytes_max.fetch_min(smaller, Ordering::Relaxed);
        Err(self.failed(&RequestError::Status(answer.status())))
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
        let sending =
            async { self.client.write_stream(write, length, bytes).await.map_err(|why| self.failed(&why)) };
        let answer = self.pace.send_once((Operation::Write, write.repository), Box::pin(sending)).await?;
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
        // An interrupted request may have added bytes since the offset was read. The next attempt reads it again.
        if answer.status() == StatusCode::RANGE_NOT_SATISFIABLE && held(&answer).is_some() {
            return Err(self.failed(&RequestError::Status(answer.status())));
        }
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

/// The bytes that an upload has by the `Range` of a response. `0-0` may mean none or one.
fn held(answer: &Response) -> Option<u64> {
    let last: u64 = text(answer, header::RANGE.as_str()).rsplit_once('-')?.1.parse().ok()?;
    last.checked_add(u64::from(last > 0))
}

/// The next `length` bytes of a stream.
fn take(chunked: Chunked, length: u64) -> BlobStream {
    let next = |(chunked, left): (Chunked, u64)| async move {
        if left == 0 {
            return Ok(None);
        }
        let piece = {
            let (bytes, rest) = &mut *chunked.lock().await;
            while rest.is_empty() {
                let Some(next) = bytes.try_next().await? else { return Ok(None) };
                *rest = next;
            }
            rest.split_to(rest.len().min(usize::try_from(left).unwrap_or(usize::MAX)))
        };
        let left = left - piece.len() as u64;
        Ok::<_, SourceError>(Some((piece, (chunked, left))))
    };
    stream::try_unfold((chunked, length), next).boxed()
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
        silence_max: patience::FIRST,
    }
}
