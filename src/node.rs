//! A node: the one place that names every part, puts them together, and takes them apart again.

pub(crate) mod activation;
mod address;
mod admin_socket;
pub(crate) mod agent;
mod audit;
mod bind;
mod blobs;
mod cluster;
mod comparison;
mod data;
mod engines;
mod listening;
mod load;
pub(crate) mod mounts;
mod namespaces;
mod ndn;
mod objects;
mod openid;
pub(crate) mod port_holder;
mod protection;
pub(crate) mod signals;
mod stateful_set;
mod swarm;
mod upstreams;
mod volume_service;
mod volume_storage;
mod workers;

use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;

use dockless_api::{BoundListener, Handler, HandlerParts, ListenerSocket, NodeFacts, ObjectApi, Telemetry};
use dockless_cluster::{Cluster, ClusterSource, ClusterStore};
use dockless_registry::access::{Access, OpenError, open_or_create_key};
use dockless_registry::{InternalRegistry, LedgerAccounts, Parts, Source};
use dockless_runtime::disk::CountedDisk;
use dockless_runtime::entropy::hex_id;
use dockless_runtime::metric::Counter;
use dockless_runtime::{MetricRegistry, Runtime, ShutdownTrigger, shutdown};
use dockless_store::DataDirectory;
use dockless_swarm::{Swarm, SwarmSource};
use dockless_tls::Certificates;

use tokio::sync::oneshot;

use crate::config::Settings;
use crate::failure::Failure;
use crate::notify::{Notifier, State};
use crate::telemetry::LogHandle;
use activation::PassedSocket;
use bind::Bound;
use listening::Listening;
use signals::{Signals, Wish};
use stateful_set::StatefulSet;

/// Reads the configuration again, as it was read at the start.
pub(crate) type Again<'a> = &'a dyn Fn() -> Result<Settings, Failure>;

/// What a node is started with.
pub(crate) struct Start<'a> {
    /// What it was told.
    pub(crate) settings: Settings,
    /// Its data directory.
    pub(crate) data: PathBuf,
    /// The sockets that the service manager opened.
    pub(crate) sockets: Vec<PassedSocket>,
    /// Changes what is logged.
    pub(crate) log: LogHandle,
    /// The service manager.
    pub(crate) notifier: Notifier,
    /// Reads the configuration again.
    pub(crate) again: Again<'a>,
    /// Whether the first line of output is JSON.
    pub(crate) json: bool,
}

/// Runs a node until it is told to stop.
///
/// # Errors
/// What keeps it from starting, or from stopping cleanly.
pub(crate) async fn run(mut start: Start<'_>) -> Result<(), Failure> {
    let sockets = std::mem::take(&mut start.sockets);
    let Start { settings, data, .. } = &start;
    let metrics = Arc::new(MetricRegistry::new());
    let runtime = machine(&metrics);
    let mut signals = Signals::catch()?;
    let data =
        std::path::absolute(data).map_err(|error| Failure::failed(format!("{}: {error}", data.display())))?;
    let directory = data::open(&runtime, &data).await?;
    let stateful_set = StatefulSet::open(&runtime, settings, &data).await?;
    let (admin, admin_path) =
        admin_socket::bind(&runtime, &directory, settings.admin_socket.as_deref()).await?;
    let bound = bind::bind(&runtime, &settings.listen, sockets).await?;
    let for_objects = objects::bind(&runtime, settings).await?;
    let access = open_access(&runtime, settings, &directory).await?;
    let access = Arc::new(openid::add(access, &runtime, settings)?);
    access.register(&metrics);
    let own_hosts = engines::own_hosts(&*runtime.disk, settings, &bound);
    let (swarm, members) = swarm::open(&runtime, settings, &directory, &access, &metrics);
    let beside = swarm::beside(&runtime, settings)?;
    let via = format!("1.1 dockless-{}", hex_id(&*runtime.entropy, 8));
    let (upstreams, agent) = upstreams::open(&runtime, settings, &metrics, &via, &data).await?;
    let others = [beside.clone(), Some(SwarmSource::new(swarm.clone()) as Arc<dyn Source>)];
    let others =
        others.into_iter().flatten().chain(ndn::source(&runtime, settings)).chain(upstreams).collect();
    let opened =
        open_registry(&runtime, settings, &directory, &access, (&swarm, others), &metrics, &own_hosts);
    let ((registry, engines, cluster), tls) =
        tokio::try_join!(opened, open_certificates(&runtime, settings, &directory))?;
    let volumes =
        volume_storage::open(&runtime, settings, &directory, (&registry, &swarm, &cluster), &metrics).await?;
    tokio::select! {
        joined = cluster::join(&runtime, settings, &cluster) => joined?,
        () = signals.stop() => return Err(Failure::failed("stopped before the node was in its cluster")),
    }
    let members = ListenerSocket::Members(members);
    let groups = (&swarm, cluster.clone());
    let _serving_ndn = ndn::serve(&runtime, settings, (&*registry, engines.clone()), &access).await?;
    let joined = swarm::start(groups, &runtime, settings, &registry, engines, beside).await?;
    let listening = Listening::new(&bound, &for_objects, settings).await;
    listening.warn(settings, access.required(), tls.as_deref());
    namespaces::warn(&access, &registry, &*cluster.ledger()).await;
    let objects = objects::open(&runtime, settings, &registry, &access, cluster.clone())?;
    let mut listeners = listeners(admin, bound, members, settings);
    listeners.extend(for_objects.into_iter().map(|bound| listener(bound, Some(&objects), settings)));
    let audit = audit::open(&runtime, settings).await?;
    let parts = HandlerParts {
        registry: registry.for_clients(),
        access,
        runtime: runtime.clone(),
        settings: dockless_api::Settings { via: Some(via), ..settings.http() },
        metrics: metrics.clone(),
        tls: tls.clone(),
        facts: NodeFacts {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            data: data.clone(),
            listeners: listening.urls.clone(),
            names: listening.declared_names(settings),
        },
        swarm: Some(joined),
        keys: Some(directory.keys()),
        telemetry: Telemetry {
            audit: audit.clone(),
            continue_trace: Some(dockless_telemetry::continue_trace),
        },
    };
    let daemon = mounts::start_daemon(&runtime, &data).await?;
    mounts::serve_images(&runtime, &registry, parts.access.clone(), daemon.clone(), &data).await?;
    let volumes =
        volume_service::start(&runtime, settings, &data, (volumes, &*registry, &daemon), &metrics).await?;
    let handler = Handler::new(parts).map_err(|error| Failure::usage(error.to_string()))?;
    handler.add_volumes(volumes.service.clone(), settings.volumes.dockyard.clone());
    if let Some(agent) = &agent {
        handler.set_agent(agent.clone(), settings.agent.local_only);
    }
    let (stop, served) = serve(&runtime, &handler, listeners);
    listening.announce(&data, start.json);
    start.notifier.tell(State::Ready);
    engines::warn_of_problems(&runtime, &registry);
    upstreams::make_room(&runtime, settings, &registry, &data);
    workers::start(&runtime, settings, &registry, cluster.clone(), &data);
    if let Some(set) = &stateful_set {
        runtime.spawn("members of the StatefulSet", set.clone().keep_members(cluster.clone()));
    }
    let delay = settings.http.stop_delay.0;
    // Only `serve` may keep the handler, so that its parts end with it.
    let announced = Arc::downgrade(&handler);
    drop(handler);
    let stop = async {
        if !delay.is_zero() {
            if let Some(handler) = announced.upgrade() {
                handler.announce_stop();
            }
            runtime.clock.sleep(delay).await;
        }
        stop.trigger();
    };
    let end = async {
        // An error means that the task is gone, and with it the sockets.
        let _ = served.await;
        if !delay.is_zero() && cluster.is_joined() {
            cluster::finish_uploads(&runtime, &registry, settings.http.drain_timeout.0).await;
        }
        if let Some(set) = &stateful_set {
            set.leave_if_surplus(&cluster).await;
        }
        if let Some(agent) = &agent {
            agent.save().await;
        }
        volumes.stop(&runtime).await;
        if let Some(audit) = audit {
            audit.flush().await;
        }
        registry.stop().await.map_err(failed("cannot stop the registry cleanly"))
    };
    let reload = || start.reload(&runtime, tls.as_ref());
    let ended = until_stopped(&start.notifier, &mut signals, stop, Box::pin(end), reload).await;
    listening.remove_sockets(&runtime, &admin_path);
    ended
}

/// Opens the doors; gives what closes them, and what completes once they are closed.
fn serve(
    runtime: &Runtime,
    handler: &Arc<Handler>,
    listeners: Vec<BoundListener>,
) -> (ShutdownTrigger, oneshot::Receiver<()>) {
    let (stop, stopping) = shutdown();
    let (over, served) = oneshot::channel();
    let serving = dockless_api::serve(handler.clone(), listeners, stopping);
    runtime.spawn("serve", async move {
        serving.await;
        // The receiver is gone when a second signal stops the node at once.
        let _ = over.send(());
    });
    (stop, served)
}

/// Obeys signals until the node has come to its `end`.
async fn until_stopped(
    notifier: &Notifier,
    signals: &mut Signals,
    stop: impl Future<Output = ()>,
    end: impl Future<Output = Result<(), Failure>>,
    reload: impl Fn(),
) -> Result<(), Failure> {
    let mut end = std::pin::pin!(end);
    loop {
        tokio::select! {
            ended = &mut end => return ended,
            wish = signals.next() => match wish {
                Wish::Reload => reload(),
                Wish::Stop => break,
            },
        }
    }
    notifier.tell(State::Stopping);
    tracing::info!("stopping: running requests may end; a second signal stops at once");
    let stopped = async {
        stop.await;
        end.await
    };
    tokio::select! {
        ended = stopped => {
            tracing::info!("stopped");
            ended
        }
        () = signals.stop() => Err(Failure::failed("stopped at once, as a second signal asked for")),
    }
}

/// This machine, its syncs counted.
fn machine(metrics: &MetricRegistry) -> Runtime {
    let syncs = Counter::default();
    metrics.register("disk_syncs", "Syncs of files and directories: what durability costs", syncs.clone());
    let real = Runtime::real();
    Runtime { disk: Arc::new(CountedDisk::new(real.disk, syncs)), ..real }
}

/// Makes what decides who may do what.
async fn open_access(
    runtime: &Runtime,
    settings: &Settings,
    directory: &DataDirectory,
) -> Result<Access, Failure> {
    let htpasswd = settings.access.htpasswd.clone();
    // An agent has no users, so that nothing but its own checks admits a client.
    let has_logins = htpasswd.is_some() || settings.access.accounts || settings.access.token.realm.is_some();
    if !has_logins && !settings.agent.is_on() {
        return Ok(Access::anonymous());
    }
    let (within, settings, keys) = (runtime.clone(), settings.clone(), directory.keys());
    let open = move || -> Result<Access, Failure> {
        let key = match settings.token_key(&*within.disk)? {
            Some(key) => key,
            None => open_or_create_key(&within, &keys).map_err(|error| Failure::failed(error.to_string()))?,
        };
        let token_server = settings.token_server(&*within.disk)?;
        let signer = settings.token_signer(&*within.disk)?;
        let of_access = dockless_registry::access::Settings { token_server, ..settings.access() };
        let access = Access::open(within, htpasswd, settings.rules(), key, of_access);
        let access = access.map(|access| match signer {
            Some(signer) => access.with_signer(signer),
            None => access,
        });
        access.map_err(|error| {
            let failure = Failure::usage(error.to_string());
            match error {
                OpenError::Unreadable { .. } => {
                    failure.hint("`access.htpasswd` names a file; make one with: htpasswd -B -c FILE USER")
                }
                _ => failure,
            }
        })
    };
    runtime.blocking("open access", open).await.map_err(failed("cannot read the users"))?
}

/// Opens the ledger and the store, side by side, and the registry on them, whose sources are the engines and `others`.
async fn open_registry(
    runtime: &Runtime,
    settings: &Settings,
    directory: &DataDirectory,
    access: &Arc<Access>,
    (swarm, others): (&Arc<Swarm>, Vec<Arc<dyn Source>>),
    metrics: &MetricRegistry,
    own_hosts: &[String],
) -> Result<(InternalRegistry, Vec<Arc<dyn Source>>, Arc<Cluster>), Failure> {
    let (within, rules) = (runtime.clone(), settings.decryption.clone());
    let load = move || rules.iter().map(|rule| rule.load(&within)).collect::<Result<Vec<_>, Failure>>();
    let decryption = runtime.blocking("read keys", load).await.map_err(failed("cannot read the keys"))??;
    let policy = settings.trust.rules(&*runtime.disk)?;
    let blobs = blobs::open(runtime, settings, directory);
    let (cluster, blobs) = tokio::join!(cluster::open(runtime, settings, directory), blobs);
    let cluster = cluster?;
    let ledger = cluster.ledger();
    protection::check(runtime, settings, directory, &*ledger).await?;
    let own_blobs = blobs?;
    let blobs = ClusterStore::new(own_blobs.clone(), cluster.clone());
    access.connect(Arc::new(LedgerAccounts(ledger.clone())));
    // The clients of an agent have no names here. They were checked before a source is asked.
    let of_engines = if settings.agent.is_on() { Arc::new(Access::anonymous()) } else { access.clone() };
    let engines = engines::open(runtime, settings, directory, &of_engines, metrics, own_hosts);
    let sources: Vec<_> = engines.iter().map(|engine| engine.clone() as Arc<dyn Source>).collect();
    let registry = InternalRegistry::new(Parts {
        ledger: ledger.clone(),
        blobs: blobs.clone(),
        runtime: runtime.clone(),
        settings: dockless_registry::Settings { decryption, policy, ..settings.registry(directory.path()) },
        sources: sources
            .iter()
            .cloned()
            .chain([ClusterSource::new(cluster.clone()) as Arc<dyn Source>])
            .chain(others)
            .collect(),
        names: Some(swarm.clone()),
        metrics,
    });
    if settings.engine.load {
        for engine in &engines {
            let (ledger, blobs, engine) = (ledger.clone(), blobs.clone(), engine.clone());
            let loader = load::Loader {
                registry: registry.for_clients(),
                ledger,
                blobs,
                runtime: runtime.clone(),
                engine,
            };
            runtime.spawn("load into an engine", loader.run());
        }
    }
    cluster.attach(registry.clone(), own_blobs);
    cluster.register(metrics);
    registry.share_uses_with(&[swarm.clone(), cluster.clone()]);
    cluster::share_logins(settings, &cluster, access.clone());
    workers::start_webhooks(runtime, settings, &cluster)?;
    if !engines.is_empty() {
        let (registry, clock) = (registry.for_clients(), runtime.clock.clone());
        let comparison = comparison::Comparison { registry, ledger, blobs, clock, engines };
        runtime.spawn("compare pulls with engines", comparison.run());
    }
    Ok((registry, sources, cluster))
}

/// Reads the certificates that were given, or makes the node's own.
async fn open_certificates(
    runtime: &Runtime,
    settings: &Settings,
    directory: &DataDirectory,
) -> Result<Option<Arc<Certificates>>, Failure> {
    if settings.http.plain_http {
        return Ok(None);
    }
    let refused = failed("cannot open the certificates");
    let opened = match (&settings.tls.certificate, &settings.tls.key) {
        (Some(certificate), Some(key)) => {
            let opened = Certificates::given(runtime, certificate, key).await;
            let hint = "`tls.certificate` and `tls.key` name PEM files that this user may read";
            opened.map_err(|error| refused(error).hint(hint))?
        }
        _ => Certificates::own(runtime, &directory.keys(), &settings.tls.names).await.map_err(refused)?,
    };
    Ok(Some(opened))
}

/// The sockets as the HTTP server takes them.
fn listeners(
    admin: tokio::net::UnixListener,
    bound: Vec<Bound>,
    members: ListenerSocket,
    settings: &Settings,
) -> Vec<BoundListener> {
    let own = |socket, admin| BoundListener { socket, admin, plain: admin, tls: false, objects: None };
    let own = [own(ListenerSocket::Unix(admin), true), own(members, false)];
    own.into_iter().chain(bound.into_iter().map(|bound| listener(bound, None, settings))).collect()
}

/// A configured socket as the HTTP server takes it.
fn listener(bound: Bound, objects: Option<&Arc<dyn ObjectApi>>, settings: &Settings) -> BoundListener {
    let (socket, plain, tls) = match bound {
        Bound::Tcp(listener, address) => {
            let plain = settings.http.plain_http || address::Address::Tcp(address).is_local();
            (ListenerSocket::Tcp(listener), plain, !settings.http.plain_http)
        }
        Bound::Unix(listener, _) | Bound::PassedUnix(listener, _) => {
            (ListenerSocket::Unix(listener), true, false)
        }
    };
    BoundListener { socket, admin: false, plain, tls, objects: objects.cloned() }
}

impl Start<'_> {
    /// Reads the configuration again and takes over what can be changed while the node runs.
    fn reload(&self, runtime: &Runtime, tls: Option<&Arc<Certificates>>) {
        self.notifier.tell(State::Reloading);
        match (self.again)() {
            Ok(settings) => {
                self.log.set(&settings.log);
                tracing::info!("read the configuration again");
                if !self.settings.same_but_logs(&settings) {
                    tracing::warn!(
                        "changes other than those of `log.level` and `log.access` count from the next start on"
                    );
                }
            }
            Err(failure) => tracing::error!("the configuration stays as it was: {}", failure.message),
        }
        if let Some(tls) = tls.cloned() {
            runtime.spawn("certificate reload", async move {
                if let Err(error) = tls.refresh().await {
                    tracing::error!(%error, "the certificates stay as they were");
                }
            });
        }
        self.notifier.tell(State::Ready);
    }
}

/// Makes a failure of an error, in a sentence that begins with what failed.
fn failed<E: Display>(what: &'static str) -> impl Fn(E) -> Failure {
    move |error| Failure::failed(format!("{what}: {error}"))
}
