//! Connections between nodes: the trait [`Network`].

use std::io;
use std::net::SocketAddr;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// The connections that may wait to be accepted.
const BACKLOG: u32 = 1_024;

/// A stream in both directions.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + ?Sized> Duplex for T {}

/// Opens and accepts connections. They send at once, without waiting to fill a packet.
pub trait Network: Send + Sync {
    /// Connects to `HOST:PORT`.
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Duplex>>>;

    /// Listens until the result is dropped. An IPv6 address takes no IPv4 connections.
    ///
    /// # Errors
    /// `AddrInUse`, or another error of the system.
    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Listener>>;
}

/// A listening socket.
pub trait Listener: Send + Sync {
    /// The next connection, and the address of its other end.
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn Duplex>, SocketAddr)>>;
}

/// TCP.
#[derive(Debug)]
pub struct RealNetwork;

impl Network for RealNetwork {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Duplex>>> {
        Box::pin(async move { Ok(without_delay(TcpStream::connect(address).await?)) })
    }

    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Listener>> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        // A node can start again while connections of the last process time out.
        socket.set_reuseaddr(true)?;
        if address.is_ipv6() {
            socket2::SockRef::from(&socket).set_only_v6(true)?;
        }
        socket.bind(address)?;
        Ok(Box::new(socket.listen(BACKLOG)?))
    }
}

impl Listener for TcpListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn Duplex>, SocketAddr)>> {
        Box::pin(async move { Self::accept(self).await.map(|(stream, from)| (without_delay(stream), from)) })
    }
}

fn without_delay(stream: TcpStream) -> Box<dyn Duplex> {
    // An error means that the connection was lost, which later calls report.
    let _ = stream.set_nodelay(true);
    Box::new(stream)
}
