//! The node's side of the holder: starts it, and gives it a copy of each connection.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use dockless_runtime::{ProblemKind, Reporter, Runtime, Worker, timeout};
use tokio::sync::{Mutex, oneshot};

use crate::Channel;
use crate::connection::Connection;
use crate::filesystem::Filesystem;
use crate::holder::{DONE, HOLD, RELEASE, REPLY_TIMEOUT, message, permanent_socket};
use crate::turn::{self, TURN_POLL, TURN_WITHIN};

/// Polling interval while a new holder starts.
const START_POLL: Duration = Duration::from_millis(2);
/// How often the daemon checks that the holder still runs.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

const NO_HOLDER: ProblemKind = ProblemKind::warning(
    "holder",
    "cannot start the process that holds mounts open",
    "mounts will not survive a restart of the node",
    "let the node start `dockless hold-mounts` in its data directory, and do not restart it meanwhile",
);

const NO_PERMANENT_HOLDER: ProblemKind = ProblemKind::warning(
    "holder",
    "the permanent holder has lost the mounts",
    "they end if the container of the node is replaced",
    "start `dockless hold-mounts --stay` again before you restart the node",
);

/// The connections of a node. The holder runs only while there are some.
pub struct Daemon {
    runtime: Runtime,
    socket: PathBuf,
    holder_command: Box<dyn Fn() -> Command + Send + Sync>,
    state: Mutex<State>,
    /// Lists [`NO_PERMANENT_HOLDER`].
    reporter: Reporter,
}

#[derive(Default)]
struct State {
    holder: Option<Channel>,
    connections: BTreeMap<String, Connection>,
    /// Holders that this process started, and has to reap.
    children: Vec<Child>,
    /// Whether a permanent holder has ever answered.
    had_permanent: bool,
    /// Whether `holder` is one.
    is_permanent: bool,
}

impl State {
    fn is_holder_gone(&self) -> bool {
        match &self.holder {
            // The holder sends nothing on its own, so only the end of the channel can be read.
            Some(holder) => {
                futures_util::FutureExt::now_or_never(holder.receive()).is_some_and(|read| read.is_err())
            }
            None => !self.connections.is_empty(),
        }
    }
}

/// A connection that the holder has a copy of. Dropping this keeps it open for the next server.
pub struct Held {
    daemon: Arc<Daemon>,
    name: String,
    connection: Connection,
}

impl Daemon {
    /// Takes over the connections of the holder at `socket`, if one runs. `holder_command` starts a process that calls
    /// [`hold`](crate::hold) with the same socket.
    ///
    /// # Errors
    /// A holder runs and does not answer.
    pub async fn start(
        runtime: Runtime,
        socket: PathBuf,
        holder_command: impl Fn() -> Command + Send + Sync + 'static,
    ) -> io::Result<Arc<Self>> {
        let (holder_command, reporter) = (Box::new(holder_command), runtime.reporter());
        let daemon = Self { runtime, socket, holder_command, state: Mutex::default(), reporter };
        match daemon.connect(&mut *daemon.state.lock().await).await {
            Err(error) if !is_absent(&error) => return Err(error),
            _ => {}
        }
        let daemon = Arc::new(daemon);
        Worker::every(&daemon.runtime, "checking the holder of mounts", CHECK_INTERVAL)
            .first_after(CHECK_INTERVAL)
            .reporting(&NO_HOLDER)
            .spawn(&daemon, check);
        Ok(daemon)
    }

    /// The connections whose names begin with `prefix`. After [`Daemon::start`], these are the mounts of the previous
    /// node; their requests wait until [`Held::serve`].
    pub async fn resumed(self: &Arc<Self>, prefix: &str) -> Vec<Held> {
        let state = self.state.lock().await;
        let matching = state.connections.iter().filter(|(name, _)| name.starts_with(prefix));
        matching
            .map(|(name, connection)| Held {
                daemon: self.clone(),
                name: name.clone(),
                connection: connection.clone(),
            })
            .collect()
    }

    /// Gives the holder a copy of a new connection, under a name that no other connection has.
    ///
    /// # Errors
    /// The name is in use, or the holder does not start.
    pub async fn hold(self: &Arc<Self>, name: &str, connection: Connection) -> io::Result<Held> {
        let mut state = self.state.lock().await;
        if state.connections.contains_key(name) {
            return Err(io::Error::new(ErrorKind::AlreadyExists, format!("{name} is mounted already")));
        }
        state.connections.insert(name.to_owned(), connection.clone());
        if self.send(state.holder.as_ref(), &message(HOLD, name), Some(&connection)).await.is_err()
            && let Err(error) = self.replace_holder(&mut state).await
        {
            state.connections.remove(name);
            return Err(io::Error::new(
                error.kind(),
                format!("cannot start the process that holds mounts open: {error}"),
            ));
        }
        Ok(Held { daemon: self.clone(), name: name.to_owned(), connection })
    }

    /// Waits until the mounts survive the end of this node's container: a permanent holder has them, and will stay.
    pub async fn prepare_to_stop(&self) {
        let clock = &self.runtime.clock;
        let until = clock.monotonic() + TURN_WITHIN;
        while clock.monotonic() < until {
            let state = self.state.lock().await;
            let is_held = state.is_permanent && !state.is_holder_gone();
            if state.connections.is_empty() || !state.had_permanent || (is_held && turn::take(&self.socket)) {
                return;
            }
            drop(state);
            clock.sleep(TURN_POLL).await;
        }
        tracing::warn!("the permanent holder has not returned, so the mounts may end with this node");
    }

    async fn connect(&self, state: &mut State) -> io::Result<()> {
        match Channel::connect(&permanent_socket(&self.socket)) {
            Ok(holder) => self.greet(state, holder, true).await,
            Err(_) => self.greet(state, Channel::connect(&self.socket)?, false).await,
        }
    }

    /// Takes the connections of a holder, which becomes that of this node.
    async fn greet(&self, state: &mut State, holder: Channel, is_permanent: bool) -> io::Result<()> {
        while let (message, Some(descriptor)) = self.receive(&holder).await? {
            let name = String::from_utf8_lossy(&message[1..]).into_owned();
            state.connections.entry(name).or_insert_with(|| descriptor.into());
        }
        if is_permanent {
            turn::free(&self.socket);
        }
        (state.is_permanent, state.had_permanent) = (is_permanent, state.had_permanent || is_permanent);
        // A holder without connections ends when the channel closes.
        state.holder = (!state.connections.is_empty()).then_some(holder);
        Ok(())
    }

    /// Starts a holder, and gives it all connections.
    async fn replace_holder(&self, state: &mut State) -> io::Result<()> {
        state.holder = None;
        // A holder that is about to end must not get the connections.
        let _: Result<(), _> = rustix::fs::unlink(&self.socket);
        // Only a permanent holder can answer now.
        if self.connect(state).await.is_err() {
            let mut command = (self.holder_command)();
            // Its own process group, so that Ctrl-C in the node's terminal does not reach it.
            command.process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
            state.children.push(command.spawn()?);
            let deadline = self.runtime.clock.monotonic() + REPLY_TIMEOUT;
            loop {
                match self.connect(state).await {
                    Err(error) if is_absent(&error) && self.runtime.clock.monotonic() < deadline => {
                        self.runtime.clock.sleep(START_POLL).await;
                    }
                    connected => break connected?,
                }
            }
        }
        self.send_all(state).await
    }

    async fn send_all(&self, state: &State) -> io::Result<()> {
        for (name, connection) in &state.connections {
            self.send(state.holder.as_ref(), &message(HOLD, name), Some(connection)).await?;
        }
        Ok(())
    }

    /// Moves the connections from a holder that this node has started to a permanent one, if that runs.
    async fn move_to_permanent(&self, state: &mut State) {
        let Ok(permanent) = Channel::connect(&permanent_socket(&self.socket)) else { return };
        let substitute = state.holder.take();
        if self.greet(state, permanent, true).await.is_err() || self.send_all(state).await.is_err() {
            (state.holder, state.is_permanent) = (substitute, false);
            return;
        }
        // Otherwise it would answer their requests once its channel is closed.
        for name in state.connections.keys() {
            let _: io::Result<()> = self.send(substitute.as_ref(), &message(RELEASE, name), None).await;
        }
    }

    async fn send(
        &self,
        holder: Option<&Channel>,
        message: &[u8],
        connection: Option<&Connection>,
    ) -> io::Result<()> {
        let holder = holder.ok_or(ErrorKind::NotConnected)?;
        holder.send(message, connection.map(Connection::as_fd)).await?;
        if self.receive(holder).await?.0 == [DONE] { Ok(()) } else { Err(ErrorKind::InvalidData.into()) }
    }

    async fn receive(&self, holder: &Channel) -> io::Result<(Vec<u8>, Option<std::os::fd::OwnedFd>)> {
        timeout(&*self.runtime.clock, REPLY_TIMEOUT, holder.receive()).await.map_err(io::Error::other)?
    }
}

impl Held {
    /// For notifications. It stays open while a clone exists.
    #[must_use]
    pub fn connection(&self) -> Connection {
        self.connection.clone()
    }

    /// The name that [`Daemon::hold`] got.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Answers requests until the file system is unmounted, then closes the connection. If the future is dropped, the
    /// requests wait for the next server.
    pub async fn serve(self, files: &dyn Filesystem) {
        let connection = self.connection.clone();
        self.close_after(connection.serve(files), std::future::pending()).await;
    }

    /// As [`Held::serve`], on a thread on which `files` may use [`Runtime::blocking_in_place`]. Also closes the connection
    /// when `end` completes.
    pub async fn serve_on_own_thread(self, files: Arc<dyn Filesystem>, end: impl Future<Output = ()>) {
        let (connection, runtime) = (self.connection.clone(), self.daemon.runtime.clone());
        let serving = async move {
            let (_ends_the_thread, dropped) = oneshot::channel::<()>();
            let serve = move || connection.serve_blocking(&*files, dropped);
            runtime.on_own_thread("fuse", serve).await.map_err(io::Error::other)?
        };
        self.close_after(serving, end).await;
    }

    async fn close_after(self, serving: impl Future<Output = io::Result<()>>, end: impl Future<Output = ()>) {
        tokio::select! {
            served = serving => if let Err(error) = served {
                tracing::error!(name = self.name, %error, "a FUSE connection failed");
            },
            () = end => {}
        }
        self.close().await;
    }

    /// Closes the connection. If it is still mounted, all its requests fail from now on.
    pub async fn close(self) {
        let mut state = self.daemon.state.lock().await;
        state.connections.remove(&self.name);
        // A holder that is gone holds nothing, and is replaced by the next check.
        let _: io::Result<()> =
            self.daemon.send(state.holder.as_ref(), &message(RELEASE, &self.name), None).await;
        if state.connections.is_empty() {
            state.holder = None;
        }
    }
}

/// Replaces a holder that has ended, and prefers a permanent one.
async fn check(daemon: Arc<Daemon>) -> io::Result<()> {
    let mut state = daemon.state.lock().await;
    state.children.retain_mut(|child| matches!(child.try_wait(), Ok(None)));
    let replaced = if state.is_holder_gone() { daemon.replace_holder(&mut state).await } else { Ok(()) };
    if state.holder.is_some() && !state.is_permanent {
        daemon.move_to_permanent(&mut state).await;
    }
    let is_substitute = state.had_permanent && state.holder.is_some() && !state.is_permanent;
    let lost = is_substitute.then(|| NO_PERMANENT_HOLDER.with("a process of the node holds them instead"));
    daemon.reporter.set(lost);
    replaced
}

fn is_absent(error: &io::Error) -> bool {
    use ErrorKind::{ConnectionRefused, ConnectionReset, NotFound, UnexpectedEof};
    matches!(error.kind(), NotFound | ConnectionRefused | ConnectionReset | UnexpectedEof)
}
