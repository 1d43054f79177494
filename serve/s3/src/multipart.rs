//! Uploads in parts. Each part is a record of its own, so that an upload survives restarts; the finished object refers to
//! the blobs of its parts, which are not copied.

use std::sync::Arc;

use dockless_meta::ObjectEntry;
use dockless_registry::{Action, Caller};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use md5::{Digest as _, Md5};
use s3s::dto::{
    AbortMultipartUploadInput, AbortMultipartUploadOutput, ChecksumType, CompleteMultipartUploadInput,
    CompleteMultipartUploadOutput, CompletedPart, CopyPartResult, CreateMultipartUploadInput,
    CreateMultipartUploadOutput, ListMultipartUploadsInput, ListMultipartUploadsOutput, ListPartsInput,
    ListPartsOutput, MultipartUpload, Part, Range, UploadPartCopyInput, UploadPartCopyOutput,
    UploadPartInput, UploadPartOutput,
};
use s3s::{S3Request, S3Response, S3Result, s3_error};

use crate::bucket::{Encoding, limit, owner};
use crate::checksum::{Stated, checksum_fields, default_type, of_parts};
use crate::condition;
use crate::copy::unread_source;
use crate::delete::AT_ONCE;
use crate::listing::ITEMS_MAX;
use crate::name::{self, OBJECT, PART, UPLOAD, part_version};
use crate::record::{Head, ObjectRecord, Piece, Summary};
use crate::store::{Found, ID_BYTES, ObjectStore, Place, caller};
use crate::upload::{Body, Objects, Received, head};
use crate::version::Versions;

/// The highest number of a part, as at Amazon.
const PARTS_MAX: i32 = 10_000;

/// The smallest part but the last, as at Amazon.
const PART_BYTES_MIN: u64 = 5 << 20;

/// The uploads in several parts.
pub(crate) struct Multipart {
    pub(crate) store: Arc<ObjectStore>,
    pub(crate) versions: Arc<Versions>,
    pub(crate) objects: Arc<Objects>,
}

impl Multipart {
    pub(crate) async fn begin_multipart(
        &self,
        request: S3Request<CreateMultipartUploadInput>,
    ) -> S3Result<S3Response<CreateMultipartUploadOutput>> {
        let caller: Caller = caller(&request)?;
        let input = request.input;
        let place = self.store.place(&caller, &input.bucket, Action::Push).await?;
        name::check_key(&input.key)?;
        let mut head: Head = head!(self.store, input, request.extensions);
        if let Some(algorithm) = &input.checksum_algorithm {
            head.checksum_algorithm = algorithm.as_str().to_ascii_lowercase();
            let asked = input.checksum_type.as_ref().map(|asked| asked.as_str().to_owned());
            head.checksum_type = asked.unwrap_or_else(|| default_type(&head.checksum_algorithm).to_owned());
        }
        let checksum_type = head.checksum_type.clone();
        let id = self.store.new_id();
        let summary = Summary { time_ms: self.store.now_ms(), ..Summary::default() };
        let record = ObjectRecord { name: input.key.clone(), summary, head, pieces: Vec::new() };
        self.store.write(&place, UPLOAD, &id, &record, None).await?;
        Ok(S3Response::new(CreateMultipartUploadOutput {
            bucket: Some(input.bucket),
            key: Some(input.key),
            upload_id: Some(id),
            checksum_algorithm: input.checksum_algorithm,
            checksum_type: Some(checksum_type).filter(|text| !text.is_empty()).map(ChecksumType::from),
            ..CreateMultipartUploadOutput::default()
        }))
    }

    pub(crate) async fn upload_part(
        &self,
        request: S3Request<UploadPartInput>,
    ) -> S3Result<S3Response<UploadPartOutput>> {
        let caller: Caller = caller(&request)?;
        let S3Request { mut input, headers, mut extensions, .. } = request;
        let place = self.store.place(&caller, &input.bucket, Action::Push).await?;
        check_number(input.part_number)?;
        let upload = self.multipart(&place, &input.key, &input.upload_id).await?;
        let stated = checksum_fields!(read input);
        let stated = Stated::new(stated, input.checksum_algorithm.as_ref(), &headers, extensions.remove())
            .with(&upload.record.head.checksum_algorithm);
        let body = Body {
            stream: input.body.take(),
            length: input.content_length,
            md5: input.content_md5.take(),
            stated,
        };
        let received = self.objects.receive(&place, body).await?;
        let part = self.write_part(&place, &input.upload_id, input.part_number, received).await?;
        let mut output = UploadPartOutput { e_tag: Some(part.summary.etag()), ..UploadPartOutput::default() };
        checksum_fields!(write output, &part.head.checksums);
        Ok(S3Response::new(output))
    }

    pub(crate) async fn upload_part_copy(
        &self,
        request: S3Request<UploadPartCopyInput>,
    ) -> S3Result<S3Response<UploadPartCopyOutput>> {
        let caller: Caller = caller(&request)?;
        let S3Request { input, headers, .. } = request;
        let place = self.store.place(&caller, &input.bucket, Action::Push).await?;
        check_number(input.part_number)?;
        let upload = self.multipart(&place, &input.key, &input.upload_id).await?;
        let (from, source) = self.objects.copy_source(&caller, &input.copy_source, &headers).await?;
        let range = input.copy_source_range.as_deref().map(Range::parse).transpose();
        let range = range.map_err(|_| {
            s3_error!(InvalidArgument, "x-amz-copy-source-range is not of the form bytes=FIRST-LAST")
        })?;
        let size = source.record.summary.size;
        if matches!(range, Some(Range::Int { last: Some(last), .. }) if last >= size) {
            return Err(s3_error!(InvalidRange, "the source has only {size} bytes"));
        }
        let (length, stream) = self.objects.read(&from, &source.record, range.as_ref())?;
        let stated = Stated::default().with(&upload.record.head.checksum_algorithm);
        let length = i64::try_from(length).ok();
        let received =
            self.objects.receive(&place, Body { stream: Some(stream), length, md5: None, stated }).await;
        let received = received.map_err(unread_source)?;
        let part = self.write_part(&place, &input.upload_id, input.part_number, received).await?;
        let mut result = CopyPartResult {
            e_tag: Some(part.summary.etag()),
            last_modified: Some(part.summary.modified()),
            ..CopyPartResult::default()
        };
        checksum_fields!(write result, &part.head.checksums);
        Ok(S3Response::new(UploadPartCopyOutput {
            copy_part_result: Some(result),
            ..UploadPartCopyOutput::default()
        }))
    }

    async fn write_part(
        &self,
        place: &Place,
        upload: &str,
        number: i32,
        received: Received,
    ) -> S3Result<ObjectRecord> {
        let (size, etag) = (received.size(), received.etag());
        let summary = Summary { size, etag, time_ms: self.store.now_ms(), ..Summary::default() };
        let head = Head { id: self.store.new_id(), checksums: received.checksums, ..Head::default() };
        let pieces = received.piece.into_iter().collect();
        let record = ObjectRecord { name: upload.to_owned(), summary, head, pieces };
        self.store.write(place, PART, &part_version(number), &record, None).await?;
        Ok(record)
    }

    /// An unfinished upload.
    async fn multipart(&self, place: &Place, key: &str, id: &str) -> S3Result<Found> {
        name::check_key(key)?;
        let unknown = || s3_error!(NoSuchUpload, "there is no such upload: it was completed or aborted");
        // Other texts may not be possible in a tag.
        if id.len() != 2 * ID_BYTES || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(unknown());
        }
        self.store.find(place, UPLOAD, key, id).await?.ok_or_else(unknown)
    }

    pub(crate) async fn complete(
        &self,
        request: S3Request<CompleteMultipartUploadInput>,
    ) -> S3Result<S3Response<CompleteMultipartUploadOutput>> {
        let caller: Caller = caller(&request)?;
        let input = request.input;
        let place = self.store.place(&caller, &input.bucket, Action::Push).await?;
        let answer = |record: &ObjectRecord| {
            let summary = &record.summary;
            let mut output = CompleteMultipartUploadOutput {
                location: Some(format!("/{}/{}", input.bucket, crate::listing::encode(&input.key))),
                bucket: Some(input.bucket.clone()),
                key: Some(input.key.clone()),
                e_tag: Some(summary.etag()),
                version_id: summary.written_id(place.versioning),
                checksum_type: record.checksum_type(),
                ..CompleteMultipartUploadOutput::default()
            };
            checksum_fields!(write output, &record.head.checksums);
            S3Response::new(output)
        };
        let upload = match self.multipart(&place, &input.key, &input.upload_id).await {
            Ok(upload) => upload,
            Err(unknown) => {
                // The client may not have received the answer to its first request.
                let current = self.store.find(&place, OBJECT, &input.key, "").await?;
                let same = current.filter(|current| current.record.head.upload == input.upload_id);
                return same.map(|current| answer(&current.record)).ok_or(unknown);
            }
        };
        let only_if = self.versions.write_condition(&place, &input.key, &request.headers).await?;
        let stated = checksum_fields!(read input);
        let named = input.multipart_upload.and_then(|upload| upload.parts).unwrap_or_default();
        let parts = self.named_parts(&place, &input.upload_id, &named).await?;
        let (mut md5, mut pieces) = (Md5::new(), Vec::<Piece>::with_capacity(parts.len()));
        for part in &parts {
            md5.update(dockless_oci::hex::decode(&part.summary.etag).unwrap_or_default());
            pieces.extend(part.pieces.iter().cloned());
        }
        let etag = format!("{}-{}", dockless_oci::hex::encode(&md5.finalize()), parts.len());
        let size: u64 = pieces.iter().map(|piece| piece.size).sum();
        if input.mpu_object_size.is_some_and(|stated| u64::try_from(stated) != Ok(size)) {
            return Err(s3_error!(InvalidRequest, "the parts have {size} bytes, not x-amz-mp-object-size"));
        }
        let mut head =
            Head { id: self.store.new_id(), upload: input.upload_id.clone(), ..upload.record.head };
        let algorithm = &head.checksum_algorithm;
        let checksums = parts.iter().map(|part| {
            let checksum = part.head.checksums.get(algorithm)?;
            Some((checksum.as_str(), part.summary.size))
        });
        if let Some(checksums) = checksums.collect::<Option<Vec<_>>>() {
            let full = head.checksum_type == ChecksumType::FULL_OBJECT;
            let whole = of_parts(algorithm, full, &checksums);
            let stated = stated.get(algorithm).filter(|stated| whole.as_ref() != Some(stated));
            if stated.is_some() {
                return Err(s3_error!(
                    BadDigest,
                    "the object does not have the stated checksum ({algorithm})"
                ));
            }
            head.part_checksums = checksums.iter().map(|(checksum, _)| (*checksum).to_owned()).collect();
            head.checksums = whole.map(|whole| (algorithm.clone(), whole)).into_iter().collect();
        }
        let summary = Summary { size, etag, time_ms: self.store.now_ms(), ..Summary::default() };
        let record = ObjectRecord { name: input.key.clone(), summary, head, pieces };
        let record = self.versions.write_object(&place, record, only_if).await?;
        self.store.remove(&place, &upload.digest).await?;
        self.remove_parts(&place, &input.upload_id).await?;
        Ok(answer(&record))
    }

    /// The parts that a client names for the finished object.
    async fn named_parts(
        &self,
        place: &Place,
        upload: &str,
        named: &[CompletedPart],
    ) -> S3Result<Vec<ObjectRecord>> {
        if named.is_empty() {
            return Err(s3_error!(MalformedXML, "the request names no parts"));
        }
        let numbers: Vec<i32> = named.iter().map(|part| part.part_number.unwrap_or_default()).collect();
        if !numbers.is_sorted_by(|a, b| a < b) {
            return Err(s3_error!(InvalidPartOrder, "the parts are not in the order of their numbers"));
        }
        let finding = named.iter().cloned().zip(numbers).map(|(part, number)| async move {
            check_number(number)?;
            let found = self.store.find(place, PART, upload, &part_version(number)).await?;
            let is_it = |found: &Found| {
                let stated = checksum_fields!(read part);
                let kept = &found.record.head.checksums;
                let same =
                    |(name, value): (&String, &String)| kept.get(name).is_none_or(|kept| kept == value);
                let etag = part.e_tag.as_ref().is_none_or(|etag| etag.value() == found.record.summary.etag);
                etag && stated.iter().all(same)
            };
            let found = found.filter(is_it);
            found.map(|found| found.record).ok_or_else(|| {
                s3_error!(
                    InvalidPart,
                    "part {number} was not uploaded, or has another entity tag or checksum"
                )
            })
        });
        let parts: Vec<ObjectRecord> = stream::iter(finding).buffered(AT_ONCE).try_collect().await?;
        let small = parts.iter().rev().skip(1).position(|part| part.summary.size < PART_BYTES_MIN);
        if small.is_some() {
            let least = PART_BYTES_MIN >> 20;
            return Err(s3_error!(EntityTooSmall, "every part but the last must have at least {least} MiB"));
        }
        Ok(parts)
    }

    pub(crate) async fn abort(
        &self,
        request: S3Request<AbortMultipartUploadInput>,
    ) -> S3Result<S3Response<AbortMultipartUploadOutput>> {
        let caller: Caller = caller(&request)?;
        let input = request.input;
        let place = self.store.place(&caller, &input.bucket, Action::Push).await?;
        let upload = self.multipart(&place, &input.key, &input.upload_id).await?;
        let began = upload.record.summary.time_ms / 1000;
        if input.if_match_initiated_time.is_some_and(|time| condition::seconds_of(&time) != began) {
            return Err(condition::failed());
        }
        self.store.remove(&place, &upload.digest).await?;
        self.remove_parts(&place, &input.upload_id).await?;
        Ok(S3Response::with_status(AbortMultipartUploadOutput::default(), http::StatusCode::NO_CONTENT))
    }

    /// Removes the parts of an upload. Their blobs go with garbage collection, unless an object has them.
    pub(crate) async fn remove_parts(&self, place: &Place, upload: &str) -> S3Result<()> {
        loop {
            let parts = self.parts(place, upload, 0, ITEMS_MAX).await?;
            if parts.is_empty() {
                return Ok(());
            }
            let removing =
                parts.into_iter().map(|part| async move { self.store.remove(place, &part.digest).await });
            stream::iter(removing).buffer_unordered(AT_ONCE).try_collect::<Vec<bool>>().await?;
        }
    }

    /// The parts of an upload after a number.
    async fn parts(
        &self,
        place: &Place,
        upload: &str,
        after: i32,
        limit: usize,
    ) -> S3Result<Vec<ObjectEntry>> {
        let from = [upload.as_bytes(), &[0], part_version(after.saturating_add(1)).as_bytes()].concat();
        // All ids have the same length, so none begins with another one.
        self.store.entries(place, PART, upload, &from, limit).await
    }

    pub(crate) async fn list_parts(
        &self,
        request: S3Request<ListPartsInput>,
    ) -> S3Result<S3Response<ListPartsOutput>> {
        let caller: Caller = caller(&request)?;
        let input = request.input;
        let place = self.store.place(&caller, &input.bucket, Action::Pull).await?;
        let upload = self.multipart(&place, &input.key, &input.upload_id).await?.record.head;
        let has_checksums = !upload.checksum_algorithm.is_empty();
        let limit = limit(input.max_parts)?;
        let after = input.part_number_marker.unwrap_or_default();
        let mut entries = self.parts(&place, &input.upload_id, after, limit + 1).await?;
        let more = entries.len() > limit;
        entries.truncate(limit);
        let mut parts = Vec::new();
        for entry in &entries {
            let summary = Summary::parse(&entry.summary)?;
            let mut part = Part {
                part_number: entry.version.parse().ok(),
                size: i64::try_from(summary.size).ok(),
                e_tag: Some(summary.etag()),
                last_modified: Some(summary.modified()),
                ..Part::default()
            };
            if has_checksums && let Some(record) = self.store.record(&place, &entry.digest).await? {
                checksum_fields!(write part, &record.head.checksums);
            }
            parts.push(part);
        }
        Ok(S3Response::new(ListPartsOutput {
            bucket: Some(input.bucket),
            key: Some(input.key),
            upload_id: Some(input.upload_id),
            max_parts: input.max_parts.or(Some(ITEMS_MAX as i32)),
            part_number_marker: Some(after),
            next_part_number_marker: parts.last().and_then(|part| part.part_number),
            is_truncated: Some(more),
            parts: Some(parts),
            checksum_algorithm: has_checksums.then(|| upload.checksum_algorithm.to_ascii_uppercase().into()),
            checksum_type: has_checksums.then(|| upload.checksum_type.into()),
            owner: Some(owner(&caller)),
            ..ListPartsOutput::default()
        }))
    }

    pub(crate) async fn list_uploads(
        &self,
        request: &S3Request<ListMultipartUploadsInput>,
    ) -> S3Result<S3Response<ListMultipartUploadsOutput>> {
        let input = &request.input;
        let place = self.store.place(&caller(request)?, &input.bucket, Action::Pull).await?;
        if input.delimiter.as_deref().is_some_and(|delimiter| !delimiter.is_empty()) {
            return Err(s3_error!(NotImplemented, "listing uploads with a delimiter is not supported"));
        }
        let limit = limit(input.max_uploads)?;
        let encoding = Encoding::new(input.encoding_type.as_ref())?;
        let prefix = input.prefix.as_deref().unwrap_or_default();
        let from = match (input.key_marker.as_deref().unwrap_or_default(), &input.upload_id_marker) {
            ("", _) => Vec::new(),
            (key, Some(id)) if !id.is_empty() => [key.as_bytes(), &[0], id.as_bytes(), &[0]].concat(),
            (key, _) => [key.as_bytes(), &[1]].concat(),
        };
        let mut entries = self.store.entries(&place, UPLOAD, prefix, &from, limit + 1).await?;
        let more = entries.len() > limit;
        entries.truncate(limit);
        let last = entries.last().filter(|_| more);
        let upload = |entry: &ObjectEntry| {
            Ok(MultipartUpload {
                key: Some(encoding.apply(&entry.name)),
                upload_id: Some(entry.version.clone()),
                initiated: Some(Summary::parse(&entry.summary)?.modified()),
                owner: Some(owner(&place.caller)),
                ..MultipartUpload::default()
            })
        };
        Ok(S3Response::new(ListMultipartUploadsOutput {
            bucket: Some(input.bucket.clone()),
            prefix: Some(encoding.apply(prefix)),
            key_marker: input.key_marker.as_deref().map(|marker| encoding.apply(marker)),
            upload_id_marker: input.upload_id_marker.clone(),
            next_key_marker: last.map(|entry| encoding.apply(&entry.name)),
            next_upload_id_marker: last.map(|entry| entry.version.clone()),
            max_uploads: input.max_uploads.or(Some(ITEMS_MAX as i32)),
            is_truncated: Some(more),
            uploads: Some(entries.iter().map(upload).collect::<S3Result<_>>()?),
            encoding_type: input.encoding_type.clone(),
            ..ListMultipartUploadsOutput::default()
        }))
    }
}

fn check_number(number: i32) -> S3Result<()> {
    if (1..=PARTS_MAX).contains(&number) {
        return Ok(());
    }
    Err(s3_error!(InvalidArgument, "the number of a part must be between 1 and {PARTS_MAX}"))
}
