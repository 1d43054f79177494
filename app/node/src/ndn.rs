//! Named Data Networking: the node as a server of blobs, and NDN as a source.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dockless_api::SettingsApi as _;
use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_config::ndn::keys;
use dockless_ndn::protocol::Name;
use dockless_ndn::{
    DIRECTORY_DEFAULT, LIMITS_DEFAULT, MTU_DEFAULT, NdnSource, NdnSourceSettings, Node, NodeParts, Producer,
    ProducerSettings, RouterSettings, Uplink, UplinkSettings, listen, pair,
};
use dockless_registry::access::{Access, Namespace};
use dockless_registry::{Principal, Registry, Source};
use dockless_runtime::{Runtime, ShutdownTrigger, shutdown};
use dockless_swarm::Swarm;

use super::settings::LiveSettings;

/// The built-in forwarder has no content store, which would go on answering for a repository that was made private.
const STORE_BYTES: usize = 0;

/// The parts of 4 MB that the producer caches instead. It checks permissions before it uses them.
const PARTS_MAX: usize = 24;

/// Tells whether the node has the accounts and settings of its swarm, which decide what is public.
pub(super) struct CatchUp {
    swarm: Arc<Swarm>,
    live: Arc<LiveSettings>,
    /// Before its start, the swarm does not know that it is behind.
    has_started: AtomicBool,
    was_done: AtomicBool,
}

impl CatchUp {
    pub(super) fn new(swarm: Arc<Swarm>, live: Arc<LiveSettings>) -> Arc<Self> {
        Arc::new(Self { swarm, live, has_started: AtomicBool::new(false), was_done: AtomicBool::new(false) })
    }

    pub(super) fn on_swarm_started(&self) {
        self.has_started.store(true, Ordering::SeqCst);
    }

    /// The settings are checked only at the end of catching up. Otherwise each change of an account would interrupt the
    /// running downloads.
    fn is_done(&self) -> bool {
        let is_done = self.has_started.load(Ordering::SeqCst)
            && self.swarm.accounts().is_caught_up()
            && (self.was_done.load(Ordering::SeqCst) || self.live.is_current());
        self.was_done.store(is_done, Ordering::SeqCst);
        is_done
    }
}

/// The source for blobs that others serve; nothing is connected yet.
pub(super) fn source(runtime: &Runtime, settings: &Settings) -> Option<Arc<NdnSource>> {
    let (prefix, address) = (settings.ndn.prefix()?, settings.ndn.face_addresses().into_iter().next()?);
    let router = RouterSettings {
        address: Some(address),
        directory: DIRECTORY_DEFAULT.to_owned(),
        probe: Name::default(),
        anchor: None,
        mtu: MTU_DEFAULT,
    };
    let settings = NdnSourceSettings { prefix, router, limits: LIMITS_DEFAULT };
    Some(NdnSource::new(runtime.clone(), settings))
}

/// Serves the repositories that `ndn.serve` names and everybody may pull. Their blobs are those of this node and of its
/// `engines`; other nodes are not asked, so that no Interest goes in a circle. Ends when the result is dropped.
pub(super) async fn serve(
    runtime: &Runtime,
    settings: &Settings,
    registry: &Registry,
    engines: Vec<Arc<dyn Source>>,
    access: &Arc<Access>,
    catch_up: Arc<CatchUp>,
) -> Result<ShutdownTrigger, Failure> {
    let (stop, stopping) = shutdown();
    let Some(prefix) = settings.ndn.prefix().filter(|_| !settings.ndn.serve.is_empty()) else {
        return Ok(stop);
    };
    let (access, patterns) = (access.clone(), settings.ndn.serve.clone());
    let caches = registry.private_caches();
    let is_served = move |repository: &str| {
        let is_named = patterns.iter().any(|pattern| pattern.as_str() == repository);
        let is_private_cache = || caches.upgrade().is_none_or(|caches| caches.is_private(repository));
        let is_volume_without_login =
            !access.required() && Namespace::of(repository) == Some(Namespace::Volumes);
        patterns.iter().any(|pattern| pattern.matches(repository))
            && catch_up.is_done()
            && access.may_pull(&Principal::Anonymous, repository)
            && !is_volume_without_login
            && (is_named || !is_private_cache())
    };
    let parts = NodeParts::new(runtime.clone(), registry.with_sources(engines), Box::new(is_served));
    let of_producer = ProducerSettings { parts_max: PARTS_MAX, ..ProducerSettings::new(prefix.clone()) };
    let producer = Producer::new(runtime.clone(), of_producer, Arc::new(parts));
    let addresses = settings.ndn.listen_addresses();
    if !addresses.is_empty() {
        let node = Node::start(runtime, STORE_BYTES);
        for address in &addresses {
            let faces = listen(runtime, address, MTU_DEFAULT).await.map_err(|error| {
                let failure = Failure::failed(format!("cannot listen on {address}: {error}"));
                failure.hint("`ndn.listen` takes other addresses, such as `tcp://127.0.0.1:6364`")
            })?;
            node.accept(faces, false);
        }
        let (ours, theirs) = pair(runtime);
        node.add(theirs, false, vec![prefix]).await;
        let producer = producer.clone();
        runtime.spawn("ndn producer", async move { producer.run(ours).await });
    }
    let identity = |key| keys::identity(key, &settings.ndn.registration_certificates, producer.prefix());
    let identity =
        Arc::new(settings.ndn.registration_key.as_deref().map(identity).transpose()?.unwrap_or_default());
    for address in settings.ndn.face_addresses() {
        let uplink = UplinkSettings {
            addresses: vec![address],
            mtu: MTU_DEFAULT,
            register: true,
            identity: identity.clone(),
        };
        let (uplink, stopping) = (Uplink::new(runtime.clone(), uplink, producer.clone()), stopping.clone());
        runtime.spawn("ndn uplink", async move { uplink.run(stopping).await });
    }
    Ok(stop)
}
