//! The production implementation of [`Links`], a node's connections to its swarm. It runs libp2p and HTTP over mutual
//! TLS on one port.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;

use dockless_meta::NodeId;
use dockless_runtime::{BoxFuture, Clock, Runtime, ShutdownTrigger, shutdown};
use futures_util::future::select;
use libp2p::relay;
use tokio::sync::mpsc;

use crate::actor::{self, Actor};
use crate::certificate::Certificates;
use crate::dial;
use crate::dial_back::{self, DIAL_BACK};
use crate::error::StartError;
use crate::guest::GuestAcceptor;
use crate::http_streams::{HTTP_OVER_LIBP2P, HttpStreams};
use crate::identity::peer_of;
use crate::links::{Command, Links, MemberTable};
use crate::parting::{self, PARTING};
use crate::secret::{Former, Secret};
use crate::settings::Settings;
use crate::shared::Shared;
use crate::stream::PeerStream;
use crate::transport::{Secure, multiaddr, over_tcp};

/// The capacity of the command queue of the actor, the task that runs libp2p.
const COMMANDS_MAX: usize = 1_024;

pub(crate) struct Libp2pLinks {
    clock: Arc<dyn Clock>,
    certificates: Certificates,
    /// The swarm's replaced secrets, with their certificates.
    former: Arc<Vec<(Certificates, Former)>>,
    commands: mpsc::Sender<Command>,
    streams: libp2p_stream::Control,
    shared: Arc<Shared>,
    stop: ShutdownTrigger,
}

impl Libp2pLinks {
    pub(crate) async fn start(
        runtime: &Runtime,
        settings: Settings,
        table: MemberTable,
    ) -> Result<Self, StartError> {
        let MemberTable { description, incoming: http, guests, shared, clock } = table;
        let start_error = |error: &dyn std::fmt::Display| StartError::Other(error.to_string());
        let certificates =
            Certificates::new(&settings.secret, &settings.key).map_err(|error| start_error(&error))?;
        let mut former = Vec::new();
        for replaced in &settings.former {
            let certificates =
                Certificates::new(&replaced.secret, &settings.key).map_err(|error| start_error(&error))?;
            former.push((certificates, replaced.clone()));
        }
        let former = Arc::new(former);
        let secure = Secure {
            certificates: certificates.clone(),
            http: http.clone(),
            guest_acceptor: GuestAcceptor::of_member(&settings).map_err(|error| start_error(&error))?,
            guests,
            former: former.clone(),
            note: settings.note.clone(),
            shared: shared.clone(),
        };
        let http = HttpStreams { http, clock: clock.clone(), shared: shared.clone() };
        let listen = settings.listen.iter().map(|address| multiaddr(*address)).collect();
        let (circuits, relay) = relay::client::new(peer_of(&settings.key.id()));
        let behaviour =
            actor::behaviour(&settings, description, relay, http).map_err(|error| start_error(&error))?;
        let streams = behaviour.streams();
        let dial_back_requests = streams.clone().accept(DIAL_BACK).map_err(|error| start_error(&error))?;
        let parting_requests = streams.clone().accept(PARTING).map_err(|error| start_error(&error))?;
        let (commands, requests) = mpsc::channel(COMMANDS_MAX);
        let actor =
            Actor::new(runtime.clone(), settings, behaviour, over_tcp(secure, circuits), shared.clone());
        let actor = Box::pin(actor.listen(listen)).await.map_err(|error| start_error(&error))?;
        let (stop, stopping) = shutdown();
        let running = Box::pin(actor.run(requests));
        runtime.spawn("discovery", async move {
            select(running, pin!(stopping.requested())).await;
        });
        let answering =
            dial_back::answer(dial_back_requests, clock.clone(), certificates.clone(), shared.clone());
        runtime.spawn("members that ask to be dialled", answering);
        runtime.spawn("unused connections", parting::answer(parting_requests, clock.clone(), shared.clone()));
        Ok(Self { clock, certificates, former, commands, streams, shared, stop })
    }
}

impl Links for Libp2pLinks {
    fn dial<'a>(
        &'a self,
        node: NodeId,
        addresses: &'a [SocketAddr],
    ) -> BoxFuture<'a, io::Result<(SocketAddr, PeerStream)>> {
        Box::pin(dial::direct(&*self.clock, &self.certificates, &self.shared.congestion, node, addresses))
    }

    fn open_stream(&self, node: NodeId) -> BoxFuture<'_, io::Result<PeerStream>> {
        Box::pin(async move {
            let opened = self.streams.clone().open_stream(peer_of(&node), HTTP_OVER_LIBP2P).await;
            Ok(self.shared.track_route(&self.clock, &node, opened.map_err(io::Error::other)?))
        })
    }

    fn successor<'a>(
        &'a self,
        address: SocketAddr,
        secret: &'a Secret,
    ) -> BoxFuture<'a, io::Result<(NodeId, String)>> {
        let former = self.former.iter().find(|(_, former)| former.secret == *secret);
        let certificates = former.map_or(&self.certificates, |(certificates, _)| certificates);
        Box::pin(dial::successor(&*self.clock, certificates, address))
    }

    fn command(&self, command: Command) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // An error means that the links are closed.
            let _ = self.commands.send(command).await;
        })
    }

    fn close(&self) {
        self.stop.trigger();
    }
}
