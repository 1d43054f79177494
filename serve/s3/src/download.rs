//! Reading objects: whole, in ranges, or only their headers.
//!
//! An S3 client has no checksum for a range, so no response completes unless its bytes were verified for it.

use std::collections::VecDeque;

use bytes::Bytes;
use dockless_oci::Digest;
use dockless_oci::digest::Hasher;
use dockless_registry::{Action, Blob, BlobBody, ClientInfo, Error, Registry};
use dockless_store::{READ_BYTES_MAX, StoreError};
use futures_util::stream;
use http::{HeaderName, HeaderValue, StatusCode};
use http_body_util::StreamBody;
use s3s::dto::{
    GetObjectInput, GetObjectOutput, HeadObjectInput, HeadObjectOutput, PartNumber, Range, StreamingBlob,
    Timestamp,
};
use s3s::{S3Request, S3Response, S3Result, s3_error};

use crate::checksum::{Checksums, checksum_fields};
use crate::condition::{Conditions, range_applies};
use crate::error::of_registry;
use crate::record::{ObjectRecord, Piece};
use crate::request::to_header;
use crate::store::{Place, caller};
use crate::upload::{Objects, http_date};

/// The header with the number of tags, which `s3s` has no field for in the response to `HEAD`.
const TAG_COUNT: HeaderName = HeaderName::from_static("x-amz-tagging-count");

/// Objects with more blobs in the wanted range are opened piece by piece, so that one download does not hold thousands of
/// open files.
const OPENED_AT_ONCE: usize = 16;

/// The data of a response, as ranges of open blobs: the first byte, and the one after the last. The server sends them, without
/// copying them through this process where it can. It is one of the extensions of a response, because `s3s` knows only
/// streams.
#[derive(Clone, Debug)]
pub(crate) struct BlobRanges(pub(crate) Vec<(Blob, u64, u64)>);

/// A range of a blob that is not open yet.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Span {
    piece: Piece,
    first: u64,
    end: u64,
}

/// Sets the fields that the responses to `GET` and `HEAD` share.
macro_rules! describe {
    ($output:expr, $input:expr, $record:expr, $wanted:expr) => {{
        let (record, wanted): (&ObjectRecord, &Wanted) = ($record, $wanted);
        $output.accept_ranges = Some("bytes".to_owned());
        $output.content_length = i64::try_from(wanted.end - wanted.first).ok();
        $output.content_range = wanted.content_range(record.summary.size);
        $output.e_tag = Some(record.summary.etag());
        $output.last_modified = Some(record.summary.modified());
        $output.metadata = record.metadata();
        $output.parts_count = wanted.parts;
        let checksums = match $input.part_number {
            _ if $input.checksum_mode.is_none() => Checksums::new(),
            Some(number) => record.checksums_of_part(number as usize - 1),
            None if wanted.partial => Checksums::new(),
            None => record.head.checksums.clone(),
        };
        if !checksums.is_empty() {
            checksum_fields!(write $output, &checksums);
            $output.checksum_type = record.checksum_type();
        }
        let content_type = $input.response_content_type.or_else(|| record.header("content-type"));
        $output.content_type = content_type.or_else(|| Some("binary/octet-stream".to_owned()));
        $output.cache_control = $input.response_cache_control.or_else(|| record.header("cache-control"));
        $output.content_disposition =
            $input.response_content_disposition.or_else(|| record.header("content-disposition"));
        $output.content_encoding =
            $input.response_content_encoding.or_else(|| record.header("content-encoding"));
        $output.content_language =
            $input.response_content_language.or_else(|| record.header("content-language"));
    }};
}

/// The part of an object that a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Wanted {
    first: u64,
    end: u64,
    partial: bool,
    parts: Option<i32>,
}

impl Wanted {
    fn new(record: &ObjectRecord, range: Option<&Range>, part: Option<PartNumber>) -> S3Result<Self> {
        let size = record.summary.size;
        let unsatisfiable = || s3_error!(InvalidRange, "the object has {size} bytes");
        match (range, part) {
            (None, None) => Ok(Self { first: 0, end: size, partial: false, parts: None }),
            (Some(range), None) => {
                let range = range.check(size).map_err(|_| unsatisfiable())?;
                Ok(Self { first: range.start, end: range.end, partial: true, parts: None })
            }
            (None, Some(number)) => {
                let parts = record.parts();
                let index = usize::try_from(number - 1).ok().filter(|index| *index < parts);
                let index = index.ok_or_else(|| s3_error!(InvalidPart, "the object has {parts} parts"))?;
                let first = record.pieces.iter().take(index).map(|piece| piece.size).sum();
                let length = record.pieces.get(index).map_or(0, |piece| piece.size);
                let parts = Some(parts).filter(|_| !record.head.upload.is_empty());
                let parts = parts.and_then(|parts| i32::try_from(parts).ok());
                Ok(Self { first, end: first + length, partial: length > 0, parts })
            }
            (Some(_), Some(_)) => {
                Err(s3_error!(InvalidRequest, "ask for a range or for a part, not for both"))
            }
        }
    }

    fn content_range(&self, size: u64) -> Option<String> {
        self.partial.then(|| format!("bytes {}-{}/{size}", self.first, self.end - 1))
    }

    fn status(&self) -> Option<StatusCode> {
        self.partial.then_some(StatusCode::PARTIAL_CONTENT)
    }

    /// The parts of blobs with this data.
    fn spans(&self, pieces: &[Piece]) -> VecDeque<Span> {
        let (mut spans, mut at) = (VecDeque::new(), 0);
        for piece in pieces {
            let (first, end) = (self.first.max(at), self.end.min(at + piece.size));
            if first < end {
                spans.push_back(Span { piece: piece.clone(), first: first - at, end: end - at });
            }
            at += piece.size;
        }
        spans
    }
}

impl Objects {
    pub(crate) async fn get(
        &self,
        request: S3Request<GetObjectInput>,
    ) -> S3Result<S3Response<GetObjectOutput>> {
        let place = self.store.place(&caller(&request)?, &request.input.bucket, Action::Pull).await?;
        let input = request.input;
        let record = self.versions.object(&place, &input.key, input.version_id.as_deref()).await?.record;
        Conditions::parse(&request.headers, "")?.check(&record.summary)?;
        let range = input.range.filter(|_| range_applies(&request.headers, &record.summary));
        let wanted = Wanted::new(&record, range.as_ref(), input.part_number)?;
        let spans = wanted.spans(&record.pieces);
        let mut output = GetObjectOutput::default();
        describe!(output, input, &record, &wanted);
        output.version_id = record.summary.version_id(place.versioning);
        output.expiration = self.rules.expiration(&place, &input.bucket, &record).await;
        output.tag_count = i32::try_from(record.head.tags.len()).ok().filter(|count| *count > 0);
        let mut response = S3Response::new(output);
        response.status = wanted.status();
        response.headers.extend(expires(&record, input.response_expires.as_ref()));
        let mut opened = VecDeque::new();
        if spans.len() <= OPENED_AT_ONCE {
            for span in &spans {
                opened.push_back(open(&self.store.registry, &place, &span.piece).await.map_err(of_registry)?);
            }
        }
        if opened.len() == spans.len() && opened.iter().all(Blob::verifies_ranges) {
            let ranges = opened.into_iter().zip(spans).map(|(blob, span)| (blob, span.first, span.end));
            response.extensions.insert(BlobRanges(ranges.collect()));
        } else {
            response.output.body = Some(read(self.store.registry.clone(), place.clone(), spans, opened));
        }
        Ok(response)
    }

    pub(crate) async fn head(
        &self,
        request: S3Request<HeadObjectInput>,
    ) -> S3Result<S3Response<HeadObjectOutput>> {
        let place = self.store.place(&caller(&request)?, &request.input.bucket, Action::Pull).await?;
        let input = request.input;
        let record = self.versions.object(&place, &input.key, input.version_id.as_deref()).await?.record;
        Conditions::parse(&request.headers, "")?.check(&record.summary)?;
        let range = input.range.filter(|_| range_applies(&request.headers, &record.summary));
        let wanted = Wanted::new(&record, range.as_ref(), input.part_number)?;
        let mut output = HeadObjectOutput::default();
        describe!(output, input, &record, &wanted);
        output.version_id = record.summary.version_id(place.versioning);
        output.expiration = self.rules.expiration(&place, &input.bucket, &record).await;
        let mut response = S3Response::new(output);
        response.status = wanted.status();
        response.headers.extend(expires(&record, input.response_expires.as_ref()));
        let tags = record.head.tags.len();
        if tags > 0 {
            response.headers.insert(TAG_COUNT, tags.into());
        }
        Ok(response)
    }

    /// The bytes `range` of an object as a stream; all of them without a range.
    pub(crate) fn read(
        &self,
        place: &Place,
        record: &ObjectRecord,
        range: Option<&Range>,
    ) -> S3Result<(u64, StreamingBlob)> {
        let wanted = Wanted::new(record, range, None)?;
        let spans = wanted.spans(&record.pieces);
        let stream = read(self.store.registry.clone(), place.clone(), spans, VecDeque::new());
        Ok((wanted.end - wanted.first, stream))
    }
}

/// The header `Expires`, which need not be a date.
fn expires(record: &ObjectRecord, asked: Option<&Timestamp>) -> Option<(HeaderName, HeaderValue)> {
    to_header("expires", &asked.map(http_date).or_else(|| record.header("expires"))?).ok()
}

/// Opens a blob of an object, on this node or on another one.
async fn open(registry: &Registry, place: &Place, piece: &Piece) -> Result<Blob, Error> {
    let (content, _) =
        place.gate(registry).blob(&place.context(), &piece.digest, ClientInfo::default()).await?;
    // The cache in memory is filled from files whose earlier verification is trusted.
    if let BlobBody::Cached(bytes) = &content.body
        && Digest::of(piece.digest.algorithm(), bytes) != piece.digest
    {
        return Err(StoreError::Damaged(piece.digest.clone()).into());
    }
    Ok(content.into_blob().verified_anew())
}

/// Reads a span of an open blob in order.
struct SpanReader {
    blob: Blob,
    span: Span,
    /// The offset of the next read.
    at: u64,
    /// The hash up to `at`, if the blob cannot verify a range, as while it arrives from another node. All of it is then
    /// read, and the last bytes of the span wait for the digest.
    hasher: Option<Hasher>,
}

impl SpanReader {
    fn new(blob: Blob, span: Span) -> Self {
        if blob.verifies_ranges() {
            blob.will_read(span.first..span.end);
            return Self { at: span.first, hasher: None, blob, span };
        }
        blob.will_read(0..blob.size);
        Self { at: 0, hasher: Some(Hasher::new(span.piece.digest.algorithm())), blob, span }
    }

    fn is_done(&self) -> bool {
        self.at >= self.span.end
    }

    /// The next bytes of the span.
    async fn next(&mut self) -> Result<Bytes, Error> {
        while self.at < self.span.first {
            self.read_towards(self.span.first).await?;
        }
        let bytes = self.read_towards(self.span.end).await?;
        if self.is_done() && self.hasher.is_some() {
            while self.at < self.blob.size {
                self.read_towards(self.blob.size).await?;
            }
            let digest = &self.span.piece.digest;
            if self.hasher.take().is_some_and(|hasher| hasher.finish() != *digest) {
                return Err(StoreError::Damaged(digest.clone()).into());
            }
        }
        Ok(bytes)
    }

    /// Reads at least one byte, and none from `end` on.
    async fn read_towards(&mut self, end: u64) -> Result<Bytes, Error> {
        let most = usize::try_from(end - self.at).unwrap_or(READ_BYTES_MAX).min(READ_BYTES_MAX);
        let bytes = self.blob.read(self.at, most).await?;
        if bytes.is_empty() {
            return Err(Error::BlobUnknown);
        }
        if let Some(hasher) = &mut self.hasher {
            hasher.update(&bytes);
        }
        self.at += bytes.len() as u64;
        Ok(bytes)
    }
}

/// Reads spans one after another. `opened` has the blobs of the first ones.
fn read(registry: Registry, place: Place, spans: VecDeque<Span>, opened: VecDeque<Blob>) -> StreamingBlob {
    let state = (registry, place, spans, opened, None::<SpanReader>);
    let stream = stream::try_unfold(state, |(registry, place, mut spans, mut opened, current)| async move {
        let mut reader = match current {
            Some(reader) => reader,
            None => {
                let Some(span) = spans.pop_front() else { return Ok(None) };
                let blob = match opened.pop_front() {
                    Some(blob) => blob,
                    None => open(&registry, &place, &span.piece).await?,
                };
                SpanReader::new(blob, span)
            }
        };
        let bytes = reader.next().await?;
        let current = (!reader.is_done()).then_some(reader);
        Ok::<_, Error>(Some((http_body::Frame::data(bytes), (registry, place, spans, opened, current))))
    });
    s3s::Body::http_body_unsync(StreamBody::new(stream)).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Summary;

    /// Bytes in memory that pass for a blob which is still arriving.
    struct Arriving(Blob);

    #[dockless_runtime::async_trait]
    impl dockless_store::BlobRead for Arriving {
        fn try_read(&self, _: u64, _: usize) -> Option<Result<Bytes, StoreError>> {
            None
        }

        fn verifies_ranges(&self) -> bool {
            false
        }

        async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
            self.0.read(offset, max).await
        }
    }

    #[tokio::test]
    async fn a_range_of_an_arriving_blob_ends_only_if_the_digest_matches() {
        let right = Vec::from_iter((0..900_000_u32).map(|at| (at % 251) as u8));
        let piece = Piece { digest: Digest::sha256(&right), size: right.len() as u64 };
        let download = async |sent: &[u8]| {
            let inner = Blob::from(Bytes::copy_from_slice(sent));
            let blob = Blob::new(piece.size, std::sync::Arc::new(Arriving(inner)));
            let mut reader =
                SpanReader::new(blob, Span { piece: piece.clone(), first: 300_000, end: 600_000 });
            let mut got = Vec::new();
            while !reader.is_done() {
                got.extend(reader.next().await.ok()?);
            }
            Some(got)
        };
        assert!(download(&right).await.unwrap() == right[300_000..600_000]);
        let mut wrong = right.clone();
        wrong[300_000] ^= 1;
        assert!(download(&wrong).await.is_none());
    }

    fn record(sizes: &[u64]) -> ObjectRecord {
        let piece = |size: &u64| Piece { digest: Digest::sha256(&size.to_le_bytes()), size: *size };
        let summary = Summary { size: sizes.iter().sum(), ..Summary::default() };
        ObjectRecord { summary, pieces: sizes.iter().map(piece).collect(), ..ObjectRecord::default() }
    }

    #[test]
    fn a_range_covers_the_right_parts_of_blobs() {
        let record = record(&[10, 5, 20]);
        let spans = |text: &str| {
            let wanted = Wanted::new(&record, Some(&Range::parse(text).unwrap()), None);
            let spans = wanted.unwrap().spans(&record.pieces);
            spans.iter().map(|span| (span.piece.size, span.first, span.end)).collect::<Vec<_>>()
        };
        assert_eq!(spans("bytes=0-"), [(10, 0, 10), (5, 0, 5), (20, 0, 20)]);
        assert_eq!(spans("bytes=9-10"), [(10, 9, 10), (5, 0, 1)]);
        assert_eq!(spans("bytes=10-14"), [(5, 0, 5)]);
        assert_eq!(spans("bytes=-1"), [(20, 19, 20)]);
        assert!(Wanted::new(&record, Some(&Range::parse("bytes=35-").unwrap()), None).is_err());
    }

    #[test]
    fn a_part_is_a_range() {
        let multipart = record(&[10, 5]);
        let part = Wanted::new(&multipart, None, Some(2)).unwrap();
        assert_eq!(part.content_range(15).as_deref(), Some("bytes 10-14/15"));
        assert!(Wanted::new(&multipart, None, Some(3)).is_err());
        assert!(Wanted::new(&multipart, None, Some(0)).is_err());
        assert_eq!(Wanted::new(&record(&[]), None, Some(1)).unwrap().status(), None);
    }
}
