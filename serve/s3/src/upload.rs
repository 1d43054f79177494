//! Writing objects: data goes to the blob store as it arrives, then a record refers to it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BytesMut;
use dockless_common::query::percent_decode;
use dockless_oci::{Algorithm, hex};
use dockless_registry::{Action, Caller, Registry, SMALL_BYTES_MAX, UploadId};
use dockless_runtime::Runtime;
use futures_util::StreamExt as _;
use md5::{Digest as _, Md5};
use s3s::dto::{PutObjectInput, PutObjectOutput, StreamingBlob, TimestampFormat};
use s3s::{S3Request, S3Response, S3Result, s3_error};

use crate::checksum::{Checksums, Stated, checksum_fields};
use crate::error::{of_body, of_registry};
use crate::lifecycle::BucketRules;
use crate::name;
use crate::record::{Head, ObjectRecord, Piece, Summary};
use crate::store::{ObjectStore, Place, caller};
use crate::version::Versions;

/// The most data of one request, as at Amazon. Larger objects are uploaded in parts.
pub(crate) const BODY_BYTES_MAX: u64 = 5 << 30;

/// The most bytes of names and values of a user's own metadata, as at Amazon.
const METADATA_BYTES_MAX: usize = 2 << 10;

/// The most tags of an object, as at Amazon.
const TAGS_MAX: usize = 10;

/// Reads the headers of a new object from the fields that several requests share.
macro_rules! head {
    ($store:expr, $input:expr, $extensions:expr) => {{
        let headers = $extensions.get::<$crate::request::StoredHeaders>().cloned().unwrap_or_default();
        let metadata = $input.metadata.clone().unwrap_or_default().into_iter().collect();
        $crate::upload::new_head($store.new_id(), headers.0, metadata, $input.tagging.as_deref())?
    }};
}
pub(crate) use head;

/// The data of a request.
pub(crate) struct Body {
    pub(crate) stream: Option<StreamingBlob>,
    /// The length that the client stated.
    pub(crate) length: Option<i64>,
    /// `Content-MD5`.
    pub(crate) md5: Option<String>,
    pub(crate) stated: Stated,
}

/// Data that was received and is durable.
pub(crate) struct Received {
    /// `None` if there was none.
    pub(crate) piece: Option<Piece>,
    pub(crate) md5: [u8; 16],
    pub(crate) checksums: Checksums,
}

impl Received {
    pub(crate) fn size(&self) -> u64 {
        self.piece.as_ref().map_or(0, |piece| piece.size)
    }

    pub(crate) fn etag(&self) -> String {
        hex::encode(&self.md5)
    }
}

/// An upload to the blob store, cancelled when it is dropped before its end.
struct Unfinished {
    registry: Registry,
    runtime: Runtime,
    place: Place,
    id: UploadId,
    is_finished: bool,
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        let id = self.id.clone();
        let (registry, Place { caller, repository, .. }) = (self.registry.clone(), self.place.clone());
        self.runtime.spawn("upload cancel", async move {
            // It may already be gone, and will expire otherwise.
            let _ = registry.uploads().cancel_upload(&caller, &repository, &id).await;
        });
    }
}

/// The operations on whole objects.
pub(crate) struct Objects {
    pub(crate) store: Arc<ObjectStore>,
    pub(crate) versions: Arc<Versions>,
    pub(crate) rules: Arc<BucketRules>,
}

impl Objects {
    pub(crate) async fn put(
        &self,
        request: S3Request<PutObjectInput>,
    ) -> S3Result<S3Response<PutObjectOutput>> {
        let caller: Caller = caller(&request)?;
        let S3Request { mut input, headers, mut extensions, .. } = request;
        let place = self.store.place(&caller, &input.bucket, Action::Push).await?;
        name::check_key(&input.key)?;
        let head = head!(self.store, input, extensions);
        let only_if = self.versions.write_condition(&place, &input.key, &headers).await?;
        let stated = checksum_fields!(read input);
        let stated = Stated::new(stated, input.checksum_algorithm.as_ref(), &headers, extensions.remove());
        let body = Body {
            stream: input.body.take(),
            length: input.content_length,
            md5: input.content_md5.take(),
            stated,
        };
        let received = self.receive(&place, body).await?;
        let (size, etag) = (received.size(), received.etag());
        let summary = Summary { size, etag, time_ms: self.store.now_ms(), ..Summary::default() };
        let head = Head { checksums: received.checksums.clone(), ..head };
        let pieces = received.piece.into_iter().collect();
        let record = ObjectRecord { name: input.key, summary, head, pieces };
        let record = self.versions.write_object(&place, record, only_if).await?;
        let mut output = PutObjectOutput { e_tag: Some(record.summary.etag()), ..PutObjectOutput::default() };
        output.version_id = record.summary.written_id(place.versioning);
        output.expiration = self.rules.expiration(&place, &input.bucket, &record).await;
        checksum_fields!(write output, &record.head.checksums);
        Ok(S3Response::new(output))
    }

    /// Stores the body of a request as a blob and checks it against everything that the client stated.
    pub(crate) async fn receive(&self, place: &Place, body: Body) -> S3Result<Received> {
        let stated_length = body.length.and_then(|length| u64::try_from(length).ok());
        let too_large = || {
            let gib = BODY_BYTES_MAX >> 30;
            s3_error!(EntityTooLarge, "one request has at most {gib} GiB: upload the object in parts")
        };
        if stated_length.is_some_and(|length| length > BODY_BYTES_MAX) {
            return Err(too_large());
        }
        let stated_md5 = body.md5.as_deref().map(decode_md5).transpose()?;
        let mut checksums = body.stated.hasher();
        let (mut md5, mut size) = (Md5::new(), 0_u64);
        // Most objects are small, and stored without an upload.
        let mut small = BytesMut::new();
        let mut upload: Option<(Unfinished, Box<dyn dockless_registry::UploadWriter>)> = None;
        let mut stream = body.stream;
        while let Some(stream) = &mut stream {
            let Some(bytes) = stream.next().await else { break };
            let bytes = bytes.map_err(|error| of_body(&error))?;
            if bytes.is_empty() {
                continue;
            }
            size += bytes.len() as u64;
            if size > BODY_BYTES_MAX {
                return Err(too_large());
            }
            md5.update(&bytes);
            checksums.update(&bytes);
            let writer = match &mut upload {
                Some((_, writer)) => writer,
                None if size <= SMALL_BYTES_MAX as u64 => {
                    small.extend_from_slice(&bytes);
                    continue;
                }
                None => {
                    let writer = &mut upload.insert(self.begin(place).await?).1;
                    let first = std::mem::take(&mut small).freeze();
                    if !first.is_empty() {
                        writer.write(first).await.map_err(|error| of_registry(error.into()))?;
                    }
                    writer
                }
            };
            writer.write(bytes).await.map_err(|error| of_registry(error.into()))?;
        }
        if stated_length.is_some_and(|length| length != size) {
            return Err(s3_error!(IncompleteBody, "the body has {size} bytes, not as many as stated"));
        }
        let checksums = body.stated.check(&checksums.finalize())?;
        let md5: [u8; 16] = md5.finalize().into();
        if stated_md5.is_some_and(|stated| stated != md5) {
            return Err(s3_error!(BadDigest, "the data does not have the hash in Content-MD5"));
        }
        let piece = match upload {
            // An empty object has no blob.
            None if small.is_empty() => None,
            None => {
                let stored = self.store.registry.uploads().store_blob(
                    &place.caller,
                    &place.repository,
                    small.freeze(),
                );
                Some(Piece { digest: stored.await.map_err(of_registry)?, size })
            }
            Some((mut unfinished, writer)) => {
                writer.close().await.map_err(|error| of_registry(error.into()))?;
                let uploads = self.store.registry.uploads();
                let finished = uploads.finish_as_received(&place.caller, &place.repository, &unfinished.id);
                let digest = finished.await.map_err(of_registry)?;
                unfinished.is_finished = true;
                Some(Piece { digest, size })
            }
        };
        Ok(Received { piece, md5, checksums })
    }

    async fn begin(&self, place: &Place) -> S3Result<(Unfinished, Box<dyn dockless_registry::UploadWriter>)> {
        let Place { caller, repository, .. } = place;
        let hint = Some(Algorithm::Sha256);
        let upload = self
            .store
            .registry
            .uploads()
            .begin_upload(caller, repository, hint)
            .await
            .map_err(of_registry)?;
        let unfinished = Unfinished {
            registry: self.store.registry.clone(),
            runtime: self.store.runtime.clone(),
            place: place.clone(),
            id: upload.id.clone(),
            is_finished: false,
        };
        let writer = self.store.registry.uploads().append(caller, repository, &upload.id, Some(0)).await;
        Ok((unfinished, writer.map_err(of_registry)?))
    }
}

fn decode_md5(text: &str) -> S3Result<[u8; 16]> {
    let invalid = || s3_error!(InvalidDigest, "Content-MD5 is not the Base64 of 16 bytes");
    let bytes = decode_base64(text).ok_or_else(invalid)?;
    bytes.try_into().map_err(|_| invalid())
}

/// Decodes Base64 with padding.
fn decode_base64(text: &str) -> Option<Vec<u8>> {
    use base64::Engine as _;
    base64::engine::general_purpose::STANDARD.decode(text).ok()
}

pub(crate) fn http_date(time: &s3s::dto::Timestamp) -> String {
    let mut text = Vec::new();
    // Writing to memory does not fail.
    let _ = time.format(TimestampFormat::HttpDate, &mut text);
    String::from_utf8(text).unwrap_or_default()
}

/// Checks and collects what is stored of an object beside its data.
pub(crate) fn new_head(
    id: String,
    headers: BTreeMap<String, String>,
    metadata: BTreeMap<String, String>,
    tagging: Option<&str>,
) -> S3Result<Head> {
    let bytes: usize = metadata.iter().map(|(name, value)| name.len() + value.len()).sum();
    if bytes > METADATA_BYTES_MAX {
        return Err(s3_error!(MetadataTooLarge, "the metadata has at most {METADATA_BYTES_MAX} bytes"));
    }
    let tags = tagging.map(parse_tags).transpose()?.unwrap_or_default();
    Ok(Head { id, headers, metadata, tags, ..Head::default() })
}

/// Reads `x-amz-tagging`: `name=value&name=value`.
pub(crate) fn parse_tags(text: &str) -> S3Result<BTreeMap<String, String>> {
    let pairs = text.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        Some((decode(name)?, decode(value)?))
    });
    let tags = pairs.collect::<Option<Vec<_>>>();
    check_tags(tags.ok_or_else(|| s3_error!(InvalidTag, "x-amz-tagging is not of the form name=value"))?)
}

/// Refuses tags that Amazon refuses, too.
pub(crate) fn check_tags(tags: Vec<(String, String)>) -> S3Result<BTreeMap<String, String>> {
    if tags.len() > TAGS_MAX {
        return Err(s3_error!(InvalidTag, "an object has at most {TAGS_MAX} tags"));
    }
    let count = tags.len();
    let fits = |(name, value): &(String, String)| {
        (1..=128).contains(&name.chars().count()) && value.chars().count() <= 256
    };
    if !tags.iter().all(fits) {
        return Err(s3_error!(
            InvalidTag,
            "the name of a tag has 1 to 128 characters, its value at most 256"
        ));
    }
    let tags: BTreeMap<_, _> = tags.into_iter().collect();
    if tags.len() < count {
        return Err(s3_error!(InvalidTag, "two tags have the same name"));
    }
    Ok(tags)
}

/// Decodes a part of a query; `None` if a `%` lacks its two digits.
fn decode(text: &str) -> Option<String> {
    let has_digits = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if text.split('%').skip(1).all(has_digits) { percent_decode(text, true) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_are_read_from_the_header() {
        let tags = parse_tags("a=1&b+c=%C3%BC%3D").unwrap();
        assert_eq!(tags, [("a".to_owned(), "1".to_owned()), ("b c".to_owned(), "ü=".to_owned())].into());
        for bad in ["a=%4", "=x", "a=1&a=2", "a=%zz"] {
            assert!(parse_tags(bad).is_err(), "{bad}");
        }
        assert!(parse_tags(&(0..11).map(|n| format!("{n}=&")).collect::<String>()).is_err());
    }

    #[test]
    fn too_much_metadata_is_refused() {
        let metadata = |length| [("k".to_owned(), "v".repeat(length))].into();
        let head = |length| new_head(String::new(), BTreeMap::new(), metadata(length), None);
        assert!(head(METADATA_BYTES_MAX - 1).is_ok());
        assert_eq!(head(METADATA_BYTES_MAX).unwrap_err().code().as_str(), "MetadataTooLarge");
    }
}
