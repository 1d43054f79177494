//! The interface to object storage, whose protocol is implemented elsewhere.

use bytes::Bytes;
use dockless_registry::access::Caller;
use dockless_runtime::async_trait;
use dockless_store::Blob;
use futures_util::stream::BoxStream;
use http::{Request, Response};
use http_body_util::combinators::UnsyncBoxBody;

use crate::body::BoxError;

/// The body of a request.
pub type ObjectBody = UnsyncBoxBody<Bytes, BoxError>;

/// The body of a response.
pub enum ObjectData {
    /// Bytes in memory.
    Memory(Bytes),
    /// Ranges of blobs: the first byte, and the one after the last.
    Blobs(Vec<(Blob, u64, u64)>),
    /// So many bytes that arrive while they are sent.
    Stream(u64, BoxStream<'static, Result<Bytes, BoxError>>),
}

/// A response and who asked.
pub struct ObjectAnswer {
    pub response: Response<ObjectData>,
    /// The user, for the log; `None` if the request was not authenticated.
    pub subject: Option<String>,
}

/// Answers requests for object storage.
#[async_trait]
pub trait ObjectApi: std::fmt::Debug + Send + Sync {
    /// Answers one request.
    async fn answer(&self, request: Request<ObjectBody>) -> ObjectAnswer;

    /// Answers a call of the older object service below `/oss/`, for a caller that was authenticated.
    async fn answer_older(
        &self,
        caller: &Caller,
        path: &str,
        request: Request<ObjectBody>,
    ) -> Response<ObjectData>;
}
