//! The file system on each host: forwards requests, and repeats them until a server has answered.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dockless_fuse::{Attributes, Connection, Errno, Filesystem, Options, Request, operation as op};
use dockless_runtime::{Clock, Lru, Runtime, Worker, async_trait, timeout};
use tokio::sync::{Semaphore, watch};

use crate::message::{ClientId, Message, Reply, decode_ids};
use crate::socket::TICK;

/// `ASYNC_READ`, `POSIX_LOCKS`, `BIG_WRITES`, `FLOCK_LOCKS`, `AUTO_INVAL_DATA`, `PARALLEL_DIROPS`, `MAX_PAGES`,
/// `INIT_EXT` and `DIRECT_IO_ALLOW_MMAP`.
const FEATURES: u64 = 1 | 1 << 1 | 1 << 5 | 1 << 10 | 1 << 12 | 1 << 18 | 1 << 22 | 1 << 30 | 1 << 36;
/// The bit of an id that marks a request which the previous process may have forwarded.
const RESENT: u64 = 1 << 63;

/// How long a request waits for a server. Another host takes over in much less.
const PATIENCE: Duration = Duration::from_secs(120);
/// The time between two pings, and the time limit of each.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// The pause between two attempts to reach a server.
const RECONNECT_PAUSE: Duration = Duration::from_millis(200);
/// The longest pause between two attempts to get a lock.
const LOCK_PAUSE_MAX: Duration = Duration::from_millis(50);
/// Callers that may wait for locks. The connection must keep room for the request that unlocks.
const LOCK_WAITERS_MAX: usize = 192;

/// The way to the current server.
#[async_trait]
pub trait Link: Send + Sync {
    /// Delivers a message once. `None` if no reply came; the server may still have got it.
    async fn send(&self, message: Bytes) -> Option<Bytes>;

    /// Called while no server answers. May start one.
    async fn recover(&self);
}

/// One mount of a shared directory.
pub struct Client {
    clock: Arc<dyn Clock>,
    id: ClientId,
    link: Box<dyn Link>,
    connected: watch::Sender<bool>,
    /// The highest id of a new request; 0 before the first.
    latest: AtomicU64,
    lock_waiters: Semaphore,
    /// The latest requests whose caller got a signal. The notice may arrive before the request has begun to wait.
    interrupted: Lru<u64, ()>,
}

impl Client {
    /// `id` is unique for the mount, and the same for each process that serves it.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>, id: u64, link: Box<dyn Link>) -> Self {
        let (connected, latest) = (watch::Sender::new(false), AtomicU64::new(0));
        let (lock_waiters, interrupted) = (Semaphore::new(LOCK_WAITERS_MAX), Lru::default());
        Self { clock, id, link, connected, latest, lock_waiters, interrupted }
    }

    /// Opens the session and keeps it alive, also across changes of the server. Never returns.
    pub async fn keep_connected(&self) {
        loop {
            let connected = self.connect().await;
            self.connected.send_replace(connected);
            if connected {
                let _: Result<_, _> = timeout(&*self.clock, PING_INTERVAL, self.until(false)).await;
            } else {
                self.link.recover().await;
                self.clock.sleep(RECONNECT_PAUSE).await;
            }
        }
    }

    /// Tells the server which deleted files the kernel has forgotten, so that it frees them. Never returns.
    pub async fn keep_releasing(&self, runtime: &Runtime, connection: Connection) {
        let report = |ids| self.control(Message::Forgotten { client: self.id, ids });
        let mut worker = Worker::every(runtime, "releasing deleted files", TICK);
        while worker.next_round().await {
            self.until(true).await;
            if let Some(Reply::Done(Ok(held))) = report(Vec::new()).await
                && !held.is_empty()
            {
                let connection = connection.clone();
                let check = move || {
                    Vec::from_iter(decode_ids(&held).into_iter().filter(|id| connection.has_forgotten(*id)))
                };
                if let Ok(forgotten) = runtime.blocking("check deleted files", check).await
                    && !forgotten.is_empty()
                {
                    report(forgotten).await;
                }
            }
        }
    }

    /// Whether a server answers. Opens a session if there is none.
    pub async fn connect(&self) -> bool {
        let reply = match self.control(Message::Ping { client: self.id, watermark: self.watermark() }).await {
            // Only now is it certain that later requests cannot reach an earlier server.
            Some(Reply::NoSession) => {
                self.control(Message::Hello { client: self.id, watermark: self.watermark() }).await
            }
            other => other,
        };
        matches!(reply, Some(Reply::Done(Ok(_))))
    }

    /// Ends the session, after the unmount.
    pub async fn disconnect(&self) {
        self.control(Message::Goodbye { client: self.id }).await;
    }

    fn watermark(&self) -> u64 {
        // The kernel resends old requests before it sends a new one.
        Some(self.latest.load(Ordering::Relaxed)).filter(|id| *id > 0).unwrap_or(u64::MAX)
    }

    async fn control(&self, message: Message) -> Option<Reply> {
        Reply::decode(timeout(&*self.clock, PING_INTERVAL, self.link.send(message.encode())).await.ok()??)
    }

    async fn until(&self, connected: bool) {
        // The sender is part of `self`, so the channel stays open.
        let _: Result<_, _> = self.connected.subscribe().wait_for(|now| *now == connected).await.map(drop);
    }

    async fn forward(&self, request: &Request, mut retry: bool) -> Result<Bytes, Errno> {
        let attempts = async {
            loop {
                self.until(true).await;
                let message = Message::Request { client: self.id, retry, request: request.clone() };
                let reply = tokio::select! {
                    reply = self.link.send(message.encode()) => reply.and_then(Reply::decode),
                    () = self.until(false) => None,
                };
                match reply {
                    Some(Reply::Done(result)) => return result,
                    Some(Reply::NoSession) => {}
                    None => retry = true,
                }
                self.connected.send_replace(false);
                self.clock.sleep(RECONNECT_PAUSE / 10).await;
            }
        };
        timeout(&*self.clock, PATIENCE, attempts).await.unwrap_or(Err(Errno::IO))
    }

    async fn wait_for_lock(&self, request: &Request, retry: bool) -> Result<Bytes, Errno> {
        let (permit, mut pause) = (self.lock_waiters.try_acquire(), Duration::from_millis(1));
        loop {
            match self.forward(request, retry).await {
                Err(Errno::AGAIN) if permit.is_err() => return Err(Errno::NOLCK),
                Err(Errno::AGAIN) if self.interrupted.get(&request.id).is_some() => return Err(Errno::INTR),
                Err(Errno::AGAIN) => self.clock.sleep(pause).await,
                other => return other,
            }
            pause = LOCK_PAUSE_MAX.min(pause * 2);
        }
    }
}

#[async_trait]
impl Filesystem for Client {
    fn options(&self) -> Options {
        Options { writable: true, immutable: false, direct_io: true }
    }

    async fn intercept(&self, request: &Request) -> Option<Result<Bytes, Errno>> {
        let retry = request.id & RESENT != 0;
        if !retry {
            self.latest.fetch_max(request.id, Ordering::Relaxed);
        }
        let request = Request { id: request.id & !RESENT, ..request.clone() };
        Some(match request.operation {
            op::INIT => request.handshake(self.options(), FEATURES),
            op::SETLKW => self.wait_for_lock(&request, retry).await,
            _ => self.forward(&request, retry).await,
        })
    }

    fn interrupt(&self, id: u64) {
        self.interrupted.insert(id & !RESENT, ());
    }

    async fn attributes(&self, _: u64) -> Result<Attributes, Errno> {
        Err(Errno::IO)
    }

    async fn read(&self, _: u64, _: u64, _: usize) -> Result<Bytes, Errno> {
        Err(Errno::IO)
    }
}
