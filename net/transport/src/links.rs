//! What a [`Discovery`](crate::Discovery) needs from the network. Production code uses libp2p. Simulations need another
//! implementation, because libp2p reads the real clock.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dockless_meta::NodeId;
use dockless_runtime::{BoxFuture, Clock, Runtime};
use rustls::server::Acceptor;
use tokio::sync::{mpsc, oneshot};
use tokio_rustls::LazyConfigAcceptor;

use crate::error::StartError;
use crate::guest::{GuestAcceptor, GuestStream};
use crate::member::{Contact, Member};
use crate::settings::Settings;
use crate::shared::Shared;
use crate::stream::{IncomingStream, PeerStream};

/// The connections of a node to the members of its swarm. They end when this value is closed or dropped.
pub trait Links: Send + Sync {
    /// A new connection for HTTP to `node`, and the address that worked.
    fn dial<'a>(
        &'a self,
        node: NodeId,
        addresses: &'a [SocketAddr],
    ) -> BoxFuture<'a, io::Result<(SocketAddr, PeerStream)>>;

    /// A stream for HTTP within the present connection to a member.
    fn open_stream(&self, node: NodeId) -> BoxFuture<'_, io::Result<PeerStream>>;

    /// Asks the node at `address` whether `secret` was replaced, and returns that node's id and response. `secret` is
    /// the current or a former secret of this node.
    fn successor<'a>(
        &'a self,
        address: SocketAddr,
        secret: &'a crate::Secret,
    ) -> BoxFuture<'a, io::Result<(NodeId, String)>>;

    /// Begins work in the background.
    fn command(&self, command: Command) -> BoxFuture<'_, ()>;

    /// Ends the connections and stops listening.
    fn close(&self);
}

/// Work for [`Links`].
#[derive(Debug)]
pub enum Command {
    /// End the connection to a member, because the connection has stopped working.
    Disconnect(NodeId),
    /// Look for members at these names or addresses too.
    Bootstrap(Vec<String>),
    /// Connect to a member, and drop the sender when the member has sent its description or cannot be reached.
    Reach(Contact, oneshot::Sender<()>),
}

/// Starts an implementation of [`Links`] other than libp2p.
pub type StartLinks =
    dyn Fn(&Runtime, Settings, MemberTable) -> Result<Arc<dyn Links>, StartError> + Send + Sync;

/// The table of members, to which an implementation of `Links` reports what it learns.
#[derive(Clone)]
pub struct MemberTable {
    /// What this node tells others about itself.
    pub description: String,
    /// Takes the HTTP connections of other members.
    pub incoming: mpsc::Sender<IncomingStream>,
    pub(crate) guests: mpsc::Sender<GuestStream>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) clock: Arc<dyn Clock>,
}

impl MemberTable {
    /// All known members.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.shared.members().values().cloned().collect()
    }

    /// Sets the addresses of this node, and whether its bootstrap names (the configured host names of members) may lead
    /// to other nodes.
    pub fn on_listening(&self, addresses: &[SocketAddr], names_others: bool) {
        *self.shared.announced.lock() = addresses.to_vec();
        self.shared.names_others.store(names_others, Ordering::Relaxed);
    }

    /// Records that a member has connected and described itself.
    pub fn on_connection(&self, node: NodeId, address: SocketAddr, description: &str) {
        let now_ms = self.clock.unix_ms();
        let connect = || {
            let mut members = self.shared.members();
            let member =
                members.entry(node).or_insert_with(|| Member { met_ms: now_ms, ..Member::new(node) });
            let was_lost = member.on_connection(Some(address), false, now_ms);
            let has_changed = member.on_description(description, &[address], now_ms);
            if has_changed || was_lost {
                self.shared.notify_member_change();
            }
        };
        // The same order as with libp2p, where the connection precedes the description.
        let was_refused = self.shared.is_refused(&node);
        if !was_refused {
            connect();
        }
        if self.shared.vet(node, description, &[address], now_ms) && was_refused {
            connect();
        }
    }

    /// Runs the TLS handshake with a guest (a node that uses the swarm without being a member), and passes the
    /// connection to the HTTP server. `settings` are those of this node.
    ///
    /// # Errors
    /// If the other end has no current guest token.
    pub async fn on_guest(&self, settings: &Settings, stream: PeerStream, address: IpAddr) -> io::Result<()> {
        let acceptor = GuestAcceptor::of_member(settings).map_err(io::Error::other)?;
        let hello = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        // If the queue is full, the connection is dropped and the guest tries another member.
        let _ = self.guests.try_send(acceptor.accept(hello, Some(address)).await?);
        Ok(())
    }

    /// Records that a node has asked whether the current secret was replaced.
    pub fn on_question_about_secret(&self, node: NodeId, from: IpAddr) {
        self.shared.on_question_about_secret(node, from);
    }

    /// Records the round-trip time of a ping to a member.
    pub fn on_round_trip(&self, node: NodeId, took: std::time::Duration) {
        if let Some(member) = self.shared.members().get_mut(&node) {
            member.round_trip = Some(took);
        }
    }

    /// Records that a member has answered a ping, or that its last connection has ended.
    pub fn on_state(&self, node: NodeId, is_connected: bool) {
        if self.shared.is_refused(&node) {
            return;
        }
        let mut members = self.shared.members();
        let Some(member) = members.get_mut(&node) else { return };
        member.connected = is_connected;
        member.seen_ms = self.clock.unix_ms();
        if !is_connected {
            self.shared.notify_member_change();
        }
    }
}
