//! Encrypted connections between nodes that share a secret, for protocols with a port of their own.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::NodeId;
use rustls::pki_types::ServerName;
use rustls::server::Acceptor;
use rustls::{ClientConfig, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{LazyConfigAcceptor, TlsAcceptor, TlsConnector};

use crate::certificate::{Certificates, node_behind};
use crate::error::StartError;
use crate::guest::{GuestAcceptor, GuestStream};
use crate::identity::NodeKey;
use crate::secret::Secret;
use crate::stream::PeerStream;

/// Adds mutual TLS to connections: only nodes with the same secret and the same protocol get through.
#[derive(Clone)]
pub struct SecureChannel {
    server: TlsAcceptor,
    client: TlsConnector,
    name: ServerName<'static>,
    guests: GuestAcceptor,
}

/// A connection that another node opened.
pub enum Accepted {
    /// A connection from a member. The number is the index of the channel whose secret the member uses.
    Member(usize, NodeId, PeerStream),
    /// A connection from a guest: a node that uses the swarm or cluster without being a member.
    Guest(GuestStream),
}

impl SecureChannel {
    /// The time limit for a handshake. It is long enough for nodes on different continents.
    pub const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

    /// The channel of the node with `key`. `protocol` is negotiated in the handshake (ALPN).
    ///
    /// # Errors
    /// If the cryptography library fails.
    pub fn new(secret: &Secret, key: &NodeKey, protocol: &[u8]) -> Result<Self, StartError> {
        let certificates =
            Certificates::new(secret, key).map_err(|error| StartError::Other(error.to_string()))?;
        let mut server: ServerConfig = (*certificates.server).clone();
        server.alpn_protocols = vec![protocol.to_vec()];
        let mut client: ClientConfig = (*certificates.http).clone();
        client.alpn_protocols = vec![protocol.to_vec()];
        let guests = GuestAcceptor::new(secret).map_err(|error| StartError::Other(error.to_string()))?;
        Ok(Self {
            server: Arc::new(server).into(),
            client: Arc::new(client).into(),
            name: certificates.name,
            guests,
        })
    }

    /// Encrypts a connection that this node opened; also returns the node at the other end.
    ///
    /// # Errors
    /// If the other end has another secret or protocol, or the connection is lost.
    pub async fn connect<S>(&self, socket: S) -> io::Result<(NodeId, PeerStream)>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let stream = self.client.connect(self.name.clone(), socket).await?;
        let node = node_behind(stream.get_ref().1.peer_certificates()).ok_or_else(missing_node_id)?;
        Ok((node, Box::new(stream)))
    }

    /// Encrypts a connection that another node opened; also returns that node.
    ///
    /// # Errors
    /// As [`SecureChannel::connect`].
    pub async fn accept<S>(&self, socket: S) -> io::Result<(NodeId, PeerStream)>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let stream = self.server.accept(socket).await?;
        let node = node_behind(stream.get_ref().1.peer_certificates()).ok_or_else(missing_node_id)?;
        Ok((node, Box::new(stream)))
    }

    /// Like [`SecureChannel::accept`], but picks the channel whose secret the other node uses. The first channel also
    /// accepts guests. `address` is the remote address, which is recorded for a guest.
    ///
    /// # Errors
    /// As [`SecureChannel::connect`].
    pub async fn accept_any<S>(channels: &[Self], socket: S, address: Option<IpAddr>) -> io::Result<Accepted>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let start = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
        if let Some(channel) = channels.first()
            && GuestAcceptor::is_meant(&start.client_hello())
        {
            return channel.guests.accept(start, address).await.map(Accepted::Guest);
        }
        // The server name in the handshake is derived from the secret, so it identifies the channel.
        let is_meant = |channel: &Self| start.client_hello().server_name() == Some(&*channel.name.to_str());
        let unknown = || io::Error::new(io::ErrorKind::PermissionDenied, "the node has another secret");
        let index = channels.iter().position(is_meant).ok_or_else(unknown)?;
        let stream = start.into_stream(channels[index].server.config().clone()).await?;
        let node = node_behind(stream.get_ref().1.peer_certificates()).ok_or_else(missing_node_id)?;
        Ok(Accepted::Member(index, node, Box::new(stream)))
    }
}

impl std::fmt::Debug for SecureChannel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SecureChannel(..)")
    }
}

fn missing_node_id() -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, "the certificate does not contain a node id")
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    fn channel(secret: u8, key: u8, protocol: &[u8]) -> SecureChannel {
        SecureChannel::new(&Secret([secret; 32]), &NodeKey::from_seed([key; 32]), protocol).unwrap()
    }

    #[tokio::test]
    async fn nodes_with_the_same_secret_learn_each_others_keys() {
        let (a, b) = tokio::io::duplex(64 << 10);
        let client = channel(1, 2, b"test/1");
        let server = channel(1, 3, b"test/1");
        let (connected, accepted) = tokio::join!(client.connect(a), server.accept(b));
        let (seen, mut a) = connected.unwrap();
        let (from, mut b) = accepted.unwrap();
        assert_eq!(seen, NodeKey::from_seed([3; 32]).id());
        assert_eq!(from, NodeKey::from_seed([2; 32]).id());
        a.write_all(b"hello").await.unwrap();
        a.flush().await.unwrap();
        let mut text = [0; 5];
        b.read_exact(&mut text).await.unwrap();
        assert_eq!(&text, b"hello");
    }

    #[tokio::test]
    async fn another_secret_or_protocol_is_rejected() {
        for other in [channel(9, 2, b"test/1"), channel(1, 2, b"test/2")] {
            let (a, b) = tokio::io::duplex(64 << 10);
            let server = channel(1, 3, b"test/1");
            let (_, accepted) = tokio::join!(other.connect(a), server.accept(b));
            assert!(accepted.is_err());
        }
    }
}
