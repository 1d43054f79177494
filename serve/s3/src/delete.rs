//! Deleting objects, one or many at once.

use dockless_registry::{Action, Caller};
use futures_util::{StreamExt as _, stream};
use s3s::dto::{
    DeleteObjectInput, DeleteObjectOutput, DeleteObjectsInput, DeleteObjectsOutput, DeletedObject,
    ETagCondition, Error as FailedObject, ObjectIdentifier,
};
use s3s::{S3Request, S3Response, S3Result, s3_error};

use crate::condition::{Conditions, failed, seconds_of};
use crate::listing::ITEMS_MAX;
use crate::record::Summary;
use crate::service::ChangedKeys;
use crate::store::caller;
use crate::upload::Objects;
use crate::version::Deleted;

/// Objects that are deleted at the same time, so that they share syncs of the journal.
pub(crate) const AT_ONCE: usize = 64;

/// What an object must be for it to be deleted. One that is gone already fulfils everything.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeleteIf {
    conditions: Conditions,
    /// When it was written, in seconds since 1970.
    seconds: Option<u64>,
    size: Option<i64>,
}

impl DeleteIf {
    pub(crate) fn is_empty(&self) -> bool {
        self.conditions.is_empty() && self.seconds.is_none() && self.size.is_none()
    }

    pub(crate) fn check(&self, object: &Summary) -> S3Result<()> {
        let is_any = self.conditions.if_match.as_ref().is_some_and(ETagCondition::is_any);
        let same = (!object.marker || is_any)
            && self.seconds.is_none_or(|seconds| seconds == object.time_ms / 1000)
            && self.size.is_none_or(|size| i64::try_from(object.size) == Ok(size));
        if same || self.is_empty() { self.conditions.require(object) } else { Err(failed()) }
    }
}

impl Objects {
    pub(crate) async fn delete(
        &self,
        request: S3Request<DeleteObjectInput>,
    ) -> S3Result<S3Response<DeleteObjectOutput>> {
        let caller: Caller = caller(&request)?;
        let input = request.input;
        let place = self.store.place(&caller, &input.bucket, Action::Delete).await?;
        let only_if = DeleteIf {
            conditions: Conditions::parse(&request.headers, "")?,
            seconds: input.if_match_last_modified_time.as_ref().map(seconds_of),
            size: input.if_match_size,
        };
        let Deleted { marker, version } =
            self.versions.delete_object(&place, &input.key, input.version_id.as_deref(), &only_if).await?;
        self.store.secure_deletions(&place).await?;
        let output = DeleteObjectOutput {
            delete_marker: marker.then_some(true),
            version_id: version,
            ..DeleteObjectOutput::default()
        };
        Ok(S3Response::with_status(output, http::StatusCode::NO_CONTENT))
    }

    pub(crate) async fn delete_many(
        &self,
        request: S3Request<DeleteObjectsInput>,
    ) -> S3Result<S3Response<DeleteObjectsOutput>> {
        let caller: Caller = caller(&request)?;
        let input = request.input;
        let place = self.store.place(&caller, &input.bucket, Action::Delete).await?;
        let objects = input.delete.objects;
        if objects.is_empty() || objects.len() > ITEMS_MAX {
            return Err(s3_error!(MalformedXML, "one request deletes 1 to {ITEMS_MAX} objects"));
        }
        let quiet = input.delete.quiet.unwrap_or_default();
        let deleting = objects.into_iter().map(|object| {
            let place = &place;
            async move {
                let if_match = object.e_tag.clone().map(|etag| match etag.value() {
                    "*" => ETagCondition::Any,
                    _ => ETagCondition::ETag(etag),
                });
                let only_if = DeleteIf {
                    conditions: Conditions { if_match, ..Conditions::default() },
                    seconds: object.last_modified_time.as_ref().map(seconds_of),
                    size: object.size,
                };
                let version = object.version_id.as_deref();
                let deleted = self.versions.delete_object(place, &object.key, version, &only_if).await;
                (object, deleted)
            }
        });
        let done: Vec<_> = stream::iter(deleting).buffered(AT_ONCE).collect().await;
        self.store.secure_deletions(&place).await?;
        let keys =
            done.iter().filter(|(_, result)| result.is_ok()).map(|(object, _)| object.key.clone()).collect();
        let (mut deleted, mut errors) = (Vec::new(), Vec::new());
        for (ObjectIdentifier { key, version_id, .. }, result) in done {
            match result {
                Ok(_) if quiet => {}
                Ok(done) => deleted.push(DeletedObject {
                    key: Some(key),
                    delete_marker: done.marker.then_some(true),
                    delete_marker_version_id: done.version.filter(|_| done.marker),
                    version_id,
                }),
                Err(error) => errors.push(FailedObject {
                    code: Some(error.code().as_str().to_owned()),
                    message: error.message().map(str::to_owned),
                    key: Some(key),
                    version_id,
                }),
            }
        }
        let output = DeleteObjectsOutput {
            deleted: Some(deleted).filter(|deleted| !deleted.is_empty()),
            errors: Some(errors).filter(|errors| !errors.is_empty()),
            ..DeleteObjectsOutput::default()
        };
        let mut response = S3Response::new(output);
        response.extensions.insert(ChangedKeys(keys));
        Ok(response)
    }
}
