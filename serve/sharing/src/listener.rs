//! The server's process, which answers the node's [`Socket`](crate::Socket).

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dockless_runtime::{Runtime, timeout};
use rustix::process::{Resource, Rlimit};
use tokio::net::UnixListener;
use tokio::sync::Notify;

use crate::server::Server;
use crate::socket::buffer;

/// How long the server waits for its node. The requests of all mounts have failed long before.
const NODE_TIMEOUT: Duration = Duration::from_secs(600);

/// Serves the directory `root` at `socket`, until [`Socket::tick`](crate::Socket::tick) stops it or the node stays away. It changes the
/// working directory and the limits of the process.
///
/// # Errors
/// The directory or the socket cannot be opened.
pub async fn listen(runtime: &Runtime, root: &Path, socket: &Path) -> io::Result<()> {
    raise_open_files_limit()?;
    let server = Arc::new(Server::new(root)?);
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

pub(crate) fn raise_open_files_limit() -> io::Result<()> {
    let open_files = rustix::process::getrlimit(Resource::Nofile);
    Ok(rustix::process::setrlimit(Resource::Nofile, Rlimit { current: open_files.maximum, ..open_files })?)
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
