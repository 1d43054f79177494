//! The key of a lookup, the responses of sources, and the result that concurrent requests share (single-flight).
//!
//! A lookup asks the sources of this node (container engines, other nodes and upstream registries) for one manifest or
//! blob.

use std::sync::Arc;

use dockless_access::Principal;
use dockless_local::Error;
use dockless_oci::{Digest, Reference};
use dockless_runtime::{BoxFuture, SingleFlight};
use dockless_store::StoreError;

use crate::source::{RequestContext, SourceError};

/// The maximum length of a stored error message, in characters.
pub(crate) const PROBLEM_CHARS_MAX: usize = 300;

/// The kind of content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    Manifest,
    Blob,
}

/// The content, its repository and the user who wants it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct LookupKey {
    pub(crate) context: RequestContext,
    pub(crate) kind: Kind,
    pub(crate) reference: Reference,
}

impl LookupKey {
    pub(crate) fn manifest(context: &RequestContext, reference: &Reference) -> Self {
        Self { context: context.clone(), kind: Kind::Manifest, reference: reference.clone() }
    }

    pub(crate) fn blob(context: &RequestContext, digest: &Digest) -> Self {
        Self { context: context.clone(), kind: Kind::Blob, reference: Reference::Digest(digest.clone()) }
    }

    /// The key without its user, for sources that answer all users alike.
    pub(crate) fn without_user(&self) -> Self {
        let context = RequestContext { principal: Principal::Anonymous, ..self.context.clone() };
        Self { context, ..self.clone() }
    }
}

/// The answer of a source.
pub(crate) enum Response<T> {
    /// The content, verified.
    Good(T),
    /// The source has the content; this future copies it.
    Promise(BoxFuture<'static, Response<T>>),
    /// The source does not have the content.
    No,
    /// The source failed or sent wrong bytes.
    Failed(SourceError),
    /// This node failed, so asking other sources does not help.
    Broken(Error),
}

impl<T> Response<T> {
    /// The answer in a word, for traces.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Good(_) => "yes",
            Self::Promise(_) => "copies",
            Self::No => "no",
            Self::Failed(_) | Self::Broken(_) => "failed",
        }
    }
}

/// Verified content of a source.
#[derive(Clone, Debug)]
pub struct Won<T> {
    pub content: T,
    /// The position of the source in this node's list of sources.
    pub source: usize,
    /// The node that sent the content, if the source consists of several nodes.
    pub from: Option<Arc<str>>,
}

/// Why a lookup failed.
#[derive(Clone, Debug)]
pub(crate) struct LookupError {
    pub(crate) error: Error,
    /// The user to whom a source denied access, if that was the reason.
    pub(crate) denied: Option<Principal>,
}

impl LookupError {
    /// Whether the result may be different for `principal`.
    pub(crate) fn may_differ_for(&self, principal: &Principal) -> bool {
        self.denied.as_ref().is_some_and(|denied| denied != principal)
    }
}

/// Builds the error for a lookup that no source answered, from the label and error of each source.
///
/// If all sources denied access, the client may try other credentials; otherwise it should try again later.
pub(crate) fn unanswered(problems: &[(String, SourceError)]) -> Error {
    let each = problems.iter().map(|(label, error)| format!("{label}: {}", shortened(&error.to_string())));
    let each = each.collect::<Vec<_>>().join("; ");
    if problems.iter().all(|(_, error)| matches!(error, SourceError::Denied(_))) {
        Error::Denied(format!("refused by {each}"))
    } else {
        Error::Unavailable(format!("it is not here, and fetching it from the sources failed: {each}"))
    }
}

/// Why a transfer failed: the fault lies either with the source or with this node.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum TransferError {
    #[error(transparent)]
    Source(SourceError),
    #[error(transparent)]
    Ours(Error),
}

impl From<StoreError> for TransferError {
    fn from(error: StoreError) -> Self {
        Self::Ours(error.into())
    }
}

impl From<Error> for TransferError {
    fn from(error: Error) -> Self {
        Self::Ours(error)
    }
}

impl<T> From<TransferError> for Response<T> {
    fn from(error: TransferError) -> Self {
        match error {
            TransferError::Source(error) => Self::Failed(error),
            TransferError::Ours(error) => Self::Broken(error),
        }
    }
}

/// The running lookups. A lookup is cancelled when no caller waits for it any more.
pub(crate) type SharedLookups<T> = SingleFlight<LookupKey, Result<T, LookupError>>;

/// Joins the running lookup for this key, or starts one with `begin`, and returns its result.
///
/// With `is_shared_by_users`, different users share one lookup. If a source denies access to the user who began that
/// lookup, each other user gets a separate lookup, because that user may have access.
pub(crate) async fn look_up<T: Clone + Send + Sync>(
    running: &SharedLookups<T>,
    key: &LookupKey,
    is_shared_by_users: bool,
    begin: impl Fn() -> BoxFuture<'static, Result<T, LookupError>>,
) -> Result<T, Error> {
    if is_shared_by_users {
        match running.join(key.without_user(), &begin).await {
            Err(error) if error.may_differ_for(&key.context.principal) => {}
            result => return result.map_err(|failed| failed.error),
        }
    }
    running.join(key.clone(), &begin).await.map_err(|failed| failed.error)
}

/// Shortens an error message of a source.
pub(super) fn shortened(text: &str) -> String {
    text.chars().take(PROBLEM_CHARS_MAX).collect()
}
