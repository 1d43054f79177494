//! The handshake that begins the exchange of a blob. It runs on a channel of the link, the connection that two members
//! share for all blobs.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_meta::NodeId;
use dockless_oci::{Digest, RepositoryName};
use dockless_peers::ExpiringStream;
use dockless_pieces::Control;
use dockless_runtime::{Lru, timeout};
use dockless_transport::{IncomingStream, PeerStream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Mutex;

use super::Pieces;
use super::link::{Ends, Link};
use super::session::Neighbour;
use super::shared::SharedBlob;

/// The first bytes of a connection for exchanges. No HTTP request begins like this.
const INTRODUCTION: &[u8; 9] = b"PIECES/1 ";

/// The rest of the first line, which asks for a link.
const LINK: &str = "link";
/// The answer that accepts a link.
const LINK_ACCEPTED: &str = "ok link";

/// The last word of the line `DIGEST REPOSITORY chain`, which opens a channel. Only release 0.4.0 reads it, and forms
/// no chain with a member that omits it.
const CHAIN: &str = "chain";

/// The maximum length of the first line and of its answer.
const LINE_BYTES_MAX: usize = 512;

/// The time limit for the first line and its answer.
pub(super) const INTRODUCED_WITHIN: Duration = Duration::from_secs(10);

/// How long an idle link is kept for the next layer. The accepting member waits twice as long, so that it does not
/// close a link on which a channel is being opened.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// The number of members whose links are remembered. It is enough for the exchanges of many images.
const LINKS_MAX: usize = 1_024;

/// The links that this node has opened. A member's entry is locked while this node connects to that member.
pub(super) struct Links(Lru<NodeId, Arc<Mutex<Option<Arc<Link>>>>>);

impl Links {
    pub(super) fn new() -> Self {
        Self(Lru::new(LINKS_MAX))
    }
}

impl Pieces {
    /// Begins an exchange with a member; `None` if the member neither has nor fetches the blob, or refuses the
    /// exchange.
    pub(super) async fn open_exchange(
        self: &Arc<Self>,
        blob: &SharedBlob,
        node: &NodeId,
    ) -> io::Result<Option<Neighbour>> {
        let clock = &*self.peers.runtime.clock;
        // A guest (a node that is not a member) must first show the other node its permit to read the blob.
        if let Some(guest) = &self.peers.guest {
            guest.show_permit_once(&self.peers, node, &blob.digest).await;
        }
        let link = timeout(clock, INTRODUCED_WITHIN, self.link_to(node)).await;
        let Some(link) = link.map_err(|_| ErrorKind::TimedOut)?? else { return Ok(None) };
        timeout(clock, INTRODUCED_WITHIN, open_channel(&link, blob, self.peers.public_name(&blob.repository)))
            .await
            .unwrap_or_else(|_| {
                // Close the link: the member's machine may be gone, which the connection would notice much later.
                link.close();
                Err(ErrorKind::TimedOut.into())
            })
    }

    /// The link to a member, opened if necessary; `None` if the member refuses it.
    async fn link_to(self: &Arc<Self>, node: &NodeId) -> io::Result<Option<Arc<Link>>> {
        let opened = self.links.0.get_or_insert_with(node, 0, Arc::default);
        let mut opened = opened.lock().await;
        if opened.as_ref().is_none_or(|link| link.is_closed()) {
            let mut stream = self.limited(self.peers.discovery.connect(node).await?);
            stream.write_all(&[INTRODUCTION, LINK.as_bytes(), b"\n"].concat()).await?;
            stream.flush().await?;
            if read_line(&mut stream).await? != LINK_ACCEPTED {
                return Ok(None);
            }
            *opened = Some(self.run_link(*node, stream, IDLE_MAX));
        }
        Ok(opened.clone())
    }

    /// Makes a link of a connection, and spawns the task that does its I/O.
    fn run_link(self: &Arc<Self>, node: NodeId, stream: PeerStream, idle: Duration) -> Arc<Link> {
        let (link, queue) = Link::new();
        let pieces = self.clone();
        let running = link.clone();
        self.peers.spawn("link for pieces", async move {
            let on_open = |line, ends| {
                pieces.peers.runtime.spawn("exchange of pieces", pieces.clone().accept_channel(node, line, ends));
            };
            if let Err(error) = running.run(stream, queue, &*pieces.peers.runtime.clock, idle, on_open).await {
                tracing::debug!(?node, %error, "the connection for piece exchanges with a member failed; the next exchange reconnects");
            }
        });
        link
    }

    /// Takes over an incoming connection if it is for exchanges. Any other connection is returned, with a copy of its
    /// first bytes.
    pub async fn accept(
        self: &Arc<Self>,
        mut incoming: IncomingStream,
    ) -> Option<(IncomingStream, [u8; INTRODUCTION.len()])> {
        incoming.stream = self.limited(incoming.stream);
        let mut prefix = [0; INTRODUCTION.len()];
        let read =
            timeout(&*self.peers.runtime.clock, INTRODUCED_WITHIN, incoming.stream.read_exact(&mut prefix));
        read.await.ok()?.ok()?;
        let is_exchange = prefix == *INTRODUCTION;
        let unread = if is_exchange { Bytes::new() } else { Bytes::copy_from_slice(&prefix) };
        let stopping = self.peers.stopping.clone();
        incoming.stream = Box::new(ExpiringStream {
            unread,
            stream: incoming.stream,
            has_expired: move || stopping.is_requested(),
        });
        if !is_exchange {
            return Some((incoming, prefix));
        }
        let pieces = self.clone();
        self.peers.runtime.spawn("exchange of pieces", async move {
            if let Err(error) = pieces.accept_connection(incoming.node, incoming.stream).await {
                tracing::debug!(node = ?incoming.node, %error, "the handshake of a piece exchange failed; closing the connection");
            }
        });
        None
    }

    /// Answers the first line of another member.
    async fn accept_connection(self: &Arc<Self>, node: NodeId, mut stream: PeerStream) -> io::Result<()> {
        let line = timeout(&*self.peers.runtime.clock, INTRODUCED_WITHIN, read_line(&mut stream)).await;
        let line = line.map_err(|_| io::Error::from(ErrorKind::TimedOut))??;
        if line != LINK {
            return stream.write_all(b"no\n").await;
        }
        stream.write_all(format!("{LINK_ACCEPTED}\n").as_bytes()).await?;
        stream.flush().await?;
        self.run_link(node, stream, 2 * IDLE_MAX);
        Ok(())
    }

    /// Answers a member that has opened a channel. Dropping the channel refuses it.
    async fn accept_channel(self: Arc<Self>, node: NodeId, line: String, mut ends: Ends) {
        let Some(blob) = self.named_blob(&node, &line).await else { return };
        let is_relay = self.is_relay(&blob.digest);
        let accept = Control::Accept { size: blob.size, is_relay };
        if ends.output.write(&mut accept.encode()).await.is_ok() {
            // Treat the opening member as a relay, a node that passes on what it receives: it is downloading the blob
            // itself.
            blob.exchange_with(&self, node, node, Neighbour { ends, is_relay: true }).await;
        }
    }

    /// The exchange of the blob in a line that begins with `DIGEST REPOSITORY`. If there is no exchange, remembers the
    /// member for a later download of the blob.
    async fn named_blob(self: &Arc<Self>, node: &NodeId, line: &str) -> Option<Arc<SharedBlob>> {
        let mut words = line.split(' ');
        let digest = Digest::parse(words.next()?).ok()?;
        let repository = RepositoryName::parse(words.next()?).ok()?;
        let blob = self.blob_for(node, &repository, &digest).await;
        if blob.is_none() {
            self.ticketing.note_early(digest, *node);
        }
        blob
    }
}

/// Begins an exchange on a new channel of a link; `None` if the member refuses.
async fn open_channel(
    link: &Arc<Link>,
    blob: &SharedBlob,
    repository: &str,
) -> io::Result<Option<Neighbour>> {
    let refused = || if link.is_closed() { Err(ErrorKind::ConnectionAborted.into()) } else { Ok(None) };
    let Some(Ends { mut input, mut output }) = link.open() else { return refused() };
    output.write(&mut Control::Open(format!("{} {repository} {CHAIN}", blob.digest)).encode()).await?;
    let Ok((kind, rest)) = input.next().await else { return refused() };
    match Control::decode(kind, &rest) {
        Ok(Some(Control::Accept { size, is_relay })) if size == blob.size => {
            Ok(Some(Neighbour { ends: Ends { input, output }, is_relay }))
        }
        _ => Ok(None),
    }
}

/// Reads a line of text, byte by byte, so that nothing behind it is consumed.
async fn read_line(stream: &mut PeerStream) -> io::Result<String> {
    let mut line = Vec::new();
    loop {
        match stream.read_u8().await? {
            b'\n' => return String::from_utf8(line).map_err(|_| ErrorKind::InvalidData.into()),
            _ if line.len() == LINE_BYTES_MAX => return Err(ErrorKind::InvalidData.into()),
            byte => line.push(byte),
        }
    }
}
