//! The sockets of a node, and the HTTP server that answers on them.

use std::path::PathBuf;
use std::sync::{Arc, Weak};

use dockless_api::{
    AuditLog, BoundListener, Handler, HandlerParts, ListenerSocket, MemberStream, NodeFacts, ObjectApi,
    SettingsApi as _, Telemetry,
};
use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_fuse::Daemon;
use dockless_runtime::Runtime;
use tokio::net::UnixListener;
use tokio::sync::mpsc;

use super::activation::PassedSocket;
use super::address::Address;
use super::bind::{self, Bound};
use super::listening::Listening;
use super::serving::Serving;
use super::{
    Context, Services, admin_socket, audit, mounts, namespaces, objects, rollout, swarm, volume_service,
};

/// The bound sockets. Connections wait in the kernel until the server starts.
pub(super) struct Sockets {
    admin: UnixListener,
    admin_path: PathBuf,
    /// Those of `listen` and of the service manager.
    pub(super) clients: Vec<Bound>,
    /// Those of `s3.listen`.
    objects: Vec<Bound>,
}

impl Sockets {
    /// Opens them, except for those of `clients` if they are open already.
    pub(super) async fn bind(
        context: &Context<'_>,
        passed: Vec<PassedSocket>,
        clients: Option<Vec<Bound>>,
    ) -> Result<Self, Failure> {
        let Context { runtime, settings, directory, .. } = context;
        let (admin, admin_path) =
            admin_socket::bind(runtime, directory, settings.admin_socket.as_deref()).await?;
        let clients = match clients {
            Some(clients) => clients,
            None => bind::bind(runtime, &settings.listen, passed, !settings.tls.domains.is_empty()).await?,
        };
        Ok(Self { admin, admin_path, clients, objects: objects::bind(runtime, settings).await? })
    }

    /// The listeners for clients, and those for the owner and the members.
    fn into_listeners(
        self,
        members: mpsc::Receiver<MemberStream>,
        objects: &Arc<dyn ObjectApi>,
        settings: &Settings,
    ) -> (Vec<BoundListener>, Vec<BoundListener>) {
        let own = |socket, admin| BoundListener {
            socket,
            admin,
            plain: admin,
            tls: false,
            debug: false,
            objects: None,
        };
        let clients = self.clients.into_iter().map(|bound| listener(bound, None, settings));
        let of_objects = self.objects.into_iter().map(|bound| listener(bound, Some(objects), settings));
        let own =
            vec![own(ListenerSocket::Unix(self.admin), true), own(ListenerSocket::Members(members), false)];
        (clients.chain(of_objects).collect(), own)
    }
}

/// What answers the requests of a node, without its sockets and mounts.
pub(super) struct Api {
    pub(super) handler: Arc<Handler>,
    pub(super) objects: Arc<dyn ObjectApi>,
    audit: Option<AuditLog>,
}

impl Api {
    /// Joins the swarm, and creates the handler.
    pub(super) async fn open(
        context: &Context<'_>,
        services: &Services,
        listening: &Listening,
    ) -> Result<Self, Failure> {
        let Context { runtime, settings, metrics, data, directory, .. } = context;
        let Services { access, registry, cluster, tls, .. } = services;
        // The node may have joined a cluster. If its ledger cannot be read yet, requests are refused until it can.
        let _unavailable = services.live.clone().refresh().await;
        let joined = swarm::start(context, services, &listening.urls).await?;
        listening.warn(settings, access.required(), tls.as_deref());
        Listening::explain_private_hub(settings, access).await;
        if access.required() && access.has_anonymous_writes() && !settings.tls.domains.is_empty() {
            tracing::warn!(
                "this node has a public name, and a rule of `access.rules` lets `anonymous` change images"
            );
        }
        if let Some(accounts) = access.accounts()
            && accounts.is_unused().await
        {
            tracing::info!(
                "nobody can log in yet: add the first user with `dockless user add NAME --administrator`"
            );
        }
        namespaces::warn(access, registry, &*cluster.ledger()).await;
        let objects = objects::open(runtime, settings, registry, access, cluster.clone())?;
        let audit = Some(audit::open(runtime, settings, data, &registry.for_clients()).await?);
        let parts = HandlerParts {
            registry: registry.for_clients(),
            access: access.clone(),
            runtime: runtime.clone(),
            settings: dockless_api::Settings { via: Some(services.via.clone()), ..settings.http() },
            metrics: metrics.clone(),
            tls: tls.clone(),
            facts: NodeFacts {
                version: env!("CARGO_PKG_VERSION").to_owned(),
                commit: super::release::COMMIT.get().map(|commit| (*commit).to_owned()),
                data: data.clone(),
                listeners: listening.urls.clone(),
                names: listening.declared_names(settings),
                is_agent: settings.agent.is_on(),
                is_guest: settings.agent.is_guest(),
                has_objects: !settings.s3.listen.is_empty(),
            },
            swarm: Some(joined),
            keys: Some(directory.keys()),
            telemetry: Telemetry {
                audit: audit.clone(),
                continue_trace: Some(dockless_telemetry::continue_trace),
            },
        };
        let key_files = dockless_legacy::KeyFiles::new(Some(directory.keys()));
        runtime.spawn("share key files", key_files.keep_shared(registry.for_clients(), runtime.clone()));
        let handler = Handler::new(parts).map_err(|error| Failure::usage(error.to_string()))?;
        handler.add_settings(services.live.clone());
        if let Some(parts) = &services.agent {
            handler.set_agent(parts.agent.clone(), settings.agent.local_only);
        }
        Ok(Self { handler, objects, audit })
    }
}

/// The running HTTP server, with the mounts and volumes that it offers.
pub(super) struct Server {
    pub(super) listening: Listening,
    /// Weak, so that the parts of the handler are dropped when the server ends.
    handler: Weak<Handler>,
    pub(super) serving: Serving,
    admin_path: PathBuf,
    volumes: volume_service::Running,
    audit: Option<AuditLog>,
    daemon: Arc<Daemon>,
}

impl Server {
    /// Joins the swarm and starts to serve.
    pub(super) async fn start(
        context: &Context<'_>,
        services: &Services,
        sockets: Sockets,
        members: mpsc::Receiver<MemberStream>,
    ) -> Result<Self, Failure> {
        let Context { runtime, settings, data, .. } = context;
        let Services { access, registry, .. } = services;
        let listening = Listening::new(&sockets.clients, &sockets.objects, settings).await;
        let Api { handler, objects, audit } = Api::open(context, services, &listening).await?;
        let daemon = mounts::start_daemon(runtime, data).await?;
        mounts::serve_images(runtime, registry, access.clone(), daemon.clone(), data).await?;
        let volumes = volume_service::start(context, services.volumes.clone(), registry, &daemon).await?;
        handler.add_volumes(volumes.service.clone(), settings.volumes.dockyard.clone());
        let admin_path = sockets.admin_path.clone();
        let (mut clients, own) = sockets.into_listeners(members, &objects, settings);
        clients.extend(further_listeners(context).await);
        let serving = Serving::start(runtime, &handler, clients, own);
        let handler = Arc::downgrade(&handler);
        Ok(Self { listening, handler, serving, admin_path, volumes, audit, daemon })
    }

    /// Waits for the holder of its mounts, fails `/readyz` for `http.stop_delay`, then closes the sockets and drains the connections.
    pub(super) async fn drain(&self, context: &Context<'_>, services: &Services) {
        self.daemon.prepare_to_stop().await;
        let delay = context.settings.http.stop_delay.0;
        if !delay.is_zero() {
            if let Some(handler) = self.handler.upgrade() {
                handler.announce_stop();
            }
            context.runtime.clock.sleep(delay).await;
        }
        self.serving.stop(&services.swarm).await;
    }

    /// Syncs the volumes and the audit log, after the last request.
    pub(super) async fn flush(&self, runtime: &Runtime) {
        self.volumes.stop(runtime).await;
        if let Some(audit) = &self.audit {
            audit.flush().await;
        }
    }

    /// Deletes the files of the Unix sockets.
    pub(super) fn remove_sockets(&self, runtime: &Runtime) {
        self.listening.remove_sockets(runtime, &self.admin_path);
    }
}

/// A configured socket with the protocols that it accepts.
fn listener(bound: Bound, objects: Option<&Arc<dyn ObjectApi>>, settings: &Settings) -> BoundListener {
    let (socket, plain, tls) = match bound {
        Bound::Tcp(listener, address) => {
            let plain = settings.http.plain_http || Address::Tcp(address).is_local();
            (ListenerSocket::Tcp(listener), plain, !settings.http.plain_http)
        }
        Bound::Unix(listener, _) | Bound::PassedUnix(listener, _) => {
            (ListenerSocket::Unix(listener), true, false)
        }
    };
    BoundListener { socket, admin: false, plain, tls, debug: false, objects: objects.cloned() }
}

/// The listeners with which a node stands in for distribution: its debug port, and the ports of a successor.
async fn further_listeners(context: &Context<'_>) -> Vec<BoundListener> {
    let Context { runtime, settings, data, .. } = context;
    let for_debugging =
        |bound| BoundListener { plain: true, tls: false, debug: true, ..listener(bound, None, settings) };
    // Its usual number is that of a swarm or cluster, which has opened its own port by now.
    let mut listeners: Vec<_> =
        bind::debug_port(runtime, settings).await.into_iter().map(for_debugging).collect();
    if let Some(ports) = rollout::borrow_ports(settings, data) {
        let (socket, plain) = (ListenerSocket::Borrowed(ports), settings.http.plain_http);
        listeners.push(BoundListener {
            socket,
            plain,
            tls: !plain,
            admin: false,
            debug: false,
            objects: None,
        });
    }
    listeners
}
