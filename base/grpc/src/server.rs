//! The server, for calls with one request message, on a connection that the caller has accepted.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use dockless_runtime::{Runtime, async_trait};
use futures_util::stream;
use http::{HeaderValue, Request, Response, header};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::codec::EncodeBody;
use tonic::{Status, Streaming};

use crate::{Tasks, Undecoded};

/// The longest request message, which is the default of gRPC servers.
const REQUEST_BYTES_MAX: usize = 4 << 20;

/// The methods of a server.
#[async_trait]
pub trait Service: Send + Sync {
    /// Answers a call of `/package.Service/Method` with encoded messages: one, or any number for a stream. The future
    /// is dropped if the client cancels the call.
    async fn call(&self, path: &str, request: Bytes) -> Result<Vec<Vec<u8>>, Status>;
}

/// Decodes a request message.
///
/// # Errors
/// The status `InvalidArgument`.
pub fn decode<M: Message + Default>(request: Bytes) -> Result<M, Status> {
    M::decode(request).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Answers the calls on a connection until it ends.
pub async fn serve(
    runtime: Runtime,
    connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    service: Arc<dyn Service>,
) {
    let respond = service_fn(move |request: Request<Incoming>| {
        let service = service.clone();
        async move {
            let messages = match answer(&*service, request).await {
                Ok(messages) => messages.into_iter().map(Ok).collect(),
                Err(status) => vec![Err(status)],
            };
            let body =
                EncodeBody::new_server(Undecoded, stream::iter(messages), None, Default::default(), None);
            let mut response = Response::new(body);
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
            Ok::<_, Infallible>(response)
        }
    });
    // The client reports a broken connection.
    let _: hyper::Result<()> =
        http2::Builder::new(Tasks(runtime)).serve_connection(TokioIo::new(connection), respond).await;
}

async fn answer(service: &dyn Service, request: Request<Incoming>) -> Result<Vec<Vec<u8>>, Status> {
    let (head, body) = request.into_parts();
    let mut messages = Streaming::new_request(Undecoded, body, None, Some(REQUEST_BYTES_MAX));
    let request =
        messages.message().await?.ok_or_else(|| Status::invalid_argument("the call has no message"))?;
    service.call(head.uri.path(), request).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Call, Code, GrpcError};

    struct Doubler;

    #[async_trait]
    impl Service for Doubler {
        async fn call(&self, path: &str, request: Bytes) -> Result<Vec<Vec<u8>>, Status> {
            match path {
                "/test.Numbers/Double" => Ok(vec![(decode::<u32>(request)? * 2).encode_to_vec()]),
                _ => Err(Status::unimplemented(path)),
            }
        }
    }

    async fn call(path: &str) -> Result<Bytes, GrpcError> {
        let (runtime, (client, server)) = (Runtime::real(), tokio::io::duplex(1 << 16));
        runtime.spawn("server", serve(runtime.clone(), server, Arc::new(Doubler)));
        let call = Call { authority: "localhost", path, metadata: &[], response_bytes_max: 100 };
        call.unary(&runtime, client, &21_u32).await
    }

    #[tokio::test]
    async fn a_client_gets_the_message_or_the_status() {
        assert_eq!(u32::decode(call("/test.Numbers/Double").await.unwrap()), Ok(42));
        let unknown = GrpcError::Status { code: Code::Unimplemented, message: "/other".to_owned() };
        assert_eq!(call("/other").await, Err(unknown));
    }
}
