//! The allow-list of operations, parameters, conditions and `x-amz-*` headers.
//!
//! The protocol grows by adding parameters and headers to `PUT` and `DELETE`. A server that ignores them takes an append
//! or a rename for a plain write and destroys the object.

use dockless_registry::Caller;
use s3s::access::{S3Access, S3AccessContext};
use s3s::{S3Result, s3_error};

use crate::acl;
use crate::checksum::{self, ALGORITHMS};
use crate::payload::BodyFailure;
use crate::request::Query;

type Names = &'static [&'static str];

/// Headers that every operation accepts. Clients repeat those that describe an object on all requests of an upload.
const COMMON: Names = &[
    "x-amz-api-version",
    "x-amz-cf-id",
    "x-amz-content-sha256",
    "x-amz-date",
    "x-amz-decoded-content-length",
    "x-amz-security-token",
    "x-amz-tagging",
    "x-amz-te",
    "x-amz-user-agent",
    // Nobody is charged and nothing is locked, so these are always fulfilled.
    "x-amz-request-payer",
    "x-amz-bypass-governance-retention",
];

const READ_IF: Names = &["if-match", "if-none-match", "if-modified-since", "if-unmodified-since"];
const WRITE_IF: Names = &["if-match", "if-none-match", "if-unmodified-since"];
const COPY: Names = &[
    "x-amz-copy-source",
    "x-amz-copy-source-if-match",
    "x-amz-copy-source-if-none-match",
    "x-amz-copy-source-if-modified-since",
    "x-amz-copy-source-if-unmodified-since",
];
const LIST: Names = &["prefix", "delimiter", "encoding-type"];
const OVERRIDES: Names = &[
    "response-cache-control",
    "response-content-disposition",
    "response-content-encoding",
    "response-content-language",
    "response-content-type",
    "response-expires",
];

/// The parameters and the headers of an operation; `None` if it is not implemented.
fn options(operation: &str) -> Option<(&'static [Names], &'static [Names])> {
    Some(match operation {
        "ListBuckets" => (&[&["prefix", "max-buckets", "continuation-token"]], &[]),
        "CreateBucket" | "DeleteBucket" | "HeadBucket" => (&[], &[]),
        "GetBucketAcl" | "PutBucketAcl" => (&[&["acl"]], &[]),
        "GetBucketCors" | "PutBucketCors" | "DeleteBucketCors" => (&[&["cors"]], &[]),
        "GetBucketEncryption" => (&[&["encryption"]], &[]),
        "GetBucketLifecycleConfiguration" | "DeleteBucketLifecycle" => (&[&["lifecycle"]], &[]),
        "PutBucketLifecycleConfiguration" => {
            (&[&["lifecycle"]], &[&["x-amz-transition-default-minimum-object-size"]])
        }
        "GetBucketLocation" => (&[&["location"]], &[]),
        "GetBucketPolicy" => (&[&["policy"]], &[]),
        "GetBucketReplication" => (&[&["replication"]], &[]),
        "GetBucketTagging" => (&[&["tagging"]], &[]),
        "GetBucketVersioning" | "PutBucketVersioning" => (&[&["versioning"]], &[]),
        "GetBucketWebsite" => (&[&["website"]], &[]),
        "GetObjectLockConfiguration" => (&[&["object-lock"]], &[]),
        "ListObjects" => (&[LIST, &["max-keys", "marker"]], &[]),
        "ListObjectsV2" => {
            (&[LIST, &["list-type", "max-keys", "continuation-token", "start-after", "fetch-owner"]], &[])
        }
        "ListObjectVersions" => (&[LIST, &["versions", "max-keys", "key-marker", "version-id-marker"]], &[]),
        "ListMultipartUploads" => {
            (&[LIST, &["uploads", "max-uploads", "key-marker", "upload-id-marker"]], &[])
        }
        "GetObject" | "HeadObject" => (&[OVERRIDES, &["versionId", "partNumber"]], &[READ_IF, &["if-range"]]),
        "GetObjectAttributes" => (
            &[&["attributes", "versionId"]],
            &[READ_IF, &["x-amz-object-attributes", "x-amz-max-parts", "x-amz-part-number-marker"]],
        ),
        "PutObject" => (&[], &[WRITE_IF]),
        "CopyObject" => (&[], &[WRITE_IF, COPY]),
        "DeleteObject" => {
            (&[&["versionId"]], &[WRITE_IF, &["x-amz-if-match-last-modified-time", "x-amz-if-match-size"]])
        }
        "DeleteObjects" => (&[&["delete"]], &[]),
        "GetObjectAcl" | "PutObjectAcl" => (&[&["acl", "versionId"]], &[]),
        "GetObjectTagging" | "PutObjectTagging" | "DeleteObjectTagging" => {
            (&[&["tagging", "versionId"]], &[])
        }
        "CreateMultipartUpload" => (&[&["uploads"]], &[]),
        "UploadPart" => (&[&["uploadId", "partNumber"]], &[]),
        "UploadPartCopy" => (&[&["uploadId", "partNumber"]], &[COPY, &["x-amz-copy-source-range"]]),
        "CompleteMultipartUpload" => (&[&["uploadId"]], &[WRITE_IF, &["x-amz-mp-object-size"]]),
        "AbortMultipartUpload" => (&[&["uploadId"]], &[&["x-amz-if-match-initiated-time"]]),
        "ListParts" => (&[&["uploadId", "max-parts", "part-number-marker", "encoding-type"]], &[]),
        _ => return None,
    })
}

/// The implemented values of headers that select among several.
fn values(header: &str) -> Option<Names> {
    Some(match header {
        "x-amz-acl" => &acl::PRIVATE,
        "x-amz-bucket-object-lock-enabled" => &["false"],
        "x-amz-checksum-algorithm" | "x-amz-sdk-checksum-algorithm" => &ALGORITHMS,
        "x-amz-checksum-mode" => &["ENABLED"],
        "x-amz-checksum-type" => &["COMPOSITE", "FULL_OBJECT"],
        "x-amz-metadata-directive" | "x-amz-tagging-directive" => &["COPY", "REPLACE"],
        "x-amz-object-ownership" => &["BucketOwnerEnforced"],
        "x-amz-optional-object-attributes" => &["RestoreStatus"],
        "x-amz-storage-class" => &["STANDARD"],
        _ => return None,
    })
}

/// Applies the allow-list once `s3s` has found the operation.
pub(crate) struct AllowList;

#[async_trait::async_trait]
impl S3Access for AllowList {
    async fn check(&self, context: &mut S3AccessContext<'_>) -> S3Result<()> {
        let owner = context.extensions_mut().get::<Caller>().map(|caller| caller.subject().to_owned());
        if !matches!(context.s3_op().name(), "PutObject" | "UploadPart")
            && let Some(body) = context.extensions_mut().get::<BodyFailure>()
        {
            body.expect_xml();
        }
        let operation = context.s3_op().name();
        let (parameters, headers) =
            options(operation).ok_or_else(|| s3_error!(NotImplemented, "{operation} is not implemented"))?;
        for (name, value) in &Query::parse(context.uri())?.0 {
            if !has(parameters, name) && !is_ignored(operation, name, value) {
                return Err(s3_error!(
                    NotImplemented,
                    "the parameter {name:?} is not implemented for {operation}"
                ));
            }
        }
        for (name, value) in context.headers() {
            let (name, value) = (name.as_str(), String::from_utf8_lossy(value.as_bytes()));
            if matches!(name, "x-amz-expected-bucket-owner" | "x-amz-source-expected-bucket-owner") {
                if owner.as_deref() != Some(&*value) {
                    return Err(s3_error!(AccessDenied, "the bucket has another owner than {name} says"));
                }
            } else if let Some(values) = values(name) {
                if !value.is_empty() && !values.iter().any(|known| known.eq_ignore_ascii_case(&value)) {
                    let known = values.join(", ");
                    return Err(s3_error!(
                        NotImplemented,
                        "{name}: {value:?} is not implemented, only {known}"
                    ));
                }
            } else if !has(headers, name) && !is_common(name, &value) {
                return Err(s3_error!(
                    NotImplemented,
                    "the header {name} is not implemented for {operation}"
                ));
            }
        }
        Ok(())
    }
}

fn has(lists: &[Names], name: &str) -> bool {
    lists.iter().any(|names| names.contains(&name))
}

/// Whether a parameter cannot select an operation: `x-*` is reserved for logs, and links to objects carry cache
/// busters such as `?v=3`, whereas operations are words without a value.
fn is_ignored(operation: &str, name: &str, value: &str) -> bool {
    let is_word = value.is_empty() && !name.contains(|letter: char| letter.is_ascii_digit());
    name.starts_with("x-") || (matches!(operation, "GetObject" | "HeadObject") && !is_word)
}

fn is_common(name: &str, value: &str) -> bool {
    let is_checksum =
        |name: &str| name.strip_prefix(checksum::HEADER).is_some_and(|name| ALGORITHMS.contains(&name));
    match name {
        "x-amz-trailer" => value.to_ascii_lowercase().split(',').all(|name| is_checksum(name.trim())),
        // A partial write would replace the whole object (RFC 9110, section 14.5).
        "content-range" => false,
        _ if name.starts_with("x-amz-") => {
            COMMON.contains(&name) || name.starts_with("x-amz-meta-") || is_checksum(name)
        }
        _ => !name.starts_with("if-"),
    }
}
