//! The mirrored registries of an agent. Those of other nodes are settings of the registry.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dockless_config::failure::Failure;
use dockless_oci::RepositoryName;
use dockless_registry::{Registry, RequestContext, Source, Upstream as _, UpstreamName};
use dockless_runtime::{ProblemKind, Reporter, Runtime};
use dockless_upstream::{CLUSTER, CallerCheck, Settings, UpstreamAddress, UpstreamMetrics, UpstreamRegistry};
use futures_util::future::join_all;
use parking_lot::{Mutex, RwLock};

use super::hosts::MachineHosts;

/// The registries that `*` stands for at one time.
const ON_DEMAND_MAX: usize = 64;

/// How long the failure of such a registry is a problem after the last pull. Its name may have been mistyped.
const WANTED_FOR: Duration = Duration::from_secs(10 * 60);

const UNKNOWN_HOSTS: ProblemKind = ProblemKind::warning(
    "agent",
    "cannot use the hosts that containerd has for a registry",
    "containerd pulls from them without this agent, and shares no layers",
    "correct `hosts.toml` and keep its certificates in its directory, or take the registry out of the upstreams",
);

/// One mirrored registry.
pub(super) struct Mirrored {
    source: Arc<UpstreamRegistry>,
    pub(super) check: CallerCheck,
    pub(super) settings: Settings,
    /// Whether only `*` names it.
    is_on_demand: bool,
    /// When a client last asked for it, on the monotonic clock.
    wanted_at: Mutex<Option<Duration>>,
}

/// All of them. They change with their certificates, and with the clients' demands.
pub(super) struct Upstreams {
    runtime: Runtime,
    pub(super) metrics: UpstreamMetrics,
    /// The value of `Via`.
    via: String,
    /// The source for the cluster or the members.
    cluster: Option<Arc<dyn Source>>,
    /// The settings of `*`.
    any: Mutex<Option<Settings>>,
    hosts: Mutex<MachineHosts>,
    of_hosts: Reporter,
    list: RwLock<Vec<Arc<Mirrored>>>,
    registry: OnceLock<Registry>,
}

impl Upstreams {
    /// Does not connect yet.
    pub(super) fn new(
        runtime: Runtime,
        metrics: UpstreamMetrics,
        via: &str,
        cluster: Option<Arc<dyn Source>>,
    ) -> Self {
        let (any, hosts, list, registry) = Default::default();
        Self {
            hosts,
            of_hosts: runtime.reporter(),
            runtime,
            metrics,
            via: via.to_owned(),
            cluster,
            any,
            list,
            registry,
        }
    }

    /// The cluster, and then the mirrored registries.
    pub(super) fn sources(&self) -> Vec<Arc<dyn Source>> {
        self.sources_of(&self.list.read())
    }

    fn sources_of(&self, list: &[Arc<Mirrored>]) -> Vec<Arc<dyn Source>> {
        self.cluster.iter().cloned().chain(list.iter().map(|one| one.source.clone() as _)).collect()
    }

    /// Tells `registry` of all changes from now on. With `*`, its cached repositories get their upstreams back.
    pub(super) fn attach(&self, registry: &Registry) {
        self.registry.get_or_init(|| registry.clone());
        let Some(view) = self.any.lock().as_ref().and_then(|_| registry.stored().view().ok()) else { return };
        let mut after = None::<String>;
        while let Some(name) = view.repositories(after.as_deref(), 1).ok().and_then(|mut page| page.pop()) {
            let Some((first, _)) = name.as_str().split_once('/') else {
                after = Some(name.to_string());
                continue;
            };
            // `0` follows `/`.
            after = Some(format!("{first}0"));
            if self.owner(&name).is_none() && first.contains(['.', '_']) {
                self.add(&first.replace('_', ":"));
            }
        }
    }

    /// Mirrors the configured registries. One whose hosts and certificates are the same keeps its connections and
    /// tokens. One whose hosts are unknown is left out, because the agent must not go past a mirror.
    ///
    /// # Errors
    /// If settings are invalid. Nothing changes then.
    pub(super) fn configure(&self, configured: Vec<Settings>, hosts: MachineHosts) -> Result<(), Failure> {
        let (any, named): (Vec<_>, Vec<_>) = configured.into_iter().partition(|one| one.address.is_any());
        let (any, mut list) = (any.into_iter().next(), self.list.write());
        let of_any = list.iter().filter(|one| one.is_on_demand).filter_map(|one| {
            Some((Settings { address: one.settings.address.clone(), ..any.clone()? }, true))
        });
        let mut renewed = Vec::new();
        let mut problem = any.as_ref().and_then(|any| hosts.of(&any.address).err());
        for (mut settings, is_on_demand) in named.into_iter().map(|one| (one, false)).chain(of_any) {
            match hosts.of(&settings.address) {
                Ok(of_machine) => settings.hosts = of_machine,
                Err(error) => {
                    problem = Some(error);
                    continue;
                }
            }
            let same = list.iter().find(|one| {
                one.settings.address == settings.address
                    && one.settings.hosts == settings.hosts
                    && certificates(&one.settings) == certificates(&settings)
            });
            renewed.push(match same {
                Some(same) => same.clone(),
                None => self.open(settings, is_on_demand)?,
            });
        }
        self.of_hosts.set(problem.map(|error| UNKNOWN_HOSTS.with(error)));
        *self.hosts.lock() = hosts;
        *list = renewed;
        *self.any.lock() = any;
        self.publish(&list);
        Ok(())
    }

    fn open(&self, settings: Settings, is_on_demand: bool) -> Result<Arc<Mirrored>, Failure> {
        let name = settings.address.name().to_owned();
        let unusable = |error| Failure::usage(format!("cannot use the upstream `{name}`: {error}"));
        let (runtime, settings) = (&self.runtime, Settings { via: Some(self.via.clone()), ..settings });
        let source =
            UpstreamRegistry::new(runtime.clone(), settings.clone(), &self.metrics).map_err(unusable)?;
        let check = CallerCheck::new(runtime.clone(), settings.clone(), source.clone(), &self.metrics)
            .map_err(unusable)?;
        // The name of an old image on the machine is enough to open it, and its registry may be long gone.
        if is_on_demand {
            check.forget();
        }
        Ok(Arc::new(Mirrored { source, check, settings, is_on_demand, wanted_at: None.into() }))
    }

    fn publish(&self, list: &[Arc<Mirrored>]) {
        if let Some(registry) = self.registry.get() {
            registry.replace_upstreams(&self.sources_of(list));
        }
    }

    /// Mirrors the registry at `host` too, if `*` stands for it. Returns whether it is mirrored now.
    pub(super) fn add(&self, host: &str) -> bool {
        let address = host.parse::<UpstreamAddress>().ok().filter(|_| !host.contains(['/', '=', '*']));
        let address = address.filter(|address| address.name() != CLUSTER);
        let Some((address, any)) = address.zip(self.any.lock().clone()) else { return false };
        let mut list = self.list.write();
        if list.iter().any(|one| one.settings.address.name() == address.name()) {
            return true;
        }
        let Some(hosts) = self.hosts.lock().of(&address).ok() else { return false };
        let opened = self.open(Settings { address, hosts, ..any }, true);
        let Ok(new) = opened.inspect_err(|failure| tracing::warn!("{}", failure.message)) else {
            return false;
        };
        let on_demand = list.iter().enumerate().filter(|(_, one)| one.is_on_demand);
        if on_demand.clone().count() >= ON_DEMAND_MAX
            && let Some((oldest, _)) = on_demand.min_by_key(|(_, one)| *one.wanted_at.lock())
        {
            list.remove(oldest);
        }
        list.push(new);
        self.publish(&list);
        true
    }

    /// The registry that a client means, and the name of its repository here. One that it has named comes first.
    pub(super) fn named(&self, context: &RequestContext) -> Option<(Arc<Mirrored>, UpstreamName)> {
        let list = self.list.read();
        let named = list.iter().filter_map(|one| Some((one.clone(), one.source.named(context)?)));
        named.min_by_key(|(_, name)| !name.explicit)
    }

    /// The registry of a cached repository.
    pub(super) fn owner(&self, copy: &RepositoryName) -> Option<Arc<Mirrored>> {
        self.list.read().iter().find(|one| one.source.owns(copy)).cloned()
    }

    /// As [`Upstreams::owner`], for a request to it.
    pub(super) fn wanted(&self, copy: &RepositoryName) -> Option<Arc<Mirrored>> {
        let owner = self.owner(copy)?;
        *owner.wanted_at.lock() = Some(self.runtime.clock.monotonic());
        owner.check.note_needed();
        Some(owner)
    }

    /// Finds out whether those answer that have failed, or were never asked.
    pub(super) async fn look(&self) {
        let (list, now) = (self.list.read().clone(), self.runtime.clock.monotonic());
        let look = async |one: &Arc<Mirrored>| {
            let is_wanted = one.wanted_at.lock().is_some_and(|at| now < at + WANTED_FOR);
            if one.is_on_demand && !is_wanted { one.check.forget() } else { one.check.look().await }
        };
        join_all(list.iter().map(look)).await;
    }
}

fn certificates(settings: &Settings) -> (Option<&[u8]>, Option<[&[u8]; 2]>) {
    let identity = settings.identity.as_ref().map(|identity| [&identity.certificate[..], &identity.key[..]]);
    (settings.ca.as_deref(), identity)
}
