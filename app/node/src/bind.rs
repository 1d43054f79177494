//! Opens the sockets that a node listens on, with errors that name the cause.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_runtime::Runtime;
use dockless_runtime::tcp::limit_unsent;
use tokio::net::{TcpListener, TcpSocket, UnixListener, UnixSocket, UnixStream};

use super::activation::{self, PassedSocket};
use super::address::Address;
use super::port_holder;

/// The number of connections that the kernel queues until they are accepted: the default limit of Linux
/// (`net.core.somaxconn`).
const BACKLOG: u32 = 4096;

/// The maximum of unsent bytes in the kernel for each connection (tcp(7), `TCP_NOTSENT_LOWAT`). Without it, each client
/// that does not read costs up to 4 MiB of kernel memory (`tcp_wmem`), and a few hundred of them slow down all
/// connections of the machine. Half a frame is enough for fast clients.
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// The maximum length of a unix socket's path (unix(7)), without the terminating zero.
const SOCKET_PATH_BYTES_MAX: usize = if cfg!(target_os = "linux") { 107 } else { 103 };

/// A listening socket.
pub(super) enum Bound {
    /// A TCP address.
    Tcp(TcpListener, SocketAddr),
    /// A unix socket that this node opened.
    Unix(UnixListener, PathBuf),
    /// A unix socket of the service manager, whose file stays.
    PassedUnix(UnixListener, PathBuf),
}

impl Bound {
    /// Whether the socket has this address.
    fn is(&self, address: &Address) -> bool {
        match (self, address) {
            (Self::Tcp(_, own), Address::Tcp(other)) => own == other,
            (Self::Unix(_, own) | Self::PassedUnix(_, own), Address::Unix(other)) => own == other,
            _ => false,
        }
    }
}

/// Opens the configured sockets that are not among the `passed` ones. If there are neither, opens the default ones,
/// which include port 443 if the node `is_public`.
///
/// # Errors
/// The error of the first socket that cannot be opened. A machine without IPv6 is no error for a default address, or for
/// `[::]` beside `0.0.0.0`.
pub(super) async fn bind(
    runtime: &Runtime,
    named: &[String],
    passed: Vec<PassedSocket>,
    is_public: bool,
) -> Result<Vec<Bound>, Failure> {
    let addresses = named.iter().map(|text| text.parse::<Address>()).collect::<Result<Vec<_>, _>>();
    let mut addresses = addresses.map_err(|error| Failure::usage(error.to_string()))?;
    let adopted = passed.into_iter().map(adopt).collect::<io::Result<Vec<_>>>();
    let mut bound = adopted.map_err(|error| {
        Failure::failed(format!("cannot listen on a socket of the service manager: {error}"))
    })?;
    addresses.retain(|address| !bound.iter().any(|bound| bound.is(address)));
    let passed_ports = Vec::from_iter(bound.iter().filter_map(|bound| match bound {
        Bound::Tcp(_, address) => Some(address.port()),
        Bound::Unix(..) | Bound::PassedUnix(..) => None,
    }));
    let by_default = addresses.is_empty() && bound.is_empty();
    if by_default {
        addresses.extend(Address::public().into_iter().filter(|_| is_public));
        addresses.extend(Address::defaults());
    }
    let is_optional = |address: &SocketAddr| {
        address.is_ipv6()
            && (by_default || (address.ip().is_unspecified() && has_ipv4_beside(*address, &addresses)))
    };
    for address in &addresses {
        match address {
            Address::Unix(path) => bound.push(unix(runtime, path).await?),
            Address::Tcp(address) => match tcp(*address, &addresses) {
                Ok(listener) => bound.push(listener),
                Err(error) if is_optional(address) && has_no_such_address(&error) => {
                    tracing::info!(%address, "this machine has no such IPv6 address; listening on IPv4 alone");
                }
                Err(error)
                    if error.kind() == ErrorKind::AddrInUse && passed_ports.contains(&address.port()) =>
                {
                    return Err(Failure::usage(format!("cannot listen on {address}: systemd holds this port for the node"))
                        .hint("move the address from `listen` to `ListenStream=` in `systemctl edit dockless.socket`"));
                }
                Err(error) => return Err(refused(runtime, *address, &error)),
            },
        }
    }
    Ok(bound)
}

/// Opens the debug port of distribution, if that is configured and free.
pub(super) async fn debug_port(runtime: &Runtime, settings: &Settings) -> Vec<Bound> {
    let addresses = &settings.distribution.debug_listen;
    if addresses.is_empty() {
        return Vec::new();
    }
    bind(runtime, addresses, Vec::new(), false).await.unwrap_or_else(|failure| {
        tracing::warn!("`http.debug.addr` has no effect; give it another port: {}", failure.message);
        Vec::new()
    })
}

/// Opens a unix socket that only this user can use.
pub(super) fn unix_private(path: &Path) -> Result<UnixListener, Failure> {
    open_unix(path, Some(rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR))
        .map_err(|error| unix_refused(path, &error))
}

/// Uses a socket of the service manager.
fn adopt(socket: PassedSocket) -> io::Result<Bound> {
    match socket {
        PassedSocket::Tcp(listener) => {
            listener.set_nonblocking(true)?;
            limit_unsent(&listener, UNSENT_BYTES_MAX)?;
            let address = listener.local_addr()?;
            Ok(Bound::Tcp(TcpListener::from_std(listener)?, address))
        }
        PassedSocket::Unix(listener) => {
            listener.set_nonblocking(true)?;
            let listener = UnixListener::from_std(listener)?;
            let path = activation::path_of(&listener);
            Ok(Bound::PassedUnix(listener, path))
        }
    }
}

/// Whether `0.0.0.0` with the same port is among `all`.
fn has_ipv4_beside(address: SocketAddr, all: &[Address]) -> bool {
    all.contains(&Address::Tcp(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), address.port())))
}

/// Opens a TCP socket.
fn tcp(address: SocketAddr, all: &[Address]) -> io::Result<Bound> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // Allows to restart a node without waiting until connections of the previous process time out.
    socket.set_reuseaddr(true)?;
    if address.is_ipv6() && has_ipv4_beside(address, all) {
        // `[::]` accepts IPv4 too, unless another configured address does.
        rustix::net::sockopt::set_ipv6_v6only(&socket, true)?;
    }
    // Accepted connections inherit this option.
    limit_unsent(&socket, UNSENT_BYTES_MAX)?;
    socket.bind(address)?;
    let listener = socket.listen(BACKLOG)?;
    let address = listener.local_addr()?;
    Ok(Bound::Tcp(listener, address))
}

/// Returns an error if a process listens on the path, and removes the socket if its process is gone.
pub(super) async fn free(runtime: &Runtime, path: &Path, hint: &str) -> Result<(), Failure> {
    match UnixStream::connect(path).await {
        Ok(_) => {
            let message = format!("cannot listen on `unix:{}`: another process does", path.display());
            Err(Failure::failed(message).hint(hint))
        }
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => remove_stale(runtime, path).await,
        Err(_) => Ok(()),
    }
}

/// Opens a unix socket for other users, as the umask allows.
async fn unix(runtime: &Runtime, path: &Path) -> Result<Bound, Failure> {
    free(runtime, path, "stop it, or choose another path with `--listen`").await?;
    let listener = open_unix(path, None).map_err(|error| unix_refused(path, &error))?;
    Ok(Bound::Unix(listener, path.to_owned()))
}

/// Creates and binds a unix socket. Its mode is set before it listens, so that other users can never connect.
fn open_unix(path: &Path, mode: Option<rustix::fs::Mode>) -> io::Result<UnixListener> {
    let socket = UnixSocket::new_stream()?;
    match mode {
        None => socket.bind(path)?,
        Some(mode) if cfg!(target_os = "linux") => {
            rustix::fs::fchmod(&socket, mode)?;
            socket.bind(path)?;
        }
        // Elsewhere a socket has no mode until it has a name.
        Some(mode) => {
            socket.bind(path)?;
            rustix::fs::chmod(path, mode)?;
        }
    }
    socket.listen(BACKLOG)
}

/// Removes the socket of a process that is gone. Other files are kept.
pub(super) async fn remove_stale(runtime: &Runtime, path: &Path) -> Result<(), Failure> {
    let is_socket = rustix::fs::stat(path)
        .is_ok_and(|stat| rustix::fs::FileType::from_raw_mode(stat.st_mode) == rustix::fs::FileType::Socket);
    if !is_socket {
        return Ok(());
    }
    let (disk, owned) = (runtime.disk.clone(), path.to_owned());
    let removed = runtime.blocking("remove socket", move || disk.remove(&owned)).await;
    match removed {
        Ok(Err(error)) => Err(unix_refused(path, &error)),
        _ => Ok(()),
    }
}

/// Whether the machine does not have this address, as opposed to a port in use.
fn has_no_such_address(error: &io::Error) -> bool {
    error.kind() == ErrorKind::AddrNotAvailable
        || error.raw_os_error() == Some(rustix::io::Errno::AFNOSUPPORT.raw_os_error())
}

/// The error for a TCP socket that cannot be opened, with a hint.
fn refused(runtime: &Runtime, address: SocketAddr, error: &io::Error) -> Failure {
    // The ports after 5000 are the defaults of the node's other listeners.
    let other = SocketAddr::new(address.ip(), if address.port() == 5000 { 5050 } else { 5000 });
    let elsewhere = format!("listen elsewhere, for example with `--listen {other}`");
    match error.kind() {
        ErrorKind::AddrInUse => {
            let holder = port_holder::find(&*runtime.disk, address);
            let holder = holder.map_or_else(|| "another process".to_owned(), |holder| holder.to_string());
            Failure::failed(format!("cannot listen on {address}: {holder} holds port {}", address.port()))
                .hint(format!("stop it, or {elsewhere}"))
        }
        ErrorKind::PermissionDenied => {
            Failure::failed(format!("cannot listen on {address}: ports below 1024 are for root"))
                .hint(format!("give the process CAP_NET_BIND_SERVICE, or {elsewhere}"))
        }
        ErrorKind::AddrNotAvailable => {
            let every = if address.is_ipv4() { "0.0.0.0" } else { "[::]" };
            Failure::failed(format!("cannot listen on {address}: this machine does not have that address"))
                .hint(format!("`--listen {every}:{}` listens on all its addresses", address.port()))
        }
        _ => Failure::failed(format!("cannot listen on {address}: {error}")),
    }
}

/// The error for a unix socket that cannot be opened.
fn unix_refused(path: &Path, error: &io::Error) -> Failure {
    let failure = Failure::failed(format!("cannot listen on `unix:{}`: {error}", path.display()));
    if path.as_os_str().len() > SOCKET_PATH_BYTES_MAX {
        return failure.hint(format!(
            "the path of a socket has at most {SOCKET_PATH_BYTES_MAX} bytes; choose a shorter one"
        ));
    }
    failure
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stalled_client_uses_little_kernel_memory() {
        let Bound::Tcp(listener, address) = tcp(SocketAddr::from(([127, 0, 0, 1], 0)), &[]).unwrap() else {
            panic!("a TCP address gives a TCP socket")
        };
        let connected = tokio::net::TcpStream::connect(address);
        let (accepted, _client) = tokio::join!(listener.accept(), connected);
        let (accepted, _) = accepted.unwrap();
        assert_eq!(dockless_runtime::tcp::unsent_limit(&accepted), UNSENT_BYTES_MAX);
    }

    #[tokio::test]
    async fn passed_sockets_take_the_place_of_those_with_their_address() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("passed.sock");
        let tcp = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = tcp.local_addr().unwrap();
        let unix = std::os::unix::net::UnixListener::bind(&path).unwrap();
        let passed = vec![PassedSocket::Tcp(tcp), PassedSocket::Unix(unix)];
        let other = directory.path().join("own.sock");
        let named =
            [address.to_string(), format!("unix:{}", path.display()), format!("unix:{}", other.display())];
        let bound = bind(&Runtime::real(), &named, passed, false).await.unwrap();
        let [Bound::Tcp(_, tcp), Bound::PassedUnix(_, passed), Bound::Unix(_, own)] = bound.as_slice() else {
            panic!("{} sockets", bound.len())
        };
        assert_eq!((*tcp, passed, own), (address, &path, &other));
    }
}
