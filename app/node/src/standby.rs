//! A second process that refuses connections while the node is frozen.
//!
//! The kernel accepts connections for a process that does not run, and containerd then waits without a time limit. After
//! a refusal it pulls from the registry itself.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};
use std::time::Duration;

use dockless_runtime::{Runtime, Worker};

use super::bind::Bound;

const BEAT_EVERY: Duration = Duration::from_millis(250);

/// Without a beat for this long, the node counts as frozen.
const FROZEN_AFTER: Duration = Duration::from_secs(2);

/// How often connections are looked for then, and how long each may take to send its request.
const LOOK_EVERY: Duration = Duration::from_millis(20);

const REFUSAL: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";

/// The process, as its node sees it. It ends when this is dropped, and with the node.
pub(super) struct Standby(Child);

impl Standby {
    /// Starts one for the IPv4 listener, at which containerd asks.
    pub(super) fn start(runtime: &Runtime, bound: &[Bound]) -> io::Result<Option<Self>> {
        let listener = bound.iter().find_map(|bound| match bound {
            Bound::Tcp(listener, address) if address.is_ipv4() => Some(listener),
            _ => None,
        });
        let Some(listener) = listener else { return Ok(None) };
        let (mut own, other) = UnixStream::pair()?;
        own.set_nonblocking(true)?;
        let mut command = Command::new("/proc/self/exe");
        command.arg0("dockless").args(["kubernetes", "standby"]).current_dir("/").env_clear();
        let child =
            command.stdin(listener.as_fd().try_clone_to_owned()?).stdout(OwnedFd::from(other)).spawn()?;
        let mut worker = Worker::every(runtime, "sending heartbeats to the standby", BEAT_EVERY);
        runtime.spawn("heartbeat", async move {
            while worker.next_round().await {
                if own.write(&[0]).is_err_and(|error| error.kind() != ErrorKind::WouldBlock) {
                    return;
                }
            }
        });
        Ok(Some(Self(child)))
    }
}

impl Drop for Standby {
    fn drop(&mut self) {
        // An error means that it has ended already.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Runs that process. Its standard input is the listener, and the beats arrive on its standard output.
///
/// # Errors
/// If these are no sockets.
pub fn run() -> io::Result<()> {
    let listener = TcpListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    let (mut beats, mut is_frozen) = (UnixStream::from(io::stdout().as_fd().try_clone_to_owned()?), false);
    loop {
        beats.set_read_timeout(Some(if is_frozen { LOOK_EVERY } else { FROZEN_AFTER }))?;
        is_frozen = match beats.read(&mut [0; 256]) {
            Ok(0) => return Ok(()),
            Ok(_) => false,
            // Both processes were stopped, and go on.
            Err(error) if error.kind() == ErrorKind::Interrupted => false,
            Err(error) if error.kind() == ErrorKind::WouldBlock => true,
            Err(error) => return Err(error),
        };
        // The listener does not block.
        if is_frozen && let Ok((connection, _)) = listener.accept() {
            // The client may be gone.
            let _ = refuse(connection);
        }
    }
}

fn refuse(mut connection: TcpStream) -> io::Result<()> {
    connection.set_read_timeout(Some(LOOK_EVERY))?;
    // Unread bytes would turn the end of the connection into a reset.
    let _request = connection.read(&mut [0; 16 << 10]);
    connection.write_all(REFUSAL)
}
