//! The Unix socket between the node and the server's process. A connection carries one message and its reply at a
//! time, each after its length.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Buf, Bytes};
use dockless_runtime::{Runtime, timeout};
use rustix::fs::{Mode, OFlags};
use rustix::process::{Resource, Rlimit};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Notify, Semaphore};

use crate::lock;
use crate::message::{BYTES_MAX, Message, Reply};
use crate::server::Server;

/// Requests that the server works on at once, each in a thread.
const REQUESTS_MAX: usize = 32;
/// How long the server waits for its node. The requests of all mounts have failed long before.
const NODE_TIMEOUT: Duration = Duration::from_secs(600);

/// Serves the directory `root` at `socket`, until [`Socket::tick`] stops it or the node stays away. It changes the
/// working directory and the limits of the process.
///
/// # Errors
/// The directory or the socket cannot be opened.
pub async fn listen(runtime: &Runtime, root: &Path, socket: &Path) -> io::Result<()> {
    let open_files = rustix::process::getrlimit(Resource::Nofile);
    rustix::process::setrlimit(Resource::Nofile, Rlimit { current: open_files.maximum, ..open_files })?;
    let server = Arc::new(Server::new(runtime.clock.clone(), root)?);
    let (directory, name) = socket.parent().zip(socket.file_name()).ok_or(ErrorKind::InvalidInput)?;
    // The address of a socket has at most 108 bytes.
    rustix::process::chdir(directory)?;
    let _: Result<(), _> = rustix::fs::unlink(name);
    let (listener, stopped) = (UnixListener::bind(name)?, Arc::new(Notify::new()));
    loop {
        let accepted = tokio::select! {
            accepted = timeout(&*runtime.clock, NODE_TIMEOUT, listener.accept()) => accepted,
            () = stopped.notified() => return Ok(()),
        };
        let stream = match accepted {
            Ok(accepted) => accepted?.0.into_std()?,
            // Each connection has a clone.
            Err(_) if Arc::strong_count(&server) == 1 => return Ok(()),
            Err(_) => continue,
        };
        let (server, stopped) = (server.clone(), stopped.clone());
        let serve = move || {
            let _: io::Result<()> = answer_all(&server, stream);
            if server.has_stopped() {
                stopped.notify_one();
            }
        };
        runtime.spawn.spawn_blocking("answer requests", Box::new(serve));
    }
}

fn answer_all(server: &Server, mut stream: std::os::unix::net::UnixStream) -> io::Result<()> {
    stream.set_nonblocking(false)?;
    loop {
        let mut length = [0; 4];
        stream.read_exact(&mut length)?;
        let mut message = buffer(length)?;
        stream.read_exact(&mut message)?;
        let reply = server.answer(message.into());
        stream.write_all(&[&(reply.len() as u32).to_ne_bytes(), &reply[..]].concat())?;
        if server.has_stopped() {
            return Ok(());
        }
    }
}

fn buffer(length: [u8; 4]) -> io::Result<Vec<u8>> {
    let length = u32::from_ne_bytes(length) as usize;
    if length > BYTES_MAX { Err(ErrorKind::InvalidData.into()) } else { Ok(vec![0; length]) }
}

/// The node's connections to a server.
pub struct Socket {
    path: PathBuf,
    idle: Mutex<Vec<UnixStream>>,
    requests: Semaphore,
}

impl Socket {
    /// Connects when it is first used.
    #[must_use]
    pub fn new(path: PathBuf) -> Self {
        Self { path, idle: Mutex::default(), requests: Semaphore::new(REQUESTS_MAX) }
    }

    /// Delivers the message of a client, and returns the reply.
    ///
    /// # Errors
    /// No server runs, or it has ended meanwhile.
    pub async fn send(&self, message: Bytes) -> io::Result<Bytes> {
        // A ping does not queue behind requests that wait for the disk.
        let _permit = if Message::is_request(&message) { self.requests.acquire().await.ok() } else { None };
        let idle = lock(&self.idle).pop();
        let mut stream = match idle {
            Some(stream) => stream,
            None => self.connect().await?,
        };
        let exchange = async {
            let mut length = (message.len() as u32).to_ne_bytes();
            stream.write_all_buf(&mut Buf::chain(&length[..], message)).await?;
            stream.read_exact(&mut length).await?;
            let mut reply = buffer(length)?;
            stream.read_exact(&mut reply).await.map(|_| reply)
        };
        let reply = exchange.await.inspect_err(|_| lock(&self.idle).clear())?;
        lock(&self.idle).push(stream);
        Ok(reply.into())
    }

    /// Lets the sessions age, see [`TICK`](crate::TICK). With `stop`, a server without sessions ends. Returns whether
    /// it has ended.
    ///
    /// # Errors
    /// No server runs.
    pub async fn tick(&self, stop: bool) -> io::Result<bool> {
        let reply = Reply::decode(self.send(Message::Tick { stop }.encode()).await?);
        Ok(reply == Some(Reply::Done(Ok(Bytes::from_static(&[1])))))
    }

    /// Whether a server listens.
    pub async fn runs(&self) -> bool {
        self.connect().await.is_ok()
    }

    /// Ends the server, if one runs.
    pub async fn abort(&self) {
        let _: io::Result<Bytes> = self.send(Message::Abort.encode()).await;
    }

    async fn connect(&self) -> io::Result<UnixStream> {
        let (directory, name) =
            self.path.parent().zip(self.path.file_name()).ok_or(ErrorKind::InvalidInput)?;
        let directory = rustix::fs::open(directory, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        UnixStream::connect(Path::new(&format!("/proc/self/fd/{}", directory.as_raw_fd())).join(name)).await
    }
}
