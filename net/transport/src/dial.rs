//! Opens TLS connections to swarm members with known addresses, for HTTP or to ask whether the secret was replaced.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_runtime::{Clock, timeout};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::certificate::{Certificates, node_behind};
use crate::congestion::CongestionControl;
use crate::stream::PeerStream;
use crate::transport::limit_waiting;

/// The time limit for one address.
const CONNECT_MAX: Duration = Duration::from_secs(3);

/// The maximum length of an answer about a secret. The answer has a join token and lists all excluded members.
const REPORT_BYTES_MAX: u64 = 1 << 20;

/// The delay before the next address is tried in parallel (RFC 8305, section 5).
const NEXT_AFTER: Duration = Duration::from_millis(250);

/// Connects to `node` at the first address that works, and returns that address too.
pub(crate) async fn direct(
    clock: &dyn Clock,
    tls: &Certificates,
    congestion: &CongestionControl,
    node: NodeId,
    addresses: &[SocketAddr],
) -> io::Result<(SocketAddr, PeerStream)> {
    let mut error = io::Error::new(io::ErrorKind::NotFound, "no address of the node is known");
    let attempts = addresses.iter().zip(0_u32..).map(|(address, rank)| async move {
        clock.sleep(NEXT_AFTER * rank).await;
        let connecting = timeout(clock, CONNECT_MAX, connect(tls, congestion, node, *address));
        let connected = connecting.await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        connected.map(|stream| (*address, stream))
    });
    let mut attempts: FuturesUnordered<_> = attempts.collect();
    while let Some(attempt) = attempts.next().await {
        match attempt {
            Ok(connected) => return Ok(connected),
            Err(failed) => error = failed,
        }
    }
    Err(error)
}

/// Asks the node at an address whether the secret behind `tls` was replaced. Returns the node's id and its response,
/// which is empty if the node declines to answer.
pub(crate) async fn successor(
    clock: &dyn Clock,
    tls: &Certificates,
    address: SocketAddr,
) -> io::Result<(NodeId, String)> {
    let ask = async {
        let socket = TcpStream::connect(address).await?;
        let stream = TlsConnector::from(tls.successor.clone()).connect(tls.name.clone(), socket).await?;
        let node =
            node_behind(stream.get_ref().1.peer_certificates()).ok_or(io::ErrorKind::PermissionDenied)?;
        let mut text = String::new();
        stream.take(REPORT_BYTES_MAX).read_to_string(&mut text).await?;
        Ok((node, text))
    };
    timeout(clock, CONNECT_MAX, ask).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

async fn connect(
    tls: &Certificates,
    congestion: &CongestionControl,
    node: NodeId,
    address: SocketAddr,
) -> io::Result<PeerStream> {
    let socket = TcpStream::connect(address).await?;
    // Ignore an error: it means that the connection was lost, and the handshake below reports that.
    let _ = socket.set_nodelay(true);
    limit_waiting(&socket);
    congestion.choose(&socket);
    let stream = TlsConnector::from(tls.http.clone()).connect(tls.name.clone(), socket).await?;
    if node_behind(stream.get_ref().1.peer_certificates()) != Some(node) {
        return Err(io::Error::new(io::ErrorKind::NotFound, format!("another node answers at {address}")));
    }
    Ok(Box::new(stream))
}
