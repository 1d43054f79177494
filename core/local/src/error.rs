//! Errors of the registry, grouped by what a client can do about them.
//!
//! This module also converts the errors of other components. The ledger is the metadata database, the store holds the
//! blobs, and `SpanError` comes from reading parts of a layer on demand.

use std::sync::Arc;

use dockless_meta::LedgerError;
use dockless_meta::command::Rejection;
use dockless_oci::{Digest, Tag, TooManyManifests};
use dockless_runtime::TaskLost;
use dockless_spans::SpanError;
use dockless_store::{StoreError, UploadStatus};
use dockless_trust::encryption::EncryptionError;

/// Errors of the registry. The messages are for clients; details for the operator are logged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The repository does not have the blob.
    #[error("the repository has no such blob")]
    BlobUnknown,
    /// The upload does not exist, or belongs to another user.
    #[error("no such upload: it was finished, cancelled, or expired; begin a new one")]
    BlobUploadUnknown,
    /// The request does not fit the state of the upload.
    #[error("{0}")]
    BlobUploadInvalid(String),
    /// The bytes do not have the stated digest.
    #[error("{0}")]
    DigestInvalid(String),
    /// The repository does not have the manifest or tag.
    #[error("the repository has no such manifest")]
    ManifestUnknown,
    /// The repository lacks blobs or manifests that the manifest references.
    #[error("the manifest references {} blobs or manifests that the repository does not have: push them first", .0.len())]
    ManifestBlobUnknown(Vec<Digest>),
    /// The body is not a valid manifest.
    #[error("{0}")]
    ManifestInvalid(String),
    /// The body exceeds `manifests.bytes_max`.
    #[error("the manifest is larger than this registry accepts")]
    ManifestTooLarge,
    /// The repository does not exist.
    #[error("the repository does not exist")]
    NameUnknown,
    /// A stated size is wrong.
    #[error("{0}")]
    SizeInvalid(String),
    /// The bytes do not begin at the end of the upload.
    #[error("the upload has {} bytes: resume at that offset", status.offset)]
    RangeInvalid {
        /// The state of the upload.
        status: UploadStatus,
    },
    /// Access denied; other credentials may help.
    #[error("{0}")]
    Denied(String),
    /// The condition `If-Match` or `If-None-Match` is not met.
    #[error("the precondition on the tag failed: another client changed it, or it exists already")]
    TagChanged,
    /// The tag is immutable (`tags.immutable`).
    #[error("the tag is immutable, so it can be neither moved nor deleted (`tags.immutable`)")]
    TagImmutable,
    /// The request has too many tags.
    #[error("more than {limit} tags in one request")]
    TooManyTags {
        /// The maximum number of tags in one request.
        limit: usize,
    },
    /// A manifest references the blob.
    #[error("the manifest {by} references this blob: delete that first")]
    BlobReferenced {
        /// The manifest.
        by: Digest,
    },
    /// The deletion concerns an image of which this number of machines have containers.
    #[error(
        "this would delete an image that {}: `dockless running` shows where, and `dockless rm --force` deletes it",
        runs_on(*.0)
    )]
    Running(usize),
    /// A tagged index lists the manifest.
    #[error("the image with the tag {tag} needs this manifest: delete that tag or its index {index} first")]
    PlatformOfTag {
        /// The index.
        index: Digest,
        /// One of its tags.
        tag: Tag,
    },
    /// The content to delete is not in the registry. Only an external source, such as a container engine, has it.
    #[error(
        "the image is stored in {by}, not in the registry: remove it there (from a container engine with `docker rmi`, \
         `podman rmi` or `ctr image rm`)"
    )]
    HeldElsewhere {
        /// The name of the source.
        by: String,
    },
    /// The upload exceeds `uploads.bytes_max`.
    #[error("the upload is larger than this registry accepts")]
    TooLarge,
    /// A quota is used up.
    #[error("{0}")]
    QuotaExceeded(String),
    /// The disk is full.
    #[error("the disk of the registry is full: `dockless du` shows its operator what takes the space")]
    DiskFull,
    /// There are too many open uploads (`uploads.open_max`).
    #[error("too many uploads are open: try again later; `dockless uploads` lists and cancels them")]
    TooManyUploads,
    /// The registry is read-only (`read_only`).
    #[error("the registry is read-only at present")]
    ReadOnly,
    /// The request cannot be served now. It may work later, or after a restart or a repair.
    #[error("{0}")]
    Unavailable(String),
    /// An internal error, which a client cannot solve.
    #[error("{0}")]
    Internal(String),
}

impl From<TooManyManifests> for Error {
    fn from(error: TooManyManifests) -> Self {
        Self::ManifestInvalid(error.to_string())
    }
}

impl From<LedgerError> for Error {
    fn from(error: LedgerError) -> Self {
        match error {
            LedgerError::Stopped => {
                Self::Unavailable("the registry is stopping: try again in a moment".to_owned())
            }
            LedgerError::Full => Self::DiskFull,
            error @ LedgerError::MembersFull(_) => Self::QuotaExceeded(error.to_string()),
            LedgerError::Delayed => Self::Unavailable(
                "the disk of the registry became full: the change may take effect once space is free"
                    .to_owned(),
            ),
            LedgerError::Failed(reason) => {
                tracing::error!(%reason, "writing to the ledger failed; all changes are refused until the node restarts");
                Self::Unavailable("the registry refuses changes until its operator restarts it".to_owned())
            }
            LedgerError::Unavailable(reason) => Self::Unavailable(reason),
            LedgerError::Damaged(reason) => {
                tracing::error!(%reason, "reading the ledger failed; requests fail until `dockless fsck` or a restore repairs it");
                Self::Unavailable(
                    "the registry cannot read its ledger: its operator must repair it".to_owned(),
                )
            }
            LedgerError::Trimmed { .. } => {
                Self::Internal("the requested events are older than the event log".to_owned())
            }
        }
    }
}

impl From<dockless_runtime::pool::OverShare> for Error {
    fn from(refusal: dockless_runtime::pool::OverShare) -> Self {
        Self::Unavailable(refusal.to_string())
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::UploadUnknown => Self::BlobUploadUnknown,
            StoreError::Fenced => Self::BlobUploadInvalid(
                "another request has taken over this upload: get its status, and resume at that offset"
                    .to_owned(),
            ),
            StoreError::OffsetMismatch { held } => {
                Self::BlobUploadInvalid(format!("the upload has {held} bytes: resume at that offset"))
            }
            StoreError::DigestMismatch { computed } => Self::DigestInvalid(format!(
                "the uploaded bytes have the digest {computed}, not the stated one: the upload was discarded"
            )),
            StoreError::TooLarge { .. } => Self::TooLarge,
            StoreError::Refused(reason) => Self::QuotaExceeded(reason),
            StoreError::TooManyUploads => Self::TooManyUploads,
            StoreError::DiskFull => Self::DiskFull,
            StoreError::Damaged(digest) => {
                tracing::error!(%digest, "a blob is damaged; pushing it again repairs it");
                Self::BlobUnknown
            }
            StoreError::NotSealed => Self::BlobUploadInvalid(
                "another request changed this upload while it was being finished".to_owned(),
            ),
            StoreError::Unavailable(reason) => Self::Unavailable(reason),
            StoreError::Io(reason) => {
                tracing::error!(%reason, "an operation of the blob store failed; the request fails with an internal error");
                Self::Internal("the blob store failed; the log of the registry says why".to_owned())
            }
        }
    }
}

impl From<TaskLost> for Error {
    fn from(_: TaskLost) -> Self {
        Self::Unavailable("the registry is stopping: try again in a moment".to_owned())
    }
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::TagChanged { .. } => Self::TagChanged,
            Rejection::TagImmutable { .. } => Self::TagImmutable,
            Rejection::ManifestUnknown | Rejection::TagUnknown => Self::ManifestUnknown,
            Rejection::BlobUnknown | Rejection::SourceUnknown => Self::BlobUnknown,
            Rejection::ReferencesMissing { digests } => Self::ManifestBlobUnknown(digests),
            Rejection::BlobReferenced { by } => Self::BlobReferenced { by },
            Rejection::SizeConflict { digest, stored, stated } => Self::SizeInvalid(format!(
                "{digest} has {stored} bytes here, but the request states {stated}"
            )),
            // Only changes of accounts get this rejection, and they are retried.
            Rejection::AccountChanged { .. } => Self::Unavailable(rejection.to_string()),
            Rejection::NotStored => Self::Unavailable(rejection.to_string()),
            Rejection::TooLarge { limit } => {
                Self::ManifestInvalid(format!("the request exceeds a limit: {limit}"))
            }
        }
    }
}

impl From<Error> for SpanError {
    fn from(error: Error) -> Self {
        Self::Repository(Arc::new(error))
    }
}

impl From<SpanError> for Error {
    fn from(error: SpanError) -> Self {
        let message = error.to_string();
        match error {
            SpanError::Repository(source) => {
                source.downcast_ref::<Self>().cloned().unwrap_or(Self::Internal(message))
            }
            SpanError::Store(error) => error.into(),
            SpanError::Unindexed(_) => Self::BlobUnknown,
            SpanError::Unsupported { .. } | SpanError::WrongDiffId { .. } => Self::ManifestInvalid(message),
            SpanError::DiskFull => Self::DiskFull,
            SpanError::WrongIndex(_) | SpanError::Disk(_) => Self::Internal(message),
            SpanError::Damaged(_)
            | SpanError::Unreachable { .. }
            | SpanError::NoSource(_)
            | SpanError::NeedsClientLogin(_)
            | SpanError::Timeout
            | SpanError::Offline
            | SpanError::NotCached(_)
            | SpanError::NoDataDirectory
            | SpanError::Stopping => Self::Unavailable(message),
        }
    }
}

impl From<EncryptionError> for Error {
    fn from(error: EncryptionError) -> Self {
        match error {
            EncryptionError::Provider { ref name, .. } => {
                tracing::warn!(%error, "a key provider failed to unwrap the key of a layer; the pull fails");
                Self::Unavailable(format!(
                    "the key provider `{name}` failed; the log of the registry says why"
                ))
            }
            _ => Self::Denied(format!("the image cannot be decrypted: {error}")),
        }
    }
}

/// `runs on 12 machines`.
#[must_use]
pub fn runs_on(machines: usize) -> String {
    format!("runs on {machines} machine{}", if machines == 1 { "" } else { "s" })
}
