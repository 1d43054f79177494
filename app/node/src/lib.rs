//! A node: opens and connects all parts, runs them until a signal arrives, and shuts them down.

mod access;
pub mod activation;
mod address;
mod admin_socket;
pub mod agent;
mod agent_servers;
mod audit;
mod bind;
pub mod blobs;
mod bucket;
mod certificates;
mod cluster;
mod comparison;
mod containers;
mod data;
mod disk;
pub mod drill;
pub mod embedded;
mod engines;
mod guests;
pub mod joining;
pub mod kubernetes;
mod listening;
mod load;
pub mod logging;
pub mod mounts;
mod namespaces;
mod ndn;
pub mod notify;
mod objects;
mod old_registry;
pub mod port_holder;
pub mod processes;
mod protection;
mod read_only_copy;
mod readable;
pub mod release;
mod renewed_certificates;
pub mod restore;
mod rollout;
mod server;
mod serving;
mod settings;
pub mod signals;
mod sites;
pub mod standby;
mod stateful_set;
mod swarm;
mod volume_service;
mod volume_storage;
mod workers;

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use access::UnsavedKey;
use activation::PassedSocket;
use agent::AgentParts;
use bind::Bound;
use dockless_api::MemberStream;
use dockless_cluster::{Cluster, ClusterSource};
use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_distribution::OldRegistry;
use dockless_registry::access::Access;
use dockless_registry::{InternalRegistry, LedgerAccounts, Parts, Source};
use dockless_runtime::budget::BudgetParts;
use dockless_runtime::disk::CountedDisk;
use dockless_runtime::entropy::hex_id;
use dockless_runtime::metric::Counter;
use dockless_runtime::{MetricRegistry, ProblemKind, Reporter, Runtime};
use dockless_store::DataDirectory;
use dockless_store::shared_uploads::SharedUploads;
use dockless_swarm::{Swarm, SwarmSource};
use dockless_tls::Certificates;
use dockless_volume::Engine;
use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use server::{Server, Sockets};
use settings::LiveSettings;
use signals::{SignalAction, Signals};
use stateful_set::StatefulSet;
use tokio::sync::{Notify, mpsc};

use crate::logging::LogHandle;
use crate::notify::{Notifier, State};

const NOT_RELOADED: ProblemKind = ProblemKind::warning(
    "settings",
    "cannot reload the configuration",
    "the previous one stays in use, and the node may not start again",
    "correct the file, and send SIGHUP",
);

pub use dockless_swarm::LEFT_BEHIND_FILE;
pub use guests::FILE as GUEST_FILE;
pub use old_registry::{COLLECT_FILE, PRUNE_FILE};

/// Loads the configuration from the same sources as at the start.
pub type LoadSettings<'a> = &'a dyn Fn() -> Result<Settings, Failure>;

/// Writes a line for the user or the program that started the node.
pub type PrintLine<'a> = &'a dyn Fn(&str) -> Result<(), Failure>;

/// Work of the program that runs the node. The node has its ports and its data directory, and serves when it returns.
pub type BeforeServing<'a> = &'a dyn Fn(&Runtime, &Settings, &Path) -> LocalBoxFuture<'static, ()>;

/// The arguments of [`run`].
pub struct Start<'a> {
    /// The configuration.
    pub settings: Settings,
    /// The data directory.
    pub data: PathBuf,
    /// The sockets that the service manager opened.
    pub sockets: Vec<PassedSocket>,
    /// Changes the log level.
    pub log: LogHandle,
    /// Reports to the service manager.
    pub notifier: Notifier,
    /// Called on SIGHUP.
    pub load_settings: LoadSettings<'a>,
    /// Whether the first line of output is JSON.
    pub json: bool,
    /// Writes a line to standard output.
    pub print_line: PrintLine<'a>,
    /// Called once.
    pub before_serving: Option<BeforeServing<'a>>,
    /// Whether a [`standby`] process refuses connections while the node is frozen.
    pub has_standby: bool,
}

/// Why a node has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// A signal has stopped it.
    Stopped,
    /// It must be started again, [with the token](joining::with_joined_token) that it was given, or that its file has now,
    /// or with a new copy of a read-only mount.
    Joined,
}

/// Runs a node until a signal stops it, or it becomes a guest or an agent.
///
/// # Errors
/// If it cannot start, or does not stop cleanly.
pub fn run(start: Start<'_>) -> LocalBoxFuture<'_, Result<Ended, Failure>> {
    Box::pin(run_until_stopped(start))
}

async fn run_until_stopped(mut start: Start<'_>) -> Result<Ended, Failure> {
    let mut passed = std::mem::take(&mut start.sockets);
    let mut signals = Signals::catch()?;
    let machine = Runtime::real();
    let clients = tokio::select! {
        clients = Box::pin(rollout::wait_for_turn(&machine, &start.settings, &start.data, &mut passed)) => clients?,
        () = signals.stop() => return Ok(Ended::Stopped),
    };
    let context = Context::open(machine, &start.settings, &start.data).await?;
    let Context { runtime, settings, data, .. } = &context;
    let stateful_set = StatefulSet::open(runtime, settings, data).await?;
    let sockets = Sockets::bind(&context, passed, clients).await?;
    tokio::select! {
        resumed = Box::pin(old_registry::resume_from_bucket(&context, &sockets.clients)) => resumed?,
        () = signals.stop() => return Err(Failure::failed("stopped before the node had read its bucket")),
    }
    let (services, members) = Services::open(&context, &sockets.clients).await?;
    let Services { access, registry, cluster, tls, live, .. } = &services;
    tokio::select! {
        joined = cluster::join(runtime, settings, cluster, live) => joined?,
        () = signals.stop() => return Err(Failure::failed("stopped before the node was in its cluster")),
    }

    let catch_up = ndn::CatchUp::new(services.swarm.clone(), live.clone());
    let _serving_ndn =
        ndn::serve(runtime, settings, registry, services.engine_sources(), access, catch_up.clone()).await?;
    Box::pin(containers::ContainerReporter::start(&context, &services)).await;
    if let Some(work) = start.before_serving {
        work(runtime, settings, data).await;
    }
    let standby = start.has_standby.then(|| standby::Standby::start(runtime, &sockets.clients)).transpose();
    let standby = standby.map_err(failed("cannot start the standby process"))?;
    let server = Server::start(&context, &services, sockets, members).await?;
    catch_up.on_swarm_started();
    server.listening.announce(data, start.json, start.print_line);

    services.start_background_work(&context);
    if let Some(set) = &stateful_set {
        runtime.spawn("members of the StatefulSet", set.clone().keep_members(cluster.clone()));
    }

    let end = async {
        let ready = volume_storage::report_ready(&context, &services.volumes, &start.notifier);
        tokio::select! {
            biased;
            () = ready.then(|()| std::future::pending()) => {}
            () = server.serving.ended() => {}
        }
        services.stop(&context, &server, stateful_set.as_deref()).await
    };
    let reloads = Arc::new(runtime.reporter());
    let reload = || start.reload(runtime, live, tls.as_ref(), reloads.clone());
    let renewed = if settings.distribution.read_only_data.is_some() { "the new tags" } else { "a new token" };
    let ended = until_stopped(
        &start.notifier,
        &mut signals,
        (&context.restart, renewed),
        async {
            // It would keep the port open.
            drop(standby);
            server.drain(&context, &services).await;
        },
        Box::pin(end),
        reload,
    )
    .await;
    server.remove_sockets(runtime);
    ended
}

/// The runtime, settings and data directory, which all parts of a node use.
struct Context<'a> {
    runtime: Runtime,
    settings: &'a Settings,
    metrics: Arc<MetricRegistry>,
    /// The absolute path of `directory`.
    data: PathBuf,
    /// Locked until it is dropped.
    directory: DataDirectory,
    /// Makes the node end with [`Ended::Joined`].
    restart: Arc<Notify>,
    old_storage: Option<old_registry::OldStorage>,
}

impl<'a> Context<'a> {
    async fn open(machine: Runtime, settings: &'a Settings, data: &Path) -> Result<Self, Failure> {
        if let Some(fault) = &settings.distribution.unusable_mounts {
            return Err(Failure::usage(fault.clone()));
        }
        let metrics = Arc::new(MetricRegistry::new());
        let data = std::path::absolute(data)
            .map_err(|error| Failure::failed(format!("{}: {error}", data.display())))?;
        let parts = BudgetParts { blobs: data.join("store"), volumes: data.join(dockless_volume::DIRECTORY) };
        let machine = counting_syncs(readable::for_backups(machine, settings, &data), &metrics);
        let runtime = machine.with_budget_of_parts(&data, Some(parts), disk::reserve(settings, &data));
        let restart = Arc::<Notify>::default();
        let directory = data::open(&runtime, &data).await?;
        read_only_copy::make(&runtime, settings, &data, restart.clone()).await?;
        let old_storage = old_registry::OldStorage::find(&runtime, settings, &data).await?;
        Ok(Self { runtime, settings, metrics, data, directory, restart, old_storage })
    }
}

/// The parts of a node behind its HTTP server.
struct Services {
    access: Arc<Access>,
    live: Arc<LiveSettings>,
    registry: InternalRegistry,
    engines: Vec<Arc<dockless_engines::Engine>>,
    beside: Option<Arc<dyn Source>>,
    agent: Option<AgentParts>,
    swarm: Arc<Swarm>,
    cluster: Arc<Cluster>,
    volumes: Arc<Engine>,
    tls: Option<Arc<Certificates>>,
    /// The `Via` header of requests to upstreams, by which the node detects a loop.
    via: String,
    succession: Succession,
}

/// The parts with which a node follows a distribution registry.
struct Succession {
    old_registry: Option<Arc<OldRegistry>>,
    last_snapshot: Option<bucket::LastSnapshot>,
}

impl Services {
    /// Opens them, without joining a swarm or cluster. Also returns the connections of swarm members.
    async fn open(
        context: &Context<'_>,
        bound: &[Bound],
    ) -> Result<(Self, mpsc::Receiver<MemberStream>), Failure> {
        let Context { runtime, settings, metrics, directory, .. } = context;
        let (access, unsaved_key) = access::open(runtime, settings, directory).await?;
        let access = Arc::new(access);
        access.register(metrics);
        let (swarm, members) = swarm::open(runtime, settings, directory, &access, metrics);
        let beside = swarm::beside(runtime, settings)?;
        let via = format!("1.1 dockless-{}", hex_id(&*runtime.entropy, 8));
        let agent = AgentParts::open(context, &via, &swarm).await?;
        let ndn = ndn::source(runtime, settings);
        let others = [beside.clone(), Some(SwarmSource::new(swarm.clone()) as Arc<dyn Source>)];
        let others = others
            .into_iter()
            .flatten()
            .chain(ndn.clone().map(|ndn| ndn as Arc<dyn Source>))
            .chain(agent.iter().flat_map(AgentParts::sources))
            .collect();
        let opened = open_registry(context, &access, &swarm, others, bound, unsaved_key, &via);
        let ((registry, engines, cluster, live, succession), tls) =
            tokio::try_join!(opened, certificates::open(runtime, settings, directory))?;
        agent.iter().for_each(|agent| agent.attach(&registry));
        if let Some(tls) = &tls {
            certificates::connect(context, tls, live.ledger.clone()).await?;
        }
        if let Some(ndn) = ndn {
            live.add_ndn(ndn).await;
        }
        let volumes = volume_storage::open(context, &registry, &swarm, &cluster).await?;
        Ok((
            Self {
                access,
                live,
                registry,
                engines,
                beside,
                agent,
                swarm,
                cluster,
                volumes,
                tls,
                via,
                succession,
            },
            members,
        ))
    }

    fn engine_sources(&self) -> Vec<Arc<dyn Source>> {
        self.engines.iter().map(|engine| engine.clone() as _).collect()
    }

    fn start_background_work(&self, context: &Context<'_>) {
        let Context { runtime, settings, data, .. } = context;
        self.agent.iter().for_each(|agent| agent.start(context, &self.registry, &self.engines));
        engines::warn_of_problems(runtime, &self.registry);
        disk::watch(runtime, settings, &self.registry, &context.directory);
        self.live.workers.begin_syncs();
        workers::start(runtime, settings, &self.registry, data);
        old_registry::start(context, self.succession.old_registry.clone(), &self.registry);
    }

    /// Shuts down after the last request, and makes everything durable.
    async fn stop(
        &self,
        context: &Context<'_>,
        server: &Server,
        stateful_set: Option<&StatefulSet>,
    ) -> Result<(), Failure> {
        let Context { runtime, settings, .. } = context;
        if !settings.http.stop_delay.0.is_zero() && self.cluster.is_joined() {
            cluster::finish_uploads(runtime, &self.registry, settings.http.drain_timeout.0).await;
        }
        if let Some(set) = stateful_set {
            set.leave_if_surplus(&self.cluster).await;
        }
        if let Some(parts) = &self.agent {
            parts.agent.save().await;
        }
        server.flush(runtime).await;
        if self.access.accounts().is_some() {
            self.access.last_uses().synchronize(runtime, &context.data).await;
        }
        if let Some(snapshot) = &self.succession.last_snapshot {
            snapshot.save(runtime).await;
        }
        self.registry.stop().await.map_err(failed("cannot stop the registry cleanly"))
    }
}

/// Handles signals until `end` completes. The first request to stop runs `stop`; the second aborts. A `restart` is
/// logged with what will be `renewed`.
async fn until_stopped(
    notifier: &Notifier,
    signals: &mut Signals,
    (restart, renewed): (&Notify, &str),
    stop: impl Future<Output = ()>,
    end: impl Future<Output = Result<(), Failure>>,
    reload: impl Fn(),
) -> Result<Ended, Failure> {
    let mut end = std::pin::pin!(end);
    let why = loop {
        tokio::select! {
            ended = &mut end => return ended.map(|()| Ended::Stopped),
            () = restart.notified() => break Ended::Joined,
            action = signals.next() => match action {
                SignalAction::Reload => reload(),
                SignalAction::Stop => break Ended::Stopped,
            },
        }
    };
    if why == Ended::Joined {
        notifier.tell(State::Reloading);
        tracing::info!("starting again with {renewed}");
    } else {
        notifier.tell(State::Stopping);
        tracing::info!("stopping: waiting for running requests; a second signal stops at once");
    }
    let stopped = async {
        stop.await;
        end.await
    };
    tokio::select! {
        ended = stopped => {
            tracing::info!("stopped");
            ended.map(|()| why)
        }
        () = signals.stop() => Err(Failure::failed("stopped at once by a second signal")),
    }
}

/// Adds a metric that counts the syncs of a runtime.
fn counting_syncs(runtime: Runtime, metrics: &MetricRegistry) -> Runtime {
    let syncs = Counter::default();
    metrics.register("disk_syncs", "Syncs of files and directories", syncs.clone());
    Runtime { disk: Arc::new(CountedDisk::new(runtime.disk, syncs)), ..runtime }
}

/// Opens the ledger and the store, concurrently, and then the registry, whose sources are the engines and `others`.
async fn open_registry(
    context: &Context<'_>,
    access: &Arc<Access>,
    swarm: &Arc<Swarm>,
    others: Vec<Arc<dyn Source>>,
    bound: &[Bound],
    unsaved_key: Option<UnsavedKey>,
    via: &str,
) -> Result<
    (InternalRegistry, Vec<Arc<dockless_engines::Engine>>, Arc<Cluster>, Arc<LiveSettings>, Succession),
    Failure,
> {
    let Context { runtime, settings, metrics, directory, .. } = context;
    let (within, rules) = (runtime.clone(), settings.decryption.clone());
    let load = move || rules.iter().map(|rule| rule.load(&within)).collect::<Result<Vec<_>, Failure>>();
    let decryption =
        runtime.blocking("read keys", load).await.map_err(failed("cannot read the keys"))??.concat();
    let blobs = blobs::open_disk(runtime, settings, directory);
    let (cluster, blobs) = tokio::join!(cluster::open(runtime, settings, directory), blobs);
    let cluster = cluster?;
    let changes = bucket::ChangeLog::of(runtime, settings, cluster.ledger());
    let ledger = swarm.accounts().ledger(match &changes {
        Some(changes) => changes.clone(),
        None => cluster.ledger(),
    });
    let ledger = bucket::secrets::refuse_unencrypted(settings, ledger)?;
    let exposure = protection::Exposure::of(settings, bound);
    let opened = settings::Opened::new(context, ledger.clone(), access, unsaved_key, via, exposure).await?;
    let blobs = Box::pin(blobs::open(runtime, settings, directory, blobs?, cluster.ledger())).await?;
    let last_snapshot = bucket::start(context, &blobs.buckets, &cluster, access, changes.as_ref())?;
    let old_registry =
        context.old_storage.as_ref().map(|old| old.source(context, ledger.clone())).transpose()?;
    readable::keep_secrets(context, &ledger).await?;
    let own_blobs = blobs.store;
    swarm.share_uploads(own_blobs.clone());
    let blobs =
        SharedUploads::new(own_blobs.clone(), runtime.clock.clone(), vec![cluster.clone(), swarm.clone()]);
    access.connect(Arc::new(LedgerAccounts(ledger.clone())));
    // The clients of an agent have no names here. They were checked before a source is asked.
    let of_engines = if settings.agent.is_on() { Arc::new(Access::anonymous()) } else { access.clone() };
    let own_hosts = engines::own_hosts(&*runtime.disk, settings, bound);
    let engines = engines::open(runtime, settings, directory, &of_engines, metrics, &own_hosts);
    let registry = InternalRegistry::new(Parts {
        ledger: ledger.clone(),
        blobs: blobs.clone(),
        runtime: runtime.clone(),
        settings: dockless_registry::Settings { decryption, ..opened.registry(context) },
        sources: engines
            .iter()
            .map(|engine| engine.clone() as Arc<dyn Source>)
            .chain(old_registry.clone().map(|old| old as Arc<dyn Source>))
            .chain([ClusterSource::new(cluster.clone()) as Arc<dyn Source>])
            .chain(others)
            .chain(opened.upstreams())
            .collect(),
        names: Some(swarm.clone()),
        metrics,
    });
    if settings.engine.load {
        load::start(runtime, &registry, &ledger, &(blobs.clone() as _), &engines);
    }
    cluster.attach(registry.clone(), own_blobs);
    cluster.register(metrics);
    cluster::share_logins(settings, &cluster, access.clone());
    registry.jobs().connect(&[swarm.clone(), cluster.clone()]);
    let live = opened.start(
        context,
        ledger.clone(),
        access.clone(),
        registry.clone(),
        cluster.clone(),
        swarm.clone(),
    );
    if !engines.is_empty() {
        let registry = registry.for_clients();
        let comparison = comparison::Comparison { registry, ledger, blobs, engines: engines.clone() };
        runtime.spawn("compare pulls with engines", comparison.run(runtime.clone()));
    }
    Ok((registry, engines, cluster, live, Succession { old_registry, last_snapshot }))
}

impl Start<'_> {
    /// Reloads the configuration, and applies the settings that can change at run time.
    fn reload(
        &self,
        runtime: &Runtime,
        live: &Arc<LiveSettings>,
        tls: Option<&Arc<Certificates>>,
        reporter: Arc<Reporter>,
    ) {
        self.notifier.tell(State::Reloading);
        match (self.load_settings)() {
            Ok(settings) => {
                self.log.set(&settings.log);
                if !self.settings.needs_no_restart_for(&settings) {
                    tracing::warn!(
                        "changes other than those of the logs and of the registry's rules take effect at the next start"
                    );
                }
                let live = live.clone();
                runtime.spawn("settings reload", async move {
                    let reloaded = Box::pin(live.reload(settings)).await;
                    reporter
                        .replace(reloaded.as_ref().err().map(|failure| NOT_RELOADED.with(&failure.message)));
                    match reloaded {
                        Ok(()) => tracing::info!("read the configuration again"),
                        Err(failure) => tracing::error!(
                            "cannot reload the configuration, so its rules stay as they were: {}",
                            failure.message
                        ),
                    }
                });
            }
            Err(failure) => {
                tracing::error!(
                    "cannot reload the configuration, so it stays as it was: {}",
                    failure.message
                );
                reporter.replace([NOT_RELOADED.with(failure.message)]);
            }
        }
        if let Some(tls) = tls.cloned() {
            tls.retry_orders();
            runtime.spawn("certificate reload", async move {
                if let Err(error) = tls.refresh().await {
                    tracing::error!(%error, "cannot reload the certificates; the previous ones stay in use");
                }
            });
        }
        self.notifier.tell(State::Ready);
    }
}

/// Converts an error into the failure `WHAT: ERROR`.
fn failed<E: Display>(what: &'static str) -> impl Fn(E) -> Failure {
    move |error| Failure::failed(format!("{what}: {error}"))
}
