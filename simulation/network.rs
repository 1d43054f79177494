//! Connections in memory that behave like TCP: bytes arrive late and in order, or wait while their way is cut.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use dockless_runtime::simulation::Random;
use dockless_runtime::{BoxFuture, Clock, Duplex, Listener, Network};
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;

/// The bytes on their way before a writer waits.
const WINDOW_BYTES: usize = 128 << 10;

/// The attempts to connect, one a second.
const ATTEMPTS_MAX: usize = 60;

const SLOW_LINK: Duration = Duration::from_millis(400);

/// The queue of a router whose line is full of other traffic, in each direction.
const QUEUED_LINE: Duration = Duration::from_millis(1_700);

type Accepted = (Box<dyn Duplex>, SocketAddr);

/// The network of all machines.
#[derive(Clone)]
pub(crate) struct Wires {
    clock: Arc<dyn Clock>,
    state: Arc<Mutex<State>>,
}

/// What does not get through.
#[derive(Default)]
pub(crate) struct Obstacles {
    /// Packets from the first machine to the second.
    pub(crate) cuts: BTreeSet<(IpAddr, IpAddr)>,
    /// Only new connections from the first machine to the second.
    pub(crate) firewalls: BTreeSet<(IpAddr, IpAddr)>,
    /// Machines without power.
    pub(crate) off: BTreeSet<IpAddr>,
    /// Machines whose packets are delayed by [`SLOW_LINK`].
    pub(crate) slow: BTreeSet<IpAddr>,
    /// Packets from the first machine to the second wait for [`QUEUED_LINE`].
    pub(crate) queued: BTreeSet<(IpAddr, IpAddr)>,
}

struct State {
    obstacles: Obstacles,
    listeners: BTreeMap<SocketAddr, mpsc::Sender<Accepted>>,
    pipes: BTreeMap<u64, Pipe>,
    next_pipe: u64,
    random: Random,
    bytes_per_second: u32,
    /// The bytes that were written, by sender and receiver.
    traffic: BTreeMap<(IpAddr, IpAddr), usize>,
}

/// One direction of a connection.
struct Pipe {
    from: IpAddr,
    to: IpAddr,
    /// With the times of their arrival.
    packets: VecDeque<(Duration, Bytes)>,
    has_writer: bool,
    has_reader: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Obstacles {
    fn delay(&self, from: IpAddr, to: IpAddr) -> Duration {
        if self.queued.contains(&(from, to)) {
            QUEUED_LINE
        } else if self.slow.contains(&from) || self.slow.contains(&to) {
            SLOW_LINK
        } else {
            Duration::ZERO
        }
    }

    fn let_pass(&self, from: IpAddr, to: IpAddr) -> bool {
        !self.cuts.contains(&(from, to)) && !self.off.contains(&from) && !self.off.contains(&to)
    }
}

impl Pipe {
    fn wake(&mut self) {
        self.reader.take().into_iter().chain(self.writer.take()).for_each(Waker::wake);
    }
}

impl State {
    fn latency(&mut self) -> Duration {
        Duration::from_micros(100 + self.random.below(2_000) as u64)
    }

    fn add_pipe(&mut self, from: IpAddr, to: IpAddr) -> u64 {
        let packets = VecDeque::new();
        self.next_pipe += 1;
        let pipe = Pipe { from, to, packets, has_writer: true, has_reader: true, reader: None, writer: None };
        self.pipes.insert(self.next_pipe, pipe);
        self.next_pipe
    }

    fn change_pipe(&mut self, id: u64, change: impl FnOnce(&mut Pipe)) {
        let Some(pipe) = self.pipes.get_mut(&id) else { return };
        change(pipe);
        pipe.wake();
        if !pipe.has_reader && !pipe.has_writer {
            self.pipes.remove(&id);
        }
    }
}

impl Wires {
    pub(crate) fn new(clock: Arc<dyn Clock>, seed: u64, bytes_per_second: u32) -> Self {
        let (obstacles, random) = (Obstacles::default(), Random::new(seed));
        let (listeners, pipes, traffic) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let state = State { obstacles, listeners, pipes, next_pipe: 0, random, bytes_per_second, traffic };
        Self { clock, state: Arc::new(Mutex::new(state)) }
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut Obstacles)) {
        let mut state = self.state.lock();
        change(&mut state.obstacles);
        state.pipes.values_mut().for_each(Pipe::wake);
    }

    /// The bytes that each machine has sent to each other one since the last call.
    pub(crate) fn take_traffic(&self) -> BTreeMap<(IpAddr, IpAddr), usize> {
        std::mem::take(&mut self.state.lock().traffic)
    }

    /// Both ends of each connection of a machine lose it, with the bytes on their way.
    pub(crate) fn reset_connections(&self, machine: IpAddr) {
        let mut state = self.state.lock();
        let ended = state.pipes.extract_if(.., |_, pipe| pipe.from == machine || pipe.to == machine);
        ended.for_each(|(_, mut pipe)| pipe.wake());
    }

    /// Closes the sockets of a machine whose process has ended.
    pub(crate) fn close_all(&self, machine: IpAddr) {
        let mut state = self.state.lock();
        let listeners: Vec<_> =
            state.listeners.extract_if(.., |address, _| address.ip() == machine).collect();
        for id in Vec::from_iter(state.pipes.keys().copied()) {
            state.change_pipe(id, |pipe| {
                pipe.has_writer &= pipe.from != machine;
                pipe.has_reader &= pipe.to != machine;
            });
        }
        drop((state, listeners));
    }
}

/// The network as one machine has it.
#[derive(Clone)]
pub(crate) struct Interface {
    pub(crate) wires: Wires,
    pub(crate) address: IpAddr,
}

impl Interface {
    /// What a ping would measure.
    pub(crate) fn round_trip_to(&self, other: IpAddr) -> Duration {
        let obstacles = &self.wires.state.lock().obstacles;
        Duration::from_millis(2) + obstacles.delay(self.address, other) + obstacles.delay(other, self.address)
    }

    /// A stream that `is_multiplexed` in an existing connection passes firewalls.
    pub(crate) async fn open(&self, to: SocketAddr, is_multiplexed: bool) -> io::Result<Box<dyn Duplex>> {
        let (Self { wires, address: from }, ip) = (self, to.ip());
        for _ in 0..ATTEMPTS_MAX {
            let round_trip = 2 * wires.state.lock().latency();
            wires.clock.sleep(round_trip).await;
            let is_open = {
                let obstacles = &wires.state.lock().obstacles;
                let is_filtered = !is_multiplexed && obstacles.firewalls.contains(&(*from, ip));
                !is_filtered && obstacles.let_pass(*from, ip) && obstacles.let_pass(ip, *from)
            };
            if is_open {
                let listener =
                    wires.state.lock().listeners.get(&to).cloned().ok_or(ErrorKind::ConnectionRefused)?;
                let [there, back] =
                    [(*from, ip), (ip, *from)].map(|(from, to)| wires.state.lock().add_pipe(from, to));
                let end = |incoming, outgoing| {
                    Box::new(Stream { wires: wires.clone(), incoming, outgoing, delay: None })
                };
                let own = end(back, there);
                let accepted = listener.try_send((end(there, back), SocketAddr::new(*from, 1)));
                accepted.map_err(|_| ErrorKind::ConnectionRefused)?;
                return Ok(own);
            }
            wires.clock.sleep(Duration::from_secs(1)).await;
        }
        Err(ErrorKind::TimedOut.into())
    }
}

impl Network for Interface {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Duplex>>> {
        Box::pin(async move { self.open(address.parse().map_err(io::Error::other)?, false).await })
    }

    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Listener>> {
        let mut state = self.wires.state.lock();
        if state.listeners.get(&address).is_some_and(|listener| !listener.is_closed()) {
            return Err(ErrorKind::AddrInUse.into());
        }
        let (sender, receiver) = mpsc::channel(1_024);
        state.listeners.insert(address, sender);
        Ok(Box::new(Backlog(receiver.into())))
    }
}

struct Backlog(tokio::sync::Mutex<mpsc::Receiver<Accepted>>);

impl Listener for Backlog {
    fn accept(&self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async { self.0.lock().await.recv().await.ok_or(ErrorKind::NotConnected.into()) })
    }
}

struct Stream {
    wires: Wires,
    incoming: u64,
    outgoing: u64,
    /// Until the next packet arrives.
    delay: Option<BoxFuture<'static, ()>>,
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { wires, incoming, delay, .. } = self.get_mut();
        loop {
            if let Some(delay) = delay {
                ready!(delay.poll_unpin(context));
            }
            *delay = None;
            let (State { pipes, obstacles, .. }, now) = (&mut *wires.state.lock(), wires.clock.monotonic());
            let Some(pipe) = pipes.get_mut(incoming) else { return Poll::Ready(Ok(())) };
            if !obstacles.let_pass(pipe.from, pipe.to) || (pipe.packets.is_empty() && pipe.has_writer) {
                pipe.reader = Some(context.waker().clone());
                return Poll::Pending;
            }
            match pipe.packets.front_mut() {
                Some((arrival, _)) if *arrival > now => {
                    *delay = Some(wires.clock.sleep(arrival.saturating_sub(now)))
                }
                Some((_, bytes)) => {
                    buffer.put_slice(&bytes.split_to(bytes.len().min(buffer.remaining())));
                    pipe.packets.pop_front_if(|(_, bytes)| bytes.is_empty());
                    pipe.writer.take().into_iter().for_each(Waker::wake);
                    return Poll::Ready(Ok(()));
                }
                None => return Poll::Ready(Ok(())),
            }
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let (mut state, now) = (self.wires.state.lock(), self.wires.clock.monotonic());
        let latency = state.latency();
        let State { pipes, obstacles, bytes_per_second, traffic, .. } = &mut *state;
        let is_open = |pipe: &&mut Pipe| {
            pipe.has_writer && (pipe.has_reader || !obstacles.let_pass(pipe.to, pipe.from))
        };
        let Some(pipe) = pipes.get_mut(&self.outgoing).filter(is_open) else {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        };
        let room = WINDOW_BYTES - pipe.packets.iter().map(|(_, bytes)| bytes.len()).sum::<usize>();
        if room == 0 {
            pipe.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        let count = bytes.len().min(room).min(WINDOW_BYTES / 8);
        let latency = latency + obstacles.delay(pipe.from, pipe.to);
        let start = pipe.packets.back().map(|(arrival, _)| *arrival).unwrap_or_default().max(now + latency);
        if count > 0 {
            *traffic.entry((pipe.from, pipe.to)).or_default() += count;
            let arrival = start + Duration::from_secs(count as u64) / *bytes_per_second;
            pipe.packets.push_back((arrival, Bytes::copy_from_slice(&bytes[..count])));
            pipe.reader.take().into_iter().for_each(Waker::wake);
        }
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.wires.state.lock().change_pipe(self.outgoing, |pipe| pipe.has_writer = false);
        Poll::Ready(Ok(()))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let mut state = self.wires.state.lock();
        state.change_pipe(self.outgoing, |pipe| pipe.has_writer = false);
        state.change_pipe(self.incoming, |pipe| pipe.has_reader = false);
    }
}
