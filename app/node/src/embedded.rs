//! A node inside another program, such as a simulation. It has no sockets, signals and mounts.

use std::path::PathBuf;
use std::sync::Arc;

use dockless_api::{BoundListener, ListenerSocket, MemberStream};
use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_meta::Ledger;
use dockless_runtime::{Runtime, Shutdown};
use dockless_transport::links::StartLinks;
use futures_util::future::LocalBoxFuture;
use tokio::sync::{mpsc, oneshot};

use super::listening::Listening;
use super::server::Api;
use super::serving::Serving;
use super::{Context, Services, cluster, failed};

/// What such a node gets from its program.
pub struct Embedded {
    /// Its machine.
    pub runtime: Runtime,
    /// Its configuration.
    pub settings: Settings,
    /// The absolute path of its data directory.
    pub data: PathBuf,
    /// Connects it with the members of a swarm.
    pub links: Arc<StartLinks>,
    /// The connections of clients.
    pub clients: mpsc::Receiver<MemberStream>,
    /// The connections of clients of S3.
    pub objects: mpsc::Receiver<MemberStream>,
    /// The connections of its owner, as on the admin socket.
    pub owner: mpsc::Receiver<MemberStream>,
    /// Gets its ledger once that is open, to see what it stores without believing its responses.
    pub ledger: oneshot::Sender<Arc<dyn Ledger>>,
}

impl Embedded {
    /// Runs the node until `stop`.
    ///
    /// # Errors
    /// If it cannot start, or does not stop cleanly.
    pub fn run(self, stop: Shutdown) -> LocalBoxFuture<'static, Result<(), Failure>> {
        Box::pin(async move {
            let context = Context::open(self.runtime, &self.settings, &self.data).await?;
            let (services, members) = Services::open(&context, &[]).await?;
            // The program need not want it.
            let _ = self.ledger.send(services.live.ledger.clone());
            services.swarm.use_links(self.links);
            cluster::join(&context.runtime, &self.settings, &services.cluster, &services.live).await?;
            let api = Api::open(&context, &services, &Listening::default()).await?;
            let listener = |streams, admin| BoundListener {
                socket: ListenerSocket::Members(streams),
                admin,
                plain: true,
                tls: false,
                debug: false,
                objects: None,
            };
            let objects =
                BoundListener { objects: Some(api.objects.clone()), ..listener(self.objects, false) };
            let clients = vec![listener(self.clients, false), objects];
            let own = vec![listener(self.owner, true), listener(members, false)];
            let serving = Serving::start(&context.runtime, &api.handler, clients, own);
            services.start_background_work(&context);
            stop.requested().await;
            serving.stop(&services.swarm).await;
            serving.ended().await;
            if let Some(parts) = &services.agent {
                parts.agent.save().await;
            }
            services.registry.stop().await.map_err(failed("cannot stop the registry cleanly"))
        })
    }
}
