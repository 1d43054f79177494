//! Accepts HTTP connections that members open over their libp2p connections, for example through a relay.
//!
//! The `libp2p_stream` crate drops an incoming stream if another one arrived just before. So that crate only opens the
//! streams, and this module accepts them.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use dockless_meta::NodeId;
use dockless_runtime::Clock;
use libp2p::core::Endpoint;
use libp2p::core::transport::PortUse;
use libp2p::core::upgrade::{DeniedUpgrade, ReadyUpgrade};
use libp2p::swarm::handler::{ConnectionEvent, FullyNegotiatedInbound};
use libp2p::swarm::{
    ConnectionDenied, ConnectionHandler, ConnectionHandlerEvent, ConnectionId, FromSwarm, NetworkBehaviour,
    SubstreamProtocol, ToSwarm,
};
use libp2p::{Multiaddr, PeerId, StreamProtocol};
use tokio::sync::mpsc;

use crate::identity::node_of;
use crate::shared::Shared;
use crate::stream::IncomingStream;

/// The protocol of the streams.
pub(crate) const HTTP_OVER_LIBP2P: StreamProtocol = StreamProtocol::new("/dockless/http/1");

/// Passes the streams of all members to the HTTP server.
#[derive(Clone)]
pub(crate) struct HttpStreams {
    pub(crate) http: mpsc::Sender<IncomingStream>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) shared: Arc<Shared>,
}

/// Passes on the streams of one connection.
pub(crate) struct Handler {
    node: Option<NodeId>,
    streams: HttpStreams,
}

impl HttpStreams {
    fn handler_for(&self, peer: &PeerId) -> Handler {
        Handler { node: node_of(peer), streams: self.clone() }
    }
}

impl NetworkBehaviour for HttpStreams {
    type ConnectionHandler = Handler;
    type ToSwarm = Infallible;

    fn handle_established_inbound_connection(
        &mut self,
        _: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        _: &Multiaddr,
    ) -> Result<Handler, ConnectionDenied> {
        Ok(self.handler_for(&peer))
    }

    fn handle_established_outbound_connection(
        &mut self,
        _: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<Handler, ConnectionDenied> {
        Ok(self.handler_for(&peer))
    }

    fn on_swarm_event(&mut self, _: FromSwarm<'_>) {}

    fn on_connection_handler_event(&mut self, _: PeerId, _: ConnectionId, event: Infallible) {
        match event {}
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<ToSwarm<Infallible, Infallible>> {
        Poll::Pending
    }
}

impl ConnectionHandler for Handler {
    type FromBehaviour = Infallible;
    type ToBehaviour = Infallible;
    type InboundProtocol = ReadyUpgrade<StreamProtocol>;
    type OutboundProtocol = DeniedUpgrade;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = ();

    fn listen_protocol(&self) -> SubstreamProtocol<Self::InboundProtocol> {
        SubstreamProtocol::new(ReadyUpgrade::new(HTTP_OVER_LIBP2P), ())
    }

    fn poll(
        &mut self,
        _: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<Self::OutboundProtocol, (), Infallible>> {
        Poll::Pending
    }

    fn on_behaviour_event(&mut self, event: Infallible) {
        match event {}
    }

    fn on_connection_event(
        &mut self,
        event: ConnectionEvent<'_, Self::InboundProtocol, Self::OutboundProtocol>,
    ) {
        let ConnectionEvent::FullyNegotiatedInbound(FullyNegotiatedInbound { protocol: stream, .. }) = event
        else {
            return;
        };
        let Some(node) = self.node else { return };
        let HttpStreams { http, clock, shared } = &self.streams;
        let incoming =
            IncomingStream { node, address: None, stream: shared.track_route(clock, &node, stream) };
        if http.try_send(incoming).is_err() {
            // The server is overloaded, so drop the stream: the sender then tries another member.
            tracing::debug!(?node, "dropped a connection of a member: too many are waiting");
        }
    }
}
