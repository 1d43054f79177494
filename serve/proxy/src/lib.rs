//! An HTTP/1.1 server for programs that pass requests on: connections, their limits, and shutdown.

use std::convert::Infallible;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_common::browser::{Arrival, Guard, Initiator, NOSNIFF, SANDBOX};
use dockless_runtime::{Runtime, Shutdown, timeout};
use http::{Request, Response, StatusCode, header};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

/// Connections at a time. Engines on one machine use a handful; the kernel keeps further ones waiting.
const CONNECTIONS_MAX: usize = 512;

/// How long the head of a request may take, idle time before it included.
const HEAD_TIME: Duration = Duration::from_secs(90);

/// How long running requests have to end at shutdown.
const DRAIN_TIME: Duration = Duration::from_secs(10);

/// How long to wait after an error of `accept`, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves connections until `shutdown`, then gives running requests 10 s to end.
pub async fn serve<Handler, Answer, Body>(
    runtime: Runtime,
    listener: TcpListener,
    handler: Handler,
    shutdown: Shutdown,
) where
    Handler: Fn(Request<Incoming>) -> Answer + Clone + Send + Sync + 'static,
    Answer: Future<Output = Response<Body>> + Send + 'static,
    Body: http_body::Body<Data = Bytes, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let accepted = async {
            let permit = permits.clone().acquire_owned().await;
            (permit, listener.accept().await)
        };
        let (permit, socket) = tokio::select! {
            accepted = accepted => accepted,
            () = shutdown.requested() => break,
        };
        let socket = match socket {
            Ok((socket, _)) => socket,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                runtime.clock.sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let (handler, shutdown) = (handler.clone(), shutdown.clone());
        runtime.spawn("http connection", async move {
            connection(socket, handler, shutdown).await;
            drop(permit);
        });
    }
    drop(listener);
    let all = permits.acquire_many(u32::try_from(CONNECTIONS_MAX).unwrap_or(u32::MAX));
    if timeout(&*runtime.clock, DRAIN_TIME, all).await.is_err() {
        tracing::warn!("aborting the requests that are still running 10 s after the shutdown began");
    }
}

async fn connection<Handler, Answer, Body>(socket: TcpStream, handler: Handler, shutdown: Shutdown)
where
    Handler: Fn(Request<Incoming>) -> Answer + Send + Sync,
    Answer: Future<Output = Response<Body>> + Send,
    Body: http_body::Body<Data = Bytes, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    // Small answers must not wait for an acknowledgement.
    let _ = socket.set_nodelay(true);
    let service = service_fn(|request: Request<Incoming>| {
        let (parts, body) = request.into_parts();
        let is_direct = Guard::default().initiator(&parts, Arrival::default()) == Initiator::Direct;
        let answer = is_direct.then(|| handler(Request::from_parts(parts, body)));
        async move {
            let mut response = match answer {
                Some(answer) => answer.await.map(Either::Left),
                None => refusal().map(Either::Right),
            };
            // Browsers enforce all policies of a response, so one of the upstream cannot lift this one.
            response.headers_mut().append(header::CONTENT_SECURITY_POLICY, SANDBOX);
            response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, NOSNIFF);
            Ok::<_, Infallible>(response)
        }
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIME);
    let mut connection = std::pin::pin!(builder.serve_connection(TokioIo::new(socket), service));
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = shutdown.requested() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection ended early");
    }
}

fn refusal() -> Response<Full<Bytes>> {
    let mut response = Response::new("this port serves container engines, not pages of web sites\n".into());
    *response.status_mut() = StatusCode::FORBIDDEN;
    response
}
