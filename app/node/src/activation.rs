//! Sockets that the service manager opened before it started this process (socket activation, `sd_listen_fds(3)`).

use std::net::TcpListener;
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;

use dockless_config::failure::Failure;
use listenfd::ListenFd;

/// A socket that the service manager opened.
pub enum PassedSocket {
    /// A TCP address.
    Tcp(TcpListener),
    /// A unix socket.
    Unix(UnixListener),
}

impl PassedSocket {
    /// Another descriptor of the socket, which keeps it open while the node starts again.
    ///
    /// # Errors
    /// The process has too many open files.
    pub fn duplicate(&self) -> Result<Self, Failure> {
        let duplicate = match self {
            Self::Tcp(listener) => listener.try_clone().map(Self::Tcp),
            Self::Unix(listener) => listener.try_clone().map(Self::Unix),
        };
        duplicate.map_err(super::failed("cannot use a socket of the service manager"))
    }
}

/// Takes the sockets. Must be called before other threads start, because it removes the variables that name them.
///
/// # Errors
/// One of them is neither a TCP nor a unix stream socket.
pub fn take() -> Result<Vec<PassedSocket>, Failure> {
    let mut descriptors = ListenFd::from_env();
    let mut sockets = Vec::new();
    for index in 0..descriptors.len() {
        if let Ok(Some(listener)) = descriptors.take_tcp_listener(index) {
            sockets.push(PassedSocket::Tcp(listener));
        } else {
            let listener = descriptors.take_unix_listener(index).map_err(|error| {
                let message = format!("cannot use socket {} of the service manager: {error}", index + 1);
                Failure::usage(message).hint("the socket unit may only have `ListenStream=`")
            })?;
            sockets.extend(listener.map(PassedSocket::Unix));
        }
    }
    Ok(sockets)
}

/// The path of a unix socket; `@` begins a name in the abstract namespace.
pub(super) fn path_of(listener: &tokio::net::UnixListener) -> PathBuf {
    let Ok(address) = listener.local_addr().map(std::os::unix::net::SocketAddr::from) else {
        return PathBuf::new();
    };
    #[cfg(target_os = "linux")]
    if let Some(name) = address.as_abstract_name() {
        return format!("@{}", String::from_utf8_lossy(name)).into();
    }
    address.as_pathname().map(PathBuf::from).unwrap_or_default()
}
