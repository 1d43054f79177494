//! Tests that every [`Source`] must pass, and sources for tests.
//!
//! Each of the [`cases`] gets a [`Subject`]: a source and what it offers. A case fails by panicking. [`MemorySource`]
//! passes all cases; [`PrivateSource`] answers only one user; [`FaultySource`] passes none, but a registry that
//! combines it with a correct source does.

mod cases;
pub mod faulty;
pub mod memory;
pub mod offer;
pub mod private;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use dockless_access::Principal;
use dockless_oci::Digest;
use dockless_runtime::BoxFuture;
use futures_util::StreamExt as _;

use crate::source::{RequestContext, Source, SourceBlob, SourceError};

pub use self::cases::cases;
pub use self::faulty::{FaultySource, SourceFault};
pub use self::memory::{Bring, MemorySource};
pub use self::offer::Offer;
pub use self::private::PrivateSource;

/// One test case.
pub struct Case {
    /// What the case shows, as a sentence whose subject is the source.
    pub name: &'static str,
    /// Runs the case.
    pub run: fn(Subject) -> BoxFuture<'static, ()>,
}

/// A source to test.
#[derive(Clone)]
pub struct Subject {
    pub source: Arc<dyn Source>,
    /// Everything that the source offers: at least two repositories.
    pub offers: Vec<Offer>,
    /// A user who has access to the source.
    pub principal: Principal,
    /// A user who has no access, if there is such a user.
    pub denied_user: Option<Principal>,
}

/// The bytes of a blob, read like the registry does but not verified; `None` if the source does not have it.
///
/// # Errors
/// The error of the source, or [`SourceError::Unavailable`] for a blob in place that cannot be read.
pub async fn read_blob(
    source: &dyn Source,
    context: &RequestContext,
    digest: &Digest,
) -> Result<Option<Bytes>, SourceError> {
    let mut all = BytesMut::new();
    match source.blob(context, digest).await? {
        None => return Ok(None),
        Some(SourceBlob::InPlace(blob)) => {
            while (all.len() as u64) < blob.size {
                let part = blob.read(all.len() as u64, usize::MAX).await;
                let part = part.map_err(|error| SourceError::Unavailable(error.to_string()))?;
                assert!(!part.is_empty(), "a read before the end gives something");
                all.extend_from_slice(&part);
            }
        }
        Some(SourceBlob::Streamed(mut blob)) => {
            while let Some(part) = blob.bytes.next().await {
                all.extend_from_slice(&part?);
            }
            assert_eq!(blob.size, all.len() as u64, "the stated size is true");
        }
        Some(SourceBlob::Foreign { size, mut bytes }) => {
            while let Some(part) = bytes.next().await {
                all.extend_from_slice(&part?);
            }
            assert!(size.is_none_or(|size| size == all.len() as u64), "the stated size is true");
        }
    }
    Ok(Some(all.freeze()))
}
