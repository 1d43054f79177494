//! Copies of objects. The data stays where it is; the copy refers to the same blobs.

use dockless_registry::{Action, Caller};
use futures_util::TryStreamExt as _;
use http::HeaderMap;
use s3s::dto::{
    CopyObjectInput, CopyObjectOutput, CopyObjectResult, CopySource, DeleteObjectTaggingInput,
    DeleteObjectTaggingOutput, GetObjectTaggingInput, GetObjectTaggingOutput, MetadataDirective,
    PutObjectTaggingInput, PutObjectTaggingOutput, Tag, TaggingDirective,
};
use s3s::{S3Error, S3ErrorCode, S3Request, S3Response, S3Result, s3_error};

use crate::checksum::{Checksums, Stated, checksum_fields};
use crate::condition::Conditions;
use crate::error::{of_body, of_registry};
use crate::name;
use crate::record::{Head, ObjectRecord, Piece, Summary};
use crate::store::{Found, Place, caller};
use crate::upload::{Body, Objects, check_tags, head};

/// A source that cannot be read is not the client's fault, and a retry may succeed.
pub(crate) fn unread_source(mut error: S3Error) -> S3Error {
    if *error.code() == S3ErrorCode::IncompleteBody {
        error.set_code(S3ErrorCode::ServiceUnavailable);
    }
    error
}

impl Objects {
    /// The object that a copy is made of, if it meets the conditions in `headers`.
    pub(crate) async fn copy_source(
        &self,
        caller: &Caller,
        source: &CopySource,
        headers: &HeaderMap,
    ) -> S3Result<(Place, Found)> {
        let CopySource::Bucket { bucket, key, version_id } = source else {
            return Err(s3_error!(NotImplemented, "the copy source must be BUCKET/NAME"));
        };
        let place = self.store.place(caller, bucket, Action::Pull).await?;
        let found = self.versions.object(&place, key, version_id.as_deref()).await?;
        Conditions::parse(headers, "x-amz-copy-source-")?.require(&found.record.summary)?;
        Ok((place, found))
    }

    /// Makes a blob of one bucket available in another. One that only other nodes have is read from them.
    async fn share(&self, from: &Place, to: &Place, piece: &Piece) -> S3Result<()> {
        let mounted =
            to.gate(&self.store.registry).mount(&to.repository, &piece.digest, Some(&from.repository));
        if mounted.await.map_err(of_registry)? {
            return Ok(());
        }
        let summary = Summary { size: piece.size, ..Summary::default() };
        let record = ObjectRecord { summary, pieces: vec![piece.clone()], ..ObjectRecord::default() };
        let (_, data) = self.read(from, &record, None)?;
        let body = Body { stream: Some(data), length: None, md5: None, stated: Stated::default() };
        self.receive(to, body).await.map(drop).map_err(unread_source)
    }

    async fn compute_checksum(
        &self,
        place: &Place,
        record: &ObjectRecord,
        algorithm: &str,
    ) -> S3Result<Checksums> {
        let stated = Stated::default().with(algorithm);
        let (mut hasher, (_, mut data)) = (stated.hasher(), self.read(place, record, None)?);
        while let Some(bytes) = data.try_next().await.map_err(|error| unread_source(of_body(&error)))? {
            hasher.update(&bytes);
        }
        stated.check(&hasher.finalize())
    }

    pub(crate) async fn copy(
        &self,
        request: S3Request<CopyObjectInput>,
    ) -> S3Result<S3Response<CopyObjectOutput>> {
        let caller: Caller = caller(&request)?;
        let input = request.input;
        let place = self.store.place(&caller, &input.bucket, Action::Push).await?;
        name::check_key(&input.key)?;
        let (from, source) = self.copy_source(&caller, &input.copy_source, &request.headers).await?;
        let only_if = self.versions.write_condition(&place, &input.key, &request.headers).await?;
        let directive =
            |wanted: Option<&str>| wanted.is_some_and(|wanted| wanted.eq_ignore_ascii_case("REPLACE"));
        let new_metadata = directive(input.metadata_directive.as_ref().map(MetadataDirective::as_str));
        let new_tags = directive(input.tagging_directive.as_ref().map(TaggingDirective::as_str));
        let onto_itself = from.repository == place.repository && source.record.name == input.key;
        let restores = matches!(input.copy_source, CopySource::Bucket { version_id: Some(_), .. });
        if onto_itself && !restores && !new_metadata && !new_tags && input.checksum_algorithm.is_none() {
            let message = "an object can be copied onto itself only with other metadata";
            return Err(s3_error!(InvalidRequest, "{message}"));
        }
        let given: Head = head!(self.store, input, request.extensions);
        let old = source.record.head.clone();
        let mut head = Head { id: given.id, upload: String::new(), part_checksums: Vec::new(), ..old };
        if new_metadata {
            (head.headers, head.metadata) = (given.headers, given.metadata);
        }
        if new_tags {
            head.tags = given.tags;
        }
        if let Some(algorithm) = input.checksum_algorithm.map(|name| name.as_str().to_ascii_lowercase())
            && !head.checksums.contains_key(&algorithm)
        {
            head.checksums = self.compute_checksum(&from, &source.record, &algorithm).await?;
            head.checksum_type.clear();
        }
        if from.repository != place.repository {
            for piece in &source.record.pieces {
                Box::pin(self.share(&from, &place, piece)).await?;
            }
        }
        let Summary { size, etag, .. } = source.record.summary.clone();
        let summary = Summary { size, etag, time_ms: self.store.now_ms(), ..Summary::default() };
        let record = ObjectRecord { name: input.key, summary, head, pieces: source.record.pieces };
        let record = self.versions.write_object(&place, record, only_if).await?;
        let mut result = CopyObjectResult {
            e_tag: Some(record.summary.etag()),
            last_modified: Some(record.summary.modified()),
            ..CopyObjectResult::default()
        };
        checksum_fields!(write result, &record.head.checksums);
        Ok(S3Response::new(CopyObjectOutput {
            copy_object_result: Some(result),
            version_id: record.summary.version_id(place.versioning),
            copy_source_version_id: source.record.summary.version_id(from.versioning),
            ..CopyObjectOutput::default()
        }))
    }

    pub(crate) async fn tags(
        &self,
        request: S3Request<GetObjectTaggingInput>,
    ) -> S3Result<S3Response<GetObjectTaggingOutput>> {
        let place = self.store.place(&caller(&request)?, &request.input.bucket, Action::Pull).await?;
        let found =
            self.versions.object(&place, &request.input.key, request.input.version_id.as_deref()).await?;
        let tag = |(key, value)| Tag { key: Some(key), value: Some(value) };
        let tag_set = found.record.head.tags.into_iter().map(tag).collect();
        Ok(S3Response::new(GetObjectTaggingOutput { tag_set, version_id: None }))
    }

    pub(crate) async fn set_tags(
        &self,
        request: S3Request<PutObjectTaggingInput>,
    ) -> S3Result<S3Response<PutObjectTaggingOutput>> {
        let caller: Caller = caller(&request)?;
        let input = request.input;
        let tags = input.tagging.tag_set.into_iter();
        let tags = tags.map(|tag| (tag.key.unwrap_or_default(), tag.value.unwrap_or_default())).collect();
        self.replace_tags(&caller, &input.bucket, &input.key, input.version_id.as_deref(), tags).await?;
        Ok(S3Response::new(PutObjectTaggingOutput::default()))
    }

    pub(crate) async fn delete_tags(
        &self,
        request: S3Request<DeleteObjectTaggingInput>,
    ) -> S3Result<S3Response<DeleteObjectTaggingOutput>> {
        let caller: Caller = caller(&request)?;
        let input = request.input;
        self.replace_tags(&caller, &input.bucket, &input.key, input.version_id.as_deref(), Vec::new())
            .await?;
        let output = DeleteObjectTaggingOutput::default();
        Ok(S3Response::with_status(output, http::StatusCode::NO_CONTENT))
    }

    async fn replace_tags(
        &self,
        caller: &Caller,
        bucket: &str,
        key: &str,
        version: Option<&str>,
        tags: Vec<(String, String)>,
    ) -> S3Result<()> {
        let tags = check_tags(tags)?;
        let place = self.store.place(caller, bucket, Action::Push).await?;
        let rewrite = async {
            let found = self.versions.object(&place, key, version).await?;
            let mut record = found.record.clone();
            (record.head.id, record.head.tags) = (self.store.new_id(), tags);
            self.versions.rewrite(&place, &found, &record).await
        };
        self.store.locks.exclusively(&place, key, Box::pin(rewrite)).await
    }
}
