//! HTTP/1.1 connections. One that is idle between two requests is *parked*: hyper's state and buffers are freed.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use dockless_common::body::response::ResponseBody;
use dockless_common::connection::activity::Activity;
use dockless_runtime::timeout;
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::HttpService;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};

use super::http::Server;
use super::limit::Limit;
use super::stream::Stream;

/// An idle connection is parked after this time. That saves 15 KiB and costs one more read when the next request comes.
/// Clients with more to ask do so within a round trip, 0.3 s around the world.
pub(super) const PARK_AFTER: Duration = Duration::from_millis(500);

impl Server {
    /// Serves an HTTP/1.1 connection until it ends.
    pub(super) async fn http1<S, H>(
        &self,
        builder: &Builder,
        mut stream: Stream<S>,
        activity: &Activity,
        mut service: H,
    ) -> io::Result<()>
    where
        S: AsyncRead + AsyncWrite + Unpin,
        H: HttpService<Incoming, ResBody = ResponseBody>,
        H::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        loop {
            let heads = activity.heads();
            // Boxed, so that a parked connection does not reserve the space.
            let mut serving = Box::new(builder.serve_connection(TokioIo::new(stream), service));
            let is_idle = tokio::select! {
                biased;
                ended = &mut serving => return ended.map_err(io::Error::other),
                () = self.closing(Some(activity)) => false,
                // Polled after hyper, which has then just looked for bytes.
                () = self.idle(activity, heads) => true,
            };
            if !is_idle {
                Pin::new(&mut *serving).graceful_shutdown();
                return self.unless_forced(serving).await?.map_err(io::Error::other);
            }
            let parts = serving.into_parts();
            (stream, service) = (parts.io.into_inner(), parts.service);
            stream.put_back(parts.read_buf);
            if !self.parked(&mut stream).await? {
                return self.unless_forced(stream.shutdown()).await?;
            }
        }
    }

    /// Ready once hyper has been idle for [`PARK_AFTER`] after a request beyond the first `heads`.
    async fn idle(&self, activity: &Activity, heads: u64) {
        let clock = &self.handler.runtime.clock;
        let mut deadline = None;
        poll_fn(|context| {
            if !activity.is_idle() || activity.heads() == heads {
                return Poll::Pending;
            }
            let progress = activity.progress();
            let (limit, began) = deadline.get_or_insert_with(|| (Limit::new(clock, PARK_AFTER), progress));
            if *began != progress {
                limit.restart(clock, PARK_AFTER);
                *began = progress;
            }
            limit.poll(clock, context)
        })
        .await;
    }

    /// Waits for the first byte of the next request. `false` if the client closes or the keep-alive timeout passes.
    async fn parked<S: AsyncRead + Unpin>(&self, stream: &mut Stream<S>) -> io::Result<bool> {
        let limit = self.limits.keep_alive_timeout.saturating_sub(PARK_AFTER);
        tokio::select! {
            biased;
            more = timeout(&*self.handler.runtime.clock, limit, stream.readable()) => more.unwrap_or(Ok(false)),
            () = self.draining.requested() => Ok(false),
        }
    }
}
