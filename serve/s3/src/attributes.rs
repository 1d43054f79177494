//! `GetObjectAttributes`: what a client asks for of an object without its data.

use dockless_registry::Action;
use s3s::dto::{
    Checksum, GetObjectAttributesInput, GetObjectAttributesOutput, GetObjectAttributesParts,
    ObjectAttributes, ObjectPart, StorageClass,
};
use s3s::{Body, S3Request, S3Response, S3Result};

use crate::bucket::limit;
use crate::checksum::checksum_fields;
use crate::condition::Conditions;
use crate::record::ObjectRecord;
use crate::store::caller;
use crate::upload::Objects;

impl Objects {
    pub(crate) async fn attributes(
        &self,
        request: S3Request<GetObjectAttributesInput>,
    ) -> S3Result<S3Response<GetObjectAttributesOutput>> {
        let place = self.store.place(&caller(&request)?, &request.input.bucket, Action::Pull).await?;
        let input = request.input;
        let record = self.versions.object(&place, &input.key, input.version_id.as_deref()).await?.record;
        Conditions::parse(&request.headers, "")?.check(&record.summary)?;
        // Some clients send one header with all names.
        let wanted = input.object_attributes.iter().flat_map(|wanted| wanted.as_str().split(','));
        let wanted: Vec<&str> = wanted.map(str::trim).collect();
        let wants = |name: &str| wanted.contains(&name);
        let mut output = GetObjectAttributesOutput {
            last_modified: Some(record.summary.modified()),
            version_id: record.summary.version_id(place.versioning),
            ..GetObjectAttributesOutput::default()
        };
        if wants(ObjectAttributes::ETAG) {
            output.e_tag = Some(record.summary.etag());
        }
        if wants(ObjectAttributes::OBJECT_SIZE) {
            output.object_size = i64::try_from(record.summary.size).ok();
        }
        if wants(ObjectAttributes::STORAGE_CLASS) {
            output.storage_class = Some(StorageClass::from_static(StorageClass::STANDARD));
        }
        if wants(ObjectAttributes::CHECKSUM) && !record.head.checksums.is_empty() {
            let mut checksum = Checksum::default();
            checksum_fields!(write checksum, &record.head.checksums);
            checksum.checksum_type = record.checksum_type();
            output.checksum = Some(checksum);
        }
        if wants(ObjectAttributes::OBJECT_PARTS) && !record.head.upload.is_empty() {
            output.object_parts =
                Some(parts(&record, input.part_number_marker.unwrap_or(0), limit(input.max_parts)?));
        }
        Ok(S3Response::new(output))
    }
}

/// A page of the parts after the one with the number `after`.
fn parts(record: &ObjectRecord, after: i32, limit: usize) -> GetObjectAttributesParts {
    let part = |index: usize| {
        let size = record.pieces.get(index).map_or(0, |piece| piece.size);
        let mut part = ObjectPart {
            part_number: i32::try_from(index + 1).ok(),
            size: i64::try_from(size).ok(),
            ..ObjectPart::default()
        };
        checksum_fields!(write part, &record.checksums_of_part(index));
        part
    };
    let remaining = usize::try_from(after).unwrap_or(0)..record.parts();
    let parts = Vec::from_iter(remaining.clone().take(limit).map(part));
    GetObjectAttributesParts {
        total_parts_count: i32::try_from(record.parts()).ok(),
        max_parts: i32::try_from(limit).ok(),
        part_number_marker: Some(after),
        next_part_number_marker: parts.last().and_then(|part| part.part_number),
        is_truncated: Some(remaining.len() > limit),
        parts: Some(parts),
    }
}

/// Amazon writes the entity tag of this one response without quotes, which `s3s` cannot.
pub(crate) fn unquote_etag(body: &mut Body) {
    let bytes = body.bytes().unwrap_or_default();
    if let Some((before, rest)) = String::from_utf8_lossy(&bytes).split_once("<ETag>")
        && let Some((etag, after)) = rest.split_once("</ETag>")
    {
        *body =
            format!("{before}<ETag>{}</ETag>{after}", etag.replace("&quot;", "").trim_matches('"')).into();
    }
}
