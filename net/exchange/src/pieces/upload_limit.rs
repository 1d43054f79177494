//! Limits how fast this node sends to other members, so that other traffic has room.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use dockless_runtime::{BoxFuture, Clock};
use dockless_transport::PeerStream;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The burst that may be sent after a pause, as a time at the full rate.
const BURST: Duration = Duration::from_millis(50);

/// The maximum number of bytes that one connection sends in its turn, before other connections may send.
const TURN_BYTES: usize = 16 << 10;

/// The limit that all connections of a node share.
pub(super) struct UploadLimit {
    clock: Arc<dyn Clock>,
    bytes_per_second: u64,
    /// When a link of exactly this rate would have sent all bytes so far.
    sent_until: Mutex<Duration>,
}

impl UploadLimit {
    pub(super) fn new(clock: Arc<dyn Clock>, bytes_per_second: u64) -> Arc<Self> {
        Arc::new(Self { clock, bytes_per_second: bytes_per_second.max(1), sent_until: Mutex::default() })
    }

    /// Wraps a connection, so that its writes keep to the limit.
    pub(super) fn apply(self: &Arc<Self>, stream: PeerStream) -> PeerStream {
        Box::new(LimitedStream { stream, limit: self.clone(), wait: None })
    }

    /// Reserves up to `wanted` bytes for sending now, and returns their number. If the limit is reached, the error says
    /// how long to wait.
    fn take(&self, wanted: usize) -> Result<usize, Duration> {
        let now = self.clock.monotonic();
        let mut sent_until = self.sent_until.lock();
        let from = (*sent_until).max(now.saturating_sub(BURST));
        if from > now {
            return Err(from - now);
        }
        let bytes = wanted.min(TURN_BYTES);
        *sent_until = from + self.time_of(bytes);
        Ok(bytes)
    }

    /// Cancels the reservation of bytes that the connection did not accept.
    fn give_back(&self, bytes: usize) {
        let mut sent_until = self.sent_until.lock();
        *sent_until = sent_until.saturating_sub(self.time_of(bytes));
    }

    /// The time that sending this many bytes takes at the limit's rate.
    fn time_of(&self, bytes: usize) -> Duration {
        Duration::from_nanos((bytes as u64).saturating_mul(1_000_000_000) / self.bytes_per_second)
    }
}

struct LimitedStream {
    stream: PeerStream,
    limit: Arc<UploadLimit>,
    /// The timer that must expire before the next write.
    wait: Option<BoxFuture<'static, ()>>,
}

impl AsyncRead for LimitedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for LimitedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            if let Some(wait) = &mut self.wait {
                ready!(wait.as_mut().poll(context));
                self.wait = None;
            }
            match self.limit.take(bytes.len()) {
                Err(time) => self.wait = Some(self.limit.clock.sleep(time)),
                Ok(taken) => {
                    let written = Pin::new(&mut self.stream).poll_write(context, &bytes[..taken]);
                    let accepted = match &written {
                        Poll::Ready(Ok(length)) => *length,
                        _ => 0,
                    };
                    self.limit.give_back(taken - accepted);
                    return written;
                }
            }
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use dockless_runtime::simulation::Simulation;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[test]
    fn all_connections_together_keep_to_the_limit() {
        let simulation = Simulation::new(1);
        let runtime = simulation.runtime();
        let limit = UploadLimit::new(runtime.clock.clone(), 1 << 20);
        simulation.block_on(async {
            let send = async |length: usize| {
                let (near, mut far) = duplex(1 << 20);
                let mut near = limit.apply(Box::new(near));
                runtime.spawn("receiver", async move {
                    let _ = far.read_to_end(&mut Vec::new()).await;
                });
                near.write_all(&vec![7; length]).await.unwrap();
            };
            futures_util::future::join(send(3 << 20), send(2 << 20)).await;
        });
        let took = simulation.runtime().clock.monotonic();
        assert!((Duration::from_millis(4_900)..Duration::from_millis(5_100)).contains(&took), "{took:?}");
    }
}
